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

use std::sync::Arc;

use config::{Feature, Prepared};
use lifecycle::RepairFiles;
use member::CheckKind;

use crate::node::{self, Node};

/// Spawns all tasks. They run until the member stops.
pub(crate) fn start(node: &Arc<Node>, prepared: &Prepared, repair_files: &RepairFiles) {
    let config = &prepared.config;
    tokio::spawn(node::monitor_leader_loss(node.clone(), config.election()));
    tokio::spawn(memory::trim_periodically(node.clone()));
    tokio::spawn(stall::monitor(node.clone(), config.snap_dir().join("db")));
    if config.auto_compact_on_nospace {
        tokio::spawn(nospace::recover(node.clone(), config.auto_defrag));
    }
    tokio::spawn(certificates::monitor(node.clone(), certificates::files(config)));
    tokio::spawn(files::warn_of_open_files());
    resources::start(node, config);
    tokio::spawn(versions::monitor(node.clone()));
    tokio::spawn(versions::end_downgrades(node.clone(), config.downgrade_check_time.to_std()));
    tokio::spawn(compactor::run(node.clone(), prepared.retention));
    tokio::spawn(recheck::run(node.clone(), repair_files.clone()));
    if config.shadow {
        // The other comparisons can make the voters scan their databases.
        tokio::spawn(shadow::monitor(node.clone()));
        return;
    }
    let interval = config.corrupt_check_time.to_std();
    if !interval.is_zero() {
        tokio::spawn(corruption::monitor(node.clone(), CheckKind::Full, interval));
    }
    if config.feature_gates.is_enabled(Feature::CompactHashCheck) {
        let kind = CheckKind::Compaction {
            forced: config.feature_gates.explicit_value(Feature::CompactHashCheck.name()).is_some(),
        };
        tokio::spawn(corruption::monitor(node.clone(), kind, config.compact_hash_check_time.to_std()));
        tokio::spawn(corruption::monitor_own_hash(
            node.clone(),
            repair_files.clone(),
            config.compact_hash_check_time.to_std(),
        ));
    }
}
