//! Batches the lease renewals that a follower forwards to the leader. One call is in flight at a time, and renewals
//! that arrive meanwhile share the next.
//!
//! The batch endpoint is a Quorate extension (`docs/peer-protocol.md#other-endpoints`). A renewal that it does not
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
pub(crate) const ASK_ALONE: i64 = -1;

/// The maximum number of renewals in one call.
const MOST_RENEWALS: usize = 4096;
/// A call that hangs blocks all renewals, so it times out after a quarter of the request's timeout.
const CALL_SHARE: u32 = 4;
/// The first caller may have little time left, and the others must not inherit that.
const MIN_CALL_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long renewals are sent singly to a leader that lacks the batch endpoint, such as etcd.
const ALONE_FOR: Duration = Duration::from_secs(10);

type Renewal = (LeaseId, oneshot::Sender<Forwarded<i64>>);

enum Line {
    /// A call is in flight, and these renewals wait for the next.
    Busy(Vec<Renewal>),
    Unsupported(Instant),
}

/// The batching state, by the leader's peer URL.
#[derive(Default)]
pub(super) struct Renewals(Mutex<HashMap<String, Line>>);

impl Renewals {
    /// Takes the next batch. If there is none, it removes the URL's state, so that the next renewal starts a new task.
    fn next(&self, url: &str) -> Option<Vec<Renewal>> {
        let mut lines = self.0.lock();
        match lines.get_mut(url) {
            Some(Line::Busy(waiting)) if !waiting.is_empty() => {
                Some(waiting.drain(..waiting.len().min(MOST_RENEWALS)).collect())
            }
            _ => {
                lines.remove(url);
                None
            }
        }
    }
}

impl Peers {
    /// Renews a lease as part of a batch, and returns its TTL. `None` means that the caller must send it singly.
    pub(super) async fn renew_together(&self, url: &str, id: LeaseId, limit: Duration) -> Option<Forwarded<i64>> {
        let (sender, ttl) = oneshot::channel();
        {
            let mut lines = self.renewals.0.lock();
            match lines.get_mut(url) {
                Some(Line::Busy(waiting)) => waiting.push((id, sender)),
                Some(Line::Unsupported(at)) if at.elapsed() < ALONE_FOR => return None,
                _ => {
                    lines.insert(url.to_owned(), Line::Busy(vec![(id, sender)]));
                    // A separate task, because the first caller may be cancelled while others wait.
                    tokio::spawn(
                        self.clone()
                            .carry_renewals(url.to_owned(), MIN_CALL_TIMEOUT.max(limit / CALL_SHARE)),
                    );
                }
            }
        }
        ttl.await.ok().filter(|ttl| *ttl != Forwarded::Done(ASK_ALONE))
    }

    async fn carry_renewals(self, url: String, limit: Duration) {
        while let Some(renewals) = self.renewals.next(&url) {
            let call = Call::post(PATH, CONTENT_TYPE, encode(renewals.iter().map(|(id, _)| id.0)));
            let failed = |reason: String| vec![Forwarded::Failed(reason); renewals.len()];
            let results = match self.ask(&url, &call, limit).await {
                Err(error) => failed(error.to_string()),
                Ok(answer) if answer.status == StatusCode::REQUEST_TIMEOUT => failed(answer.text()),
                Ok(answer) => match decode(&answer.body) {
                    Some(ttls) if answer.status.is_success() && ttls.len() == renewals.len() => {
                        ttls.into_iter().map(Forwarded::Done).collect()
                    }
                    _ => return self.renew_singly(url, answer.status),
                },
            };
            for ((_, sender), result) in renewals.into_iter().zip(results) {
                // The caller may have been cancelled.
                let _ = sender.send(result);
            }
        }
    }

    fn renew_singly(&self, url: String, status: StatusCode) {
        log::info(
            "the leader does not accept batched keep-alives; forwarding them individually",
            &[
                field("leader-url", url.clone()),
                field("reason", format!("{PATH} answered {status}")),
            ],
        );
        self.renewals.0.lock().insert(url, Line::Unsupported(Instant::now()));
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
