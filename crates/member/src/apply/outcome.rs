//! The results that the applier returns to its driver.

use api::pb::etcdserverpb as pb;
use api::pb::etcdserverpb::AlarmMember;
use api::pb::raftpb;
use api::{MemberId, RaftIndex, Status};
use bytes::Bytes;

use crate::auth::AuthResponse;
use crate::cluster::{ChangeError, Member, Version};
use crate::entry::Proposal;
use crate::request::Body;
use crate::snapshot::DiskSnapshot;

/// The response to an applied request. Its header holds only the revision: the server adds the IDs and the term.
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
    Auth(i64, AuthResponse),
    /// The members after a membership change.
    Members(Vec<Member>),
    /// An internal request, which has no response message.
    Done,
}

/// The result of a request, for the caller that is registered under its ID.
#[derive(Clone, Debug, PartialEq)]
pub struct RequestResult {
    pub id: u64,
    pub result: Result<Response, Status>,
}

/// The output of the applier. The driver drains it after each call, and reuses the buffers.
#[derive(Default)]
pub struct ApplyOutcome {
    /// Results for the callers that wait at this member.
    pub answers: Vec<RequestResult>,
    /// For `Input::Applied`.
    pub applied: RaftIndex,
    pub conf_changes: Vec<raftpb::ConfChangeV2>,
    /// Proposals that the applier itself makes: raising or clearing the NOSPACE alarm.
    pub proposals: Vec<Proposal>,
    /// Compactions whose deletes the driver runs in the background, in slices and one job at a time.
    pub compactions: Vec<mvcc::CompactJob>,
    /// Events for the log and the metrics.
    pub facts: Vec<ApplyEvent>,
    /// A disk snapshot is due.
    pub snapshot: Option<DiskSnapshot>,
    /// This member has applied its own removal, so the process must shut down.
    pub removed_self: bool,
}

/// A request that was executed or rejected at apply.
pub struct Applied<'a> {
    pub id: u64,
    /// The revision that it created.
    pub revision: Option<i64>,
    /// The keys that were deleted with a lease.
    pub revoked_keys: &'a [Bytes],
    /// The entry's data.
    pub data: &'a Bytes,
    /// `None` if the entry holds no request.
    pub body: Option<Body>,
    pub result: &'a Result<Response, Status>,
    pub work: mvcc::Work,
}

/// Observes requests as they are applied, for metrics and logging. It cannot affect their results.
pub trait Observer: Send {
    /// Entries are about to be applied.
    fn begin(&mut self);

    /// The next request has been applied.
    fn applied(&mut self, request: &Applied<'_>);

    /// The next entry was a membership change with this request ID.
    fn applied_conf_change(&mut self, _id: u64, _result: &Result<Response, Status>) {}
}

/// An event at apply that every member logs.
#[derive(Clone, Debug, PartialEq)]
pub enum ApplyEvent {
    Added(Member),
    Promoted(MemberId),
    /// The member as it was before its removal.
    Removed(Member),
    Updated(Member),
    /// A membership change was rejected as invalid.
    Refused(ChangeError),
    /// The cluster version changed from the first value, if there was one, to the second.
    Version(Option<Version>, Version),
    /// A request exceeded the backend quota, and the NOSPACE alarm has been proposed.
    Full,
    /// An alarm was activated.
    Raised(AlarmMember),
    /// An alarm was deactivated.
    Lowered(AlarmMember),
}

/// A failure at apply. The applier must not be used afterward.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    #[error("entry {index}: {problem}")]
    Entry { index: u64, problem: String },
    #[error("entry {index}: {error}")]
    Store { index: u64, error: mvcc::MvccError },
    #[error("snapshot of index {index}: {error}")]
    Snapshot { index: u64, error: crate::snapshot::ReceiveError },
}

impl ApplyError {
    /// Whether an entry depends on damaged data. The member can still vote; after any other error, it must exit.
    pub fn is_damage(&self) -> bool {
        matches!(self, ApplyError::Store { error, .. } if error.is_damage())
    }
}
