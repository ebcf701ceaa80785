//! Requests to the commit thread (commit, defragment), waiting for compactions, and stall detection for the database
//! disk.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use api::{Code, Error, Status};
use crossbeam_channel::Sender;
use parking_lot::Mutex;
use recorder::Stage;
use tokio::sync::{Semaphore, oneshot, watch};

use super::{Damage, Local};
use crate::queues::{CommitCommand, Defragmented};

/// The maximum number of requests in the commit thread's queue. [`Commits::send`] bypasses this limit.
pub(crate) const MAX_WAITING_REQUESTS: usize = 64;

/// The maximum of applied bytes that may be uncommitted before the applier waits.
const MAX_PENDING_BYTES: u64 = 64 << 20;
/// A write to the database file counts as stalled after this long, plus the time for its bytes on a slow disk.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);
const SLOW_DISK_BYTES_PER_SECOND: f64 = 8e6;
const READER_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The handle of the commit thread.
pub(crate) struct Commits {
    local: Arc<Local>,
    damage: Arc<Damage>,
    sender: Sender<CommitCommand>,
    /// Limits queued requests to [`MAX_WAITING_REQUESTS`]. Further callers wait here.
    permits: Semaphore,
    /// The start of the write in progress, and the time that it may take.
    writing: Mutex<Option<(Instant, Duration)>>,
    /// The revision of the last compaction that stopped at damage.
    failed_compaction: AtomicI64,
    /// Compactions that are scheduled and not finished.
    compactions: watch::Sender<usize>,
}

impl Commits {
    pub(super) fn new(local: &Arc<Local>, damage: &Arc<Damage>, sender: Sender<CommitCommand>) -> Commits {
        Commits {
            local: local.clone(),
            damage: damage.clone(),
            sender,
            permits: Semaphore::new(MAX_WAITING_REQUESTS),
            writing: Mutex::default(),
            failed_compaction: AtomicI64::new(i64::MIN),
            compactions: watch::Sender::default(),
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

    /// Queues one of the member's own commands, without waiting.
    ///
    /// # Errors
    /// `etcdserver: server stopped`
    pub(crate) fn send(&self, command: CommitCommand) -> Result<(), Status> {
        self.sender.send(command).map_err(|_| Error::Stopped.into())
    }

    /// Whether the applier has to wait for the database file.
    pub(crate) fn is_database_behind(&self) -> bool {
        self.local.backend.is_behind()
            || self.local.backend.pending_bytes() as u64 >= host::memory_budget(MAX_PENDING_BYTES)
    }

    pub(crate) fn must_commit_before_applying(&self) -> bool {
        let (backend, compactions) = (&self.local.backend, *self.compactions.borrow());
        self.is_database_behind()
            || member::is_commit_full(
                self.local.state.quota,
                backend.size_in_use(),
                backend.pending_bytes(),
                compactions,
            )
    }

    pub(crate) fn is_near_quota(&self) -> bool {
        member::is_near_quota(self.local.state.quota, self.local.backend.size_in_use())
    }

    /// Runs a write of about `bytes` to the database file, timed and under stall detection.
    pub(crate) fn write_database<T>(&self, bytes: usize, write: impl FnOnce() -> T) -> T {
        self.local
            .recorder
            .stages
            .time(Stage::Commit, || self.local.now(), || self.monitor(bytes, write))
    }

    pub(crate) fn begin_compaction(&self) {
        self.compactions.send_modify(|unfinished| *unfinished += 1);
    }

    pub(crate) fn end_compactions(&self, count: usize) {
        self.compactions.send_modify(|unfinished| *unfinished -= count);
    }

    /// Call it before [`Commits::end_compactions`].
    pub(crate) fn fail_compaction(&self, revision: i64) {
        self.failed_compaction.store(revision, Ordering::Release);
    }

    pub(crate) fn is_compaction_awaited(&self) -> bool {
        self.compactions.receiver_count() > 0
    }

    pub(crate) fn is_compacting(&self) -> bool {
        *self.compactions.borrow() > 0
    }

    /// Waits until everything that was applied so far is committed to the database file.
    pub(crate) async fn commit(&self) -> Result<(), Status> {
        self.call(CommitCommand::Commit).await
    }

    /// Waits, without a timeout, until the compaction to `revision` has finished and its deletes are committed.
    pub(crate) async fn compacted(&self, revision: i64) -> Result<(), Status> {
        let is_done = || self.local.store.finished_compaction() >= Some(revision);
        let has_failed = || self.failed_compaction.load(Ordering::Acquire) >= revision;
        self.wait_for_compactions(|_| is_done() || has_failed()).await?;
        if !is_done() {
            let problem = "the compaction stopped at corrupt data";
            return Err(match self.local.has_other_voters() {
                true => self.damage.error(problem),
                false => Status::new(
                    Code::DataLoss,
                    format!(
                        "etcdserver: {problem}; do not restart this member before you have copied its keys or have a backup"
                    ),
                ),
            });
        }
        self.commit().await
    }

    /// Reclaims the free space of the database file, online and in small steps. It first waits for running compactions,
    /// because operators usually defragment right after they compact.
    pub(crate) async fn defragment(&self) -> Result<Defragmented, Status> {
        self.wait_for_compactions(|unfinished| *unfinished == 0).await?;
        self.call(CommitCommand::Defragment).await
    }

    /// Also waits for a snapshot that pins free pages, as etcd does. An operator disarms the NOSPACE alarm after a
    /// defragmentation, and the next write would raise it again if the file had not shrunk.
    pub(crate) async fn defragment_after_readers(&self) -> Result<(), Status> {
        if self.defragment().await? == Defragmented::Fully {
            return Ok(());
        }
        while self.local.backend.open_reads() > 1 {
            tokio::time::sleep(READER_POLL_INTERVAL).await;
        }
        // Only once: with gaps that cannot be reclaimed, ordinary reads could make every run look held.
        self.defragment().await.map(drop)
    }

    async fn call<T>(&self, command: impl FnOnce(oneshot::Sender<T>) -> CommitCommand) -> Result<T, Status> {
        let done = async {
            let _permit = self.permits.acquire().await.map_err(|_| Status::from(Error::Stopped))?;
            let (sender, receiver) = oneshot::channel();
            self.send(command(sender))?;
            receiver.await.map_err(|_| Status::from(Error::Stopped))
        };
        self.unless_stalled(done).await?
    }

    async fn wait_for_compactions(&self, is_done: impl FnMut(&usize) -> bool) -> Result<(), Status> {
        // The wait itself cannot fail: `self` owns the sender.
        self.unless_stalled(async { drop(self.compactions.subscribe().wait_for(is_done).await) })
            .await
    }

    /// Fails if the WAL, for which every commit waits, is stalled. Other members then have what the caller wants.
    async fn unless_stalled<T>(&self, done: impl Future<Output = T>) -> Result<T, Status> {
        let mut done = std::pin::pin!(done);
        loop {
            let applied = self.local.progress.applied();
            if let Ok(result) = tokio::time::timeout(STALL_TIMEOUT, &mut done).await {
                return Ok(result);
            }
            if !self.local.progress.is_synced(applied) {
                // Go's client repeats a snapshot without showing the error.
                telemetry::log::warn("failed a call that needs a database commit, because the WAL is stalled", &[]);
                return Err(Status::new(
                    Code::Unavailable,
                    "etcdserver: this member's WAL is stalled; use another member",
                ));
            }
        }
    }
}
