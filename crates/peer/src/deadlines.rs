//! Read and write deadlines for peer connections.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};

/// Limits how long one direction of a connection may make no progress.
struct IdleTimeout {
    limit: Option<Duration>,
    waiting_since: Option<Instant>,
    /// Never set later than the deadline. Resetting it for every message would cost more than a few early wakeups.
    timer: Option<Pin<Box<Sleep>>>,
}

impl IdleTimeout {
    /// Returns `polled`, or `TimedOut` once the operation has been pending for `limit`.
    fn check<T>(&mut self, cx: &mut Context<'_>, polled: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        let Some(limit) = self.limit.filter(|_| polled.is_pending()) else {
            self.waiting_since = None;
            return polled;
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
    fn restart(&mut self) {
        if let Some(since) = &mut self.waiting_since {
            *since = Instant::now();
        }
    }
}

/// A connection that fails when a read or a write makes no progress for too long. Each write restarts the read timeout,
/// because no response is due while a snapshot is still being sent.
pub(crate) struct Deadlines<S> {
    inner: S,
    read: IdleTimeout,
    write: IdleTimeout,
}

impl<S> Deadlines<S> {
    pub(crate) fn new(inner: S, read: Option<Duration>, write: Option<Duration>) -> Deadlines<S> {
        let idle_timeout = |limit| IdleTimeout {
            limit,
            waiting_since: None,
            timer: None,
        };
        Deadlines {
            inner,
            read: idle_timeout(read),
            write: idle_timeout(write),
        }
    }

    fn on_write(&mut self, polled: &Poll<io::Result<usize>>) {
        if let Poll::Ready(Ok(_)) = polled {
            self.read.restart();
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Deadlines<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let polled = Pin::new(&mut this.inner).poll_read(cx, buf);
        this.read.check(cx, polled)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Deadlines<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let this = &mut *self;
        let polled = Pin::new(&mut this.inner).poll_write(cx, buf);
        this.on_write(&polled);
        this.write.check(cx, polled)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = &mut *self;
        let polled = Pin::new(&mut this.inner).poll_write_vectored(cx, bufs);
        this.on_write(&polled);
        this.write.check(cx, polled)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let polled = Pin::new(&mut this.inner).poll_flush(cx);
        this.write.check(cx, polled)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let polled = Pin::new(&mut this.inner).poll_shutdown(cx);
        this.write.check(cx, polled)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex, split};
    use tokio::time::sleep;

    const LIMIT: Duration = Duration::from_secs(3);

    #[tokio::test(start_paused = true)]
    async fn idle_read_times_out() {
        let (near, _far) = duplex(16);
        let mut near = Deadlines::new(near, Some(LIMIT), None);
        let started = Instant::now();
        let error = near.read_u8().await.expect_err("no data was sent");
        assert_eq!((error.kind(), started.elapsed()), (io::ErrorKind::TimedOut, LIMIT));
    }

    #[tokio::test(start_paused = true)]
    async fn write_restarts_read_timeout() {
        let (near, mut far) = duplex(16);
        let (mut reading, mut writing) = split(Deadlines::new(near, Some(LIMIT), Some(LIMIT)));
        let started = Instant::now();
        let write = async {
            for _ in 0..4 {
                sleep(Duration::from_secs(2)).await;
                writing.write_u8(1).await.expect("buffer space");
            }
        };
        let (read, ()) = tokio::join!(reading.read_u8(), write);
        assert_eq!(read.expect_err("no response was sent").kind(), io::ErrorKind::TimedOut);
        assert_eq!(started.elapsed(), Duration::from_secs(8) + LIMIT);
        assert_eq!(far.read_u32().await.expect("the written bytes"), 0x0101_0101);
    }

    #[tokio::test(start_paused = true)]
    async fn blocked_write_times_out() {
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
        assert_eq!(written.expect_err("the buffer is full").kind(), io::ErrorKind::TimedOut);
        assert_eq!(started.elapsed(), Duration::from_secs(2) + LIMIT);
    }
}
