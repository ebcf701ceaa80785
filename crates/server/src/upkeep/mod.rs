//! What a member does by itself at its times, most of it where it leads. What it proposes goes through the log like a
//! client's request.

mod compactor;
pub mod corruption;
pub(crate) mod files;
mod memory;
mod nospace;
mod stall;
mod versions;

use std::sync::Arc;

use config::startup::Prepared;

use crate::node::{self, Node};

/// Starts it all. It runs as long as the process.
pub fn start(node: &Arc<Node>, prepared: &Prepared) {
    let config = &prepared.config;
    tokio::spawn(node::watch_for_loss(node.clone(), config.election()));
    tokio::spawn(memory::give_back(node.clone()));
    tokio::spawn(stall::monitor(node.clone(), config.snap_dir().join("db")));
    if config.auto_compact_on_nospace {
        tokio::spawn(nospace::recover(node.clone(), config.auto_defrag));
    }
    tokio::spawn(files::warn_of_open_files());
    tokio::spawn(versions::monitor(node.clone()));
    tokio::spawn(versions::end_downgrades(node.clone(), config.downgrade_check_time.to_std()));
    tokio::spawn(compactor::run(node.clone(), prepared.retention));
    tokio::spawn(corruption::check_regularly(node.clone(), config.corrupt_check_time.to_std()));
    let asked_for = config.feature_gates.asked_for("CompactHashCheck");
    let interval = config.compact_hash_check_time.to_std();
    tokio::spawn(corruption::check_compactions(node.clone(), interval, asked_for));
}
