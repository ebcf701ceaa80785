//! The client's connection task: opens streams for queued calls, sends their requests, and delivers the responses.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context as TaskContext, Waker};

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::response::{ResponseHead, reset_status};
use super::{CallError, ClientOptions, Command, NewCall, Queue, connection_lost};
use crate::channel::{Outgoing, Shared};
use crate::deadlines::Deadlines;
use crate::driver::Role;
use crate::frame::{self, ErrorCode};
use crate::grpc::{self, Assembler};
use crate::hpack::{Encoder, Indexing};
use crate::ready::{COMMANDS, Ready};
use crate::wire::{Event, H2Error, Limits, Payload, Sent, Side, Target, Wire};
use crate::{Code, Encoded, Metadata, Status};

const STREAM_IDS_EXHAUSTED: &str = "the connection has run out of stream IDs";
const MAX_HEADER_LIST: u32 = 16 * 1024 * 1024;

/// The client's per-stream state.
pub(super) struct Call {
    kind: Kind,
    payload: Option<Payload>,
    /// The client has sent `END_STREAM`.
    local_closed: bool,
    got_headers: bool,
    assembler: Assembler,
    deadline: Option<Instant>,
}

enum Kind {
    Unary {
        reply: oneshot::Sender<Result<Bytes, CallError>>,
        message: Option<Bytes>,
    },
    Stream(Arc<Shared>),
}

/// The client's role on a connection.
pub(super) struct ClientConnection {
    wire: Wire<Call>,
    ready: Arc<Ready>,
    options: ClientOptions,
    queue: Arc<Queue>,
    /// Calls that wait for a stream, because of the server's `MAX_CONCURRENT_STREAMS`.
    waiting: VecDeque<Command>,
    deadlines: Deadlines,
    /// No new streams are opened, for example after GOAWAY or after the last `Client` was dropped.
    draining: bool,
}

impl ClientConnection {
    pub(super) fn new(options: ClientOptions, queue: Arc<Queue>, ready: Arc<Ready>) -> ClientConnection {
        let limits = Limits {
            stream_window: options.initial_stream_window,
            connection_window: options.initial_connection_window,
            max_frame: frame::DEFAULT_MAX_FRAME as u32,
            max_header_list: MAX_HEADER_LIST,
            max_streams: 0,
        };
        ClientConnection {
            wire: Wire::new(Side::Client, limits),
            ready,
            options,
            queue,
            waiting: VecDeque::new(),
            deadlines: Deadlines::default(),
            draining: false,
        }
    }

    fn take_commands(&mut self) {
        self.queue.connection.rearm();
        let mut state = self.queue.state.lock();
        let commands = std::mem::take(&mut state.commands);
        let abandoned = state.handles_dropped;
        if abandoned && state.closed.is_none() {
            state.closed = Some(connection_lost("the client released the connection"));
        }
        drop(state);
        self.waiting.extend(commands);
        self.start_waiting();
        self.draining |= abandoned && self.waiting.is_empty();
    }

    fn start_waiting(&mut self) {
        while self.wire.streams.len() < self.wire.peer_max_streams as usize && !self.draining {
            let Some(command) = self.waiting.pop_front() else { break };
            match command {
                Command::Unary { call, message, reply } => {
                    if !reply.is_closed() {
                        let kind = Kind::Unary { reply, message: None };
                        self.start(call, kind, Some(Payload::message(message)));
                    }
                }
                Command::Stream { call, shared } => self.start(call, Kind::Stream(shared), None),
            }
        }
    }

    fn start(&mut self, new: NewCall, kind: Kind, payload: Option<Payload>) {
        let deadline = new.timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        let call = Call {
            deadline,
            kind,
            payload,
            local_closed: false,
            got_headers: false,
            assembler: Assembler::default(),
        };
        let slot = match self.wire.open_local(call) {
            Ok(slot) => slot,
            Err(call) => {
                call.end(Err(connection_lost(STREAM_IDS_EXHAUSTED)), true);
                return self.close_queue(STREAM_IDS_EXHAUSTED);
            }
        };
        let waker = self.wire.streams.waker(slot, &self.ready);
        let Some(stream) = self.wire.streams.get(slot) else { return };
        let id = stream.id;
        match &mut stream.call.kind {
            Kind::Stream(shared) => shared.attach(waker),
            Kind::Unary { reply, .. } => {
                // Registers the waker, so that dropping the caller's future cancels the call. `start_waiting` has just
                // checked that the receiver is alive.
                let waker = Waker::from(waker);
                let _ = reply.poll_closed(&mut TaskContext::from_waker(&waker));
            }
        }
        let options = &self.options;
        self.wire
            .headers(id, false, |encoder, out| request_fields(encoder, out, options, &new));
        if let Some(at) = deadline {
            let streams = &self.wire.streams;
            self.deadlines.add(at, slot, id, |id| streams.find(id).is_some());
        }
        self.send(slot);
    }

    /// Frames the call's pending request data until none is left or the stream blocks.
    fn send(&mut self, slot: u32) {
        loop {
            let Some(stream) = self.wire.streams.get(slot) else { return };
            if stream.call.local_closed {
                return;
            }
            let is_unary = matches!(stream.call.kind, Kind::Unary { .. });
            if let Some(mut payload) = stream.call.payload.take() {
                let sent = self.wire.data(slot, &mut payload, is_unary);
                let Some(stream) = self.wire.streams.get(slot) else { return };
                match sent {
                    // Requests are never produced lazily, so `NotMaterialized` does not occur.
                    Sent::Blocked | Sent::NotMaterialized => return stream.call.payload = Some(payload),
                    Sent::All => stream.call.local_closed = is_unary,
                }
                continue;
            }
            let Kind::Stream(shared) = &stream.call.kind else { return };
            match shared.pop() {
                Outgoing::Empty => return,
                Outgoing::Message(message) => {
                    if let Err(status) = grpc::check_send_size(message.len(), self.options.max_send_message_bytes, "") {
                        return self.cancel(slot, status);
                    }
                    stream.call.payload = Some(Payload::message(message));
                }
                Outgoing::End => {
                    stream.call.local_closed = true;
                    self.wire.data(slot, &mut Payload::raw(Encoded::empty()), true);
                }
            }
        }
    }

    fn on_headers(&mut self, id: u32, target: Target, end_stream: bool, block: &[u8]) -> Result<(), H2Error> {
        let mut head = ResponseHead::default();
        self.wire
            .decoder
            .decode(block, MAX_HEADER_LIST as usize, &mut head)
            .map_err(|_| H2Error::Connection(ErrorCode::COMPRESSION_ERROR, "bad header block"))?;
        let slot = match target {
            Target::Open(slot) => slot,
            Target::Malformed => return Err(H2Error::Stream(id, ErrorCode::PROTOCOL_ERROR)),
            _ => return Ok(()),
        };
        let Some(stream) = self.wire.streams.get(slot) else { return Ok(()) };
        if head.malformed || head.http_status.is_some() == stream.call.got_headers {
            return Err(H2Error::Stream(id, ErrorCode::PROTOCOL_ERROR));
        }
        if end_stream {
            let status = if stream.call.assembler.is_between_messages() {
                head.status()
            } else {
                head.status().and(Err(Status::new(Code::INTERNAL, "unexpected EOF")))
            };
            self.finish(slot, status);
            return Ok(());
        }
        if stream.call.got_headers {
            return Err(H2Error::Stream(id, ErrorCode::PROTOCOL_ERROR));
        }
        if head.http_status.is_some_and(|status| (100..200).contains(&status)) {
            return Ok(());
        }
        stream.call.got_headers = true;
        if let Some(status) = head.non_grpc_error() {
            self.cancel(slot, status);
        }
        Ok(())
    }

    fn on_data(&mut self, slot: u32, data: &[u8], end_stream: bool) {
        self.queue.received_bytes.fetch_add(data.len() as u64, Ordering::Relaxed);
        let limit = self.options.max_receive_message_bytes;
        let Some(stream) = self.wire.streams.get(slot) else { return };
        let mut has_capacity = true;
        let mut rest = data;
        loop {
            let received = match stream.call.assembler.next(&mut rest, limit) {
                Ok(Some(received)) => received,
                Ok(None) => break,
                Err(status) => return self.cancel(slot, status),
            };
            match &mut stream.call.kind {
                Kind::Unary { message, .. } => *message = Some(received),
                Kind::Stream(shared) => has_capacity = shared.push(received),
            }
        }
        if end_stream {
            return self.finish(
                slot,
                Err(Status::new(Code::INTERNAL, "server closed the stream without sending trailers")),
            );
        }
        if let Kind::Stream(shared) = &stream.call.kind {
            has_capacity = has_capacity && shared.has_receive_capacity();
        }
        if has_capacity {
            self.wire.release_capacity(slot);
        }
    }

    /// Completes a call that the server has ended.
    fn finish(&mut self, slot: u32, status: Result<(), Status>) {
        let Some(stream) = self.wire.streams.remove(slot) else { return };
        if !stream.call.local_closed {
            self.wire.reset(stream.id, ErrorCode::NO_ERROR);
        }
        stream.call.end(status, false);
        self.start_waiting();
    }

    /// Fails a call locally, and sends `RST_STREAM` with `CANCEL`.
    fn cancel(&mut self, slot: u32, status: Status) {
        let Some(stream) = self.wire.streams.remove(slot) else { return };
        self.wire.reset(stream.id, ErrorCode::CANCEL);
        stream.call.end(Err(status), false);
        self.start_waiting();
    }

    /// Fails a call without sending a frame.
    fn abort(&mut self, slot: u32, status: Status, unprocessed: bool) {
        if let Some(stream) = self.wire.streams.remove(slot) {
            stream.call.end(Err(status), unprocessed);
            self.start_waiting();
        }
    }

    fn poll_call(&mut self, slot: u32) {
        let Some(stream) = self.wire.streams.get(slot) else { return };
        let readable = match &mut stream.call.kind {
            Kind::Unary { reply, .. } if reply.is_closed() => return self.cancel(slot, Status::canceled()),
            Kind::Unary { .. } => true,
            Kind::Stream(shared) if shared.receiver_dropped() => return self.cancel(slot, Status::canceled()),
            Kind::Stream(shared) => shared.has_receive_capacity(),
        };
        if readable {
            self.wire.release_capacity(slot);
        }
        self.send(slot);
    }

    fn on_goaway(&mut self, last: u32, code: ErrorCode, debug: &[u8]) {
        let reason = if debug.is_empty() {
            String::from("the server sent GOAWAY")
        } else {
            format!("the server sent GOAWAY: {} (code {})", String::from_utf8_lossy(debug), code.0)
        };
        let too_many_pings = code == ErrorCode::ENHANCE_YOUR_CALM && debug == b"too_many_pings";
        self.queue.state.lock().pinged_too_often |= too_many_pings;
        self.close_queue(&reason);
        for slot in self.wire.streams.occupied() {
            if self.wire.streams.get(slot).is_some_and(|stream| stream.id > last) {
                self.abort(slot, connection_lost(&reason), true);
            }
        }
    }

    /// Rejects new calls, and fails those that have no stream yet.
    fn close_queue(&mut self, reason: &str) {
        self.draining = true;
        let mut state = self.queue.state.lock();
        state.closed.get_or_insert_with(|| connection_lost(reason));
        let commands = std::mem::take(&mut state.commands);
        drop(state);
        self.queue.state_changed.notify_waiters();
        for command in self.waiting.drain(..).chain(commands) {
            match command {
                Command::Unary { reply, .. } => drop(reply.send(Err(CallError::unprocessed(connection_lost(reason))))),
                Command::Stream { shared, .. } => shared.close(Err(connection_lost(reason))),
            }
        }
    }
}

impl Call {
    fn end(self, status: Result<(), Status>, unprocessed: bool) {
        // The server enforces the same deadline, so its reset or its own timeout error can beat the local timer. Report
        // the same status whichever comes first.
        let is_expired = || self.deadline.is_some_and(|deadline| deadline <= Instant::now());
        let status = status.map_err(|status| if is_expired() { Status::deadline_exceeded() } else { status });
        match self.kind {
            Kind::Unary { reply, message } => {
                let no_message = || {
                    Status::new(
                        Code::INTERNAL,
                        "cardinality violation: received no response message from non-server-streaming RPC",
                    )
                };
                let response = status.and_then(|()| message.ok_or_else(no_message));
                // Fails only if the caller has dropped its future.
                let _ = reply.send(response.map_err(|status| CallError { status, unprocessed }));
            }
            Kind::Stream(shared) => shared.close(status),
        }
    }
}

impl Role for ClientConnection {
    type Call = Call;

    fn wire(&mut self) -> &mut Wire<Call> {
        &mut self.wire
    }

    fn on_event(&mut self, event: Event<'_>) -> Result<(), H2Error> {
        match event {
            Event::Headers {
                id,
                target,
                end_stream,
                block,
            } => self.on_headers(id, target, end_stream, &block)?,
            Event::Data { slot, data, end_stream } => self.on_data(slot, data, end_stream),
            Event::Reset { slot, code } => self.abort(slot, reset_status(code), code == ErrorCode::REFUSED_STREAM),
            Event::GoAway { last, code, debug } => self.on_goaway(last, code, debug),
            Event::Settings => {
                self.queue.max_streams.store(self.wire.peer_max_streams, Ordering::Relaxed);
                if !std::mem::replace(&mut self.queue.state.lock().preface_received, true) {
                    self.queue.state_changed.notify_waiters();
                }
                self.start_waiting();
            }
            Event::Ping | Event::PingAck(_) | Event::Nothing => {}
        }
        Ok(())
    }

    fn on_stream_error(&mut self, id: u32, _code: ErrorCode) {
        if let Some(slot) = self.wire.streams.find(id) {
            self.abort(slot, Status::new(Code::INTERNAL, "the server violated the HTTP/2 protocol"), false);
        }
    }

    fn on_wake(&mut self, slot: u32) {
        match slot {
            COMMANDS => self.take_commands(),
            slot => self.poll_call(slot),
        }
    }

    fn on_writable(&mut self, slot: u32) {
        self.send(slot);
    }

    fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.next()
    }

    fn on_timer(&mut self, now: Instant) {
        while let Some((slot, id)) = self.deadlines.pop(now) {
            if self.wire.streams.get(slot).is_some_and(|stream| stream.id == id) {
                self.cancel(slot, Status::deadline_exceeded());
            }
        }
    }

    fn shutdown(&mut self) {
        self.close_queue("shut down");
    }

    fn is_done(&mut self) -> bool {
        self.draining && self.wire.streams.len() == 0
    }

    fn end(&mut self, reason: &str) {
        let reason = if reason.is_empty() { "closed" } else { reason };
        self.close_queue(reason);
        for slot in self.wire.streams.occupied() {
            self.abort(slot, connection_lost(reason), false);
        }
    }
}

fn request_fields(encoder: &mut Encoder, out: &mut Vec<u8>, options: &ClientOptions, call: &NewCall) {
    use Indexing::{Index, Plain};
    encoder.field(out, b":method", b"POST", Index);
    encoder.field(out, b":scheme", options.scheme.as_bytes(), Index);
    encoder.field(out, b":path", call.path.as_bytes(), Index);
    encoder.field(out, b":authority", options.authority.as_bytes(), Index);
    encoder.field(out, b"content-type", b"application/grpc", Index);
    encoder.field(out, b"user-agent", options.user_agent.as_bytes(), Index);
    encoder.field(out, b"te", b"trailers", Index);
    if let Some(timeout) = call.timeout {
        encoder.field(out, b"grpc-timeout", grpc::format_timeout(timeout).as_bytes(), Plain);
    }
    metadata_fields(encoder, out, &call.metadata);
}

fn metadata_fields(encoder: &mut Encoder, out: &mut Vec<u8>, metadata: &Metadata) {
    for (name, value) in metadata.iter() {
        encoder.field(out, name, value, Indexing::Index);
    }
}
