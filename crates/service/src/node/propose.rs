//! The proposer's side of a write: authenticates the caller, submits the request to the replicator, and waits until
//! this member has applied it.
//!
//! The request ID in the entry's header connects the applier's result to the waiting caller.

use std::time::Instant;

use api::pb::etcdserverpb::RequestHeader;
use api::{Error, Status};
use bytes::Bytes;
use member::{
    ApplyCommand, Body, Content, EntryKind, Input, Proposal, ProposalId, Response, Space, Waiters, check_space,
};
use telemetry::metrics::Metrics;

use super::{AuditedCall, Node, WaiterGuard};
use crate::auth::Caller;
use crate::queues::{RaftCommand, Waiter};

/// The callers that wait for their proposals to be applied, by request ID.
#[derive(Default)]
pub(crate) struct Proposals {
    waiters: Waiters<Waiter<Result<Response, Status>>>,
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

/// Takes a write out of the admission queue when its caller cancels or times out. An admitted write may still commit.
struct CancelOnDrop<'a> {
    node: &'a Node,
    id: u64,
}

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        if self.node.proposals.waiters.take(self.id).is_some() {
            self.node.metrics.server_proposals_failed_total.inc();
            self.node.raft.send(RaftCommand::Input(Input::Cancel(ProposalId(self.id))));
        }
    }
}

impl Node {
    /// Proposes a request on this member's own behalf, and waits until this member has applied it.
    pub(crate) async fn propose(&self, body: Body, raw: &[u8]) -> Result<Response, Status> {
        self.propose_for(&Caller::Itself, body, raw).await
    }

    /// Proposes a client's request with the caller's identity, and waits until this member has applied it. `raw` is the
    /// encoded request. After a timeout, the request may still commit.
    pub(crate) async fn propose_for(&self, caller: &Caller, body: Body, raw: &[u8]) -> Result<Response, Status> {
        self.propose_shared(caller, body, Bytes::copy_from_slice(raw)).await
    }

    /// As [`Node::propose_for`], without a copy of the request while it is queued.
    pub(crate) async fn propose_shared(&self, caller: &Caller, body: Body, raw: Bytes) -> Result<Response, Status> {
        let mut timer = LatencyTimer {
            metrics: &self.metrics,
            body,
            started: Instant::now(),
            succeeded: false,
        };
        let result = self.propose_and_wait(caller, body, raw).await;
        timer.succeeded = result.is_ok();
        result
    }

    async fn propose_and_wait(&self, caller: &Caller, body: Body, raw: Bytes) -> Result<Response, Status> {
        let gate = self.limits.write_gate();
        gate.check_backlog(body, &self.state, || self.is_database_behind())
            .inspect_err(|_| self.metrics.server_proposals_failed_total.inc())?;
        if !matches!(body, Body::Put | Body::DeleteRange | Body::Txn) {
            self.catch_up_for_jwt(caller).await?;
        }
        let auth_info = self.identify(caller).await?;
        let id = self.ids().next();
        let origin = caller.origin(&auth_info.username);
        let header = RequestHeader {
            id,
            username: auth_info.username,
            auth_revision: auth_info.revision,
        };
        let timeout = caller.deadline().map(|deadline| deadline.saturating_duration_since(Instant::now()));
        let write = gate.submission(self.now(), origin, timeout, (header, body, raw))?;
        if let Content::Request(header, ..) = &write.content {
            AuditedCall::with_current(|call| call.submit(id, Some(body), &header.username));
        }
        self.await_applied(id, RaftCommand::Submit(write)).await
    }

    /// Proposes an entry that skips admission, and waits for its result. It sends `RaftCommand::Propose`; the `propose`
    /// methods send `RaftCommand::Submit`, which goes through admission.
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
        self.await_applied(id, RaftCommand::Propose(proposal)).await
    }

    /// Registers a waiter before it submits `command`, so that the result cannot be missed. While it waits, it checks
    /// periodically whether the write has timed out.
    async fn await_applied(&self, id: u64, command: RaftCommand) -> Result<Response, Status> {
        if self.cluster().is_shadow() {
            return Err(Error::NotSupportedForLearner.into());
        }
        let mut now = self.now();
        let write = self.limits.write_gate().begin_wait(now, &self.state);
        let (waiter, mut receiver) = Waiter::new();
        self.proposals.waiters.register(id, waiter);
        let _cancel = CancelOnDrop { node: self, id };
        self.raft.execute_batched(command);
        loop {
            if let Ok(result) = tokio::time::timeout(write.next_check(now), &mut receiver).await {
                self.recorder.stages.end_send(id, || self.now());
                return result.unwrap_or_else(|_| Err(Error::Stopped.into()));
            }
            now = self.now();
            write.check(now, &self.state, &|id| self.uptime(id))?;
        }
    }

    /// The caller that waits for this proposal, if it still does.
    pub(crate) fn take_proposer(&self, id: u64) -> Option<Waiter<Result<Response, Status>>> {
        self.proposals.waiters.take(id)
    }

    pub(crate) fn pending_proposals(&self) -> usize {
        self.proposals.waiters.len()
    }

    /// Rejects a request that would exceed the database quota. It first waits for the NOSPACE alarm to be raised, so
    /// that a rejected client finds the alarm set.
    ///
    /// # Errors
    /// `etcdserver: mvcc: database space exceeded`.
    pub(crate) async fn check_quota(&self, cost: u64) -> Result<(), Status> {
        let space = check_space(&self.state, cost);
        if space == Space::Fits {
            return Ok(());
        }
        if space == Space::RaiseAlarm {
            let id = self.ids().next();
            let (waiter, receiver) = Waiter::new();
            self.proposals.waiters.register(id, waiter);
            let _guard = WaiterGuard {
                waiters: &self.proposals.waiters,
                id,
                abandon_counters: &[],
            };
            self.apply.send(ApplyCommand::Full(id));
            // The request is rejected even if raising the alarm fails or times out.
            let _ = tokio::time::timeout(self.limits.request_timeout, receiver).await;
        }
        Err(Error::NoSpace.into())
    }

    /// Fails all waiting callers once this member applies no more entries. Their proposals may or may not commit.
    pub(crate) fn fail_pending_proposals(&self) {
        for (_, waiter) in self.proposals.waiters.take_all() {
            waiter.wake(Err(Error::Stopped.into()));
        }
    }

    /// Fails a proposal, if its caller still waits.
    pub(crate) fn reject_proposal(&self, id: u64, status: Status) {
        if let Some(waiter) = self.proposals.waiters.take(id) {
            waiter.wake(Err(status));
        }
    }
}
