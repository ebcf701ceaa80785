//! Keeps leases alive through outages. Each renewal has its own short stream, so an idle lease holds none.

use std::time::Duration;

use api::pb::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use api::{Code, Status};
use http2::Encoded;
use tokio::time::{Instant, sleep, timeout};

use crate::connection::Probe;
use crate::failover::{REOPEN_DELAY, Resumption, stream_ended};
use crate::{Client, path};

/// A renewal is repeated after this long, because a member may have forwarded it to a leader that has failed. The time
/// doubles up to `MAX_TIMEOUT`.
const MIN_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_TIMEOUT: Duration = Duration::from_secs(8);

/// Renews leases for one caller.
pub struct LeaseKeeper {
    client: Client,
    resumption: parking_lot::Mutex<Resumption>,
    /// Held by the one renewal that keeps trying during an outage. The others wait for its success.
    retrying: tokio::sync::Mutex<()>,
}

impl LeaseKeeper {
    pub fn new(client: &Client) -> LeaseKeeper {
        LeaseKeeper {
            client: client.with_movable_streams(),
            resumption: parking_lot::Mutex::default(),
            retrying: tokio::sync::Mutex::default(),
        }
    }

    /// Renews a lease three times per TTL, until it is gone or `on_renewal` returns false. `on_renewal` gets each
    /// response, and the earliest time at which the lease can then expire.
    ///
    /// # Errors
    /// As [`LeaseKeeper::renew`].
    pub async fn keep(
        &self,
        id: i64,
        mut on_renewal: impl FnMut(&LeaseKeepAliveResponse, Instant) -> bool,
    ) -> Result<(), Status> {
        loop {
            let (response, sent) = self.renew(id).await?;
            let ttl = Duration::from_secs(response.ttl.unsigned_abs());
            if response.ttl <= 0 || !on_renewal(&response, sent + ttl) {
                return Ok(());
            }
            sleep(ttl / 3).await;
        }
    }

    /// Tries until a member responds. Also returns the time at which the successful attempt began.
    ///
    /// # Errors
    /// The cluster denies the renewal, or the caller requires a leader and there is none.
    pub async fn renew(&self, id: i64) -> Result<(LeaseKeepAliveResponse, Instant), Status> {
        let (connections, mut limit) = (self.client.connections(), MIN_TIMEOUT);
        let mut retrying = None;
        loop {
            let Ok(link) = connections.get(None).await else {
                sleep(REOPEN_DELAY).await;
                continue;
            };
            let sent = Instant::now();
            match timeout(limit, self.client.lease_keep_alive_once(id)).await {
                Ok(Ok(response)) => {
                    self.resumption.lock().on_response();
                    return Ok((response, sent));
                }
                Ok(Err(error)) => {
                    // Giving up loses the lease, so an overload or an unexplained error is no reason for that.
                    if !matches!(
                        error.code,
                        Code::Unknown | Code::DeadlineExceeded | Code::ResourceExhausted | Code::DataLoss
                    ) {
                        self.resumption.lock().on_error(&self.client, Some(&link), error)?;
                    }
                    sleep(REOPEN_DELAY).await;
                }
                Err(_) => {
                    // Renewals reach the leader on a connection of their own, which no probe tests.
                    if retrying.is_some() && matches!(timeout(MIN_TIMEOUT, link.probe(Probe::Quorum)).await, Ok(Ok(())))
                    {
                        connections.reject(Some(&link));
                    }
                    limit = MAX_TIMEOUT.min(2 * limit);
                }
            }
            retrying = retrying.or_else(|| self.retrying.try_lock().ok());
            if retrying.is_none() {
                drop(self.retrying.lock().await);
            }
        }
    }
}

impl Client {
    /// Renews a lease once; the response has a TTL of 0 if the lease does not exist.
    ///
    /// # Errors
    /// The call's status.
    pub async fn lease_keep_alive_once(&self, id: i64) -> Result<LeaseKeepAliveResponse, Status> {
        let request = Encoded::message(&LeaseKeepAliveRequest { id });
        let (_sender, mut receiver) = self.with_movable_streams().start_stream(path::LEASE_KEEP_ALIVE, request).await?;
        let response = receiver.message().await?.ok_or_else(stream_ended)?;
        // Dropping the receiver would cancel the call, which the member counts as a failure.
        tokio::spawn(async move { timeout(MIN_TIMEOUT, receiver.bytes()).await.is_ok() });
        Ok(response)
    }
}
