//! Read and write deadlines for peer connections.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};

/// Limits how long one direction of a connection may make no progress.
struct Patience {
    limit: Option<Duration>,
    waiting_since: Option<Instant>,
    /// Never set later than the deadline. Resetting it for every message would cost more than a few early wakeups.
    timer: Option<Pin<Box<Sleep>>>,
}

impl Patience {
    /// Returns `polled`, or `TimedOut` once the operation has been pending for `limit`.
    fn judge<T>(&mut self, cx: &mut Context<'_>, happened: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        let Some(limit) = self.limit.filter(|_| happened.is_pending()) else {
            self.waiting_since = None;
            return happened;
        };
        let deadline = *self.waiting_since.get_or_insert_with(Instant::now) + limit;
        let timer = self.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(deadline)));
        loop {
            ready!(timer.as_mut().poll(cx));
            if timer.deadline() >= deadline {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
            timer.as_mut().reset(deadline);
        }
    }

    /// Restarts the current wait. The timer still fires at the old deadline, and `check` then resets it.
    fn renew(&mut self) {
        if let Some(since) = &mut self.waiting_since {
            *since = Instant::now();
        }
    }
}

/// A connection that fails when a read or a write makes no progress for too long. Each write restarts the read timeout,
/// because no response is due while a snapshot is still being sent.
pub(crate) struct Deadlines<S> {
    inner: S,
    read: Patience,
    write: Patience,
}

impl<S> Deadlines<S> {
    pub fn new(inner: S, read: Option<Duration>, write: Option<Duration>) -> Deadlines<S> {
        let patience = |limit| Patience {
            limit,
            waiting_since: None,
            timer: None,
        };
        Deadlines {
            inner,
            read: patience(read),
            write: patience(write),
        }
    }

    fn wrote(&mut self, happened: &Poll<io::Result<usize>>) {
        if let Poll::Ready(Ok(_)) = happened {
            self.read.renew();
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Deadlines<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let happened = Pin::new(&mut this.inner).poll_read(cx, buf);
        this.read.judge(cx, happened)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Deadlines<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let this = &mut *self;
        let happened = Pin::new(&mut this.inner).poll_write(cx, buf);
        this.wrote(&happened);
        this.write.judge(cx, happened)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = &mut *self;
        let happened = Pin::new(&mut this.inner).poll_write_vectored(cx, bufs);
        this.wrote(&happened);
        this.write.judge(cx, happened)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let happened = Pin::new(&mut this.inner).poll_flush(cx);
        this.write.judge(cx, happened)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let happened = Pin::new(&mut this.inner).poll_shutdown(cx);
        this.write.judge(cx, happened)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex, split};
    use tokio::time::sleep;

    const LIMIT: Duration = Duration::from_secs(3);

    #[tokio::test(start_paused = true)]
    async fn silence_is_borne_for_so_long() {
        let (near, _far) = duplex(16);
        let mut near = Deadlines::new(near, Some(LIMIT), None);
        let started = Instant::now();
        let error = near.read_u8().await.expect_err("nobody wrote");
        assert_eq!((error.kind(), started.elapsed()), (io::ErrorKind::TimedOut, LIMIT));
    }

    #[tokio::test(start_paused = true)]
    async fn who_writes_need_not_be_answered_yet() {
        let (near, mut far) = duplex(16);
        let (mut reading, mut writing) = split(Deadlines::new(near, Some(LIMIT), Some(LIMIT)));
        let started = Instant::now();
        let write = async {
            for _ in 0..4 {
                sleep(Duration::from_secs(2)).await;
                writing.write_u8(1).await.expect("room");
            }
        };
        let (read, ()) = tokio::join!(reading.read_u8(), write);
        assert_eq!(read.expect_err("nobody answered").kind(), io::ErrorKind::TimedOut);
        assert_eq!(started.elapsed(), Duration::from_secs(8) + LIMIT);
        assert_eq!(far.read_u32().await.expect("what was written"), 0x0101_0101);
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_that_is_stuck_fails() {
        let (near, mut far) = duplex(16);
        let mut near = Deadlines::new(near, None, Some(LIMIT));
        let started = Instant::now();
        let reader = async {
            // One read before the deadline restarts the write timeout.
            sleep(Duration::from_secs(2)).await;
            far.read_u64().await.expect("bytes");
            far
        };
        let (written, _far) = tokio::join!(near.write_all(&[7; 40]), reader);
        assert_eq!(written.expect_err("no room").kind(), io::ErrorKind::TimedOut);
        assert_eq!(started.elapsed(), Duration::from_secs(2) + LIMIT);
    }
}
