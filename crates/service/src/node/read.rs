//! The wait before a linearizable read: until this member has applied every write that was acknowledged before the read
//! began.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use api::{Error, LeaseId, Status};
use member::{Input, ReadContext, Waiters, Witness};
use telemetry::log::{self, field};
use tokio::sync::oneshot;

use super::{Local, Redirects, WaiterGuard};
use crate::queues::{LogCommand, LogQueue, RaftCommand, RaftQueue, Waiter, Wakeups};

/// The reads that wait for their read index.
pub(crate) struct Reads {
    local: Arc<Local>,
    raft: Arc<RaftQueue>,
    redirects: Arc<Redirects>,
    waiters: Waiters<Waiter<()>>,
    next: AtomicU64,
}

impl Reads {
    pub(super) fn new(local: &Arc<Local>, raft: &Arc<RaftQueue>, redirects: &Arc<Redirects>) -> Reads {
        Reads {
            local: local.clone(),
            raft: raft.clone(),
            redirects: redirects.clone(),
            waiters: Waiters::default(),
            next: AtomicU64::new(0),
        }
    }

    /// Wakes reads whose read index has been applied.
    pub(crate) fn release(&self, reads: Vec<ReadContext>, wakeups: &mut Wakeups) {
        let waiters = reads.into_iter().filter_map(|ReadContext(id)| self.waiters.take(id));
        waiters.for_each(|waiter| wakeups.read(waiter));
        wakeups.flush();
    }

    /// Fails reads as the member stops. Dropping a waiter marks its read as unprocessed, so the client retries on
    /// another member.
    pub(crate) fn reject(&self, reads: Vec<ReadContext>) {
        reads.into_iter().for_each(|ReadContext(id)| drop(self.waiters.take(id)));
    }

    /// Whether a linearizable read can skip the read index, because this member is the only one and its state is
    /// current.
    pub(crate) fn are_local(&self) -> bool {
        self.local.progress.reads_are_local()
    }

    /// Waits until this member has applied every write that any member acknowledged before this call.
    pub(crate) async fn read_index(&self) -> Result<(), Status> {
        self.await_read(RaftCommand::Read, |_| std::future::pending()).await
    }

    /// As [`Reads::read_index`], but fails with the result of `abandon`. Unless the member is stalled, that starts
    /// only after an election timeout, so it costs a timely read nothing. Its argument is the time waited so far.
    pub(crate) async fn read_index_unless<F>(&self, abandon: impl FnOnce(Duration) -> F) -> Result<(), Status>
    where
        F: Future<Output = Status>,
    {
        self.await_read(RaftCommand::Read, abandon).await
    }

    /// As [`Reads::read_index`], but a leader skips the wait for the apply if it has applied an entry of its own term,
    /// and no unapplied entry grants or revokes one of these leases.
    pub(crate) async fn confirm_leases(&self, leases: Vec<LeaseId>) -> Result<(), Status> {
        self.await_read(
            |context| RaftCommand::Input(Input::Confirm(context, leases)),
            |_| std::future::pending(),
        )
        .await
    }

    /// As [`Reads::confirm_leases`] without leases, where this follower counts towards the quorum.
    pub(crate) async fn confirm_with(&self, witness: Witness) -> Result<(), Status> {
        self.await_read(
            |context| RaftCommand::Input(Input::ConfirmWith(context, witness)),
            |_| std::future::pending(),
        )
        .await
    }

    async fn await_read<F: Future<Output = Status>>(
        &self,
        command: impl FnOnce(ReadContext) -> RaftCommand,
        abandon: impl FnOnce(Duration) -> F,
    ) -> Result<(), Status> {
        if self.are_local() {
            return Ok(());
        }
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        let (waiter, mut receiver) = Waiter::new();
        self.waiters.register(id, waiter);
        let _guard = WaiterGuard {
            waiters: &self.waiters,
            id,
            abandon_counters: &[
                &self.local.metrics.server_read_indexes_failed_total,
                &self.local.metrics.server_slow_read_indexes_total,
            ],
        };
        self.raft.execute_batched(command(ReadContext(id)));
        let first_wait = if self.redirects.is_stalled() {
            Duration::ZERO
        } else {
            self.local.limits.election
        };
        let result = match wait(&mut receiver, first_wait).await {
            Err(status) if status.is(Error::Timeout) => {
                let rest = wait(&mut receiver, self.local.limits.request_timeout.saturating_sub(first_wait));
                Box::pin(async {
                    tokio::select! {
                        biased;
                        result = rest => result,
                        status = abandon(first_wait) => Err(status),
                    }
                })
                .await
            }
            result => result,
        };
        if result.as_ref().is_err_and(|status| status.is(Error::Timeout)) {
            log::warn(
                "timed out waiting for read index response (local node might have slow network)",
                &[field("timeout", self.local.limits.request_timeout)],
            );
        }
        result
    }
}

/// Waits until the WAL thread reaches a marker in its queue. Health checks use it, because reads still succeed while
/// the WAL's disk hangs.
///
/// # Errors
/// `etcdserver: request timed out`
pub(crate) async fn probe_wal(log: &LogQueue, timeout: Duration) -> Result<(), Status> {
    let (sender, mut receiver) = oneshot::channel();
    log.send(LogCommand::Probe(sender));
    wait(&mut receiver, timeout).await
}

/// A dropped sender means that the member is stopping.
async fn wait(receiver: &mut oneshot::Receiver<()>, timeout: Duration) -> Result<(), Status> {
    match tokio::time::timeout(timeout, receiver).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(_)) => Err(Status::from(Error::Stopped).unprocessed()),
        Err(_) => Err(Error::Timeout.into()),
    }
}
