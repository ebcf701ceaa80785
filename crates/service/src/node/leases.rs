//! Drives `member::lease_call`: keep-alives and time-to-live requests.

use std::sync::Arc;
use std::time::Duration;

use api::pb::etcdserverpb as pb;
use api::{Error, LeaseId, Status};
use host::failpoint;
use member::{
    Body, LeaseCall, LeaseError, LeaseEvent, LeaseInfo, LeaseOutcome, LeaseQuery, LeaseStep, Member, Witness,
};
use prost::Message;

use super::{Leadership, Local, Proposer, Reads};
use crate::peer_client::{Forwarded, Peers};

/// How long another member's request waits for committed entries to be applied here.
const APPLY_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct Leases {
    pub(super) peers: Peers,
    pub(super) local: Arc<Local>,
    pub(super) reads: Arc<Reads>,
    pub(super) proposer: Arc<Proposer>,
    pub(super) leadership: Arc<Leadership>,
}

impl Leases {
    /// Waits up to a second for a read index, which a deposed leader does not get.
    pub(crate) async fn catch_up(&self) -> bool {
        let applied = tokio::time::timeout(APPLY_TIMEOUT, self.reads.read_index()).await;
        matches!(applied, Ok(Ok(())))
    }

    /// As [`Leases::catch_up`], for a request that depends only on these leases.
    pub(crate) async fn catch_up_on(&self, leases: Vec<LeaseId>) -> bool {
        self.is_confirmed(self.reads.confirm_leases(leases)).await
    }

    /// As [`Leases::catch_up`], for a batch of renewals from this follower.
    pub(crate) async fn catch_up_with(&self, witness: Witness) -> bool {
        self.is_confirmed(self.reads.confirm_with(witness)).await
    }

    async fn is_confirmed(&self, confirmation: impl Future<Output = Result<(), Status>>) -> bool {
        let timeout = APPLY_TIMEOUT.max(self.local.limits.election);
        matches!(tokio::time::timeout(timeout, confirmation).await, Ok(Ok(())))
    }

    /// Serves a renewal that another member has forwarded. The caller must have confirmed this member's leadership.
    ///
    /// # Errors
    /// `NotFound` or `NotPrimary`.
    pub(crate) async fn renew_here(&self, id: LeaseId) -> Result<i64, LeaseError> {
        let deadline = self.local.now() + self.local.limits.request_timeout;
        let call = LeaseCall::forwarded(id, LeaseQuery::Renew, deadline, self.local.member_id);
        failpoint("beforeCheckpointInLeaseRenew").await;
        match self.drive(call).await {
            Ok(LeaseOutcome::Renewed(ttl)) => Ok(ttl),
            Ok(_) => Err(LeaseError::NotFound),
            Err(_) => Err(LeaseError::NotPrimary),
        }
    }

    /// Renews a lease of a forwarded batch. Returns its TTL, 0 if it does not exist, and `None` if the renewal would
    /// have to wait.
    pub(crate) fn renew_at_once(&self, id: LeaseId) -> Option<i64> {
        let outcome = member::renew_in_batch(&self.local.state, id, self.local.now())?;
        self.count_renewal(&outcome);
        Some(renewed_ttl(&outcome))
    }

    /// Renews a lease. Returns its TTL in seconds, 0 if it does not exist.
    ///
    /// # Errors
    /// `Unavailable`, which clients retry, when no leader responds in time.
    pub(crate) async fn renew(&self, id: LeaseId) -> Result<i64, Status> {
        let call = LeaseCall::new(id, LeaseQuery::Renew, self.local.now() + self.local.limits.request_timeout);
        Ok(renewed_ttl(&self.drive(call).await?))
    }

    /// Serves a time-to-live request that another member has forwarded. The caller must have confirmed this member's
    /// leadership.
    ///
    /// # Errors
    /// `NotFound` or `NotPrimary`.
    pub(crate) fn time_to_live_here(&self, id: LeaseId, keys: bool) -> Result<pb::LeaseTimeToLiveResponse, LeaseError> {
        member::time_to_live(&self.local.state, id, keys, self.local.now()).map(to_response)
    }

    /// Gets a lease's remaining TTL from the leader; `None` if the lease does not exist.
    ///
    /// # Errors
    /// As [`Leases::renew`].
    pub(crate) async fn time_to_live(
        &self,
        id: LeaseId,
        keys: bool,
    ) -> Result<Option<pb::LeaseTimeToLiveResponse>, Status> {
        let call = LeaseCall::new(
            id,
            LeaseQuery::TimeToLive { keys },
            self.local.now() + self.local.limits.request_timeout,
        );
        match self.drive(call).await? {
            LeaseOutcome::Alive(lease) => Ok(Some(to_response(lease))),
            _ => Ok(None),
        }
    }

    async fn drive(&self, mut call: LeaseCall) -> Result<LeaseOutcome, Error> {
        let mut event = LeaseEvent::Continue;
        loop {
            let is_local = !matches!(event, LeaseEvent::Answered(_));
            let step = call.step(self.local.now(), &self.local.state, event);
            if let LeaseStep::Done(result) = step {
                result.iter().filter(|_| is_local).for_each(|outcome| self.count_renewal(outcome));
                return result;
            }
            let running = Box::pin(self.run_step(&call, step));
            event = match call.leader() {
                Some(leader) => self.leadership.while_led_by(leader, running).await.unwrap_or(LeaseEvent::Failed),
                None => running.await,
            };
        }
    }

    async fn run_step(&self, call: &LeaseCall, step: LeaseStep) -> LeaseEvent {
        let succeeded = match step {
            LeaseStep::Confirm => {
                let confirmed = self.reads.confirm_leases(vec![call.id()]).await;
                failpoint("beforeCheckpointInLeaseRenew").await;
                confirmed.is_ok()
            }
            LeaseStep::ReadIndex => {
                let confirmed = self.reads.read_index().await;
                failpoint("beforeLookupWhenLeaseTimeToLive").await;
                confirmed.is_ok()
            }
            LeaseStep::ResetCheckpoint(checkpoint) => {
                let request = pb::LeaseCheckpointRequest {
                    checkpoints: vec![checkpoint],
                };
                Box::pin(self.proposer.propose(Body::LeaseCheckpoint, &request.encode_to_vec()))
                    .await
                    .is_ok()
            }
            LeaseStep::Forward(leader) => return self.forward(call, &leader).await,
            LeaseStep::Sleep(time) => {
                tokio::time::sleep(time).await;
                true
            }
            LeaseStep::Done(_) => true,
        };
        if succeeded { LeaseEvent::Continue } else { LeaseEvent::Failed }
    }

    async fn forward(&self, call: &LeaseCall, leader: &Member) -> LeaseEvent {
        fn final_outcome<T>(response: Forwarded<T>, outcome: fn(T) -> LeaseOutcome) -> Option<LeaseOutcome> {
            match response {
                Forwarded::Done(done) => Some(outcome(done)),
                Forwarded::NotFound => Some(LeaseOutcome::NotFound),
                Forwarded::Failed(_) => None,
            }
        }
        let (id, remaining) = (call.id(), call.deadline().saturating_sub(self.local.now()));
        let witness = Some(Witness {
            member: self.local.member_id,
            term: call.term(),
        });
        for url in &leader.peer_urls {
            let outcome = match call.query() {
                LeaseQuery::Renew => {
                    final_outcome(self.peers.renew(witness, url, id, remaining).await, LeaseOutcome::Renewed)
                }
                LeaseQuery::TimeToLive { keys } => {
                    final_outcome(self.peers.time_to_live(url, id, keys, remaining).await, to_outcome)
                }
            };
            if let Some(outcome) = outcome {
                return LeaseEvent::Answered(outcome);
            }
        }
        LeaseEvent::Failed
    }

    fn count_renewal(&self, outcome: &LeaseOutcome) {
        if matches!(outcome, LeaseOutcome::Renewed(_)) {
            self.local.metrics.debugging_lease_renewed_total.inc();
        }
    }
}

fn renewed_ttl(outcome: &LeaseOutcome) -> i64 {
    match outcome {
        LeaseOutcome::Renewed(ttl) => *ttl,
        LeaseOutcome::Alive(_) | LeaseOutcome::NotFound => 0,
    }
}

fn to_response(lease: LeaseInfo) -> pb::LeaseTimeToLiveResponse {
    pb::LeaseTimeToLiveResponse {
        header: Some(pb::ResponseHeader::default()),
        id: lease.id.0,
        ttl: lease.remaining,
        granted_ttl: lease.granted_ttl,
        keys: lease.keys,
    }
}

fn to_outcome(response: pb::LeaseTimeToLiveResponse) -> LeaseOutcome {
    LeaseOutcome::Alive(LeaseInfo {
        id: LeaseId(response.id),
        granted_ttl: response.granted_ttl,
        remaining: response.ttl,
        keys: response.keys,
    })
}
