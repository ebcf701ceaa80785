//! What applying gives back to the shell.

use api::pb::etcdserverpb as pb;
use api::pb::etcdserverpb::AlarmMember;
use api::pb::raftpb;
use api::{MemberId, RaftIndex, Status};
use bytes::Bytes;

use crate::auth::AuthAnswer;
use crate::cluster::{ChangeError, Member, Version};
use crate::replicate::Proposal;
use crate::request::Body;
use crate::snapshot::DiskSnapshot;

/// What a request was answered. Headers hold the revision; ids and term are the server's to add.
#[derive(Clone, Debug, PartialEq)]
pub enum Response {
    Put(pb::PutResponse),
    DeleteRange(pb::DeleteRangeResponse),
    Txn(pb::TxnResponse),
    Compaction(pb::CompactionResponse),
    LeaseGrant(pb::LeaseGrantResponse),
    LeaseRevoke(pb::LeaseRevokeResponse),
    Alarm(pb::AlarmResponse),
    /// With the store's revision, for the header.
    Auth(i64, AuthAnswer),
    /// The membership after a change of it.
    Members(Vec<Member>),
    /// Requests of the members among themselves: nothing to tell.
    Done,
}

/// An answer for the waiter of a request.
#[derive(Clone, Debug, PartialEq)]
pub struct Answer {
    pub id: u64,
    pub result: Result<Response, Status>,
}

/// What applying brought about. The shell empties it after each call; the buffers are used again.
#[derive(Default)]
pub struct ApplyOutcome {
    pub answers: Vec<Answer>,
    /// For `Input::Applied`.
    pub applied: RaftIndex,
    pub conf_changes: Vec<raftpb::ConfChangeV2>,
    /// Own proposals that follow from what was applied (the `NOSPACE` alarm).
    pub proposals: Vec<Proposal>,
    /// Their deletes are to be carried out, slice by slice, behind the apply; jobs one after another.
    pub compactions: Vec<mvcc::CompactJob>,
    pub facts: Vec<Fact>,
    /// A disk snapshot is due.
    pub snapshot: Option<DiskSnapshot>,
    /// This member was removed: the process stops about a second later.
    pub removed_self: bool,
}

/// A request that was applied, or refused where it would have been.
pub struct Applied<'a> {
    pub id: u64,
    /// The revision that it created.
    pub revision: Option<i64>,
    /// The keys that were deleted with a lease.
    pub revoked_keys: &'a [Bytes],
    /// The entry's data.
    pub data: &'a Bytes,
    /// An entry may hold no request.
    pub body: Option<Body>,
    pub result: &'a Result<Response, Status>,
    pub work: mvcc::Work,
}

/// Is told of requests as they are applied, for metrics and the log. Decides nothing.
pub trait Observer: Send {
    /// Entries are about to be applied.
    fn begin(&mut self);

    /// The next request of them is done.
    fn applied(&mut self, request: &Applied<'_>);

    /// The next entry was a membership change with this request ID.
    fn applied_conf_change(&mut self, _id: u64, _result: &Result<Response, Status>) {}
}

/// What the log of every member should tell.
#[derive(Clone, Debug, PartialEq)]
pub enum Fact {
    Added(Member),
    Promoted(MemberId),
    /// As it was.
    Removed(Member),
    Updated(Member),
    /// A change that the membership does not allow.
    Refused(ChangeError),
    /// The cluster's version changes from this, if it had one, to that.
    Version(Option<Version>, Version),
    /// A request found no room in the database: the alarm is on its way.
    Full,
    Raised(AlarmMember),
    Lowered(AlarmMember),
}

/// Why applying cannot go on. Always the end of the process.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    #[error("entry {index}: {problem}")]
    Entry { index: u64, problem: String },
    #[error("entry {index}: {error}")]
    Store { index: u64, error: mvcc::MvccError },
    #[error("snapshot of index {index}: {error}")]
    Snapshot { index: u64, error: crate::snapshot::ReceiveError },
}
