//! What the member's threads are asked to do.

use api::pb::raftpb::Message;
use api::pb::walpb;
use crossbeam_channel::Sender;
use member::admission::Submission;
use member::replicate::{Input, LogBatch, Proposal, ReadContext, ReplicationStatus};
use member::snapshot::DiskSnapshot;
use tokio::sync::oneshot;

/// To the thread that owns the replicator.
pub enum RaftCommand {
    Propose(Proposal),
    Submit(Submission),
    Read(ReadContext),
    Input(Input),
    /// Says what consensus knows of all members.
    Status(oneshot::Sender<ReplicationStatus>),
}

/// To the thread that owns the log.
pub(crate) enum LogCommand {
    Append(LogBatch),
    RecordSnapshot(walpb::Snapshot),
    Prepared(Result<wal::Prepared, wal::WalError>),
    /// To be told when its turn comes.
    Pass(oneshot::Sender<()>),
    Close(Sender<()>),
}

/// To the thread that owns the database file.
pub enum CommitCommand {
    /// A batch is full: do not wait for the interval.
    Full,
    Commit(oneshot::Sender<()>),
    Defragment(oneshot::Sender<()>),
    Snapshot(DiskSnapshot),
    /// A member is too far behind for the log: send it the database.
    SendSnapshot(Box<Message>),
    Close(Sender<()>),
}
