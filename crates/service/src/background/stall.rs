//! Reports a stalled database disk to the operator and to the replicator, which transfers leadership.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use member::Input;
use telemetry::log::{self, display, field};

use crate::node::Node;
use crate::queues::RaftCommand;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) async fn monitor(node: Arc<Node>, database: PathBuf) {
    let mut was_stalled = false;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let stalled = node.committer().stalled_for();
        let path = || display("path", &database.display());
        match stalled {
            Some(age) if !was_stalled => log::warn(
                "database disk is stalled; this member is not ready until the write completes; check the volume",
                &[path(), field("took-so-far", age), field("is-leader", node.leads())],
            ),
            None if was_stalled => log::info("database disk has recovered", &[path()]),
            _ => {}
        }
        was_stalled = stalled.is_some();
        if was_stalled {
            node.raft().send(RaftCommand::Input(Input::DatabaseStalled));
        }
    }
}
