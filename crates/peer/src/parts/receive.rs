//! The receiving side of a transfer in parts. It runs in a task of its own, which outlives any connection.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use api::MemberId;
use api::pb::raftpb::{Message, MessageType};
use bytes::Bytes;
use http::{Request, Response, StatusCode};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use super::{PATH, SIZE_HEADER};
use crate::body::{Body, RequestBody};
use crate::codec::{SNAPSHOT_MESSAGE_LIMIT, decode_message, message_len};
use crate::handler::{empty_response, error_response, text_response};
use crate::snapshot::ImageReader;
use crate::transport::Transport;

/// Twice what the sender puts into a part.
const MAX_PART_BYTES: usize = 4 << 20;
/// The request for the outcome waits this long, which is less than a proxy's idle timeout.
const POLL_TIMEOUT: Duration = Duration::from_secs(5);

/// The newest transfer to this member. Only one runs at a time, because each needs the disk space of a database.
#[derive(Default)]
pub(crate) struct Transfers {
    newest: Mutex<Option<Transfer>>,
    /// The bytes of all parts so far, also of incomplete ones. While it grows, a slow link still works.
    received: Arc<AtomicU64>,
}

#[derive(Clone)]
struct Transfer {
    token: u64,
    from: MemberId,
    term: u64,
    /// Dropping it ends the image.
    parts: Option<mpsc::Sender<Bytes>>,
    is_complete: Arc<AtomicBool>,
    outcome: watch::Receiver<Option<Result<(), String>>>,
}

pub(crate) struct PartsReader {
    pub size: u64,
    parts: mpsc::Receiver<Bytes>,
    is_complete: Arc<AtomicBool>,
    received: Arc<AtomicU64>,
    idle_timeout: Duration,
}

impl PartsReader {
    pub(crate) async fn next(&mut self) -> Option<io::Result<Bytes>> {
        loop {
            let before = self.received.load(Ordering::Relaxed);
            return match timeout(self.idle_timeout, self.parts.recv()).await {
                Ok(Some(part)) => Some(Ok(part)),
                Ok(None) if self.is_complete.load(Ordering::Acquire) => None,
                Ok(None) => Some(Err(io::Error::other("the transfer was replaced or stopped"))),
                Err(_) if self.received.load(Ordering::Relaxed) > before => continue,
                Err(elapsed) => Some(Err(elapsed.into())),
            };
        }
    }
}

impl Transfers {
    pub(crate) fn received_bytes(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    /// Ends a transfer that a leader of this term or an earlier one has not completed.
    pub(crate) fn abandon(&self, term: u64) {
        if let Some(transfer) = self.newest.lock().as_mut().filter(|transfer| transfer.term <= term) {
            transfer.parts = None;
        }
    }
}

impl Transport {
    /// Handles a POST under [`PATH`] from a member of this cluster.
    pub(crate) async fn process_parts_post(&self, request: Request<RequestBody>) -> Response<Body> {
        let (head, body) = request.into_parts();
        let token = head.uri.path().strip_prefix(PATH).and_then(|rest| rest.strip_prefix('/'));
        let limit = token.map_or(SNAPSHOT_MESSAGE_LIMIT as usize, |_| MAX_PART_BYTES);
        let count = |bytes| _ = self.transfers.received.fetch_add(bytes as u64, Ordering::Relaxed);
        let body = match body.read_counting(limit, count).await {
            Ok(body) => body,
            Err(error) if error.kind() == io::ErrorKind::FileTooLarge => {
                return error_response(StatusCode::PAYLOAD_TOO_LARGE, &error.to_string());
            }
            Err(error) => return error_response(StatusCode::REQUEST_TIMEOUT, &error.to_string()),
        };
        let response = match token {
            Some(token) => self.continue_transfer(token, body).await.map(empty_response),
            None => {
                let size = head.headers.get(SIZE_HEADER).and_then(|size| size.to_str().ok()?.parse().ok());
                let message = decode_message(body).ok().filter(|message| message.r#type() == MessageType::MsgSnap);
                let begun = message
                    .zip(size)
                    .ok_or_else(|| "the request lacks a snapshot or its size".to_owned());
                let token = begun.and_then(|(message, size)| self.begin_transfer(message, size));
                token.map(|token| text_response(StatusCode::CREATED, token.to_string()))
            }
        };
        response.unwrap_or_else(|reason| error_response(StatusCode::CONFLICT, &reason))
    }

    fn begin_transfer(&self, message: Message, size: u64) -> Result<u64, String> {
        self.shared.check_message(&message).map_err(|error| error.to_string())?;
        let (from, term) = (MemberId(message.from()), message.term());
        let mut newest = self.transfers.newest.lock();
        if newest.as_ref().is_some_and(|newest| newest.term > term) {
            return Err("a later leader has sent a snapshot".to_owned());
        }
        // Parts for an earlier transfer, or for an earlier process, must not fit.
        let token = newest.as_ref().map_or(self.incarnation(), |newest| newest.token).wrapping_add(1);
        let (sender, parts) = mpsc::channel(1);
        let (report, outcome) = watch::channel(None);
        let is_complete = Arc::new(AtomicBool::new(false));
        *newest = Some(Transfer {
            token,
            from,
            term,
            parts: Some(sender),
            is_complete: is_complete.clone(),
            outcome,
        });
        let idle_timeout = self.shared.config.timing.snapshot_answer;
        let image = ImageReader::of_parts(PartsReader {
            size,
            parts,
            is_complete,
            received: self.transfers.received.clone(),
            idle_timeout,
        });
        self.shared.metrics.received_bytes(from, message_len(&message) as u64);
        let transport = self.clone();
        self.shared
            .runtime
            .spawn(async move { report.send(Some(transport.receive_snapshot(message, image).await)) });
        Ok(token)
    }

    /// An empty part ends the image, and asks for the outcome.
    async fn continue_transfer(&self, token: &str, part: Bytes) -> Result<StatusCode, String> {
        let Transfer {
            from, parts, mut outcome, ..
        } = {
            let mut newest = self.transfers.newest.lock();
            let transfer = newest.as_mut().filter(|transfer| token.parse() == Ok(transfer.token));
            let transfer = transfer.ok_or("the receiver has restarted, or has begun another transfer")?;
            if part.is_empty() && transfer.parts.is_some() {
                transfer.is_complete.store(true, Ordering::Release);
                transfer.parts = None;
            }
            transfer.clone()
        };
        self.shared.metrics.received_bytes(from, part.len() as u64);
        let is_part = !part.is_empty();
        if let Some(parts) = parts
            && parts.send(part).await.is_ok()
        {
            return Ok(StatusCode::NO_CONTENT);
        }
        match timeout(POLL_TIMEOUT, outcome.wait_for(Option::is_some)).await {
            Ok(Ok(outcome)) => outcome.clone().transpose().map(|_| StatusCode::NO_CONTENT),
            Err(_) if !is_part => Ok(StatusCode::ACCEPTED),
            _ => Err("the transfer has ended".to_owned()),
        }
    }
}
