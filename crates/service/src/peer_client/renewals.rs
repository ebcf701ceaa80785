//! Keep-alives on their way to the leader. One call is under way at a time, and who comes meanwhile shares the next.
//!
//! The page for that is ours alone (`docs/peer-protocol.md#other-endpoints`). Whom it does not serve asks alone, as in etcd.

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
/// In the place of a time to live: the answer is none, or would keep the others waiting.
pub(crate) const ASK_ALONE: i64 = -1;

/// Keep-alives in one call.
const MOST_RENEWALS: usize = 4096;
/// All renewals wait for a call that hangs, so it times out after one part in so many of a request's time.
const CALL_SHARE: u32 = 4;
/// The first caller may have little time left, and the others must not inherit that.
const MIN_CALL_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long renewals are sent singly to a leader that lacks the batch endpoint, such as etcd.
const ALONE_FOR: Duration = Duration::from_secs(10);

type Renewal = (LeaseId, oneshot::Sender<Forwarded<i64>>);

enum Line {
    /// A call is under way, and these wait for the next.
    Busy(Vec<Renewal>),
    Unsupported(Instant),
}

/// By the leader's URL.
#[derive(Default)]
pub(super) struct Renewals(Mutex<HashMap<String, Line>>);

impl Renewals {
    /// Those of the next call. If there are none, the line is free.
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
    /// Has the leader renew a lease along with others; its time to live, or `None` if it has to be asked alone.
    pub(super) async fn renew_together(&self, url: &str, id: LeaseId, limit: Duration) -> Option<Forwarded<i64>> {
        let (sender, ttl) = oneshot::channel();
        {
            let mut lines = self.renewals.0.lock();
            match lines.get_mut(url) {
                Some(Line::Busy(waiting)) => waiting.push((id, sender)),
                Some(Line::Unsupported(at)) if at.elapsed() < ALONE_FOR => return None,
                _ => {
                    lines.insert(url.to_owned(), Line::Busy(vec![(id, sender)]));
                    // A task of its own: the client of the first may go while the others wait.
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
                // Its client may have gone.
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

/// Ids on the way there, times to live on the way back.
pub(crate) fn encode(numbers: impl Iterator<Item = i64>) -> Vec<u8> {
    numbers.flat_map(i64::to_be_bytes).collect()
}

pub(crate) fn decode(body: &[u8]) -> Option<Vec<i64>> {
    let (numbers, rest) = body.as_chunks();
    rest.is_empty().then(|| numbers.iter().copied().map(i64::from_be_bytes).collect())
}
