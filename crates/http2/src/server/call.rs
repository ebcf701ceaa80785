//! The lifecycle of a server call: routes the request, reassembles its messages, and starts, polls and drops its
//! handler.

use std::sync::Arc;
use std::task::{Context as TaskContext, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::request::RequestHead;
use super::{Drain, Server};
use crate::channel::Shared;
use crate::frame::ErrorCode;
use crate::grpc::Assembler;
use crate::response_budget::ParkedMessage;
use crate::streams::Stream;
use crate::wire::{H2Error, Payload, Target};
use crate::{
    Body, BoxFuture, CallEvent, Code, Context, Encoded, HttpHandler, Metadata, MethodId, Reply, Route, Service, Status,
};

/// The server's per-stream state.
pub(super) struct Call {
    pub kind: Kind,
    /// `None` for non-gRPC requests and for rejected calls.
    pub method: Option<MethodId>,
    pub headers_sent: bool,
    /// The message or body chunk being sent.
    pub payload: Option<Payload>,
    /// The unsent part of `payload`, while the response budget holds it or its next bytes are still to be produced.
    pub parked: Option<ParkedMessage>,
    /// The final status, once known. It is sent after all messages.
    pub status: Option<Result<(), Status>>,
    /// Request bytes that `content-length` announced and that have not arrived yet.
    pub body_left: Option<u64>,
}

/// The kind and state of a call.
pub(super) enum Kind {
    /// A unary call that waits for its message.
    Collect { cx: Context, assembler: Assembler },
    /// A unary call whose handler is running.
    Unary(BoxFuture<Result<Encoded, Status>>),
    Stream {
        shared: Arc<Shared>,
        /// `None` when the handler is done.
        future: Option<BoxFuture<Result<(), Status>>>,
        /// `None` after an invalid message. Further DATA is discarded.
        assembler: Option<Assembler>,
    },
    /// A request that is not gRPC.
    Http {
        /// Passes the request body to the handler.
        upload: Option<Arc<Shared>>,
        future: BoxFuture<http::Response<Body>>,
        is_head: bool,
    },
    /// A non-gRPC request whose response body is being sent.
    HttpBody { upload: Option<Arc<Shared>>, body: Body },
    /// The response is determined, and further request data is discarded.
    Responding,
    /// The response is complete. The stream is reset unless the client half-closes it by `until`.
    Lingering { until: Instant },
}

impl Call {
    pub(super) fn new(kind: Kind, method: Option<MethodId>, body_left: Option<u64>) -> Call {
        Call {
            kind,
            method,
            headers_sent: false,
            payload: None,
            parked: None,
            status: None,
            body_left,
        }
    }

    /// Closes the call's queues, to which the handler may still hold handles.
    pub(super) fn close(&self, end: Result<(), Status>) {
        match &self.kind {
            Kind::Stream { shared, .. } => shared.close(end),
            Kind::Http { upload: Some(upload), .. } | Kind::HttpBody { upload: Some(upload), .. } => upload.close(end),
            _ => {}
        }
    }
}

impl<S: Service, H: HttpHandler> Server<S, H> {
    pub(super) fn on_headers(
        &mut self,
        id: u32,
        target: Target,
        end_stream: bool,
        block: &[u8],
    ) -> Result<(), H2Error> {
        self.head.clear();
        let list_limit = self.config.max_header_list_bytes as usize;
        let within_limit = self
            .wire
            .decoder
            .decode(block, list_limit, &mut self.head)
            .map_err(|_| H2Error::Connection(ErrorCode::COMPRESSION_ERROR, "bad header block"))?;
        match target {
            Target::HalfClosed => self.wire.charge_overhead(1).and(Err(H2Error::Stream(id, ErrorCode::STREAM_CLOSED))),
            Target::Ignored => Ok(()),
            Target::Malformed => Err(H2Error::Stream(id, ErrorCode::PROTOCOL_ERROR)),
            Target::Open(_) if !end_stream || self.head.is_malformed_as_trailers() => {
                Err(H2Error::Stream(id, ErrorCode::PROTOCOL_ERROR))
            }
            Target::Open(slot) => self.on_remote_end(slot),
            Target::New if self.drain == Drain::FinalGoAwaySent => Err(H2Error::Stream(id, ErrorCode::REFUSED_STREAM)),
            Target::New if self.open_calls() >= self.wire.limits().max_streams as usize => self
                .wire
                .charge_overhead(1)
                .and(Err(H2Error::Stream(id, ErrorCode::REFUSED_STREAM))),
            Target::New if !within_limit => Err(H2Error::Stream(id, ErrorCode::FRAME_SIZE_ERROR)),
            Target::New if self.head.is_malformed(end_stream) => Err(H2Error::Stream(id, ErrorCode::PROTOCOL_ERROR)),
            Target::New if self.head.is_grpc && self.config.grpc => {
                self.start_grpc(id, end_stream);
                Ok(())
            }
            Target::New => self.start_http(id, end_stream),
        }
    }

    // ---- gRPC ----

    fn start_grpc(&mut self, id: u32, end_stream: bool) {
        let head = std::mem::take(&mut self.head);
        let (route, rejection) = match self.route(&head) {
            Ok(route) => (Some(route), None),
            Err(rejection) => (None, Some(rejection)),
        };
        let method = match route {
            Some(Route::Unary(method) | Route::Stream(method)) => Some(method),
            _ => None,
        };
        let slot = self.wire.open(id, Call::new(Kind::Responding, method, head.content_length));
        if let Some(stream) = self.wire.streams.get(slot) {
            stream.remote_closed = end_stream;
        }
        if let Some(method) = method {
            self.service.observe(method, CallEvent::Started);
        }
        if let Some((http_status, status)) = rejection {
            return self.reject(slot, http_status, status);
        }
        let is_gzip = head.encoding.is_some();
        let deadline = head.timeout.and_then(|timeout| self.wire.now.checked_add(timeout));
        self.has_skipped_handshake |= !self.wire.is_handshake_complete;
        let mut metadata = head.metadata;
        metadata.has_skipped_handshake = self.has_skipped_handshake;
        let cx = Context {
            connection: self.connection.clone(),
            metadata,
            deadline,
        };
        if let Some(at) = deadline {
            let streams = &self.wire.streams;
            self.deadlines.add(at, slot, id, |id| streams.find(id).is_some());
        }
        match route {
            Some(Route::Stream(method)) => self.start_stream(slot, method, cx, Assembler::new(is_gzip), end_stream),
            Some(Route::Unary(_)) if end_stream => self.respond_unary(slot, Err(Status::new(Code::UNKNOWN, "EOF"))),
            _ => {
                if let Some(stream) = self.wire.streams.get(slot) {
                    stream.call.kind = Kind::Collect {
                        cx,
                        assembler: Assembler::new(is_gzip),
                    };
                }
            }
        }
    }

    /// Returns the route, or the rejection with the HTTP status that grpc-go uses for it.
    fn route(&self, head: &RequestHead) -> Result<Route, (u16, Status)> {
        if let Some(rejection) = &head.rejection {
            return Err(rejection.clone());
        }
        if head.method.as_deref() != Some(b"POST") {
            let method = String::from_utf8_lossy(head.method.as_deref().unwrap_or_default()).into_owned();
            let text = format!("Received a HEADERS frame with :method {method:?} which should be POST");
            return Err((405, Status::new(Code::INTERNAL, text)));
        }
        // Do no work for a call whose deadline has already passed.
        if head.timeout == Some(Duration::ZERO) {
            return Err((200, Status::deadline_exceeded()));
        }
        let unimplemented = |text: String| (200, Status::new(Code::UNIMPLEMENTED, text));
        let path = String::from_utf8_lossy(head.path.as_deref().unwrap_or_default());
        let Some((service, method)) = path.strip_prefix('/').and_then(|path| path.rsplit_once('/')) else {
            return Err(unimplemented(format!("malformed method name: {path:?}")));
        };
        let route = self.service.route(service, method);
        match route {
            Route::UnknownService => Err(unimplemented(format!("unknown service {service}"))),
            Route::UnknownMethod => Err(unimplemented(format!("unknown method {method} for service {service}"))),
            Route::Unary(_) | Route::Stream(_) => match &head.encoding {
                Some(encoding) if encoding != "gzip" => Err(unimplemented(format!(
                    "grpc: Decompressor is not installed for grpc-encoding {:?}",
                    String::from_utf8_lossy(encoding)
                ))),
                _ => Ok(route),
            },
        }
    }

    fn start_stream(&mut self, slot: u32, method: MethodId, cx: Context, assembler: Assembler, end_stream: bool) {
        let shared = self.new_channel(slot);
        let future = self.service.stream(method, cx, shared.receiver(), shared.sender());
        if end_stream {
            shared.finish(Ok(()));
        }
        if let Some(stream) = self.wire.streams.get(slot) {
            stream.call.kind = Kind::Stream {
                shared,
                future: Some(future),
                assembler: Some(assembler),
            };
        }
        self.poll_call(slot);
    }

    fn new_channel(&mut self, slot: u32) -> Arc<Shared> {
        let shared = Shared::new(self.config.initial_stream_window as usize / 2, self.config.stream_queue_bytes);
        shared.attach(self.wire.streams.waker(slot, &self.ready));
        shared
    }

    pub(super) fn on_data(&mut self, slot: u32, data: &[u8], end_stream: bool) -> Result<(), H2Error> {
        let limit = self.config.max_receive_message_bytes;
        let Some(stream) = self.wire.streams.get(slot) else { return Ok(()) };
        if let Some(left) = &mut stream.call.body_left {
            match left.checked_sub(data.len() as u64) {
                Some(rest) if rest == 0 || !end_stream => *left = rest,
                _ => return Err(H2Error::Stream(stream.id, ErrorCode::PROTOCOL_ERROR)),
            }
        }
        let mut has_capacity = true;
        let mut rest = data;
        match &mut stream.call.kind {
            Kind::Collect { assembler, .. } => match assembler.next(&mut rest, limit) {
                Ok(Some(message)) => self.start_unary(slot, message),
                Ok(None) => {}
                Err(status) => {
                    self.service.refused(&self.connection, stream.call.method, &status.message);
                    self.respond_unary(slot, Err(status));
                }
            },
            Kind::Stream { shared, assembler, .. } => {
                while let Some(messages) = assembler {
                    match messages.next(&mut rest, limit) {
                        Ok(None) => break,
                        Ok(Some(message)) => {
                            let bytes = message.len();
                            has_capacity = shared.push(message);
                            if let Some(method) = stream.call.method {
                                self.service.observe(method, CallEvent::Received { bytes });
                            }
                        }
                        Err(status) => {
                            shared.finish(Err(status));
                            *assembler = None;
                        }
                    }
                }
                has_capacity = has_capacity && shared.has_receive_capacity();
            }
            Kind::Http { upload: Some(upload), .. } | Kind::HttpBody { upload: Some(upload), .. }
                if !data.is_empty() =>
            {
                has_capacity = upload.push(Bytes::copy_from_slice(data));
            }
            _ => {}
        }
        if has_capacity {
            self.wire.release_capacity(slot);
        }
        if end_stream { self.on_remote_end(slot) } else { Ok(()) }
    }

    /// Handles the client's `END_STREAM`.
    fn on_remote_end(&mut self, slot: u32) -> Result<(), H2Error> {
        let Some(stream) = self.wire.streams.get(slot) else { return Ok(()) };
        if stream.call.body_left.is_some_and(|left| left > 0) {
            return Err(H2Error::Stream(stream.id, ErrorCode::PROTOCOL_ERROR));
        }
        match &stream.call.kind {
            Kind::Collect { assembler, .. } => {
                let text = if assembler.is_between_messages() { "EOF" } else { "unexpected EOF" };
                self.respond_unary(slot, Err(Status::new(Code::UNKNOWN, text)));
            }
            Kind::Stream {
                shared,
                assembler: Some(assembler),
                ..
            } => shared.finish(if assembler.is_between_messages() {
                Ok(())
            } else {
                Err(Status::new(Code::INTERNAL, "unexpected EOF"))
            }),
            Kind::Http { upload: Some(upload), .. } | Kind::HttpBody { upload: Some(upload), .. } => {
                upload.finish(Ok(()))
            }
            Kind::Lingering { .. } => {
                self.remove_stream(slot);
            }
            _ => {}
        }
        Ok(())
    }

    fn start_unary(&mut self, slot: u32, message: Bytes) {
        let Some(stream) = self.wire.streams.get(slot) else { return };
        let (Kind::Collect { cx, .. }, Some(method)) =
            (std::mem::replace(&mut stream.call.kind, Kind::Responding), stream.call.method)
        else {
            return;
        };
        self.service.observe(method, CallEvent::Received { bytes: message.len() });
        match self.service.unary(method, cx, message) {
            Reply::Ready(result) => self.respond_unary(slot, result),
            Reply::Later(future) => {
                stream.call.kind = Kind::Unary(future);
                self.poll_call(slot);
            }
        }
    }

    // ---- non-gRPC requests ----

    fn start_http(&mut self, id: u32, end_stream: bool) -> Result<(), H2Error> {
        let head = std::mem::take(&mut self.head);
        let body_left = head.content_length;
        let Some(request) = http_request(head) else {
            return Err(H2Error::Stream(id, ErrorCode::PROTOCOL_ERROR));
        };
        let slot = self.wire.open(id, Call::new(Kind::Responding, None, body_left));
        if let Some(stream) = self.wire.streams.get(slot) {
            stream.remote_closed = end_stream;
        }
        let upload = (!end_stream).then(|| self.new_channel(slot));
        let body = upload.as_ref().map_or_else(Body::empty, |upload| Body::stream(upload.receiver()));
        let is_head = request.method() == http::Method::HEAD;
        let future = self.http.call(&self.connection, request.map(|()| body));
        if let Some(stream) = self.wire.streams.get(slot) {
            stream.call.kind = Kind::Http { upload, future, is_head };
        }
        self.poll_call(slot);
        Ok(())
    }

    // ---- polling and completion ----

    /// Polls the call's handler, replenishes its receive window, and sends any output.
    pub(super) fn poll_call(&mut self, slot: u32) {
        let waker = self
            .wire
            .streams
            .get(slot)
            .is_some()
            .then(|| self.wire.streams.waker(slot, &self.ready));
        let Some(waker) = waker.map(Waker::from) else { return };
        let cx = &mut TaskContext::from_waker(&waker);
        let Some(stream) = self.wire.streams.get(slot) else { return };
        let mut readable = true;
        match &mut stream.call.kind {
            Kind::Unary(future) => {
                if let Poll::Ready(result) = future.as_mut().poll(cx) {
                    stream.call.kind = Kind::Responding;
                    return self.respond_unary(slot, result);
                }
            }
            Kind::Stream { shared, future, .. } => {
                if let Some(running) = future
                    && let Poll::Ready(status) = running.as_mut().poll(cx)
                {
                    *future = None;
                    stream.call.status.get_or_insert(status);
                }
                readable = shared.has_receive_capacity();
            }
            Kind::Http { upload, future, is_head } => {
                readable = upload.as_ref().is_none_or(|upload| upload.has_receive_capacity());
                if let Poll::Ready(response) = future.as_mut().poll(cx) {
                    let (upload, is_head) = (upload.take(), *is_head);
                    self.start_http_response(slot, response, upload, is_head);
                }
            }
            Kind::HttpBody { upload, .. } => {
                readable = upload.as_ref().is_none_or(|upload| upload.has_receive_capacity())
            }
            Kind::Collect { .. } | Kind::Responding | Kind::Lingering { .. } => {}
        }
        if readable {
            self.wire.release_capacity(slot);
        }
        self.respond(slot);
    }

    pub(super) fn on_deadline(&mut self, slot: u32, id: u32, now: Instant) {
        let Some(stream) = self.wire.streams.get(slot) else { return };
        if stream.id != id || stream.call.status.is_some() {
            return;
        }
        let status = Status::deadline_exceeded();
        match &mut stream.call.kind {
            Kind::Stream { shared, future, .. } => {
                *future = None;
                shared.close(Err(status.clone()));
                stream.call.payload = None;
                stream.call.parked = None;
                stream.call.status = Some(Err(status));
                self.respond(slot);
            }
            Kind::Collect { .. } | Kind::Unary(_) => {
                stream.call.kind = Kind::Responding;
                self.respond_unary(slot, Err(status));
            }
            Kind::Lingering { until } if *until <= now => {
                self.wire.reset(id, ErrorCode::NO_ERROR);
                self.remove_stream(slot);
            }
            _ => {}
        }
    }

    /// Drops a call without sending trailers, because its stream was reset or the connection is closing.
    pub(super) fn abort(&mut self, slot: u32, status: Status) {
        let Some(stream) = self.remove_stream(slot) else { return };
        let code = match &stream.call.status {
            Some(Ok(())) => Code::OK,
            Some(Err(status)) => status.code,
            None => status.code,
        };
        self.complete_call(&stream.call, stream.opened, status, code);
    }

    /// Frees the slot of a closed stream, and keeps `lingering` accurate.
    pub(super) fn remove_stream(&mut self, slot: u32) -> Option<Stream<Call>> {
        let stream = self.wire.streams.remove(slot)?;
        self.lingering -= usize::from(matches!(stream.call.kind, Kind::Lingering { .. }));
        Some(stream)
    }

    /// Closes the call's queues with `end`, and reports `CallEvent::Handled` to the service.
    pub(super) fn complete_call(&self, call: &Call, started: Instant, end: Status, code: Code) {
        call.close(Err(end));
        if let Some(method) = call.method {
            let took = started.elapsed();
            self.service.observe(method, CallEvent::Handled { code: code.0, took });
        }
    }
}

/// Converts the headers to an `http::Request` without a body. Returns `None` if the `http` crate rejects them.
fn http_request(head: RequestHead) -> Option<http::Request<()>> {
    let host = head.authority.or_else(|| {
        let host = head.protocol_fields.get("host");
        host.map(Bytes::copy_from_slice)
    });
    let mut uri = http::Uri::builder();
    if let (Some(scheme), Some(authority)) = (head.scheme, host)
        && head.path.as_deref() != Some(b"*")
    {
        uri = uri.scheme(scheme.as_ref()).authority(authority.as_ref());
    }
    let uri = uri.path_and_query(head.path?.as_ref()).build().ok()?;
    let mut request = http::Request::new(());
    *request.method_mut() = http::Method::from_bytes(&head.method?).ok()?;
    *request.uri_mut() = uri;
    *request.version_mut() = http::Version::HTTP_2;
    copy_fields(&head.metadata, request.headers_mut())?;
    copy_fields(&head.protocol_fields, request.headers_mut())?;
    Some(request)
}

fn copy_fields(from: &Metadata, to: &mut http::HeaderMap) -> Option<()> {
    for (name, value) in from.iter() {
        let name = http::HeaderName::from_bytes(name).ok()?;
        to.append(name, http::HeaderValue::from_maybe_shared(value.clone()).ok()?);
    }
    Some(())
}
