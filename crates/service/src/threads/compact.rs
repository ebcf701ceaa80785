//! The compaction thread: runs one compaction at a time, in short slices that do not block requests.
//!
//! It never writes the file. Each slice's deletes join the batches of the commit thread.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use mvcc::CompactJob;
use parking_lot::{Condvar, Mutex};
use telemetry::log::{self, field};
use tokio::sync::oneshot;

use super::commit::db_sizes;
use super::fatal;
use crate::node::{Commits, Local, WorkBudget};
use crate::queues::CommitCommand;

/// Holds the next compaction. Only the newest one waits, because it deletes everything that the earlier ones would.
#[derive(Default)]
pub(crate) struct CompactionQueue {
    next: Mutex<Option<PendingCompaction>>,
    wake: Condvar,
    closed: AtomicBool,
}

struct PendingCompaction {
    job: CompactJob,
    /// The number of scheduled compactions that this one covers, including itself.
    count: usize,
}

impl CompactionQueue {
    /// Replaces the waiting compaction. Jobs arrive in Raft log order, so each has a higher revision than the last.
    pub(super) fn add(&self, job: CompactJob) {
        let mut slot = self.next.lock();
        let count = slot.take().map_or(0, |before| before.count) + 1;
        *slot = Some(PendingCompaction { job, count });
        drop(slot);
        self.wake.notify_one();
    }

    /// Stops the thread after its current slice. The next start finishes the compaction.
    pub(super) fn close(&self) {
        let _next = self.next.lock();
        self.closed.store(true, Ordering::Relaxed);
        self.wake.notify_one();
    }

    fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Relaxed)
    }

    fn wait(&self) -> Option<PendingCompaction> {
        let mut next = self.next.lock();
        self.wake.wait_while(&mut next, |next| next.is_none() && !self.is_closed());
        next.take()
    }
}

/// Runs compactions until the queue is closed. A `pause` other than zero is `--compaction-sleep-interval`. It
/// replaces the budget, and follows each `--compaction-batch-limit` deletes, however many slices those take.
pub(super) fn compact(local: &Local, commits: &Commits, budget: &WorkBudget, queue: &CompactionQueue, pause: Duration) {
    let mut last_started: Option<Instant> = None;
    'jobs: while let Some(mut compaction) = queue.wait() {
        let started = Instant::now();
        let interval = last_started.replace(started).map(|last| started - last);
        let revision = compaction.job.revision();
        let metrics = &local.metrics;
        let hash = loop {
            if queue.is_closed() {
                return;
            }
            let in_index = compaction.job.is_in_index();
            let (slice, batches) = (Instant::now(), compaction.job.full_batches());
            let step = compaction.job.step();
            let pauses = if in_index {
                &metrics.debugging_mvcc_index_compaction_pause_duration_milliseconds
            } else {
                &metrics.debugging_mvcc_db_compaction_pause_duration_milliseconds
            };
            pauses.observe(slice.elapsed().as_secs_f64() * 1e3);
            match step {
                Ok(mvcc::Step::More) => {
                    if compaction.job.needs_commit() {
                        wait_for_commit(commits);
                    }
                    let is_awaited = commits.is_compaction_awaited() || queue.next.lock().is_some();
                    let urgency = budget.urgency_of_space().for_compaction(is_awaited, started.elapsed(), interval);
                    if pause.is_zero() {
                        std::thread::sleep(budget.pause_after(slice.elapsed(), urgency));
                    } else if compaction.job.full_batches() > batches {
                        std::thread::sleep(pause);
                    }
                }
                Ok(mvcc::Step::Done(hash)) => break hash,
                Err(error) if error.is_damage() => {
                    log::error("failed to compact", &[field("error", error.to_string())]);
                    commits.fail_compaction(revision);
                    commits.end_compactions(compaction.count);
                    continue 'jobs;
                }
                Err(error) => fatal("failed to compact", &error),
            }
        };
        metrics
            .debugging_mvcc_db_compaction_total_duration_milliseconds
            .observe(started.elapsed().as_secs_f64() * 1e3);
        metrics.debugging_mvcc_db_compaction_keys_total.add(compaction.job.deleted());
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        metrics.debugging_mvcc_db_compaction_last.set(since_epoch.as_secs() as i64);
        let done = [
            field("compact-revision", revision),
            field("took", started.elapsed()),
            field("number-of-keys-compacted", compaction.job.deleted()),
            field("hash", hash.hash),
        ];
        log::info(
            "finished scheduled compaction",
            &[&done[..], &db_sizes(&local.backend)[..]].concat(),
        );
        // This comes last, so that a waiting caller finds the metrics and the log line.
        commits.end_compactions(compaction.count);
    }
}

fn wait_for_commit(commits: &Commits) {
    let (done, committed) = oneshot::channel();
    if commits.send(CommitCommand::Commit(done)).is_ok() {
        let _ = committed.blocking_recv();
    }
}
