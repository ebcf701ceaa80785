//! Acts on a quarantine: records it, and restarts the member for a repair once `member::repair::plan` allows that.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use config::Config;
use member::repair::{Evidence, Files, Obstacle, PeerState, Quarantine, Situation, plan};
use telemetry::log::{self, error_field, field};

use crate::node::Node;
use crate::peer_client::healing::JoinRequest;

/// How often damage that a read has found is noticed, if the reader itself does not report it.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const PLAN_INTERVAL: Duration = Duration::from_secs(1);
/// After a restart that did not repair the member, the next one waits this long. The wait doubles each time.
const RETRY_DELAY: Duration = Duration::from_secs(10);
const MAX_RETRY_DOUBLINGS: u32 = 8;

pub fn unix_time() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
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

/// # Errors
/// The record is not durable.
pub async fn record(files: &Files, quarantine: &Quarantine) -> Result<(), String> {
    let (path, files, quarantine) = (files.quarantine_path(), files.clone(), quarantine.clone());
    let recorded = tokio::task::spawn_blocking(move || files.record(&quarantine, unix_time())).await;
    recorded
        .unwrap_or_else(|error| Err(error.into()))
        .map_err(|error| format!("cannot record the quarantine in {}: {error}", path.display()))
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
    let (found_at, mut recorded) = (unix_time(), None);
    // Each is logged once.
    let (mut logged, mut refusal, mut failure) = (None, None, None);
    loop {
        node.notice_damage();
        let Some(quarantine) = state.borrow_and_update().clone() else {
            return;
        };
        let lasting = quarantine.lasting();
        if let Some(lasting) = lasting.filter(|lasting| recorded.as_ref() != Some(lasting)) {
            match record(&files, &lasting).await {
                Ok(()) => recorded = Some(lasting),
                Err(reason) if failure.as_ref() == Some(&reason) => {}
                Err(reason) => log::error("failed to record the quarantine", &[error_field(failure.insert(reason))]),
            }
        }
        match decide(&node, &config, &files, quarantine.evidence, found_at).await {
            Ok(()) if delay.is_some_and(|delay| node.now() < delay) => {}
            Ok(()) => match prepare(&node, &config, &files, &quarantine).await {
                Ok(()) => {
                    log::warn(
                        "restarting this member to repair it",
                        &[field("evidence", quarantine.evidence.name())],
                    );
                    return node.restart();
                }
                Err(reason) if refusal.as_ref() == Some(&reason) => {}
                Err(reason) => log::warn("waiting to repair this member", &[field("reason", &*refusal.insert(reason))]),
            },
            Err(obstacle) if logged.replace(obstacle) != Some(obstacle) => log_obstacle(obstacle, &config),
            Err(_) => {}
        }
        tokio::time::sleep(PLAN_INTERVAL).await;
    }
}

async fn decide(
    node: &Node,
    config: &Config,
    files: &Files,
    evidence: Evidence,
    found_at: Duration,
) -> Result<(), Obstacle> {
    let files = files.clone();
    let since = tokio::task::spawn_blocking(move || files.since_last_repair(found_at)).await;
    let members = node.cluster().members();
    let unprobed: Vec<_> = members.iter().map(|member| (member.clone(), PeerState::Absent)).collect();
    let situation = Situation {
        local: node.member_id(),
        evidence,
        is_allowed: match evidence {
            Evidence::Wal => config.auto_join,
            _ => config.feature_gates.is_on("SelfRepair"),
        },
        since_last_repair: since.unwrap_or(Some(Duration::ZERO)),
        members: &unprobed,
    };
    // Probes can remove only a temporary obstacle.
    if let Some(obstacle) = plan(&situation).err().filter(|obstacle| !obstacle.is_temporary()) {
        return Err(obstacle);
    }
    let (ids, timeout) = ((node.cluster_id(), node.member_id()), node.limits().election);
    let members = node.peers().survey(members, ids, timeout).await;
    plan(&Situation {
        members: &members,
        ..situation
    })
    .map(drop)
}

/// A restart ends the clients' streams, so it must not be in vain. A database needs room for its copy. With a damaged
/// WAL, this member cannot start again, so it stops only once a leader would replace it.
async fn prepare(node: &Node, config: &Config, files: &Files, quarantine: &Quarantine) -> Result<(), String> {
    if quarantine.evidence != Evidence::Wal {
        let directory = config.snap_dir();
        let stat = tokio::task::spawn_blocking(move || rustix::fs::statvfs(directory)).await;
        let free = stat
            .ok()
            .and_then(Result::ok)
            .map(|stat| stat.f_bavail.saturating_mul(stat.f_frsize));
        return match free {
            Some(free) if free >= node.backend().size() => Ok(()),
            Some(_) => Err("its disk has no room for a second copy of the database; free some space".to_owned()),
            None => Err("the free space of its data directory cannot be read".to_owned()),
        };
    }
    if node.leads() {
        return Err("this member still leads".to_owned());
    }
    let request = JoinRequest {
        name: config.name.clone(),
        peer_urls: config.initial_advertise_peer_urls.iter().map(ToString::to_string).collect(),
        is_trial: true,
        ..JoinRequest::default()
    };
    let members = node.cluster().members();
    node.peers()
        .ask_to_join((node.cluster_id(), &members), &request, node.limits().request_timeout)
        .await?;
    record(files, quarantine).await
}
