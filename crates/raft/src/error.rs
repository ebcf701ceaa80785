//! Errors for rejected messages and proposals. Where Go raft has the same error, the text matches.

/// Why [`RawNode`](crate::RawNode) rejected a message or proposal. The node may still have adopted the message's term
/// and leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StepError {
    /// There is no leader, forwarding is disabled, a leadership transfer is in progress, the limit on uncommitted
    /// entries is reached, or the leader has been removed.
    #[error("raft proposal dropped")]
    ProposalDropped,
    /// A message of a local type that claims to come from a peer.
    #[error("raft: cannot step raft local message")]
    LocalMessage,
    /// A response from a node that is not in the configuration.
    #[error("raft: cannot step as peer not found")]
    PeerNotFound,
    /// The message has an unknown type, or fields that are invalid for its type.
    #[error("raft: malformed message")]
    Malformed,
    /// A peer acknowledged an index beyond this leader's last entry.
    #[error("raft: entries acknowledged beyond the leader's log")]
    BeyondLog,
    /// The leader has a different entry at an index that is committed on this node. Go raft either panics or does not
    /// check.
    #[error("entry {index} conflict with committed entry [committed({committed})]")]
    Conflict { index: u64, committed: u64 },
    /// The leader's commit index is beyond this node's Raft log, so the node has lost entries that it acknowledged. Go
    /// raft panics.
    #[error("tocommit({commit}) is out of range [lastIndex({last})]. Was the raft log corrupted, truncated, or lost?")]
    Lost { commit: u64, last: u64 },
}

impl StepError {
    /// Whether this node and the leader disagree about committed entries, because a disk lost data or was rolled back.
    /// The caller must stop the node.
    pub fn is_contradiction(self) -> bool {
        matches!(self, StepError::Conflict { .. } | StepError::Lost { .. })
    }
}
