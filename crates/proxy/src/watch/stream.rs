//! A client's watch stream: event filters and the response queue.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use api::pb::etcdserverpb::watch_create_request::FilterType;
use api::pb::etcdserverpb::{ResponseHeader, WatchCreateRequest, WatchResponse};
use api::pb::mvccpb::Event;
use api::pb::mvccpb::event::EventType;
use bytes::Bytes;
use client::NO_WATCH;
use http2::{Code, Encoded, MessageSender, Status};
use prost::Message;
use tokio::sync::Notify;

/// With more queued than this, the stream fails with `Unavailable`, so that the client reconnects and resumes.
const MAX_QUEUED_BYTES: usize = 64 << 20;

pub(crate) struct Stream {
    /// Unique in this process.
    pub number: u64,
    pub responses: MessageSender,
    failure: OnceLock<Status>,
    failed: Notify,
}

/// The event types that a watcher receives, and whether they include `prev_kv`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EventFilter {
    pub puts: bool,
    pub deletes: bool,
    pub prev_kv: bool,
}

pub(crate) fn revision(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

/// The response to a progress request.
pub(crate) fn progress_response(header: ResponseHeader) -> WatchResponse {
    WatchResponse {
        header: Some(header),
        watch_id: NO_WATCH,
        ..WatchResponse::default()
    }
}

impl EventFilter {
    pub(crate) fn of(request: &WatchCreateRequest) -> EventFilter {
        let without = |kind: FilterType| !request.filters.contains(&(kind as i32));
        EventFilter {
            puts: without(FilterType::Noput),
            deletes: without(FilterType::Nodelete),
            prev_kv: request.prev_kv,
        }
    }

    /// Encodes the matching events from revision `from` on as a partial `WatchResponse`, to be appended to a header.
    pub(crate) fn encode(self, events: &[Event], from: i64) -> Bytes {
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
    pub(crate) fn new(responses: MessageSender) -> Arc<Stream> {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        Arc::new(Stream {
            number: COUNT.fetch_add(1, Ordering::Relaxed),
            responses,
            failure: OnceLock::new(),
            failed: Notify::new(),
        })
    }

    /// Responds to a create request that has failed.
    pub(crate) fn reject(&self, reason: &str) {
        self.send_response(&WatchResponse {
            header: Some(ResponseHeader::default()),
            watch_id: NO_WATCH,
            created: true,
            canceled: true,
            cancel_reason: reason.to_owned(),
            ..WatchResponse::default()
        });
    }

    pub(crate) fn send_response(&self, response: &WatchResponse) {
        self.queue(Encoded::message(response));
    }

    /// Sends encoded events without copying them, so that watchers can share the bytes.
    pub(crate) fn send_events(&self, header: ResponseHeader, watch_id: i64, events: &Bytes) {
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
        // The client would resume after this response, although an earlier one may have been dropped.
        if self.failure.get().is_some() {
            return;
        }
        if self.responses.queued_bytes() > MAX_QUEUED_BYTES {
            return self.fail(Status::new(Code::UNAVAILABLE, "the client is too slow for its watches"));
        }
        // Fails only if the client has disconnected.
        let _ = self.responses.send_now(message);
    }

    pub(crate) fn fail(&self, status: Status) {
        let _ = self.failure.set(status);
        self.failed.notify_one();
    }

    /// Waits for [`Stream::fail`].
    pub(crate) async fn failure(&self) -> Status {
        self.failed.notified().await;
        self.failure.get().cloned().unwrap_or_else(Status::canceled)
    }
}
