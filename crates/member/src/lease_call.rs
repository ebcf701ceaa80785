//! A keep-alive or time-to-live request, from its arrival at any member to its response.
//!
//! Invariants:
//! - Only the leader responds, and only after a quorum has confirmed it. A deposed leader would renew a lease that its
//!   successor revokes. The follower that forwards a request may count in that quorum, so it accepts no response
//!   after it has left its term.
//! - A renewal is acknowledged only when no checkpoint holds less than the full TTL. The next leader would continue
//!   from that checkpoint.
//! - "Not found" means that the lease is gone. Every other failure is retried, and ends in an error that clients retry.

use std::time::Duration;

use api::pb::etcdserverpb::LeaseCheckpoint;
use api::{Error, LeaseId, MemberId, Term};

use crate::cluster::Member;
use crate::handles::Handles;
use crate::lessor::{LeaseError, LeaseInfo};

/// The delay between two attempts to reach the leader.
pub const LEASE_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The delay between two checks of an expired lease that is being revoked.
const REVOKE_POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseQuery {
    Renew,
    TimeToLive { keys: bool },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseOutcome {
    /// With the TTL in seconds.
    Renewed(i64),
    Alive(LeaseInfo),
    NotFound,
}

/// What the caller does next. It abandons a wait with [`LeaseEvent::Failed`] when [`LeaseCall::leader`] no longer
/// leads.
#[derive(Clone, Debug, PartialEq)]
pub enum LeaseStep {
    /// Have a quorum confirm leadership, and wait for the entries that grant or revoke the lease.
    Confirm,
    /// Wait for a read index: the response lists keys, which any entry may change.
    ReadIndex,
    /// Propose this checkpoint, and wait until it is applied.
    ResetCheckpoint(LeaseCheckpoint),
    /// Send the request to the leader.
    Forward(Member),
    Sleep(Duration),
    Done(Result<LeaseOutcome, Error>),
}

/// The result of the previous step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseEvent {
    /// The step succeeded, or the call begins.
    Continue,
    Failed,
    /// The leader's response to a forwarded request.
    Answered(LeaseOutcome),
}

#[derive(Clone, Debug)]
pub struct LeaseCall {
    id: LeaseId,
    query: LeaseQuery,
    deadline: Duration,
    /// The member that forwarded a request retries it, so the leader does not.
    is_forwarded: bool,
    /// The leader of the current attempt; `None` between attempts.
    leader: Option<MemberId>,
    /// This member's term when the attempt began.
    term: Term,
}

impl LeaseCall {
    /// A client's request.
    pub fn new(id: LeaseId, query: LeaseQuery, deadline: Duration) -> LeaseCall {
        LeaseCall {
            id,
            query,
            deadline,
            is_forwarded: false,
            leader: None,
            term: Term(0),
        }
    }

    /// A request that another member forwarded to `local`, whose leadership the caller has just confirmed.
    pub fn forwarded(id: LeaseId, query: LeaseQuery, deadline: Duration, local: MemberId) -> LeaseCall {
        LeaseCall {
            is_forwarded: true,
            leader: Some(local),
            ..LeaseCall::new(id, query, deadline)
        }
    }

    pub fn id(&self) -> LeaseId {
        self.id
    }

    pub fn query(&self) -> LeaseQuery {
        self.query
    }

    pub fn deadline(&self) -> Duration {
        self.deadline
    }

    pub fn leader(&self) -> Option<MemberId> {
        self.leader
    }

    /// The term that a [`LeaseStep::Forward`] may name as a [`crate::replicate::Witness`].
    pub fn term(&self) -> Term {
        self.term
    }

    pub fn step(&mut self, now: Duration, member: &Handles, event: LeaseEvent) -> LeaseStep {
        match event {
            LeaseEvent::Answered(_) if member.progress.term() != self.term => self.retry(),
            LeaseEvent::Answered(outcome) => LeaseStep::Done(Ok(outcome)),
            LeaseEvent::Failed => self.retry(),
            LeaseEvent::Continue if self.leader.is_none() => self.attempt(now, member),
            LeaseEvent::Continue => self.serve_locally(now, member),
        }
    }

    fn attempt(&mut self, now: Duration, member: &Handles) -> LeaseStep {
        let id = MemberId(member.progress.leader());
        let remote = || member.cluster.member(id).filter(|leader| !leader.peer_urls.is_empty());
        let step = match self.query {
            _ if !member.leads() => remote().map(LeaseStep::Forward),
            LeaseQuery::Renew => Some(LeaseStep::Confirm),
            LeaseQuery::TimeToLive { .. } => Some(LeaseStep::ReadIndex),
        };
        match step {
            None if now >= self.deadline => LeaseStep::Done(Err(Error::NoLeader)),
            None => LeaseStep::Sleep(LEASE_RETRY_INTERVAL),
            Some(_) if now >= self.deadline => LeaseStep::Done(Err(Error::Timeout)),
            Some(step) => {
                (self.leader, self.term) = (Some(id), member.progress.term());
                step
            }
        }
    }

    fn serve_locally(&mut self, now: Duration, member: &Handles) -> LeaseStep {
        let result = match self.query {
            LeaseQuery::TimeToLive { keys } => time_to_live(member, self.id, keys, now).map(LeaseOutcome::Alive),
            LeaseQuery::Renew => {
                let renewed = renew(member, self.id, now);
                // After the renewal, so that a checkpoint taken just before it is seen.
                match member.lessor.reset_before_renewal(self.id).filter(|_| renewed.is_ok()) {
                    Some(_) if now >= self.deadline => return self.retry(),
                    Some(checkpoint) => return LeaseStep::ResetCheckpoint(checkpoint),
                    None => renewed.map(LeaseOutcome::Renewed),
                }
            }
        };
        match result {
            Ok(outcome) => LeaseStep::Done(Ok(outcome)),
            Err(LeaseError::Expired) if now < self.deadline => LeaseStep::Sleep(REVOKE_POLL_INTERVAL),
            Err(LeaseError::NotFound) => LeaseStep::Done(Ok(LeaseOutcome::NotFound)),
            // Also an expired lease whose revocation has not committed: the next leader may keep it.
            Err(_) => self.retry(),
        }
    }

    fn retry(&mut self) -> LeaseStep {
        self.leader = None;
        if self.is_forwarded {
            LeaseStep::Done(Err(Error::NotLeader))
        } else {
            LeaseStep::Sleep(LEASE_RETRY_INTERVAL)
        }
    }
}

fn renew(member: &Handles, id: LeaseId, now: Duration) -> Result<i64, LeaseError> {
    if !member.leads() {
        return Err(LeaseError::NotPrimary);
    }
    member.lessor.renew(id, now)
}

/// Looks a lease up on a confirmed leader.
///
/// # Errors
/// `NotFound`, or `NotPrimary` if leadership was lost meanwhile.
pub fn time_to_live(member: &Handles, id: LeaseId, keys: bool, now: Duration) -> Result<LeaseInfo, LeaseError> {
    let info = member.lessor.lookup(id, now, keys)?;
    if member.lessor.is_primary() && member.leads() {
        Ok(info)
    } else {
        Err(LeaseError::NotPrimary)
    }
}

/// Renews one lease of a forwarded batch, which is confirmed without waiting for the applier. `None` if the renewal
/// would have to wait, and delay the others.
pub fn renew_in_batch(member: &Handles, id: LeaseId, now: Duration) -> Option<LeaseOutcome> {
    if member.progress.is_lease_changing(id) {
        return None;
    }
    let mut call = LeaseCall::forwarded(id, LeaseQuery::Renew, Duration::MAX, member.member_id);
    match call.step(now, member, LeaseEvent::Continue) {
        LeaseStep::Done(result) => result.ok(),
        _ => None,
    }
}
