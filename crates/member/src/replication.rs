//! The Raft status of a member, and the replication progress of its peers.

use std::time::Duration;

use api::{MemberId, RaftIndex, Term};

/// A member as the leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    pub id: MemberId,
    /// The index of the last entry that it is known to hold.
    pub matched: u64,
    pub is_learner: bool,
    /// The leader has heard from it since the last quorum check.
    pub is_active: bool,
}

/// The state of replication at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicationStatus {
    pub term: Term,
    pub leader: MemberId,
    pub last: RaftIndex,
    pub committed: RaftIndex,
    /// All members including this one, sorted by ID; empty unless this member leads.
    pub peers: Vec<PeerStatus>,
}

/// How long the connection to another member has been up; `None` while it is down.
pub(crate) type Uptime<'a> = &'a dyn Fn(MemberId) -> Option<Duration>;
