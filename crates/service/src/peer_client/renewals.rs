//! Batches the lease renewals that a follower forwards to the leader. One call is in flight at a time, and renewals
//! that arrive meanwhile share the next.
//!
//! The batch endpoint is a Quorate extension (`docs/internals/peer-protocol.md#other-endpoints`). A renewal that it does not
//! serve is sent singly, as in etcd.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use api::LeaseId;
use http::StatusCode;
use net::fetch::Call;
use parking_lot::Mutex;
use telemetry::log::{self, field};
use tokio::sync::oneshot;

use super::{Forwarded, Peers};

pub(crate) const PATH: &str = "/leases/batch";
pub(crate) const CONTENT_TYPE: &str = "application/octet-stream";
/// Returned in place of a TTL for a renewal that the leader cannot complete without delaying the batch.
pub(crate) const RETRY_SINGLY: i64 = -1;

/// The maximum number of renewals in one call.
const MAX_BATCH_SIZE: usize = 4096;
/// A call that hangs blocks all renewals, so it times out after a quarter of the request's timeout.
const CALL_TIMEOUT_DIVISOR: u32 = 4;
/// The first caller may have little time left, and the others must not inherit that.
const MIN_CALL_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long renewals are sent singly to a leader that lacks the batch endpoint, such as etcd.
const UNSUPPORTED_BACKOFF: Duration = Duration::from_secs(10);

type Renewal = (LeaseId, oneshot::Sender<Forwarded<i64>>);

enum BatchState {
    /// A call is in flight, and these renewals wait for the next.
    Busy(Vec<Renewal>),
    Unsupported(Instant),
}

/// The batching state, by the leader's peer URL.
#[derive(Default)]
pub(super) struct Renewals(Mutex<HashMap<String, BatchState>>);

impl Renewals {
    /// Takes the next batch. If there is none, it removes the URL's state, so that the next renewal starts a new task.
    fn next_batch(&self, url: &str) -> Option<Vec<Renewal>> {
        let mut states = self.0.lock();
        match states.get_mut(url) {
            Some(BatchState::Busy(waiting)) if !waiting.is_empty() => {
                Some(waiting.drain(..waiting.len().min(MAX_BATCH_SIZE)).collect())
            }
            _ => {
                states.remove(url);
                None
            }
        }
    }
}

impl Peers {
    /// Renews a lease as part of a batch, and returns its TTL. `None` means that the caller must send it singly.
    pub(super) async fn renew_batched(&self, url: &str, id: LeaseId, timeout: Duration) -> Option<Forwarded<i64>> {
        let (sender, ttl) = oneshot::channel();
        {
            let mut states = self.renewals.0.lock();
            match states.get_mut(url) {
                Some(BatchState::Busy(waiting)) => waiting.push((id, sender)),
                Some(BatchState::Unsupported(at)) if at.elapsed() < UNSUPPORTED_BACKOFF => return None,
                _ => {
                    states.insert(url.to_owned(), BatchState::Busy(vec![(id, sender)]));
                    // A separate task, because the first caller may be cancelled while others wait.
                    tokio::spawn(
                        self.clone()
                            .send_batches(url.to_owned(), MIN_CALL_TIMEOUT.max(timeout / CALL_TIMEOUT_DIVISOR)),
                    );
                }
            }
        }
        ttl.await.ok().filter(|ttl| *ttl != Forwarded::Done(RETRY_SINGLY))
    }

    async fn send_batches(self, url: String, timeout: Duration) {
        while let Some(renewals) = self.renewals.next_batch(&url) {
            let call = Call::post(PATH, CONTENT_TYPE, encode(renewals.iter().map(|(id, _)| id.0)));
            let failed = |reason: String| vec![Forwarded::Failed(reason); renewals.len()];
            let results = match self.request_or_relay(&url, &call, timeout).await {
                Err(error) => failed(error.to_string()),
                Ok(response) if response.status == StatusCode::REQUEST_TIMEOUT => failed(response.text()),
                Ok(response) => match decode(&response.body) {
                    Some(ttls) if response.status.is_success() && ttls.len() == renewals.len() => {
                        ttls.into_iter().map(Forwarded::Done).collect()
                    }
                    _ => return self.mark_unsupported(url, response.status),
                },
            };
            for ((_, sender), result) in renewals.into_iter().zip(results) {
                // The caller may have been cancelled.
                let _ = sender.send(result);
            }
        }
    }

    fn mark_unsupported(&self, url: String, status: StatusCode) {
        log::info(
            "the leader does not accept batched keep-alives; forwarding them individually",
            &[
                field("leader-url", url.clone()),
                field("reason", format!("{PATH} answered {status}")),
            ],
        );
        self.renewals.0.lock().insert(url, BatchState::Unsupported(Instant::now()));
    }
}

/// Encodes the lease IDs of a request, or the TTLs of a response, as 8 big-endian bytes each.
pub(crate) fn encode(numbers: impl Iterator<Item = i64>) -> Vec<u8> {
    numbers.flat_map(i64::to_be_bytes).collect()
}

pub(crate) fn decode(body: &[u8]) -> Option<Vec<i64>> {
    let (numbers, rest) = body.as_chunks();
    rest.is_empty().then(|| numbers.iter().copied().map(i64::from_be_bytes).collect())
}
