//! Acts on a quarantine: records it, and restarts the member for a repair once `member::repair::plan` allows that.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use config::Config;
use member::repair::{Evidence, Files, Obstacle, Quarantine, Situation, plan};
use telemetry::log::{self, display, error_field, field};

use crate::node::Node;

/// How often damage that a read has found is noticed, if the reader itself does not report it.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const PLAN_INTERVAL: Duration = Duration::from_secs(1);
/// After a restart that did not repair the member, the next one waits this long. The wait doubles each time.
const RETRY_DELAY: Duration = Duration::from_secs(10);
const MAX_RETRY_DOUBLINGS: u32 = 8;

pub fn unix_time() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// The time since the last repair. A failure to read it counts as a repair just now.
pub fn since_last_repair(files: &Files) -> Option<Duration> {
    let now = unix_time();
    files.last_repair(now).unwrap_or(Some(now)).map(|last| now.saturating_sub(last))
}

/// Logs why a quarantined member stays as it is.
pub fn log_obstacle(obstacle: Obstacle, config: &Config) {
    let reason = field("reason", obstacle.to_string());
    if obstacle.is_temporary() {
        return log::warn("waiting to repair this member", &[reason]);
    }
    let backup = match config.backup_target() {
        Ok(target) if !config.backup_to.is_empty() => target.to_string(),
        _ => "none is configured".to_owned(),
    };
    let advice = field("advice", "see the runbook EtcdMemberQuarantined");
    log::error("this member cannot repair itself", &[reason, advice, field("backup", backup)]);
}

async fn record(files: &Files, quarantine: &Quarantine) {
    let (task_files, quarantine) = (files.clone(), quarantine.clone());
    if let Ok(Err(error)) = tokio::task::spawn_blocking(move || task_files.record(&quarantine, unix_time())).await {
        let path = display("path", &files.quarantine_path().display());
        log::error("failed to record the quarantine", &[path, error_field(&error)]);
    }
}

/// `restarts` counts the restarts of this process that have left it quarantined.
pub async fn monitor(node: Arc<Node>, config: Config, files: Files, restarts: u32) {
    let mut state = node.watch_quarantine();
    while !node.notice_damage() {
        let _ = tokio::time::timeout(POLL_INTERVAL, state.changed()).await;
    }
    let delay = restarts
        .checked_sub(1)
        .map(|earlier| RETRY_DELAY * (1 << earlier.min(MAX_RETRY_DOUBLINGS)));
    let (mut recorded, mut logged) = (None, None);
    loop {
        node.notice_damage();
        let Some(quarantine) = state.borrow_and_update().clone() else {
            return;
        };
        // A restart checks the WAL itself, and a later snapshot may make the damaged part obsolete.
        if recorded.replace(quarantine.evidence) != Some(quarantine.evidence) && quarantine.evidence != Evidence::Wal {
            record(&files, &quarantine).await;
        }
        let (ids, timeout) = ((node.cluster_id(), node.member_id()), node.limits().election);
        let members = node.peers().survey(node.cluster().members(), ids, timeout).await;
        let task_files = files.clone();
        let since = tokio::task::spawn_blocking(move || since_last_repair(&task_files)).await;
        let situation = Situation {
            local: node.member_id(),
            evidence: quarantine.evidence,
            is_allowed: match quarantine.evidence {
                Evidence::Wal => config.auto_join,
                _ => config.feature_gates.is_on("SelfRepair"),
            },
            since_last_repair: since.unwrap_or(Some(Duration::ZERO)),
            members: &members,
        };
        match plan(&situation) {
            Ok(_) if delay.is_none_or(|delay| node.now() >= delay) => {
                if quarantine.evidence == Evidence::Wal {
                    record(&files, &quarantine).await;
                }
                log::warn(
                    "restarting this member to repair it",
                    &[field("evidence", quarantine.evidence.name())],
                );
                return node.restart();
            }
            Err(obstacle) if logged.replace(obstacle) != Some(obstacle) => log_obstacle(obstacle, &config),
            _ => {}
        }
        tokio::time::sleep(PLAN_INTERVAL).await;
    }
}
