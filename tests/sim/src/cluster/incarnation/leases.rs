//! Drives `member::lease_call`: keep-alives and time-to-live requests, from clients and forwarded by other members.

use std::time::Duration;

use api::pb::etcdserverpb::LeaseCheckpointRequest;
use api::{LeaseId, MemberId, Term};
use member::{
    Body, Input, LeaseCall, LeaseEvent, LeaseOutcome, LeaseQuery, LeaseStep, Proposal, ReadContext, Witness,
    renew_in_batch,
};
use prost::Message;

use super::super::SECOND;
use super::super::injected::InjectedBug;
use super::super::requests::Reply;
use super::{Actor, Incarnation, Output, Stop, Waiter, Work};

/// A step that has no result after this long has failed.
const STEP_TIMEOUT: u64 = 2 * SECOND;

/// A lease request that a follower forwards to the leader.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Forward {
    pub from: MemberId,
    pub term: Term,
    /// The forwarding member's incarnation number, and the token of its waiting call.
    pub token: (u64, u64),
    pub lease: LeaseId,
    pub query: LeaseQuery,
}

#[derive(Clone, Copy)]
enum Caller {
    Client(u64),
    Member(Forward),
}

pub(super) struct ActiveCall {
    call: LeaseCall,
    caller: Caller,
    /// The renewal is confirmed as part of a batch, without waiting for the applier.
    is_batched: bool,
}

/// This member's latest term as the leader.
#[derive(Default)]
pub(super) struct Leadership {
    elected: Duration,
    /// When it first applied an entry of its term, and so could renew leases.
    serving: Option<Duration>,
    is_backdated: bool,
}

impl Leadership {
    pub(crate) fn new(elected: Duration) -> Leadership {
        Leadership {
            elected,
            ..Leadership::default()
        }
    }
}

impl Incarnation {
    /// Runs after each step of the applier.
    pub(super) fn note_serving(&mut self, out: &mut Output) {
        let (progress, leadership) = (&self.parts.progress, &mut self.leadership);
        if progress.leader() != self.member.0 || progress.applied_term() != progress.term() {
            return;
        }
        let lessor = &self.parts.lessor;
        if leadership.serving.is_none()
            && self.now > leadership.elected + Duration::from_secs(3)
            && !lessor.leases().is_empty()
        {
            out.reached.push("a leader with leases waited for its quorum for longer than a TTL");
        }
        if !lessor.is_primary() && leadership.serving.is_none() {
            out.violation = Some("has applied an entry of its term, and does not renew leases yet".to_owned());
        }
        leadership.serving.get_or_insert(self.now);
        let backdates = self.injected == Some(InjectedBug::LeasesRunFromElection) && lessor.is_primary();
        if backdates && !std::mem::replace(&mut leadership.is_backdated, true) {
            lessor.promote(leadership.elected, self.gate.election_timeout);
        }
    }

    /// Checks that no lease expires before its client has had time to renew it with this leader.
    pub(super) fn check_expiries(&self, proposals: &[Proposal], out: &mut Output) {
        let is_expiry = |proposal: &Proposal| {
            let request = member::decode_request(proposal.data.clone()).map(|entry| entry.request);
            matches!(request, Ok(member::Request::LeaseRevoke(_)))
        };
        let is_early = self
            .leadership
            .serving
            .is_none_or(|since| self.now < since + self.gate.election_timeout);
        if is_early && proposals.iter().any(is_expiry) {
            out.violation = Some("expires a lease before any client could renew it with this leader".to_owned());
        }
    }

    /// [`InjectedBug::LeaseOfTheDeposed`]: remembers expiry times while leading, and revokes those leases after losing
    /// leadership.
    pub(super) fn expire_leases_as_deposed_leader(&mut self, out: &mut Output) -> Result<(), Stop> {
        let lessor = self.parts.lessor.clone();
        if self.leads() && lessor.is_primary() {
            let expiry = |id| {
                Some((
                    id,
                    self.now + Duration::from_secs(lessor.lookup(id, self.now, false).ok()?.remaining.max(0) as u64),
                ))
            };
            self.lease_expiries = lessor
                .leases()
                .into_iter()
                .filter_map(expiry)
                .map(|(id, end)| (id.0, end))
                .collect();
            return Ok(());
        }
        let expired: Vec<i64> = self
            .lease_expiries
            .iter()
            .filter(|(_, end)| **end < self.now)
            .map(|(id, _)| *id)
            .collect();
        for id in expired {
            self.lease_expiries.remove(&id);
            let raw = api::pb::etcdserverpb::LeaseRevokeRequest { id }.encode_to_vec();
            let number = self.parts.ids.next();
            self.propose(number, Body::LeaseRevoke, &raw, out)?;
        }
        Ok(())
    }

    pub(super) fn begin_lease_call(
        &mut self,
        id: u64,
        lease: LeaseId,
        query: LeaseQuery,
        out: &mut Output,
    ) -> Result<(), Stop> {
        let active = ActiveCall {
            call: LeaseCall::new(lease, query, self.now + self.gate.request_timeout),
            caller: Caller::Client(id),
            is_batched: false,
        };
        self.step_lease_call(active, LeaseEvent::Continue, out)
    }

    pub(super) fn serve_forwarded(&mut self, forward: Forward, out: &mut Output) -> Result<(), Stop> {
        let Forward { lease, query, .. } = forward;
        let active = ActiveCall {
            call: LeaseCall::forwarded(lease, query, self.now + self.gate.request_timeout, self.member),
            caller: Caller::Member(forward),
            is_batched: query == LeaseQuery::Renew && forward.token.1.is_multiple_of(2),
        };
        let step = if query == LeaseQuery::Renew {
            LeaseStep::Confirm
        } else {
            LeaseStep::ReadIndex
        };
        self.run_lease_step(active, step, out)
    }

    /// Resumes the call that waits with `token`. Each step has a new token, so late results of earlier steps are
    /// ignored.
    pub(super) fn resume_lease_call(&mut self, token: u64, event: LeaseEvent, out: &mut Output) -> Result<(), Stop> {
        let Some(mut active) = self.lease_calls.remove(&token) else {
            return Ok(());
        };
        if std::mem::take(&mut active.is_batched) && event == LeaseEvent::Continue {
            let outcome = renew_in_batch(&self.handles, active.call.id(), self.now);
            return self.run_lease_step(
                active,
                outcome.map_or(LeaseStep::Confirm, |done| LeaseStep::Done(Ok(done))),
                out,
            );
        }
        match event {
            LeaseEvent::Failed if self.injected == Some(InjectedBug::ForwardFailureIsNotFound) => {
                self.step_lease_call(active, LeaseEvent::Answered(LeaseOutcome::NotFound), out)
            }
            event => self.step_lease_call(active, event, out),
        }
    }

    pub(super) fn fail_calls_of_other_leaders(&mut self, leader: MemberId, out: &mut Output) {
        for (token, active) in &self.lease_calls {
            if active.call.leader().is_some_and(|target| target != leader) {
                out.work.push((Work::Lease(*token, LeaseEvent::Failed), Actor::Other(0)));
            }
        }
    }

    fn step_lease_call(&mut self, mut active: ActiveCall, event: LeaseEvent, out: &mut Output) -> Result<(), Stop> {
        let lease = self.handles.lessor.lookup(active.call.id(), self.now, false);
        if self.now >= active.call.deadline()
            && active.call.leader() == Some(self.member)
            && lease.is_ok_and(|lease| lease.remaining <= 0)
        {
            out.reached.push("a renewal of an expired lease timed out");
        }
        let mut step = active.call.step(self.now, &self.handles, event);
        if matches!(step, LeaseStep::ResetCheckpoint(_)) && self.injected == Some(InjectedBug::CheckpointKept) {
            let lease = self.handles.lessor.lookup(active.call.id(), self.now, false);
            step = LeaseStep::Done(Ok(
                lease.map_or(LeaseOutcome::NotFound, |lease| LeaseOutcome::Renewed(lease.granted_ttl))
            ));
        }
        self.run_lease_step(active, step, out)
    }

    fn run_lease_step(&mut self, active: ActiveCall, step: LeaseStep, out: &mut Output) -> Result<(), Stop> {
        let token = self.handles.ids.next();
        let (lease, query, term) = (active.call.id(), active.call.query(), active.call.term());
        let (caller, is_batched) = (active.caller, active.is_batched);
        let (after, event) = match &step {
            LeaseStep::Done(result) => {
                respond(caller, result.clone().ok(), out);
                return Ok(());
            }
            LeaseStep::Sleep(time) => (time.as_micros() as u64, LeaseEvent::Continue),
            _ => (STEP_TIMEOUT, LeaseEvent::Failed),
        };
        out.work.push((Work::Lease(token, event), Actor::Other(after)));
        self.lease_calls.insert(token, active);
        match step {
            LeaseStep::Confirm => {
                let input = match caller {
                    Caller::Member(Forward { from: member, term, .. }) if is_batched => {
                        Input::ConfirmWith(ReadContext(token), Witness { member, term })
                    }
                    _ => Input::Confirm(ReadContext(token), vec![lease]),
                };
                self.confirm(token, Waiter::Lease, input, out)
            }
            LeaseStep::ReadIndex => self.confirm(token, Waiter::Lease, Input::Read(ReadContext(token)), out),
            LeaseStep::ResetCheckpoint(checkpoint) => {
                out.reached.push("a lease checkpoint was reset");
                let request = LeaseCheckpointRequest {
                    checkpoints: vec![checkpoint],
                };
                self.waiters.insert(token, Waiter::Lease);
                self.propose(token, Body::LeaseCheckpoint, &request.encode_to_vec(), out)
            }
            LeaseStep::Forward(leader) => {
                let forward = Forward {
                    from: self.member,
                    term,
                    token: (self.number, token),
                    lease,
                    query,
                };
                out.forwards.push((leader.id(), forward));
                Ok(())
            }
            LeaseStep::Sleep(_) | LeaseStep::Done(_) => Ok(()),
        }
    }
}

fn respond(caller: Caller, outcome: Option<LeaseOutcome>, out: &mut Output) {
    match caller {
        Caller::Member(forward) => out
            .forward_responses
            .push((forward, outcome.map_or(LeaseEvent::Failed, LeaseEvent::Answered))),
        Caller::Client(id) => out.replies.push(match outcome {
            Some(LeaseOutcome::Renewed(seconds)) => (id, Reply::Renewed(seconds)),
            Some(LeaseOutcome::Alive(lease)) => (id, Reply::Renewed(lease.remaining)),
            Some(LeaseOutcome::NotFound) => (id, Reply::NoLease),
            None => (id, Reply::NotDone),
        }),
    }
}
