//! Reads Raft's status.

use api::{MemberId, RaftIndex, Term};
use raft::RawNode;

use super::storage::LogStorage;
use super::{PeerStatus, ReplicationStatus};

impl ReplicationStatus {
    pub(super) fn of(node: &RawNode<LogStorage>) -> ReplicationStatus {
        let status = node.status();
        let peers = status.progress.iter().map(|(id, progress)| PeerStatus {
            id: MemberId(*id),
            matched: progress.matched,
            is_learner: progress.is_learner,
            is_active: progress.recent_active,
        });
        ReplicationStatus {
            term: Term(status.basic.hard_state.term()),
            leader: MemberId(status.basic.soft_state.lead),
            last: RaftIndex(node.last_index()),
            committed: RaftIndex(status.basic.hard_state.commit()),
            peers: peers.collect(),
        }
    }
}

/// The status in the JSON of Go raft, which etcd publishes as `raft.status`.
pub(super) fn json(node: &RawNode<LogStorage>) -> String {
    let raft::Status { basic, progress, .. } = node.status();
    let peers: Vec<String> = progress
        .iter()
        .map(|(id, it)| format!(r#""{id:x}":{{"match":{},"next":{},"state":"{}"}}"#, it.matched, it.next, it.state))
        .collect();
    format!(
        concat!(
            r#"{{"id":"{:x}","term":{},"vote":"{:x}","commit":{},"lead":"{:x}","raftState":"{}","#,
            r#""applied":{},"progress":{{{}}},"leadtransferee":"{:x}"}}"#
        ),
        basic.id,
        basic.hard_state.term(),
        basic.hard_state.vote(),
        basic.hard_state.commit(),
        basic.soft_state.lead,
        basic.soft_state.role,
        basic.applied,
        peers.join(","),
        basic.lead_transferee,
    )
}
