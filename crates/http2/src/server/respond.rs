//! Sends responses: headers, messages as flow control allows, and trailers.

use std::sync::Arc;
use std::task::{Context as TaskContext, Poll, Waker};

use tokio::time::Instant;

use super::call::{Call, Kind};
use super::{Drain, LINGER_TIMEOUT, MAX_LINGERING, Server};
use crate::channel::{Outgoing, Shared};
use crate::driver::Role;
use crate::frame::ErrorCode;
use crate::grpc;
use crate::hpack::{Encoder, Indexing};
use crate::response_budget::{MIN_PARKED_BYTES, ParkedMessage};
use crate::wire::{Payload, Sent};
use crate::{Body, CallEvent, Code, Encoded, HttpHandler, Service, Status};

impl<S: Service, H: HttpHandler> Server<S, H> {
    /// Sends the response or error status of a unary call.
    pub(super) fn respond_unary(&mut self, slot: u32, result: Result<Encoded, Status>) {
        let Some(stream) = self.wire.streams.get(slot) else { return };
        stream.call.kind = Kind::Responding;
        let result = result.and_then(|message| {
            grpc::check_send_size(message.len(), self.config.max_send_message_bytes, "grpc: ")?;
            Ok(message)
        });
        match result {
            Ok(message) => {
                if let Some(method) = stream.call.method {
                    self.service.observe(method, CallEvent::Sent { bytes: message.len() });
                }
                stream.call.payload = Some(Payload::message(message));
                stream.call.status = Some(Ok(()));
            }
            Err(status) => stream.call.status = Some(Err(status)),
        }
        self.respond(slot);
    }

    /// Rejects an invalid call as grpc-go does: with a trailers-only response that may have an HTTP status other than
    /// 200.
    pub(super) fn reject(&mut self, slot: u32, http_status: u16, status: Status) {
        let Some(stream) = self.wire.streams.get(slot) else { return };
        stream.call.headers_sent = true;
        let id = stream.id;
        let code = status.code;
        self.wire.headers(id, true, |encoder, out| {
            response_fields(encoder, out, http_status);
            status_fields(encoder, out, &Err(status));
        });
        self.finish(slot, code);
    }

    /// Frames the call's pending output until none is left or the stream blocks.
    pub(super) fn respond(&mut self, slot: u32) {
        loop {
            let Some(stream) = self.wire.streams.get(slot) else { return };
            let id = stream.id;
            if stream.call.parked.is_some() && !self.unpark(slot) {
                return;
            }
            let Some(stream) = self.wire.streams.get(slot) else { return };
            if let Some(mut payload) = stream.call.payload.take() {
                if !std::mem::replace(&mut stream.call.headers_sent, true) {
                    self.wire.headers(id, false, |encoder, out| response_fields(encoder, out, 200));
                }
                match self.wire.data(slot, &mut payload, false) {
                    Sent::All => {}
                    Sent::NotMaterialized => self.park(slot, payload),
                    Sent::Blocked => return self.park(slot, payload),
                }
                continue;
            }
            let more = match &stream.call.kind {
                Kind::Stream { .. } => self.next_message(slot),
                Kind::HttpBody { .. } => self.next_chunk(slot),
                _ => false,
            };
            if !more {
                return self.send_status(slot);
            }
        }
    }

    /// Keeps a payload that cannot be sent yet. A large or partly produced remainder moves to the response budget.
    fn park(&mut self, slot: u32, mut payload: Payload) {
        let Some(stream) = self.wire.streams.get(slot) else { return };
        if let Kind::Stream { shared, .. } = &stream.call.kind {
            shared.block();
        }
        if payload.body().len() >= MIN_PARKED_BYTES || !payload.body().is_materialized() {
            let rest = std::mem::replace(payload.body(), Encoded::empty());
            stream.call.parked = Some(ParkedMessage::new(rest));
        }
        stream.call.payload = Some(payload);
    }

    /// Restores the parked remainder if the stream can send. Returns `false` if the call must wait or was reset.
    fn unpark(&mut self, slot: u32) -> bool {
        if !self.wire.can_send(slot) {
            return false;
        }
        let waker = Waker::from(self.wire.streams.waker(slot, &self.ready));
        let Some(stream) = self.wire.streams.get(slot) else { return false };
        let (Some(parked), Some(payload)) = (&mut stream.call.parked, &mut stream.call.payload) else {
            return true;
        };
        match parked.poll(&mut TaskContext::from_waker(&waker)) {
            Poll::Pending => false,
            Poll::Ready(Ok(rest)) => {
                *payload.body() = rest;
                stream.call.parked = None;
                true
            }
            // A status cannot follow a partly sent message, so reset the stream.
            Poll::Ready(Err(status)) => {
                let id = stream.id;
                let code = match status.unprocessed {
                    true => ErrorCode::REFUSED_STREAM,
                    false => ErrorCode::ENHANCE_YOUR_CALM,
                };
                self.wire.reset(id, code);
                self.abort(slot, status);
                false
            }
        }
    }

    /// Moves a streaming handler's next message to `payload`. Returns `false` if there is none, or it is too large.
    fn next_message(&mut self, slot: u32) -> bool {
        let Some(stream) = self.wire.streams.get(slot) else { return false };
        let Kind::Stream { shared, future, .. } = &mut stream.call.kind else {
            return false;
        };
        let Outgoing::Message(message) = shared.pop() else { return false };
        if let Err(status) = grpc::check_send_size(message.len(), self.config.max_send_message_bytes, "") {
            *future = None;
            shared.close(Err(status.clone()));
            stream.call.status = Some(Err(status));
            return false;
        }
        if let Some(method) = stream.call.method {
            self.service.observe(method, CallEvent::Sent { bytes: message.len() });
        }
        stream.call.payload = Some(Payload::message(message));
        true
    }

    /// Sends the trailers if the status is known. All messages must have been sent.
    fn send_status(&mut self, slot: u32) {
        let Some(stream) = self.wire.streams.get(slot) else { return };
        let Some(status) = stream.call.status.take() else { return };
        let id = stream.id;
        let trailers_only = !std::mem::replace(&mut stream.call.headers_sent, true);
        let status = match status {
            Err(status) if trailers_only && status.unprocessed => return self.refuse_and_drain(slot, id, status),
            status => status,
        };
        if status.as_ref().is_err_and(|status| status.unprocessed) {
            // Before the trailers, so that the client reopens the stream on another connection.
            self.shutdown();
        }
        let code = status.as_ref().map_or_else(|status| status.code, |()| Code::OK);
        self.wire.headers(id, true, |encoder, out| {
            if trailers_only {
                response_fields(encoder, out, 200);
            }
            status_fields(encoder, out, &status);
        });
        self.finish(slot, code);
    }

    /// gRPC clients retry a refused stream transparently, but only once. GOAWAY goes first, so that the retry uses
    /// another connection.
    fn refuse_and_drain(&mut self, slot: u32, id: u32, status: Status) {
        self.shutdown();
        self.wire.reset(id, ErrorCode::REFUSED_STREAM);
        self.abort(slot, status);
    }

    /// Completes a call after the server has sent `END_STREAM`.
    fn finish(&mut self, slot: u32, code: Code) {
        let Some(stream) = self.wire.streams.get(slot) else { return };
        if !stream.remote_closed {
            if self.drain == Drain::NotStarted && self.lingering < MAX_LINGERING {
                return self.linger(slot, code);
            }
            let id = stream.id;
            self.wire.reset(id, ErrorCode::NO_ERROR);
        }
        let Some(stream) = self.remove_stream(slot) else { return };
        self.complete_call(&stream.call, stream.opened, Status::canceled(), code);
    }

    /// Completes a call that the client has not half-closed. A reset that crosses request data in flight can make the
    /// client lose the response, so the reset is delayed by `LINGER_TIMEOUT`.
    fn linger(&mut self, slot: u32, code: Code) {
        let Some(stream) = self.wire.streams.get(slot) else { return };
        let (id, opened) = (stream.id, stream.opened);
        let until = Instant::now() + LINGER_TIMEOUT;
        let lingering = Call::new(Kind::Lingering { until }, None, stream.call.body_left);
        let call = std::mem::replace(&mut stream.call, lingering);
        self.lingering += 1;
        let streams = &self.wire.streams;
        self.deadlines.add(until, slot, id, |id| streams.find(id).is_some());
        self.complete_call(&call, opened, Status::canceled(), code);
    }

    // ---- non-gRPC responses ----

    pub(super) fn start_http_response(
        &mut self,
        slot: u32,
        response: http::Response<Body>,
        upload: Option<Arc<Shared>>,
        is_head: bool,
    ) {
        let Some(stream) = self.wire.streams.get(slot) else { return };
        let id = stream.id;
        let (parts, body) = response.into_parts();
        let ends = is_head || body.is_end();
        let length = http_body::Body::size_hint(&body).exact();
        stream.call.headers_sent = true;
        stream.call.kind = Kind::HttpBody { upload, body };
        self.wire.headers(id, ends, |encoder, out| {
            encoder.field(out, b":status", parts.status.as_str().as_bytes(), Indexing::Index);
            for (name, value) in &parts.headers {
                if !is_connection_field(name) {
                    encoder.field(out, name.as_str().as_bytes(), value.as_bytes(), Indexing::Plain);
                }
            }
            if let Some(length) = length
                && !parts.headers.contains_key(http::header::CONTENT_LENGTH)
                && !is_head
            {
                encoder.field(out, b"content-length", length.to_string().as_bytes(), Indexing::Plain);
            }
        });
        if ends {
            self.finish(slot, Code::OK);
        }
    }

    /// Moves the response body's next chunk to `payload`. Returns `false` if none is ready, or the stream has ended.
    fn next_chunk(&mut self, slot: u32) -> bool {
        let waker = Waker::from(self.wire.streams.waker(slot, &self.ready));
        let Some(stream) = self.wire.streams.get(slot) else { return false };
        let id = stream.id;
        let Kind::HttpBody { body, .. } = &mut stream.call.kind else {
            return false;
        };
        match body.poll_chunk(&mut TaskContext::from_waker(&waker)) {
            Poll::Pending => return false,
            Poll::Ready(Some(Ok(chunk))) => {
                stream.call.payload = Some(Payload::raw(Encoded::from(chunk)));
                return true;
            }
            Poll::Ready(Some(Err(_))) => {
                self.wire.reset(id, ErrorCode::INTERNAL_ERROR);
                self.abort(slot, Status::canceled());
            }
            Poll::Ready(None) => {
                self.wire.data(slot, &mut Payload::raw(Encoded::empty()), true);
                self.finish(slot, Code::OK);
            }
        }
        false
    }
}

fn response_fields(encoder: &mut Encoder, out: &mut Vec<u8>, http_status: u16) {
    if http_status == 200 {
        encoder.field(out, b":status", b"200", Indexing::Index);
    } else {
        encoder.field(out, b":status", http_status.to_string().as_bytes(), Indexing::Plain);
    }
    encoder.field(out, b"content-type", b"application/grpc", Indexing::Index);
}

fn status_fields(encoder: &mut Encoder, out: &mut Vec<u8>, status: &Result<(), Status>) {
    match status {
        Ok(()) => encoder.field(out, b"grpc-status", b"0", Indexing::Index),
        Err(status) => {
            encoder.field(out, b"grpc-status", status.code.0.to_string().as_bytes(), Indexing::Index);
            encoder.field(out, b"grpc-message", &grpc::encode_message(&status.message), Indexing::Plain);
        }
    }
}

/// Whether this is a connection-specific HTTP/1.1 field, which HTTP/2 forbids.
fn is_connection_field(name: &http::HeaderName) -> bool {
    matches!(
        name.as_str(),
        "connection" | "keep-alive" | "proxy-connection" | "transfer-encoding" | "upgrade"
    )
}
