//! Keep-alives and times to live of leases: answered by the leader, who alone counts their time; other members ask it.
//!
//! Nothing here goes through the log. Who was deposed, or removed, and has not heard
//! of it yet would renew what the next leader revokes, and tell times that it has prolonged: so a leader first makes
//! sure that the others still follow it.

use std::time::{Duration, Instant};

use api::pb::etcdserverpb as pb;
use api::{Error, LeaseId, Status};
use host::failpoint;
use member::lessor::LeaseError;
use member::propose::Body;
use prost::Message;

use super::Node;
use super::leadership::{FORWARD_PAUSE, time_left};
use crate::peers::Forwarded;

/// How long another member's question waits for what is committed to be applied here.
const APPLY_LIMIT: Duration = Duration::from_secs(1);
/// Between two looks at a lease that has run out and is being revoked.
const REVOKING_INTERVAL: Duration = Duration::from_millis(20);

impl Node {
    /// Waits until all that was acknowledged anywhere before is applied here; whether it is, after a second at most.
    /// A leader that was deposed can't find out.
    pub async fn catch_up(&self) -> bool {
        let applied = tokio::time::timeout(APPLY_LIMIT, self.read_index()).await;
        matches!(applied, Ok(Ok(())))
    }

    /// As [`Node::catch_up`], for a request that depends only on these leases.
    pub(crate) async fn catch_up_on(&self, leases: Vec<LeaseId>) -> bool {
        let confirmed = tokio::time::timeout(APPLY_LIMIT.max(self.limits.election), self.confirm_leases(leases)).await;
        matches!(confirmed, Ok(Ok(())))
    }

    /// Renews a lease where this member leads. One that has run out is not there any more once its revocation is
    /// through; that is waited for.
    ///
    /// # Errors
    /// `LeaseError`.
    pub async fn renew_here(&self, id: LeaseId) -> Result<i64, LeaseError> {
        if !self.leads() {
            return Err(LeaseError::NotPrimary);
        }
        let deadline = Instant::now() + self.limits.request_timeout;
        let checkpoint = self.lessor.reset_before_renewal(id);
        failpoint("beforeCheckpointInLeaseRenew").await;
        if let Some(checkpoint) = checkpoint {
            // Else the next leader would go on from what was left before this renewal.
            let request = pb::LeaseCheckpointRequest {
                checkpoints: vec![checkpoint],
            };
            let reset = Box::pin(self.propose(Body::LeaseCheckpoint, &request.encode_to_vec())).await;
            reset.map_err(|_| LeaseError::NotPrimary)?;
        }
        loop {
            match self.lessor.renew(id, self.now()) {
                Ok(ttl) => {
                    self.metrics.debugging_lease_renewed_total.inc();
                    return Ok(ttl);
                }
                Err(LeaseError::Expired) if Instant::now() < deadline => tokio::time::sleep(REVOKING_INTERVAL).await,
                Err(LeaseError::Expired) => return Err(LeaseError::NotFound),
                Err(error) => return Err(error),
            }
        }
    }

    /// The usual case of [`Node::renew_here`], in which nothing is waited for; `None` in all others.
    pub fn renew_at_once(&self, id: LeaseId) -> Option<i64> {
        if !self.leads() || self.lessor.reset_before_renewal(id).is_some() {
            return None;
        }
        let ttl = self.lessor.renew(id, self.now()).ok()?;
        self.metrics.debugging_lease_renewed_total.inc();
        Some(ttl)
    }

    /// Renews a lease; the time to live in seconds, 0 for a lease that is not there.
    ///
    /// # Errors
    /// When no leader answers in time.
    pub async fn renew(&self, id: LeaseId) -> Result<i64, Status> {
        let here = || async move {
            self.confirm_leases(vec![id]).await.map_err(|_| LeaseError::NotPrimary)?;
            self.renew_here(id).await
        };
        let forward = |url: String, left| async move { self.peers.renew(&url, id, left).await };
        Ok(self.ask_leader(here, forward).await?.unwrap_or(0))
    }

    /// How long a lease has to live, where this member leads.
    ///
    /// # Errors
    /// `LeaseError`: also when leadership was lost meanwhile, because then nobody here knows.
    pub fn time_to_live_here(&self, id: LeaseId, keys: bool) -> Result<pb::LeaseTimeToLiveResponse, LeaseError> {
        let info = self.lessor.lookup(id, self.now(), keys)?;
        if !self.lessor.is_primary() || !self.leads() {
            return Err(LeaseError::NotPrimary);
        }
        Ok(pb::LeaseTimeToLiveResponse {
            header: Some(pb::ResponseHeader::default()),
            id: id.0,
            ttl: info.remaining,
            granted_ttl: info.granted_ttl,
            keys: info.keys,
        })
    }

    /// How long a lease has to live; `None` for one that is not there.
    ///
    /// # Errors
    /// When no leader answers in time.
    pub async fn time_to_live(&self, id: LeaseId, keys: bool) -> Result<Option<pb::LeaseTimeToLiveResponse>, Status> {
        let here = || async move {
            self.read_index().await.map_err(|_| LeaseError::NotPrimary)?;
            failpoint("beforeLookupWhenLeaseTimeToLive").await;
            self.time_to_live_here(id, keys)
        };
        let forward = |url: String, left| async move { self.peers.time_to_live(&url, id, keys, left).await };
        self.ask_leader(here, forward).await
    }

    /// Runs a repeatable lease request on the leader, and again when leadership moves. `None` if the lease does not
    /// exist. Every error is `Unavailable`, which clients retry.
    async fn ask_leader<T, H, F>(
        &self,
        here: impl Fn() -> H,
        forward: impl Fn(String, Duration) -> F,
    ) -> Result<Option<T>, Status>
    where
        H: Future<Output = Result<T, LeaseError>>,
        F: Future<Output = Forwarded<T>>,
    {
        let deadline = Instant::now() + self.limits.request_timeout;
        while let Some(left) = time_left(deadline) {
            let remote = if self.leads() {
                None
            } else {
                Some(self.wait_leader(deadline).await?)
            };
            let leader = remote.as_ref().map_or(self.member_id, |leader| leader.id());
            let attempt = async {
                let Some(remote) = remote.filter(|_| leader != self.member_id) else {
                    return match here().await {
                        Ok(done) => Forwarded::Done(done),
                        Err(LeaseError::NotFound) => Forwarded::NotFound,
                        Err(error) => Forwarded::Failed(error.to_string()),
                    };
                };
                for url in remote.peer_urls {
                    match forward(url, left).await {
                        Forwarded::Failed(_) => {}
                        settled => return settled,
                    }
                }
                Forwarded::Failed(Error::Timeout.to_string())
            };
            match self.while_led_by(leader, Box::pin(attempt)).await {
                Forwarded::Done(done) => return Ok(Some(done)),
                Forwarded::NotFound => return Ok(None),
                Forwarded::Failed(_) => tokio::time::sleep(FORWARD_PAUSE).await,
            }
        }
        Err(Error::Timeout.into())
    }
}
