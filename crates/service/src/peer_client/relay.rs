//! Sends a lease request to the leader as a note, over the Raft transport (`docs/internals/peer-protocol.md#notes`).
//!
//! Raft's streams are always open, need only one of two members to open connections, and are replaced quickly if they
//! fall silent. A batch of renewals therefore goes this way first if no other request does, and any request if its own
//! connection gives no prompt response. Renewing a lease twice is harmless.

use std::collections::HashMap;
use std::sync::OnceLock;
use std::time::Duration;

use api::{MemberId, Term};
use bytes::{Buf, BufMut, Bytes};
use http::{HeaderMap, StatusCode};
use member::Witness;
use net::{Call, CallError, FullResponse};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::{Peers, renewals};

/// The first byte of each kind of note.
pub(crate) const REPORT: u8 = 1;
pub(crate) const REQUEST: u8 = 2;
pub(crate) const RESPONSE: u8 = 3;
pub(crate) const MEMBERS_REQUEST: u8 = 4;
pub(crate) const MEMBERS_RESPONSE: u8 = 5;

/// The endpoints that can be reached this way. A request names one by its position.
const PATHS: [&str; 3] = ["/leases", "/leases/internal", renewals::PATH];
/// Notes share their queues with Raft's messages.
const MAX_IN_FLIGHT: usize = 32;

/// Sends a note to the member with this peer URL, and returns whether it may arrive.
type Sender = Box<dyn Fn(&str, Bytes) -> bool + Send + Sync>;

#[derive(Default)]
pub(crate) struct Relay {
    /// With the election timeout. Set once the transport runs.
    sender: OnceLock<(Sender, Duration)>,
    /// The next request ID, and the requests in flight.
    waiting: Mutex<(u64, HashMap<u64, oneshot::Sender<FullResponse>>)>,
}

/// A relayed request, as the leader receives it.
pub(crate) struct Request {
    id: u64,
    path: &'static str,
    /// The term in which the sender is a [`Witness`], or 0.
    term: u64,
    body: Bytes,
}

impl Request {
    /// Decodes a [`REQUEST`] note after its first byte.
    pub(crate) fn decode(mut note: Bytes) -> Option<Request> {
        let (id, path) = (note.try_get_u64().ok()?, *PATHS.get(usize::from(note.try_get_u8().ok()?))?);
        let term = note.try_get_u64().ok()?;
        Some(Request {
            id,
            path,
            term,
            body: note,
        })
    }

    /// The request that `from` would have sent over a connection.
    pub(crate) fn to_http(&self, from: MemberId) -> Option<http::Request<Bytes>> {
        let mut request = http::Request::post(self.path).body(self.body.clone()).ok()?;
        if self.term != 0 {
            renewals::set_witness(
                request.headers_mut(),
                Witness {
                    member: from,
                    term: Term(self.term),
                },
            );
        }
        Some(request)
    }

    pub(crate) fn response(&self, status: StatusCode, body: &[u8]) -> Bytes {
        let mut note = vec![RESPONSE];
        note.put_u64(self.id);
        note.put_u16(status.as_u16());
        note.put_slice(body);
        note.into()
    }
}

impl Relay {
    /// Request IDs start at `first_id`, so that a response to an earlier incarnation matches none.
    pub(crate) fn connect(&self, election: Duration, first_id: u64, send: Sender) {
        self.waiting.lock().0 = first_id;
        let _ = self.sender.set((send, election));
    }

    /// Takes a [`RESPONSE`] note after its first byte.
    pub(crate) fn receive(&self, mut note: Bytes) -> Option<()> {
        let (id, status) = (note.try_get_u64().ok()?, StatusCode::from_u16(note.try_get_u16().ok()?).ok()?);
        let response = FullResponse {
            status,
            headers: HeaderMap::new(),
            body: note,
        };
        self.waiting.lock().1.remove(&id)?.send(response).ok()
    }

    fn in_flight(&self) -> usize {
        self.waiting.lock().1.values().filter(|sender| !sender.is_closed()).count()
    }

    async fn call(&self, url: &str, call: &Call) -> Option<FullResponse> {
        let (send, election) = self.sender.get()?;
        let (sender, response) = oneshot::channel();
        let mut note = vec![REQUEST];
        {
            let (next_id, waiting) = &mut *self.waiting.lock();
            waiting.retain(|_, sender| !sender.is_closed());
            if waiting.len() >= MAX_IN_FLIGHT {
                return None;
            }
            *next_id = next_id.wrapping_add(1);
            waiting.insert(*next_id, sender);
            note.put_u64(*next_id);
        }
        note.put_u8(PATHS.iter().position(|path| *path == call.path)? as u8);
        note.put_u64(renewals::witness(&call.headers).map_or(0, |witness| witness.term.0));
        note.put_slice(&call.body);
        if !send(url, note.into()) {
            return None;
        }
        tokio::time::timeout(2 * *election, response).await.ok()?.ok()
    }
}

impl Peers {
    /// Sends a lease request one way, and also the other way if that fails or takes a quarter of an election timeout.
    pub(super) async fn request_or_relay(
        &self,
        url: &str,
        call: &Call,
        timeout: Duration,
    ) -> Result<FullResponse, CallError> {
        let mut direct = std::pin::pin!(self.request(url, call, timeout));
        let mut delay = self.relay.sender.get().map_or(timeout, |(_, election)| *election / 4);
        let mut relayed = std::pin::pin!(self.relay.call(url, call));
        // One at a time, so that batches crowd out neither Raft's messages nor the calls that have no other way. Batches
        // that overlap keep their connections open. Other responses can be large, or wait for the applier.
        if call.path == renewals::PATH && self.relay.in_flight() == 0 {
            match tokio::time::timeout(delay, &mut relayed).await {
                Ok(Some(response)) => return Ok(response),
                Ok(None) => return direct.await,
                Err(_) => delay = Duration::ZERO,
            }
        }
        let direct = match tokio::time::timeout(delay, &mut direct).await {
            Ok(result) => result,
            Err(_) => tokio::select! {
                result = &mut direct => result,
                response = &mut relayed => return match response {
                    Some(response) => Ok(response),
                    None => direct.await,
                },
            },
        };
        match direct {
            Err(error @ (CallError::Connection(_) | CallError::Refused(_))) => relayed.await.ok_or(error),
            result => result,
        }
    }
}
