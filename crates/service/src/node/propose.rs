//! The proposer's side of a write: authenticates the caller, submits the request to the replicator, and waits until
//! this member has applied it.
//!
//! The request ID in the entry's header connects the applier's result to the waiting caller.

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::pb::etcdserverpb::RequestHeader;
use api::{Error, Status};
use bytes::Bytes;
use member::{
    ApplyCommand, Body, Content, EntryKind, Input, PendingWrite, Proposal, ProposalId, Response, Space, Waiters,
    check_space,
};
use telemetry::metrics::Metrics;
use tokio::sync::oneshot;

use super::{AuditedCall, Callers, Commits, Local, TransportSlot, WaiterGuard};
use crate::auth::Caller;
use crate::queues::{ApplyQueue, RaftCommand, RaftQueue, Waiter};

pub(crate) struct Proposer {
    pub(super) local: Arc<Local>,
    pub(super) raft: Arc<RaftQueue>,
    pub(super) apply: Arc<ApplyQueue>,
    pub(super) transport: Arc<TransportSlot>,
    pub(super) callers: Arc<Callers>,
    pub(super) commits: Arc<Commits>,
    /// The callers that wait for their proposals to be applied, by request ID.
    pub(super) waiters: Waiters<Waiter<Result<Response, Status>>>,
}

/// Records a request's latency when dropped, so that cancelled requests are counted too.
struct LatencyTimer<'a> {
    metrics: &'a Metrics,
    body: Body,
    started: Instant,
    succeeded: bool,
}

impl Drop for LatencyTimer<'_> {
    fn drop(&mut self) {
        self.metrics.request_took(self.body.into(), self.succeeded, self.started.elapsed());
    }
}

/// A proposal that the replicator has. Dropping it takes it out of the admission queue, as when its caller cancels or
/// times out. An admitted write may still commit.
pub(super) struct Submitted<'p> {
    proposer: &'p Proposer,
    id: u64,
    write: PendingWrite,
    at: Duration,
    result: oneshot::Receiver<Result<Response, Status>>,
    timer: Option<LatencyTimer<'p>>,
}

impl Drop for Submitted<'_> {
    fn drop(&mut self) {
        let Proposer { local, raft, waiters, .. } = self.proposer;
        if waiters.take(self.id).is_some() {
            local.metrics.server_proposals_failed_total.inc();
            raft.send(RaftCommand::Input(Input::Cancel(ProposalId(self.id))));
        }
    }
}

impl Submitted<'_> {
    /// Waits until this member has applied the proposal. After a timeout, it may still commit.
    pub(super) async fn wait(&mut self) -> Result<Response, Status> {
        let Proposer { local, transport, .. } = self.proposer;
        let mut now = self.at;
        let result = loop {
            if let Ok(result) = tokio::time::timeout(self.write.next_check(now), &mut self.result).await {
                break result.unwrap_or_else(|_| Err(Error::Stopped.into()));
            }
            now = local.now();
            self.write.check(now, &local.state, &|id| transport.uptime(id))?;
        };
        local.recorder.stages.end_send(self.id, || local.now());
        if let Some(timer) = &mut self.timer {
            timer.succeeded = result.is_ok();
        }
        result
    }
}

impl Proposer {
    /// Proposes a request on this member's own behalf, and waits until this member has applied it.
    pub(crate) async fn propose(&self, body: Body, raw: &[u8]) -> Result<Response, Status> {
        self.propose_for(&Caller::Itself, body, raw).await
    }

    /// Proposes a client's request that no prefix quota limits, and waits until this member has applied it.
    pub(crate) async fn propose_for(&self, caller: &Caller, body: Body, raw: &[u8]) -> Result<Response, Status> {
        self.submit(caller, body, Bytes::copy_from_slice(raw)).await?.wait().await
    }

    /// Passes a request to the replicator's admission, with the caller's identity. `raw` is the encoded request.
    pub(super) async fn submit(&self, caller: &Caller, body: Body, raw: Bytes) -> Result<Submitted<'_>, Status> {
        let Proposer {
            local, callers, commits, ..
        } = self;
        let timer = LatencyTimer {
            metrics: &local.metrics,
            body,
            started: Instant::now(),
            succeeded: false,
        };
        let gate = local.limits.write_gate();
        gate.check_backlog(body, &local.state, || commits.is_database_behind())
            .inspect_err(|_| local.metrics.server_proposals_failed_total.inc())?;
        if !matches!(body, Body::Put | Body::DeleteRange | Body::Txn) {
            callers.catch_up_for_jwt(caller).await?;
        }
        let auth_info = callers.identify(caller).await?;
        let id = local.ids.next();
        let origin = caller.origin(&auth_info.username);
        let header = RequestHeader {
            id,
            username: auth_info.username,
            auth_revision: auth_info.revision,
        };
        let timeout = caller.deadline().map(|deadline| deadline.saturating_duration_since(Instant::now()));
        let write = gate.submission(local.now(), origin, timeout, (header, body, raw))?;
        if let Content::Request(header, ..) = &write.content {
            AuditedCall::with_current(|call| call.submit(id, Some(body), &header.username));
        }
        self.send(id, RaftCommand::Submit(write), Some(timer))
    }

    /// Proposes an entry that skips admission, and waits for its result.
    pub(crate) async fn propose_without_admission(
        &self,
        id: u64,
        kind: EntryKind,
        data: Bytes,
    ) -> Result<Response, Status> {
        let proposal = Proposal {
            id: ProposalId(id),
            kind,
            data,
            of_leader: false,
        };
        AuditedCall::with_current(|call| call.submit(id, None, ""));
        self.send(id, RaftCommand::Propose(proposal), None)?.wait().await
    }

    /// Registers a waiter before it sends `command`, so that the result cannot be missed.
    fn send<'p>(
        &'p self,
        id: u64,
        command: RaftCommand,
        timer: Option<LatencyTimer<'p>>,
    ) -> Result<Submitted<'p>, Status> {
        if self.local.cluster.is_shadow() {
            return Err(Error::NotSupportedForLearner.into());
        }
        let at = self.local.now();
        let write = self.local.limits.write_gate().begin_wait(at, &self.local.state);
        let (waiter, result) = Waiter::new();
        self.waiters.register(id, waiter);
        self.raft.execute_batched(command);
        Ok(Submitted {
            proposer: self,
            id,
            write,
            at,
            result,
            timer,
        })
    }

    /// The caller that waits for this proposal, if it still does.
    pub(crate) fn take_waiter(&self, id: u64) -> Option<Waiter<Result<Response, Status>>> {
        self.waiters.take(id)
    }

    pub(crate) fn pending(&self) -> usize {
        self.waiters.count()
    }

    /// Rejects a request that would exceed the database quota. It first waits for the NOSPACE alarm to be raised, so
    /// that a rejected client finds the alarm set.
    ///
    /// # Errors
    /// `etcdserver: mvcc: database space exceeded`.
    pub(crate) async fn check_quota(&self, cost: u64) -> Result<(), Status> {
        let space = check_space(&self.local.state, cost);
        if space == Space::Fits {
            return Ok(());
        }
        if space == Space::RaiseAlarm {
            let id = self.local.ids.next();
            let (waiter, receiver) = Waiter::new();
            self.waiters.register(id, waiter);
            let _guard = WaiterGuard {
                waiters: &self.waiters,
                id,
                abandon_counters: &[],
            };
            self.apply.send(ApplyCommand::Full(id));
            // The request is rejected even if raising the alarm fails or times out.
            let _ = tokio::time::timeout(self.local.limits.request_timeout, receiver).await;
        }
        Err(Error::NoSpace.into())
    }

    /// Fails all waiting callers once this member applies no more entries. Their proposals may or may not commit.
    pub(crate) fn fail_pending(&self) {
        for (_, waiter) in self.waiters.take_all() {
            waiter.wake(Err(Error::Stopped.into()));
        }
    }

    /// Fails a proposal, if its caller still waits.
    pub(crate) fn reject(&self, id: u64, status: Status) {
        if let Some(waiter) = self.waiters.take(id) {
            waiter.wake(Err(status));
        }
    }
}
