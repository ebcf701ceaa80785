//! A client's watch stream: event filters, the response queue and progress requests.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use api::pb::etcdserverpb::{ResponseHeader, WatchResponse};
use api::pb::mvccpb::Event;
use api::pb::mvccpb::event::EventType;
use bytes::Bytes;
use http2::{Code, Encoded, MessageSender, Status};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::Notify;

use super::SharedWatch;

/// With more queued than this, the stream fails with `Unavailable`, so that the client reconnects and resumes.
const MAX_QUEUED_BYTES: usize = 64 << 20;
/// The watch ID of responses that belong to no single watch.
pub const NO_WATCH: i64 = -1;

pub struct Stream {
    pub responses: MessageSender,
    pub watches: Mutex<BTreeMap<i64, Arc<SharedWatch>>>,
    pub progress: Mutex<Option<Progress>>,
    pub failure: OnceLock<Status>,
    pub failed: Notify,
}

/// A pending progress request: the shared watches that have not reported yet, and the lowest revision so far.
pub struct Progress {
    pub awaited: Vec<Arc<SharedWatch>>,
    pub header: ResponseHeader,
}

/// The event types that a watcher receives, and whether they include `prev_kv`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct EventFilter {
    pub puts: bool,
    pub deletes: bool,
    pub prev_kv: bool,
}

pub fn revision(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

/// The response to a progress request.
pub fn progress_response(header: ResponseHeader) -> WatchResponse {
    WatchResponse {
        header: Some(header),
        watch_id: NO_WATCH,
        ..WatchResponse::default()
    }
}

impl EventFilter {
    /// Encodes the matching events from revision `from` on as a partial `WatchResponse`, to be appended to a header.
    pub fn encode(self, events: &[Event], from: i64) -> Bytes {
        let wanted = |event: &&Event| {
            let kind = if event.r#type == EventType::Delete as i32 {
                self.deletes
            } else {
                self.puts
            };
            kind && revision(event) >= from
        };
        let project = |event: &Event| Event {
            prev_kv: event.prev_kv.clone().filter(|_| self.prev_kv),
            ..event.clone()
        };
        let part = WatchResponse {
            events: events.iter().filter(wanted).map(project).collect(),
            ..WatchResponse::default()
        };
        part.encode_to_vec().into()
    }
}

impl Stream {
    pub fn new(responses: MessageSender) -> Arc<Stream> {
        Arc::new(Stream {
            responses,
            watches: Mutex::default(),
            progress: Mutex::default(),
            failure: OnceLock::new(),
            failed: Notify::new(),
        })
    }

    pub fn free_id(&self) -> i64 {
        let watches = self.watches.lock();
        (0..).find(|id| !watches.contains_key(id)).unwrap_or_default()
    }

    pub fn send_response(&self, response: &WatchResponse) {
        self.queue(Encoded::message(response));
    }

    /// Sends encoded events without copying them, so that watchers can share the bytes.
    pub fn send_events(&self, header: ResponseHeader, watch_id: i64, events: &Bytes) {
        let mut message = Encoded::builder();
        let head = WatchResponse {
            header: Some(header),
            watch_id,
            ..WatchResponse::default()
        };
        message.buffer().extend_from_slice(&head.encode_to_vec());
        message.share(events);
        self.queue(message.finish());
    }

    fn queue(&self, message: Encoded) {
        if self.responses.queued_bytes() > MAX_QUEUED_BYTES {
            return self.fail(Status::new(Code::UNAVAILABLE, "the client is too slow for its watches"));
        }
        // Fails only if the client has disconnected.
        let _ = self.responses.send_now(message);
    }

    pub fn fail(&self, status: Status) {
        let _ = self.failure.set(status);
        self.failed.notify_one();
    }

    /// Records that `shared` has delivered all events up to `header`. Responds to the progress request after the last
    /// report.
    pub fn on_progress(&self, shared: &SharedWatch, header: ResponseHeader) {
        let mut pending = self.progress.lock();
        let Some(progress) = pending.as_mut() else { return };
        let before = progress.awaited.len();
        progress.awaited.retain(|awaited| !std::ptr::eq(Arc::as_ptr(awaited), shared));
        if progress.awaited.len() < before && header.revision < progress.header.revision {
            progress.header = header;
        }
        if progress.awaited.is_empty() {
            let header = progress.header;
            *pending = None;
            self.send_response(&progress_response(header));
        }
    }
}
