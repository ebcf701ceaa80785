//! A node's output: the work that the caller must perform.

use std::fmt;

use api::pb::raftpb::{Entry, HardState, Message, Snapshot};
use bytes::Bytes;

/// A node's role in its current term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Role {
    #[default]
    Follower,
    Candidate,
    Leader,
    PreCandidate,
}

impl fmt::Display for Role {
    /// Go raft's names.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Role::Follower => "StateFollower",
            Role::Candidate => "StateCandidate",
            Role::Leader => "StateLeader",
            Role::PreCandidate => "StatePreCandidate",
        })
    }
}

/// Volatile state, which is never written to the WAL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SoftState {
    /// The leader of the term, 0 if there is none or none is known.
    pub lead: u64,
    pub role: Role,
}

/// The result of `read_index`. The read may be served once `index` is applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadState {
    pub index: u64,
    pub request_ctx: Bytes,
}

/// Work for the caller. Without asynchronous storage writes, the order is: write `entries`, `hard_state` and `snapshot`
/// (and sync them if `must_sync`), send `messages`, apply `snapshot` and `committed_entries`, call `advance`. With
/// them, the same work arrives as messages to the two local targets, each to be processed in order, and the fields here
/// only repeat it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Ready {
    /// Only if it changed.
    pub soft_state: Option<SoftState>,
    /// Only if it changed.
    pub hard_state: Option<HardState>,
    /// Confirmed read index requests.
    pub read_states: Vec<ReadState>,
    /// To be written to the log before `messages` are sent.
    pub entries: Vec<Entry>,
    /// To be written before `messages` are sent, and to be applied.
    pub snapshot: Option<Snapshot>,
    /// To be applied. Without asynchronous storage writes, some may still be in `entries`, which must be written first.
    pub committed_entries: Vec<Entry>,
    /// To be sent.
    pub messages: Vec<Message>,
    /// Whether `hard_state` and `entries` must be synced, or may be written lazily.
    pub must_sync: bool,
}
