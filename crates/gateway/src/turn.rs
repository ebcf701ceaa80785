//! Tracks the request and response on an HTTP/1.1 connection, to add three behaviours that hyper lacks:
//!
//! - A client may half-close after its request (`nc -N`) and still read the response. hyper would treat the EOF as a
//!   disconnect, so it is withheld until the response is flushed.
//! - A client may be idle between requests indefinitely, but request headers have a timeout.
//! - After an early response, the rest of the request is drained (lingering close). Otherwise the client might never
//!   see that response.

use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;
use tokio::time::Sleep;

/// etcd's `ReadHeaderTimeout`.
const HEAD_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// How long an unread request body is drained after the response.
const LINGER: Duration = Duration::from_secs(1);

/// The progress of the current request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Idle, or reading request headers.
    Asking,
    Telling,
    /// The request has been read, and the response is not complete.
    Answering,
    /// The response is complete, but not flushed.
    Answered,
    /// The connection has switched to another protocol.
    Free,
}

struct State {
    stage: Stage,
    has_more: bool,
    /// The client has closed its write side.
    has_ended: bool,
    /// The EOF came before the end of the request body.
    is_cut: bool,
    /// hyper's read, pending while the EOF is withheld.
    reader: Option<Waker>,
    /// The task that waits for more of the request body.
    listener: Option<Waker>,
}

impl State {
    /// Whether the EOF must still be hidden from hyper.
    fn holds_end(&self) -> bool {
        match self.stage {
            Stage::Telling => !self.is_cut,
            Stage::Answering | Stage::Answered => true,
            Stage::Asking | Stage::Free => false,
        }
    }

    fn wake_reader(&mut self) {
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }
}

/// The state of a connection's current request, shared by its [`TrackedStream`] and the request and response bodies.
pub(super) struct Turn {
    state: Mutex<State>,
    hung_up: watch::Sender<bool>,
}

impl Turn {
    pub fn new() -> Arc<Turn> {
        Arc::new(Turn {
            state: Mutex::new(State {
                stage: Stage::Asking,
                has_more: false,
                has_ended: false,
                is_cut: false,
                reader: None,
                listener: None,
            }),
            hung_up: watch::Sender::new(false),
        })
    }

    /// Becomes true when the client closes its write side.
    pub fn hung_up(&self) -> watch::Receiver<bool> {
        self.hung_up.subscribe()
    }

    /// Called when request headers have arrived. `is_complete` means that no body follows.
    pub fn begin(&self, is_whole: bool) {
        let mut state = self.state.lock();
        state.stage = if is_whole { Stage::Answering } else { Stage::Telling };
        state.has_more = !is_whole;
        state.is_cut = false;
    }

    /// Called when the request body has been read to its end, or dropped.
    pub fn heard(&self, to_its_end: bool) {
        let mut state = self.state.lock();
        if state.stage == Stage::Telling {
            state.stage = Stage::Answering;
        }
        state.has_more &= !to_its_end;
    }

    /// Called when a read of the request body is pending. After an EOF, all received bytes have been delivered by then,
    /// so the body is truncated and hyper must see the EOF.
    pub fn starved(&self, listener: &Waker) {
        let mut state = self.state.lock();
        if state.stage != Stage::Telling {
            return;
        }
        if state.has_ended {
            state.is_cut = true;
            state.wake_reader();
        } else {
            state.listener = Some(listener.clone());
        }
    }

    /// Called when hyper has dropped the response body.
    pub fn answered(&self) {
        let mut state = self.state.lock();
        if state.stage != Stage::Free {
            state.stage = Stage::Answered;
        }
    }

    pub fn free(&self) {
        self.state.lock().stage = Stage::Free;
    }
}

/// A connection that applies the rules of this module to hyper's reads and its shutdown.
pub(super) struct Line<S> {
    stream: S,
    turn: Arc<Turn>,
    /// The header timeout, or the linger timeout during shutdown.
    clock: Option<Pin<Box<Sleep>>>,
}

impl<S> Line<S> {
    pub fn new(stream: S, turn: Arc<Turn>) -> Line<S> {
        Line { stream, turn, clock: None }
    }

    /// Starts the timer unless it is running, and polls it.
    fn run_out(&mut self, limit: Duration, cx: &mut Context<'_>) -> Poll<()> {
        let clock = self.clock.get_or_insert_with(|| Box::pin(tokio::time::sleep(limit)));
        clock.as_mut().poll(cx)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Line<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let (is_asking, has_ended) = {
            let state = this.turn.state.lock();
            (state.stage == Stage::Asking, state.has_ended)
        };
        if !has_ended {
            let before = buffer.filled().len();
            match Pin::new(&mut this.stream).poll_read(cx, buffer)? {
                Poll::Pending if is_asking && this.clock.is_some() => {
                    ready!(this.run_out(HEAD_TIMEOUT, cx));
                    return Poll::Ready(Err(ErrorKind::TimedOut.into()));
                }
                Poll::Pending => return Poll::Pending,
                Poll::Ready(()) if buffer.filled().len() > before => {
                    if is_asking {
                        // Only starts the timer. Its expiry matters once a read is pending.
                        let _ = this.run_out(HEAD_TIMEOUT, cx);
                    }
                    return Poll::Ready(Ok(()));
                }
                Poll::Ready(()) => {}
            }
            this.turn.hung_up.send_replace(true);
        }
        let mut state = this.turn.state.lock();
        state.has_ended = true;
        if state.holds_end() {
            state.reader = Some(cx.waker().clone());
            // The body's reader polls again, and so detects a truncated body.
            if let Some(listener) = state.listener.take() {
                listener.wake();
            }
            return Poll::Pending;
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Line<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    /// hyper flushes once it has written all buffered output, so a flush after the response completes the exchange.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        ready!(Pin::new(&mut this.stream).poll_flush(cx))?;
        let mut state = this.turn.state.lock();
        if state.stage == Stage::Answered {
            state.stage = Stage::Asking;
            this.clock = None;
            state.wake_reader();
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        ready!(Pin::new(&mut this.stream).poll_shutdown(cx))?;
        let mut has_ended = {
            let state = this.turn.state.lock();
            state.has_ended || !state.has_more
        };
        // Closing a socket with unread data makes the kernel reset the connection, which can discard the response.
        let mut rest = [0; 8192];
        while !has_ended && this.run_out(LINGER, cx).is_pending() {
            let mut buffer = ReadBuf::new(&mut rest);
            let read = ready!(Pin::new(&mut this.stream).poll_read(cx, &mut buffer));
            has_ended = read.is_err() || buffer.filled().is_empty();
        }
        Poll::Ready(Ok(()))
    }
}
