//! The thread that reads entries from the WAL for lagging followers.

use std::sync::Arc;

use crossbeam_channel::{Sender, unbounded};
use member::replicate::{Input, WalRead, WalReader};
use telemetry::log::{self, field};
use wal::WalError;

use super::Settings;
use crate::node::Node;
use crate::queues::{RaftCommand, spawn};

/// The queue holds at most one request per follower. The thread exits when the sender is dropped.
pub(super) fn start(node: Arc<Node>, settings: &Settings) -> Sender<WalRead> {
    let (sender, requests) = unbounded::<WalRead>();
    let mut reader = WalReader::new(&settings.disk, &settings.wal_dir);
    spawn("wal-read", move || {
        for request in requests {
            let entries = reader.read(request).unwrap_or_else(|error| {
                report_failure(&node, request, &error);
                Vec::new()
            });
            node.raft().execute(RaftCommand::Input(Input::WalRead(request, entries)));
        }
    });
    sender
}

fn report_failure(node: &Node, request: WalRead, error: &WalError) {
    let fields = [
        field("remote-peer-id", request.peer.to_string()),
        field("index", request.from),
        field("error", error.to_string()),
    ];
    if matches!(error, WalError::FileNotFound { .. }) {
        log::info(
            "a follower needs entries that were purged from the WAL; it gets a snapshot",
            &fields,
        );
    } else {
        log::warn("failed to read entries from the WAL for a follower; it gets a snapshot", &fields);
        node.request_scrub();
    }
}
