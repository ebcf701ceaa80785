//! The I/O loop of a connection, shared by client and server.
//!
//! The driver owns the socket and the timer, and a [`Role`] owns the calls. Each round reads once, polls the woken
//! calls, frames their output, and writes it in one batch.
//!
//! Closing is irreversible: after [`Phase::Open`], the driver processes no more frames or wakeups, and only flushes and
//! lingers until a deadline.

use std::cell::Cell;
use std::future::Future;
use std::io::ErrorKind;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};

use crate::frame::{self, ErrorCode, FrameHeader, HEADER_LEN};
use crate::ready::{Ready, SHUTDOWN, SlotWaker, TIMER};
use crate::wire::{Event, H2Error, OUTPUT_HIGH_WATERMARK, Wire};

const CLOSED: &str = "the peer closed the connection";
/// Maximum size of one read.
const READ_BYTES: usize = 64 * 1024;
/// Reading pauses while more output than this is pending, so a peer that does not read cannot cause more work.
const READ_PAUSE_BYTES: usize = 2 * OUTPUT_HIGH_WATERMARK;
/// The driver yields to other tasks after this many rounds.
const MAX_ROUNDS_PER_POLL: usize = 16;
/// How long to wait for the peer's close after shutting down the write side.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a closing connection may take to write its pending output.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);
/// The payload of keepalive pings.
const KEEPALIVE_PING: [u8; 8] = *b"keepaliv";

thread_local! {
    /// The read buffer of all connections on this thread, so that an idle connection holds none.
    static SCRATCH: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// The client or server logic of a connection.
pub(crate) trait Role {
    type Call;

    fn wire(&mut self) -> &mut Wire<Self::Call>;

    /// Handles a received frame that `Wire` has validated.
    fn on_event(&mut self, on_event: Event<'_>) -> Result<(), H2Error>;

    /// Ends the call after a stream error. The driver has already queued `RST_STREAM`.
    fn on_stream_error(&mut self, id: u32, code: ErrorCode);

    /// Handles a wakeup of a stream's slot, or of a reserved slot that the role owns (`COMMANDS`).
    fn on_wake(&mut self, slot: u32);

    /// The stream in this slot may be able to send again.
    fn on_writable(&mut self, slot: u32);

    /// When `on_timer` must next be called.
    fn next_deadline(&self) -> Option<Instant>;

    fn on_timer(&mut self, now: Instant);

    /// Starts a graceful shutdown.
    fn shutdown(&mut self);

    /// Whether the connection may be closed now.
    fn is_done(&mut self) -> bool;

    /// Ends all calls, because the connection is closing. `reason` is empty for a clean close. May be called
    /// repeatedly.
    fn end(&mut self, reason: &str);
}

/// When to ping the peer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeepAlive {
    pub interval: Option<Duration>,
    pub timeout: Duration,
    /// Also ping while no stream is open.
    pub without_streams: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Open,
    /// Writes the pending output, then shuts down the write side. Times out at this deadline.
    Flushing(Instant),
    /// The write side is shut down. Discards input until the peer closes or this deadline passes.
    Lingering(Instant),
}

impl Phase {
    fn close_deadline(self) -> Option<Instant> {
        match self {
            Phase::Open => None,
            Phase::Flushing(until) | Phase::Lingering(until) => Some(until),
        }
    }
}

enum Step {
    Again,
    Idle,
    Ended,
}

/// The future that runs a connection until it closes.
pub(crate) struct Driver<IO, R: Role, F> {
    io: IO,
    role: R,
    ready: Arc<Ready>,
    shutdown: Option<Pin<Box<F>>>,
    shutdown_waker: Arc<SlotWaker>,
    /// The bytes of the client's preface that have not arrived yet.
    preface: &'static [u8],
    /// The start of a partly received frame.
    leftover: Vec<u8>,
    woken: Vec<u32>,
    phase: Phase,
    sleep: Option<Pin<Box<Sleep>>>,
    sleep_until: Option<Instant>,
    timer_waker: Arc<SlotWaker>,
    keepalive: KeepAlive,
    last_read: Instant,
    ping_sent_at: Option<Instant>,
    handshake_deadline: Option<Instant>,
}

impl<IO, R, F> Driver<IO, R, F>
where
    IO: AsyncRead + AsyncWrite + Unpin,
    R: Role + Unpin,
    F: Future<Output = ()>,
{
    pub(crate) fn new(
        io: IO,
        role: R,
        ready: Arc<Ready>,
        keepalive: KeepAlive,
        shutdown: Option<F>,
    ) -> Driver<IO, R, F> {
        let shutdown_waker = SlotWaker::new(&ready, SHUTDOWN);
        // Schedules the first poll of `shutdown`, which registers its waker.
        shutdown_waker.notify();
        Driver {
            io,
            role,
            shutdown: shutdown.map(Box::pin),
            shutdown_waker,
            timer_waker: SlotWaker::new(&ready, TIMER),
            ready,
            preface: &[],
            leftover: Vec::new(),
            woken: Vec::new(),
            phase: Phase::Open,
            sleep: None,
            sleep_until: None,
            keepalive,
            last_read: Instant::now(),
            ping_sent_at: None,
            handshake_deadline: None,
        }
    }

    /// Requires the client's preface within `timeout`.
    pub(crate) fn expect_preface(mut self, timeout: Duration) -> Driver<IO, R, F> {
        self.preface = frame::PREFACE;
        self.handshake_deadline = Some(Instant::now() + timeout);
        self
    }

    fn round(&mut self, cx: &mut Context<'_>) -> Step {
        let read_paused = self.role.wire().out.len() > READ_PAUSE_BYTES;
        let progress = match self.read(cx, read_paused) {
            Poll::Ready(Ok(())) => true,
            Poll::Ready(Err(reason)) => return self.finish(&reason),
            Poll::Pending => false,
        };
        self.process_wakeups();
        if self.phase.close_deadline().is_some_and(|until| Instant::now() >= until) {
            return self.finish("");
        }
        if !matches!(self.phase, Phase::Lingering(_)) {
            match self.send(cx) {
                Poll::Ready(Ok(true)) => return Step::Again,
                Poll::Ready(Err(reason)) => return self.finish(&reason),
                // Reading was paused, so no read waker is registered. Run another round instead of sleeping.
                Poll::Ready(Ok(false)) if read_paused => return Step::Again,
                Poll::Ready(Ok(false)) | Poll::Pending => {}
            }
        }
        self.arm_timer();
        if progress { Step::Again } else { Step::Idle }
    }

    fn finish(&mut self, reason: &str) -> Step {
        self.role.end(reason);
        Step::Ended
    }

    // ---- reading ----

    /// Reads once and processes the frames, unless reading is paused. `Ready(Ok)` means that more input may be
    /// available.
    fn read(&mut self, cx: &mut Context<'_>, read_paused: bool) -> Poll<Result<(), String>> {
        if read_paused || matches!(self.phase, Phase::Flushing(_)) {
            return Poll::Pending;
        }
        let mut scratch = SCRATCH.take();
        let leftover_len = self.leftover.len();
        if scratch.len() < leftover_len + READ_BYTES {
            scratch.resize(leftover_len + READ_BYTES, 0);
        }
        scratch[..leftover_len].copy_from_slice(&self.leftover);
        let mut buffer = ReadBuf::new(&mut scratch[leftover_len..leftover_len + READ_BYTES]);
        let result = Pin::new(&mut self.io).poll_read(cx, &mut buffer);
        let read = buffer.filled().len();
        let outcome = match result {
            Poll::Pending => Poll::Pending,
            // TLS reports a close without `close_notify` as this error. A process that is killed sends none.
            Poll::Ready(Err(error)) if error.kind() == ErrorKind::UnexpectedEof => Poll::Ready(Err(CLOSED.to_owned())),
            Poll::Ready(Err(error)) => Poll::Ready(Err(error.to_string())),
            Poll::Ready(Ok(())) if read == 0 => Poll::Ready(Err(CLOSED.to_owned())),
            Poll::Ready(Ok(())) => {
                self.process_input(&scratch[..leftover_len + read], leftover_len);
                Poll::Ready(Ok(()))
            }
        };
        SCRATCH.set(scratch);
        outcome
    }

    /// The first `leftover_len` of `bytes` come from the previous read.
    fn process_input(&mut self, bytes: &[u8], leftover_len: usize) {
        let now = Instant::now();
        self.last_read = now;
        self.ping_sent_at = None;
        self.role.wire().now = now;
        let mut rest = bytes;
        while self.phase == Phase::Open {
            match self.process_frame(&mut rest) {
                Ok(true) => {}
                Ok(false) => break,
                Err(H2Error::Stream(id, code)) => {
                    self.role.wire().reset(id, code);
                    self.role.on_stream_error(id, code);
                }
                Err(H2Error::Connection(code, reason)) => self.fail(code, reason),
            }
        }
        if self.phase != Phase::Open {
            rest = &[];
        }
        self.leftover.clear();
        if !rest.is_empty() {
            self.leftover.extend_from_slice(rest);
        } else if leftover_len > 0 {
            self.leftover = Vec::new();
        }
    }

    /// Consumes one frame, or a part of the preface, from `rest`. Returns `false` if more bytes are needed.
    fn process_frame(&mut self, rest: &mut &[u8]) -> Result<bool, H2Error> {
        if !self.preface.is_empty() {
            let part = self.preface.len().min(rest.len());
            if self.preface[..part] != rest[..part] {
                return Err(H2Error::Connection(ErrorCode::PROTOCOL_ERROR, "bad preface"));
            }
            self.preface = &self.preface[part..];
            *rest = &rest[part..];
            return Ok(part > 0);
        }
        let Some(header) = rest.first_chunk::<HEADER_LEN>() else {
            return Ok(false);
        };
        let header = FrameHeader::parse(header);
        self.role.wire().check(header)?;
        let Some(payload) = rest.get(HEADER_LEN..HEADER_LEN + header.len) else {
            return Ok(false);
        };
        *rest = &rest[HEADER_LEN + header.len..];
        self.handshake_deadline = None;
        let event = self.role.wire().receive(header, payload)?;
        match event {
            Event::Nothing => Ok(true),
            event => self.role.on_event(event).map(|()| true),
        }
    }

    /// Handles a connection error: queues GOAWAY, ends all calls, and starts to close.
    fn fail(&mut self, code: ErrorCode, reason: &'static str) {
        let wire = self.role.wire();
        let last = wire.last_peer_stream;
        frame::put_goaway(wire.out.buffer(), last, code, reason.as_bytes());
        self.role.end(reason);
        self.phase = Phase::Flushing(Instant::now() + FLUSH_TIMEOUT);
    }

    /// Closes without GOAWAY, because an unresponsive peer would not read it.
    fn abort(&mut self, reason: &str) {
        self.role.end(reason);
        self.phase = Phase::Flushing(Instant::now());
    }

    // ---- wakeups and timers ----

    fn process_wakeups(&mut self) {
        let mut woken = std::mem::take(&mut self.woken);
        self.ready.take(&mut woken);
        for slot in woken.drain(..) {
            if slot == TIMER {
                self.timer_waker.rearm();
                self.sleep_until = None;
            }
            if self.phase != Phase::Open {
                continue;
            }
            match slot {
                TIMER => self.on_timer(),
                SHUTDOWN => self.poll_shutdown_request(),
                slot => {
                    self.role.wire().streams.rearm(slot);
                    self.role.on_wake(slot);
                }
            }
        }
        self.woken = woken;
    }

    fn poll_shutdown_request(&mut self) {
        self.shutdown_waker.rearm();
        let waker = Waker::from(self.shutdown_waker.clone());
        if let Some(future) = &mut self.shutdown
            && future.as_mut().poll(&mut Context::from_waker(&waker)).is_ready()
        {
            self.shutdown = None;
            self.role.shutdown();
        }
    }

    fn on_timer(&mut self) {
        let now = Instant::now();
        if self.handshake_deadline.is_some_and(|by| by <= now) {
            return self.fail(ErrorCode::SETTINGS_TIMEOUT, "timed out waiting for the HTTP/2 preface");
        }
        self.role.on_timer(now);
        let Some(interval) = self.keepalive.interval else { return };
        match self.ping_sent_at {
            Some(ping_sent_at) if ping_sent_at + self.keepalive.timeout <= now => {
                self.abort("keepalive ping failed to receive ACK within timeout")
            }
            None if self.last_read + interval <= now
                && !self.keepalive.without_streams
                && self.role.wire().streams.len() == 0 =>
            {
                self.last_read = now;
            }
            None if self.last_read + interval <= now => {
                frame::put_ping(self.role.wire().out.buffer(), false, &KEEPALIVE_PING);
                self.ping_sent_at = Some(now);
            }
            _ => {}
        }
    }

    fn next_deadline(&self) -> Option<Instant> {
        if let Some(end) = self.phase.close_deadline() {
            return Some(end);
        }
        let keepalive = self.keepalive.interval.map(|interval| match self.ping_sent_at {
            Some(ping_sent_at) => ping_sent_at + self.keepalive.timeout,
            None => self.last_read + interval,
        });
        [self.handshake_deadline, self.role.next_deadline(), keepalive]
            .into_iter()
            .flatten()
            .min()
    }

    fn arm_timer(&mut self) {
        let Some(next) = self.next_deadline() else { return };
        // A timer that fires early costs one spurious wakeup, which is cheaper than resetting it for every frame.
        if self.sleep_until.is_some_and(|until| until <= next) {
            return;
        }
        self.sleep_until = Some(next);
        match &mut self.sleep {
            Some(sleep) => sleep.as_mut().reset(next),
            none => *none = Some(Box::pin(tokio::time::sleep_until(next))),
        }
        let waker = Waker::from(self.timer_waker.clone());
        if let Some(sleep) = &mut self.sleep
            && sleep.as_mut().poll(&mut Context::from_waker(&waker)).is_ready()
        {
            self.timer_waker.notify();
        }
    }

    // ---- writing ----

    /// Frames pending data and writes it. `Ready(Ok(true))` requests another round.
    fn send(&mut self, cx: &mut Context<'_>) -> Poll<Result<bool, String>> {
        while self.role.wire().out.len() <= OUTPUT_HIGH_WATERMARK {
            let Some(slot) = self.role.wire().next_queued() else { break };
            self.role.on_writable(slot);
        }
        if self.phase == Phase::Open && self.role.is_done() {
            self.phase = Phase::Flushing(Instant::now() + FLUSH_TIMEOUT);
        }
        match self.role.wire().out.poll_write(&mut self.io, cx) {
            Poll::Pending => return Poll::Pending,
            Poll::Ready(Err(error)) => return Poll::Ready(Err(error.to_string())),
            Poll::Ready(Ok(())) => {}
        }
        // TLS buffers encrypted records until a flush.
        match Pin::new(&mut self.io).poll_flush(cx) {
            Poll::Pending => return Poll::Pending,
            Poll::Ready(Err(error)) => return Poll::Ready(Err(error.to_string())),
            Poll::Ready(Ok(())) => {}
        }
        if matches!(self.phase, Phase::Flushing(_)) {
            match Pin::new(&mut self.io).poll_shutdown(cx) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error.to_string())),
                Poll::Ready(Ok(())) => {}
            }
            self.role.end("");
            self.leftover = Vec::new();
            self.phase = Phase::Lingering(Instant::now() + LINGER_TIMEOUT);
            return Poll::Ready(Ok(true));
        }
        Poll::Ready(Ok(!self.role.wire().send_queue.is_empty()))
    }
}

/// Ends the open calls, so that no caller or handler waits forever.
impl<IO, R: Role, F> Drop for Driver<IO, R, F> {
    fn drop(&mut self) {
        self.role.end("the connection was dropped");
    }
}

impl<IO, R, F> Future for Driver<IO, R, F>
where
    IO: AsyncRead + AsyncWrite + Unpin,
    R: Role + Unpin,
    F: Future<Output = ()>,
{
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let this = self.get_mut();
        this.ready.begin(cx.waker());
        for _ in 0..MAX_ROUNDS_PER_POLL {
            match this.round(cx) {
                Step::Ended => return Poll::Ready(()),
                Step::Again => {}
                Step::Idle => {
                    if this.ready.sleep() {
                        return Poll::Pending;
                    }
                }
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}
