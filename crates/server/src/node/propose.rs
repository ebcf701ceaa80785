//! A request on its way through the log, seen by whoever waits for its answer: it is wrapped, proposed, and answered
//! once it is applied.

use std::time::Instant;

use api::pb::etcdserverpb::{AlarmType, RequestHeader};
use api::{Code, Error, MemberId, Status};
use bytes::Bytes;
use member::admission::{Content, Submission};
use member::apply::Response;
use member::limits::{MAX_UNAPPLIED, MAX_UNAPPLIED_URGENT};
use member::propose::{Body, Waiters, wrapped_len};
use member::replicate::{EntryKind, Input, Proposal, ProposalId};
use telemetry::metrics::Metrics;

use super::{Node, Registered};
use crate::auth::Caller;
use crate::threads::{ApplyCommand, RaftCommand, Waiter};

/// The proposals that wait for their answers.
#[derive(Default)]
pub(crate) struct Proposals {
    waiters: Waiters<Waiter<Result<Response, Status>>>,
}

impl Proposals {
    /// Who waits for the answer to this request, if somebody still does.
    pub(crate) fn take(&self, id: u64) -> Option<Waiter<Result<Response, Status>>> {
        self.waiters.take(id)
    }

    /// How many there are.
    pub(crate) fn len(&self) -> usize {
        self.waiters.len()
    }
}

/// Notes how long a request took, also one that was given up.
struct Timed<'a> {
    metrics: &'a Metrics,
    body: Body,
    begun: Instant,
    succeeded: bool,
}

impl Drop for Timed<'_> {
    fn drop(&mut self) {
        self.metrics.request_took(self.body.into(), self.succeeded, self.begun.elapsed());
    }
}

/// Takes a write out of the admission queue when its caller gives up.
struct Pending<'a> {
    node: &'a Node,
    id: u64,
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        if self.node.proposals.take(self.id).is_some() {
            self.node.metrics.server_proposals_failed_total.inc();
            self.node.raft.leave(RaftCommand::Input(Input::Cancel(ProposalId(self.id))));
        }
    }
}

impl Node {
    /// Has a request of this member itself put in order and applied on every member.
    pub async fn propose(&self, body: Body, raw: &[u8]) -> Result<Response, Status> {
        self.propose_for(&Caller::Itself, body, raw).await
    }

    /// Has a client's request put in order and applied on every member. `raw` is the request as the client encoded it.
    pub async fn propose_for(&self, caller: &Caller, body: Body, raw: &[u8]) -> Result<Response, Status> {
        self.propose_shared(caller, body, Bytes::copy_from_slice(raw)).await
    }

    /// As [`Node::propose_for`], without a copy of the request while it is queued.
    pub(crate) async fn propose_shared(&self, caller: &Caller, body: Body, raw: Bytes) -> Result<Response, Status> {
        let mut timed = Timed {
            metrics: &self.metrics,
            body,
            begun: Instant::now(),
            succeeded: false,
        };
        let result = self.put_in_order(caller, body, raw).await;
        timed.succeeded = result.is_ok();
        result
    }

    async fn put_in_order(&self, caller: &Caller, body: Body, raw: Bytes) -> Result<Response, Status> {
        let most = match body {
            // The sooner a lease ends, the sooner its keys are gone.
            Body::LeaseRevoke if self.limits.lease_revokes_first => MAX_UNAPPLIED_URGENT,
            Body::Compaction | Body::Alarm | Body::LeaseCheckpoint => u64::MAX,
            _ => MAX_UNAPPLIED,
        };
        // etcd always rejects here. Delay is better, unless the disk cannot keep up or the operator has asked for
        // etcd's load shedding.
        if self.progress.unapplied() > most && (self.limits.lease_revokes_first || self.is_database_behind()) {
            self.metrics.server_proposals_failed_total.inc();
            return Err(Error::RequestTooManyRequests.into());
        }
        let asker = self.identify(caller).await?;
        let id = self.ids.next();
        let origin = caller.origin(&asker.username);
        let header = RequestHeader {
            id,
            username: asker.username,
            auth_revision: asker.revision,
        };
        if wrapped_len(&header, body, raw.len()) > self.limits.max_request_bytes {
            return Err(Error::RequestTooLarge.into());
        }
        let timeout = self.limits.request_timeout;
        let left = caller
            .deadline()
            .map_or(timeout, |deadline| deadline.saturating_duration_since(Instant::now()));
        let write = Submission {
            origin,
            deadline: self.now() + left.min(timeout),
            content: Content::Request(header, body, raw),
        };
        self.await_applied(id, RaftCommand::Submit(write)).await
    }

    /// Proposes an entry that skips admission, and waits for its result.
    pub(crate) async fn submit(&self, id: u64, kind: EntryKind, data: Bytes) -> Result<Response, Status> {
        let proposal = Proposal {
            id: ProposalId(id),
            kind,
            data,
            of_leader: false,
        };
        self.await_applied(id, RaftCommand::Propose(proposal)).await
    }

    async fn await_applied(&self, id: u64, command: RaftCommand) -> Result<Response, Status> {
        let started = Instant::now();
        let leaderless = self.progress.leader() == 0;
        let (waiter, mut receiver) = Waiter::new();
        self.proposals.waiters.register(id, waiter);
        let pending = Pending { node: self, id };
        self.raft.bring_with_others(command);
        let limit = started + self.limits.request_timeout;
        let (answer, lost) = loop {
            let look = limit.min(Instant::now() + self.limits.election / 4);
            let answer = tokio::time::timeout_at(look.into(), &mut receiver).await;
            let lost = answer.is_err() && !leaderless && self.is_lost(started);
            if answer.is_ok() || lost || look == limit {
                break (answer, lost);
            }
        };
        drop(pending);
        match answer {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(Error::Stopped.into()),
            Err(_) if lost => Err(Error::TimeoutDueToLeaderFail.into()),
            // It never came as far as a leader: etcd answers with the time-out itself.
            Err(_) if leaderless && self.progress.leader() == 0 => {
                Err(Status::new(Code::DeadlineExceeded, "context deadline exceeded"))
            }
            Err(_) => Err(self.why_late(started).into()),
        }
    }

    /// Whether a proposal went to a leader that is gone, and with it: the next one has led for an election timeout, and
    /// all that it took over from the one before is applied here. What is still on its way, or was made again and is
    /// slow, may come back: so the client hears that nobody knows, but need not wait for the whole time-out.
    fn is_lost(&self, started: Instant) -> bool {
        let elected = self.leadership.elected();
        elected.is_some_and(|at| started < at && at.elapsed() >= self.limits.election)
            && self.progress.leader() != 0
// A queued write has not gone to any leader.
&& self.progress.queued_write_bytes() == 0
            && self.progress.applied_term() == self.progress.term()
    }

    /// What may be behind the time-out of a proposal.
    fn why_late(&self, started: Instant) -> Error {
        let elected = self.leadership.elected();
        let before = |at: Instant| at.checked_sub(2 * self.limits.election);
        if elected.is_some_and(|at| started < at && before(at).is_none_or(|lost| started > lost)) {
            return Error::TimeoutDueToLeaderFail;
        }
        let leader = MemberId(self.progress.leader());
        let connected = if leader.0 == 0 {
            // Nobody to be connected to; there is no better text for it either.
            true
        } else if leader == self.member_id {
            let members = self.cluster.members();
            let connected = members
                .iter()
                .filter(|member| self.is_connected_since(member.id(), started))
                .count();
            connected > members.len() / 2
        } else {
            self.is_connected_since(leader, started)
        };
        if connected {
            Error::Timeout
        } else {
            Error::TimeoutDueToConnectionLost
        }
    }

    /// Refuses a request that does not fit the quota, once the alarm is raised: whoever is refused finds it.
    ///
    /// # Errors
    /// `etcdserver: mvcc: database space exceeded`.
    pub async fn check_quota(&self, cost: u64) -> Result<(), Status> {
        if self.quota.fits(self.backend.size(), cost) {
            return Ok(());
        }
        if !self.alarms.is_raised(self.member_id, AlarmType::Nospace) {
            let id = self.ids.next();
            let (waiter, receiver) = Waiter::new();
            self.proposals.waiters.register(id, waiter);
            let _registered = Registered {
                waiters: &self.proposals.waiters,
                id,
                given_up: &[],
            };
            self.apply.leave(ApplyCommand::Full(id));
            // There is no space either way.
            let _ = tokio::time::timeout(self.limits.request_timeout, receiver).await;
        }
        Err(Error::NoSpace.into())
    }

    /// Nothing more will be applied here: what became of all that still waits, nobody can tell.
    pub(crate) fn give_up_proposals(&self) {
        for (_, waiter) in self.proposals.waiters.take_all() {
            waiter.tell(Err(Error::Stopped.into()));
        }
    }

    /// Refuses a request whose waiter still waits.
    pub(crate) fn refuse(&self, id: u64, status: Status) {
        if let Some(waiter) = self.proposals.waiters.take(id) {
            waiter.tell(Err(status));
        }
    }
}
