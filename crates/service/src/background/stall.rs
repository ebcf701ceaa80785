//! Reports a stalled database disk to the operator and to the replicator, which transfers leadership.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use member::Input;
use telemetry::log::{self, display, field};

use crate::node::{Commits, Local};
use crate::queues::{RaftCommand, RaftQueue};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) async fn monitor(local: Arc<Local>, commits: Arc<Commits>, raft: Arc<RaftQueue>, database: PathBuf) {
    let mut was_stalled = false;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let stalled = commits.stalled_for();
        let path = || display("path", &database.display());
        match stalled {
            Some(age) if !was_stalled => log::warn(
                "database disk is stalled; this member is not ready until the write completes; check the volume",
                &[path(), field("took-so-far", age), field("is-leader", local.leads())],
            ),
            None if was_stalled => log::info("database disk has recovered", &[path()]),
            _ => {}
        }
        was_stalled = stalled.is_some();
        if was_stalled {
            raft.send(RaftCommand::Input(Input::DatabaseStalled));
        }
    }
}
