//! A member's periodic background tasks. Some act only on the leader. Their proposals go through the Raft log like a
//! client's requests.

mod certificates;
mod compactor;
pub(crate) mod corruption;
mod files;
mod memory;
mod nospace;
mod recheck;
mod resources;
mod shadow;
mod stall;
pub(crate) mod versions;

use config::{Feature, Prepared};
use lifecycle::RepairFiles;
use member::CheckKind;

use self::corruption::HashChecker;
use self::nospace::SpaceRecovery;
use self::versions::VersionPoller;
use crate::node::Node;

/// Spawns all tasks, each with the handles that it uses. They run until the member stops.
pub(crate) fn start(node: &Node, prepared: &Prepared, repair_files: &RepairFiles) {
    let config = &prepared.config;
    let Node {
        local,
        peers,
        reads,
        proposer,
        commits,
        damage,
        leadership,
        ..
    } = node;
    tokio::spawn(leadership.clone().monitor_loss());
    tokio::spawn(memory::trim_periodically(local.store.clone(), local.progress.clone()));
    tokio::spawn(stall::monitor(
        local.clone(),
        commits.clone(),
        node.raft.clone(),
        config.snap_dir().join("db"),
    ));
    if config.auto_compact_on_nospace {
        let recovery = SpaceRecovery {
            local: local.clone(),
            reads: reads.clone(),
            proposer: proposer.clone(),
            commits: commits.clone(),
        };
        tokio::spawn(recovery.recover(config.auto_defrag));
    }
    tokio::spawn(certificates::monitor(
        local.metrics.clone(),
        node.diagnostics.clone(),
        certificates::files(config),
        [prepared.tls.clients.clone(), prepared.tls.peers.clone()],
    ));
    for setting in config.of_cluster() {
        if let Some(is_on) = setting.is_protecting {
            local.metrics.protection_enabled.with(&[setting.name]).set(is_on.into());
        }
    }
    tokio::spawn(files::warn_of_open_files());
    resources::start(&local.metrics, &local.progress, config);
    let versions = VersionPoller {
        local: local.clone(),
        peers: peers.clone(),
        leadership: leadership.clone(),
        proposer: proposer.clone(),
    };
    tokio::spawn(versions.clone().monitor());
    tokio::spawn(versions.end_downgrades(config.downgrade_check_time.to_std()));
    tokio::spawn(compactor::run(local.clone(), proposer.clone(), prepared.retention));
    let (condition, budget) = (node.condition.clone(), node.budget.clone());
    tokio::spawn(recheck::run(local.clone(), condition, damage.clone(), budget, repair_files.clone()));
    if config.shadow {
        // The other comparisons can make the voters scan their databases.
        tokio::spawn(shadow::monitor(local.clone(), peers.clone(), damage.clone()));
        return;
    }
    let hashes = HashChecker {
        local: local.clone(),
        peers: peers.clone(),
        reads: reads.clone(),
        proposer: proposer.clone(),
        damage: damage.clone(),
    };
    let interval = config.corrupt_check_time.to_std();
    if !interval.is_zero() {
        tokio::spawn(hashes.clone().monitor(CheckKind::Full, interval));
    }
    if config.feature_gates.is_enabled(Feature::CompactHashCheck) {
        let kind = CheckKind::Compaction {
            forced: config.feature_gates.explicit_value(Feature::CompactHashCheck.name()).is_some(),
        };
        let interval = config.compact_hash_check_time.to_std();
        tokio::spawn(hashes.clone().monitor(kind, interval));
        tokio::spawn(hashes.monitor_own_hash(repair_files.clone(), interval));
    }
}
