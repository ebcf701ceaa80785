//! Batches the lease renewals that a follower forwards to the leader. Renewals that arrive while a call
//! is in flight share the next, which overlaps with it if the leader is distant.
//!
//! The batch endpoint is a Quorate extension (`docs/internals/peer-protocol.md#other-endpoints`). A renewal that it does not
//! serve is sent singly, as in etcd.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::{LeaseId, MemberId, Term};
use http::{HeaderMap, HeaderValue, StatusCode};
use member::Witness;
use net::Call;
use parking_lot::Mutex;
use telemetry::log::{self, field};
use tokio::sync::{Semaphore, oneshot};

use super::{Forwarded, Peers};

pub(crate) const PATH: &str = "/leases/batch";
pub(crate) const CONTENT_TYPE: &str = "application/octet-stream";
/// Returned in place of a TTL for a renewal that the leader cannot complete without delaying the batch.
pub(crate) const RETRY_SINGLY: i64 = -1;

/// The maximum number of renewals in one call.
const MAX_BATCH_SIZE: usize = 4096;
/// The header with the sender's member ID and term, in hexadecimal.
const WITNESS: &str = "quorate-witness";
/// The next call begins after this time, even if the last has no response yet.
const CALL_GAP: Duration = Duration::from_millis(2);
/// For each leader. A call may need a connection.
const MAX_CALLS: usize = 32;
/// Calls that hang block all renewals, so they time out after a quarter of the request's timeout.
const CALL_TIMEOUT_DIVISOR: u32 = 4;
/// The first caller may have little time left, and the others must not inherit that.
const MIN_CALL_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long renewals are sent singly to a leader that lacks the batch endpoint, such as etcd.
const UNSUPPORTED_BACKOFF: Duration = Duration::from_secs(10);

struct Renewal {
    id: LeaseId,
    witness: Option<Witness>,
    sender: oneshot::Sender<Forwarded<i64>>,
}

#[derive(Default)]
enum BatchState {
    #[default]
    Idle,
    /// A task is starting calls, and these renewals wait for its next.
    Busy(Vec<Renewal>),
    Unsupported(Instant),
}

struct Leader {
    state: BatchState,
    calls: Arc<Semaphore>,
}

/// The batching state, by the leader's peer URL.
#[derive(Default)]
pub(super) struct Renewals(Mutex<HashMap<String, Leader>>);

impl Renewals {
    fn with<T>(&self, url: &str, action: impl FnOnce(&mut Leader) -> T) -> T {
        let mut leaders = self.0.lock();
        if let Some(leader) = leaders.get_mut(url) {
            return action(leader);
        }
        action(leaders.entry(url.to_owned()).or_insert(Leader {
            state: BatchState::Idle,
            calls: Arc::new(Semaphore::new(MAX_CALLS)),
        }))
    }

    /// Takes the next batch. If there is none, the next renewal starts a new task.
    fn next_batch(&self, url: &str) -> Option<Vec<Renewal>> {
        self.with(url, |leader| match &mut leader.state {
            BatchState::Busy(waiting) if !waiting.is_empty() => {
                Some(waiting.drain(..waiting.len().min(MAX_BATCH_SIZE)).collect())
            }
            BatchState::Unsupported(_) => None,
            state => {
                *state = BatchState::Idle;
                None
            }
        })
    }
}

impl Peers {
    /// Renews a lease as part of a batch, and returns its TTL. `None` means that the caller must send it singly.
    pub(super) async fn renew_batched(
        &self,
        witness: Option<Witness>,
        url: &str,
        id: LeaseId,
        timeout: Duration,
    ) -> Option<Forwarded<i64>> {
        let (sender, ttl) = oneshot::channel();
        let renewal = Renewal { id, witness, sender };
        self.renewals.with(url, |leader| match &mut leader.state {
            BatchState::Busy(waiting) => waiting.push(renewal),
            BatchState::Unsupported(at) if at.elapsed() < UNSUPPORTED_BACKOFF => {}
            state => {
                *state = BatchState::Busy(vec![renewal]);
                // A separate task, because the first caller may be cancelled while others wait.
                let timeout = MIN_CALL_TIMEOUT.max(timeout / CALL_TIMEOUT_DIVISOR);
                tokio::spawn(self.clone().send_batches(url.to_owned(), leader.calls.clone(), timeout));
            }
        });
        ttl.await.ok().filter(|ttl| *ttl != Forwarded::Done(RETRY_SINGLY))
    }

    async fn send_batches(self, url: String, calls: Arc<Semaphore>, timeout: Duration) {
        while let Ok(permit) = calls.clone().acquire_owned().await
            && let Some(renewals) = self.renewals.next_batch(&url)
        {
            let (peers, url) = (self.clone(), url.clone());
            let call = tokio::spawn(async move {
                peers.send_batch(&url, renewals, timeout).await;
                drop(permit);
            });
            let _ = tokio::time::timeout(CALL_GAP, call).await;
        }
    }

    async fn send_batch(&self, url: &str, renewals: Vec<Renewal>, timeout: Duration) {
        let mut call = Call::post(PATH, CONTENT_TYPE, encode(renewals.iter().map(|renewal| renewal.id.0)));
        // Every caller must check the term that the leader relies on.
        let shared = renewals[0]
            .witness
            .filter(|first| renewals.iter().all(|other| other.witness == Some(*first)));
        if let Some(witness) = shared {
            set_witness(&mut call.headers, witness);
        }
        let failed = |reason: String| vec![Forwarded::Failed(reason); renewals.len()];
        let results = match self.request_or_relay(url, &call, timeout).await {
            Err(error) => failed(error.to_string()),
            Ok(response) if response.status == StatusCode::REQUEST_TIMEOUT => failed(response.text()),
            Ok(response) => match decode(&response.body) {
                Some(ttls) if response.status.is_success() && ttls.len() == renewals.len() => {
                    ttls.into_iter().map(Forwarded::Done).collect()
                }
                _ => return self.mark_unsupported(url, response.status),
            },
        };
        for (renewal, result) in renewals.into_iter().zip(results) {
            // The caller may have been cancelled.
            let _ = renewal.sender.send(result);
        }
    }

    fn mark_unsupported(&self, url: &str, status: StatusCode) {
        let mark = |leader: &mut Leader| std::mem::replace(&mut leader.state, BatchState::Unsupported(Instant::now()));
        if matches!(self.renewals.with(url, mark), BatchState::Unsupported(_)) {
            return;
        }
        log::info(
            "the leader does not accept batched keep-alives; forwarding them individually",
            &[
                field("leader-url", url.to_owned()),
                field("reason", format!("{PATH} answered {status}")),
            ],
        );
    }
}

pub(super) fn set_witness(headers: &mut HeaderMap, Witness { member, term }: Witness) {
    if let Ok(value) = HeaderValue::try_from(format!("{:x} {:x}", member.0, term.0)) {
        headers.insert(WITNESS, value);
    }
}

/// `None` for a request from an earlier release.
pub(crate) fn witness(headers: &HeaderMap) -> Option<Witness> {
    let (member, term) = headers.get(WITNESS)?.to_str().ok()?.split_once(' ')?;
    Some(Witness {
        member: MemberId(u64::from_str_radix(member, 16).ok()?),
        term: Term(u64::from_str_radix(term, 16).ok()?),
    })
}

/// Encodes the lease IDs of a request, or the TTLs of a response, as 8 big-endian bytes each.
pub(crate) fn encode(numbers: impl Iterator<Item = i64>) -> Vec<u8> {
    numbers.flat_map(i64::to_be_bytes).collect()
}

pub(crate) fn decode(body: &[u8]) -> Option<Vec<i64>> {
    let (numbers, rest) = body.as_chunks();
    rest.is_empty().then(|| numbers.iter().copied().map(i64::from_be_bytes).collect())
}
