//! A Raft entry as the modules of this crate exchange it: before it is appended, and once it is committed.

use api::{RaftIndex, Term};
use bytes::Bytes;

/// A request ID. It is in the entry's header, and is the key of the request's waiter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProposalId(pub u64);

/// The type of a Raft entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryKind {
    /// A request, or a leader's empty entry.
    Normal,
    /// A membership change.
    ConfChange,
}

/// The data of a future Raft entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    pub id: ProposalId,
    pub kind: EntryKind,
    pub data: Bytes,
    /// This member made the proposal as the leader. It is dropped rather than deferred or forwarded, because it may be
    /// stale under the next leader, which may have renewed the lease that it revokes.
    pub of_leader: bool,
}

/// A committed entry for the applier.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    pub index: RaftIndex,
    pub term: Term,
    pub kind: EntryKind,
    pub data: Bytes,
}
