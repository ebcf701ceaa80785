//! What clients may ask of the database file: that all is in it, and that its free space is given back.

use std::time::{Duration, Instant};

use api::{Error, Status};
use crossbeam_channel::Sender;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};

use super::Node;
use crate::queues::CommitCommand;

/// Requests that may wait for the committer at a time. What the member itself asks of it is never held up.
pub const MOST_ASKING: usize = 64;

/// Bytes of applied values that may wait for the database file.
const MAX_PENDING_BYTES: u64 = 64 << 20;
/// A write to the database file counts as stalled after this long, plus the time for its bytes on a slow disk.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);
const SLOW_DISK_BYTES_PER_SECOND: f64 = 8e6;

/// The way to the thread that commits.
pub(crate) struct Committer {
    sender: Sender<CommitCommand>,
    /// For those who may ask it something: [`MOST_ASKING`] of them, the others wait.
    places: Semaphore,
    /// The start of the write in progress, and the time that it may take.
    writing: Mutex<Option<(Instant, Duration)>>,
}

impl Committer {
    pub(crate) fn new(sender: Sender<CommitCommand>) -> Committer {
        Committer {
            sender,
            places: Semaphore::new(MOST_ASKING),
            writing: Mutex::default(),
        }
    }

    /// Runs a write of about `bytes` to the database's disk under stall detection.
    pub(crate) fn monitor<T>(&self, bytes: usize, write: impl FnOnce() -> T) -> T {
        let timeout = STALL_TIMEOUT + Duration::from_secs_f64(bytes as f64 / SLOW_DISK_BYTES_PER_SECOND);
        *self.writing.lock() = Some((Instant::now(), timeout));
        let result = write();
        *self.writing.lock() = None;
        result
    }

    /// The age of the write in progress, if it is overdue.
    pub(crate) fn stalled_for(&self) -> Option<Duration> {
        let (started, timeout) = (*self.writing.lock())?;
        Some(started.elapsed()).filter(|age| *age > timeout)
    }

    /// Tells it something in the member's own name.
    ///
    /// # Errors
    /// `etcdserver: server stopped`
    pub(crate) fn send(&self, command: CommitCommand) -> Result<(), Status> {
        self.sender.send(command).map_err(|_| Error::Stopped.into())
    }
}

impl Node {
    /// Whether the applier has to wait for the database file.
    pub(crate) fn is_database_behind(&self) -> bool {
        self.backend().is_behind() || self.backend().pending_bytes() as u64 >= host::memory_budget(MAX_PENDING_BYTES)
    }

    pub(crate) fn begin_compaction(&self) {
        self.compactions.send_modify(|unfinished| *unfinished += 1);
    }

    pub(crate) fn end_compactions(&self, count: usize) {
        self.compactions.send_modify(|unfinished| *unfinished -= count);
    }

    pub(crate) fn is_compacting(&self) -> bool {
        *self.compactions.borrow() > 0
    }

    /// Waits until everything handed over so far is in the database file.
    pub async fn commit(&self) -> Result<(), Status> {
        self.ask_committer(CommitCommand::Commit).await
    }

    /// Waits until what a compaction to this revision deletes is gone from the database file, however long that takes.
    pub async fn compacted(&self, revision: i64) -> Result<(), Status> {
        let is_done = |_: &usize| self.store().finished_compaction() >= Some(revision);
        // The sender lives in this very structure.
        let _ = self.compactions.subscribe().wait_for(is_done).await;
        self.commit().await
    }

    /// Gives free space of the database file back, in small steps beside everything else. Space that is about to become
    /// free counts: operators compact and defragment in one breath.
    pub async fn defragment(&self) -> Result<(), Status> {
        // The sender lives in this very structure.
        let _ = self.compactions.subscribe().wait_for(|unfinished| *unfinished == 0).await;
        self.ask_committer(CommitCommand::Defragment).await
    }

    async fn ask_committer(&self, command: impl FnOnce(oneshot::Sender<()>) -> CommitCommand) -> Result<(), Status> {
        let _place = self.committer.places.acquire().await.map_err(|_| Status::from(Error::Stopped))?;
        let (sender, receiver) = oneshot::channel();
        let gone = |_| Status::from(Error::Stopped);
        self.committer.send(command(sender))?;
        receiver.await.map_err(gone)
    }
}
