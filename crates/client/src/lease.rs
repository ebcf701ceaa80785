//! Keeps leases alive through outages. A stream carries one renewal at a time, so each can be repeated on its own.

use std::time::Duration;

use api::pb::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use api::{Code, Status};
use http2::Encoded;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::connection::Probe;
use crate::failover::{REOPEN_DELAY, Resumption, stream_ended};
use crate::{Client, Receiver, Sender, path};

/// A renewal is repeated after this long, because a member may have forwarded it to a leader that has failed. The time
/// doubles up to `MAX_TIMEOUT`.
const MIN_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_TIMEOUT: Duration = Duration::from_secs(8);

struct KeepAliveStream {
    sender: Option<Sender<()>>,
    receiver: Receiver<LeaseKeepAliveResponse>,
}

impl KeepAliveStream {
    async fn open(client: &Client, id: i64) -> Result<(KeepAliveStream, LeaseKeepAliveResponse), Status> {
        let request = Encoded::message(&LeaseKeepAliveRequest { id });
        let (sender, mut receiver) = client.start_stream(path::LEASE_KEEP_ALIVE, request).await?;
        let response = receiver.message().await?.ok_or_else(stream_ended)?;
        Ok((KeepAliveStream { sender, receiver }, response))
    }

    /// Returns `None` after any failure, because a new stream may have another member and another token.
    async fn renew(&mut self, client: &Client, id: i64) -> Option<LeaseKeepAliveResponse> {
        self.sender.as_ref()?.queue(Encoded::message(&LeaseKeepAliveRequest { id }));
        let link = self.receiver.link.clone();
        client
            .await_response(&link, path::LEASE_KEEP_ALIVE, true, self.receiver.message())
            .await
            .ok()??
    }

    /// Dropping it would cancel the call, which the member counts as a failure.
    fn close(self) {
        let mut receiver = self.receiver;
        tokio::spawn(async move { timeout(MIN_TIMEOUT, receiver.bytes()).await.is_ok() });
    }
}

/// Renews leases for one caller.
pub struct LeaseKeeper {
    client: Client,
    resumption: parking_lot::Mutex<Resumption>,
    /// The stream of the last renewal. For some seconds of its shutdown, etcd expires leases, and serves only open streams.
    idle: parking_lot::Mutex<Option<KeepAliveStream>>,
    became_idle: Notify,
    /// Held by the one renewal that keeps trying during an outage. The others wait for its success.
    retrying: tokio::sync::Mutex<()>,
}

impl LeaseKeeper {
    pub fn new(client: &Client) -> LeaseKeeper {
        LeaseKeeper {
            client: client.with_movable_streams(),
            resumption: parking_lot::Mutex::default(),
            idle: parking_lot::Mutex::default(),
            became_idle: Notify::new(),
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
        if let Some(renewal) = self.renew_on_idle_stream(id).await {
            return Ok(renewal);
        }
        // If no new stream opens, concurrent renewals take turns on the open one.
        let in_turn = async {
            sleep(MIN_TIMEOUT / 2).await;
            loop {
                match self.renew_on_idle_stream(id).await {
                    Some(renewal) => return renewal,
                    None => self.became_idle.notified().await,
                }
            }
        };
        tokio::select! {
            result = self.renew_on_new_stream(id) => result,
            renewal = in_turn => Ok(renewal),
        }
    }

    async fn renew_on_idle_stream(&self, id: i64) -> Option<(LeaseKeepAliveResponse, Instant)> {
        let (mut stream, sent) = (self.idle.lock().take()?, Instant::now());
        let response = timeout(MIN_TIMEOUT, stream.renew(&self.client, id)).await.ok()??;
        self.keep_stream(stream);
        Some((response, sent))
    }

    fn keep_stream(&self, stream: KeepAliveStream) {
        if let Some(surplus) = self.idle.lock().replace(stream) {
            surplus.close();
        }
        self.became_idle.notify_one();
    }

    async fn renew_on_new_stream(&self, id: i64) -> Result<(LeaseKeepAliveResponse, Instant), Status> {
        let (connections, mut limit) = (self.client.connections(), MIN_TIMEOUT);
        let mut retrying = None;
        loop {
            let Ok(link) = connections.get(None).await else {
                sleep(REOPEN_DELAY).await;
                continue;
            };
            let sent = Instant::now();
            match timeout(limit, KeepAliveStream::open(&self.client, id)).await {
                Ok(Ok((stream, response))) => {
                    self.keep_stream(stream);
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
        let (stream, response) = KeepAliveStream::open(&self.with_movable_streams(), id).await?;
        stream.close();
        Ok(response)
    }
}
