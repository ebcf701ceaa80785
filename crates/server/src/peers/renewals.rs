//! Keep-alives on their way to the leader. One call is under way at a time, and who comes meanwhile shares the next.
//!
//! The page for that is ours alone (`docs/peer-protocol.md#pages`). Whom it does not serve asks alone, as in etcd.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use api::LeaseId;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::Peers;
use super::client::Call;
use crate::log::{self, field};

pub(super) const PATH: &str = "/leases/batch";
pub(super) const CONTENT_TYPE: &str = "application/octet-stream";
/// In the place of a time to live: the answer is none, or would keep the others waiting.
pub(super) const ASK_ALONE: i64 = -1;

/// Keep-alives in one call.
const MOST_RENEWALS: usize = 4096;
/// All wait behind a call that hangs, so it is given up after one part in so many of a request's time.
const CALL_SHARE: u32 = 10;
/// For how long each asks alone where a call has failed: the leader is an etcd, far away, or in trouble.
const ALONE_FOR: Duration = Duration::from_secs(10);

type Renewal = (LeaseId, oneshot::Sender<i64>);

enum Line {
    /// A call is under way, and these wait for the next.
    Busy(Vec<Renewal>),
    Failed(Instant),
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
    pub(super) async fn renew_together(&self, url: &str, id: LeaseId, limit: Duration) -> Option<i64> {
        let (sender, ttl) = oneshot::channel();
        {
            let mut lines = self.renewals.0.lock();
            match lines.get_mut(url) {
                Some(Line::Busy(waiting)) => waiting.push((id, sender)),
                Some(Line::Failed(at)) if at.elapsed() < ALONE_FOR => return None,
                _ => {
                    lines.insert(url.to_owned(), Line::Busy(vec![(id, sender)]));
                    // A task of its own: the client of the first may go while the others wait.
                    tokio::spawn(self.clone().carry_renewals(url.to_owned(), limit / CALL_SHARE));
                }
            }
        }
        ttl.await.ok().filter(|ttl| *ttl != ASK_ALONE)
    }

    async fn carry_renewals(self, url: String, limit: Duration) {
        while let Some(renewals) = self.renewals.next(&url) {
            let ttls = match self.ask_renewals(&url, &renewals, limit).await {
                Ok(ttls) => ttls,
                Err(reason) => {
                    log::info(
                        "keep-alives go to the leader one by one for a while",
                        &[field("leader-url", url.clone()), field("reason", reason)],
                    );
                    self.renewals.0.lock().insert(url, Line::Failed(Instant::now()));
                    return;
                }
            };
            for ((_, sender), ttl) in renewals.into_iter().zip(ttls) {
                // Its client may have gone.
                let _ = sender.send(ttl);
            }
        }
    }

    async fn ask_renewals(&self, url: &str, renewals: &[Renewal], limit: Duration) -> Result<Vec<i64>, String> {
        let call = Call::post(PATH, CONTENT_TYPE, encode(renewals.iter().map(|(id, _)| id.0)));
        let answer = self.ask(url, &call, limit).await.map_err(|error| error.to_string())?;
        decode(&answer.body)
            .filter(|ttls| answer.status.is_success() && ttls.len() == renewals.len())
            .ok_or_else(|| format!("{PATH} answered {} with {} bytes", answer.status, answer.body.len()))
    }
}

/// Ids on the way there, times to live on the way back.
pub(super) fn encode(numbers: impl Iterator<Item = i64>) -> Vec<u8> {
    numbers.flat_map(i64::to_be_bytes).collect()
}

pub(super) fn decode(body: &[u8]) -> Option<Vec<i64>> {
    let (numbers, rest) = body.as_chunks();
    rest.is_empty().then(|| numbers.iter().copied().map(i64::from_be_bytes).collect())
}
