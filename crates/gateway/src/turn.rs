//! Whose turn it is on an HTTP/1.1 connection, which hyper does not tell from the bytes alone.
//!
//! A client may close its side when it has said all (`nc -N`) and read on: hyper takes that for the end of the
//! connection. It may be silent between its requests for as long as it likes, but not within the head of one. And it
//! sees the answer that it got before its request was read only if what it still sends is taken in.

use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;
use tokio::time::Sleep;

/// How long the head of a request may take: etcd's `ReadHeaderTimeout`.
const HEAD_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// How long the rest of a request that was not read is taken in after the answer.
const LINGER: Duration = Duration::from_secs(1);

/// How far the request at hand is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// There is none, or its head comes in.
    Asking,
    /// Its body comes in.
    Telling,
    /// It is there; its answer is not made.
    Answering,
    /// Its answer is made and goes out.
    Answered,
    /// This is no HTTP any more.
    Free,
}

struct State {
    stage: Stage,
    /// A part of the last request was not read.
    has_more: bool,
    /// The client has closed its side.
    has_ended: bool,
    /// It did so before its request was there.
    is_cut: bool,
    /// Hyper, which waits for more while the client has closed its side.
    reader: Option<Waker>,
    /// Whoever waits for more of the request's body.
    listener: Option<Waker>,
}

impl State {
    /// Whether hyper may not know yet that the client has closed its side.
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

/// What the service knows of the turns, for the connection.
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

    /// Turns true when the client has closed its side.
    pub fn hung_up(&self) -> watch::Receiver<bool> {
        self.hung_up.subscribe()
    }

    /// A request's head is there, and perhaps all of it.
    pub fn begin(&self, is_whole: bool) {
        let mut state = self.state.lock();
        state.stage = if is_whole { Stage::Answering } else { Stage::Telling };
        state.has_more = !is_whole;
        state.is_cut = false;
    }

    /// The request's body was read to its end, or nobody wants the rest.
    pub fn heard(&self, to_its_end: bool) {
        let mut state = self.state.lock();
        if state.stage == Stage::Telling {
            state.stage = Stage::Answering;
        }
        state.has_more &= !to_its_end;
    }

    /// More of the request's body is waited for. When the client has closed its side, all that came was handed on:
    /// there will be no more.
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

    /// The last of the answer is made.
    pub fn answered(&self) {
        let mut state = self.state.lock();
        if state.stage != Stage::Free {
            state.stage = Stage::Answered;
        }
    }

    /// The connection leaves HTTP behind.
    pub fn free(&self) {
        self.state.lock().stage = Stage::Free;
    }
}

/// A connection whose client takes turns with us.
pub(super) struct Line<S> {
    stream: S,
    turn: Arc<Turn>,
    /// Runs while a head comes in, and while the rest of a request is taken in.
    clock: Option<Pin<Box<Sleep>>>,
}

impl<S> Line<S> {
    pub fn new(stream: S, turn: Arc<Turn>) -> Line<S> {
        Line { stream, turn, clock: None }
    }

    /// Ready when the clock, which is started if it stands, has run out.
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
                        // Not looked at before nothing more comes.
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
            // Has it look whether something is left for it.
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

    /// Hyper flushes when it has written all that it had.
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
        // What is left unread when a socket is closed has the system break the connection, and the answer with it.
        let mut rest = [0; 8192];
        while !has_ended && this.run_out(LINGER, cx).is_pending() {
            let mut buffer = ReadBuf::new(&mut rest);
            let read = ready!(Pin::new(&mut this.stream).poll_read(cx, &mut buffer));
            has_ended = read.is_err() || buffer.filled().is_empty();
        }
        Poll::Ready(Ok(()))
    }
}
