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
const READ_HEADER_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// How long an unread request body is drained after the response.
const LINGER: Duration = Duration::from_secs(1);

/// The progress of the current request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Idle, or reading request headers.
    ReadingHeaders,
    ReadingBody,
    /// The request has been read, and the response is not complete.
    Responding,
    /// The response is complete, but not flushed.
    Flushing,
    /// The connection has switched to another protocol.
    Upgraded,
}

struct State {
    stage: Stage,
    has_unread_body: bool,
    /// The client has closed its write side.
    is_eof: bool,
    /// The EOF came before the end of the request body.
    is_truncated: bool,
    /// hyper's read, pending while the EOF is withheld.
    read_waker: Option<Waker>,
    /// The task that waits for more of the request body.
    body_waker: Option<Waker>,
}

impl State {
    /// Whether the EOF must still be hidden from hyper.
    fn withholds_eof(&self) -> bool {
        match self.stage {
            Stage::ReadingBody => !self.is_truncated,
            Stage::Responding | Stage::Flushing => true,
            Stage::ReadingHeaders | Stage::Upgraded => false,
        }
    }

    fn wake_reader(&mut self) {
        if let Some(read_waker) = self.read_waker.take() {
            read_waker.wake();
        }
    }
}

/// The state of a connection's current request, shared by its [`TrackedStream`] and the request and response bodies.
pub(super) struct Exchange {
    state: Mutex<State>,
    hung_up: watch::Sender<bool>,
}

impl Exchange {
    pub(crate) fn new() -> Arc<Exchange> {
        Arc::new(Exchange {
            state: Mutex::new(State {
                stage: Stage::ReadingHeaders,
                has_unread_body: false,
                is_eof: false,
                is_truncated: false,
                read_waker: None,
                body_waker: None,
            }),
            hung_up: watch::Sender::new(false),
        })
    }

    /// Becomes true when the client closes its write side.
    pub(crate) fn hung_up(&self) -> watch::Receiver<bool> {
        self.hung_up.subscribe()
    }

    /// Called when request headers have arrived. `is_complete` means that no body follows.
    pub(crate) fn on_request(&self, is_complete: bool) {
        let mut state = self.state.lock();
        state.stage = if is_complete { Stage::Responding } else { Stage::ReadingBody };
        state.has_unread_body = !is_complete;
        state.is_truncated = false;
    }

    /// Called when the request body has been read to its end, or dropped.
    pub(crate) fn on_body_done(&self, is_fully_read: bool) {
        let mut state = self.state.lock();
        if state.stage == Stage::ReadingBody {
            state.stage = Stage::Responding;
        }
        state.has_unread_body &= !is_fully_read;
    }

    /// Called when a read of the request body is pending. After an EOF, all received bytes have been delivered by then,
    /// so the body is truncated and hyper must see the EOF.
    pub(crate) fn on_body_pending(&self, body_waker: &Waker) {
        let mut state = self.state.lock();
        if state.stage != Stage::ReadingBody {
            return;
        }
        if state.is_eof {
            state.is_truncated = true;
            state.wake_reader();
        } else {
            state.body_waker = Some(body_waker.clone());
        }
    }

    /// Called when hyper has dropped the response body.
    pub(crate) fn on_response_done(&self) {
        let mut state = self.state.lock();
        if state.stage != Stage::Upgraded {
            state.stage = Stage::Flushing;
        }
    }

    pub(crate) fn on_upgrade(&self) {
        self.state.lock().stage = Stage::Upgraded;
    }
}

/// A connection that applies the rules of this module to hyper's reads and its shutdown.
pub(super) struct TrackedStream<S> {
    stream: S,
    exchange: Arc<Exchange>,
    /// The header timeout, or the linger timeout during shutdown.
    timer: Option<Pin<Box<Sleep>>>,
}

impl<S> TrackedStream<S> {
    pub(crate) fn new(stream: S, exchange: Arc<Exchange>) -> TrackedStream<S> {
        TrackedStream {
            stream,
            exchange,
            timer: None,
        }
    }

    /// Starts the timer unless it is running, and polls it.
    fn poll_timer(&mut self, limit: Duration, cx: &mut Context<'_>) -> Poll<()> {
        let timer = self.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(limit)));
        timer.as_mut().poll(cx)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for TrackedStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let (is_reading_headers, is_eof) = {
            let state = this.exchange.state.lock();
            (state.stage == Stage::ReadingHeaders, state.is_eof)
        };
        if !is_eof {
            let before = buffer.filled().len();
            match Pin::new(&mut this.stream).poll_read(cx, buffer)? {
                Poll::Pending if is_reading_headers && this.timer.is_some() => {
                    ready!(this.poll_timer(READ_HEADER_TIMEOUT, cx));
                    return Poll::Ready(Err(ErrorKind::TimedOut.into()));
                }
                Poll::Pending => return Poll::Pending,
                Poll::Ready(()) if buffer.filled().len() > before => {
                    if is_reading_headers {
                        // Only starts the timer. Its expiry matters once a read is pending.
                        let _ = this.poll_timer(READ_HEADER_TIMEOUT, cx);
                    }
                    return Poll::Ready(Ok(()));
                }
                Poll::Ready(()) => {}
            }
            this.exchange.hung_up.send_replace(true);
        }
        let mut state = this.exchange.state.lock();
        state.is_eof = true;
        if state.withholds_eof() {
            state.read_waker = Some(cx.waker().clone());
            // The body's reader polls again, and so detects a truncated body.
            if let Some(body_waker) = state.body_waker.take() {
                body_waker.wake();
            }
            return Poll::Pending;
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for TrackedStream<S> {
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
        let mut state = this.exchange.state.lock();
        if state.stage == Stage::Flushing {
            state.stage = Stage::ReadingHeaders;
            this.timer = None;
            state.wake_reader();
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        ready!(Pin::new(&mut this.stream).poll_shutdown(cx))?;
        let mut is_drained = {
            let state = this.exchange.state.lock();
            state.is_eof || !state.has_unread_body
        };
        // Closing a socket with unread data makes the kernel reset the connection, which can discard the response.
        let mut rest = [0; 8192];
        while !is_drained && this.poll_timer(LINGER, cx).is_pending() {
            let mut buffer = ReadBuf::new(&mut rest);
            let read = ready!(Pin::new(&mut this.stream).poll_read(cx, &mut buffer));
            is_drained = read.is_err() || buffer.filled().is_empty();
        }
        Poll::Ready(Ok(()))
    }
}
