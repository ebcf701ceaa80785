//! Lets the thread that produces a message write it to an idle stream's connection, bypassing the HTTP server.
//!
//! Waking the connection's task costs more than most writes, and delays the message.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf, BytesMut};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::seam::Io;

/// The HTTP server's handle to the connection.
pub(crate) struct Joint<S>(Arc<Mutex<Way<S>>>);

struct Way<S> {
    stream: S,
    /// The unwritten remainder of a direct write. It is sent before any later data.
    rest: BytesMut,
    /// The HTTP server has nothing to write until the response body yields another chunk.
    free: bool,
}

/// The handle for direct writes. The server stores it in each HTTP/1.1 request's extensions.
pub(crate) type Outlet = Arc<dyn Direct>;

pub(crate) trait Direct: Send + Sync {
    /// Blocks direct writes until the HTTP server has flushed the data that it is about to write.
    fn hold(&self);

    /// Whether [`DirectWrite::write`] may be called. The caller must keep the response body from yielding meanwhile.
    fn is_free(&self) -> bool;

    /// Writes without blocking. If this returns false, the caller must wake the connection's task, which writes the
    /// remainder or encounters the error.
    fn write(&self, bytes: &[u8]) -> bool;
}

pub(crate) fn share<S: Io + 'static>(stream: S) -> (Joint<S>, Outlet) {
    let way = Arc::new(Mutex::new(Way {
        stream,
        rest: BytesMut::new(),
        free: false,
    }));
    (Joint(way.clone()), way)
}

impl<S: Io> Direct for Mutex<Way<S>> {
    fn hold(&self) {
        self.lock().free = false;
    }

    fn is_free(&self) -> bool {
        // If the lock is held, the connection is in use.
        self.try_lock().is_some_and(|way| way.free)
    }

    fn write(&self, bytes: &[u8]) -> bool {
        let mut way = self.lock();
        way.free = false;
        // No waker is needed: after an incomplete write, the task polls with its own, and also sees any error.
        let mut cx = Context::from_waker(Waker::noop());
        let written = match Pin::new(&mut way.stream).poll_write(&mut cx, bytes) {
            Poll::Ready(Ok(written)) => written,
            _ => 0,
        };
        way.rest = BytesMut::from(&bytes[written..]);
        matches!(way.poll_flush(&mut cx), Poll::Ready(Ok(())))
    }
}

impl<S: Io> Way<S> {
    fn poll_rest(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.rest.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.rest))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.rest.advance(written),
            }
        }
        Poll::Ready(Ok(()))
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_rest(cx))?;
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        self.free = true;
        Poll::Ready(Ok(()))
    }
}

impl<S: Io> AsyncRead for Joint<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().stream).poll_read(cx, buf)
    }
}

impl<S: Io> AsyncWrite for Joint<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let mut way = self.0.lock();
        ready!(way.poll_rest(cx))?;
        Pin::new(&mut way.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut way = self.0.lock();
        ready!(way.poll_rest(cx))?;
        Pin::new(&mut way.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.lock().stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.lock().poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut way = self.0.lock();
        ready!(way.poll_rest(cx))?;
        Pin::new(&mut way.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    #[tokio::test]
    async fn whoever_writes_past_the_server_keeps_the_order() {
        let (near, mut far) = duplex(8);
        let (mut server, outlet) = share(near);
        assert!(!outlet.is_free(), "before the answer's head");
        server.write_all(b"head ").await.expect("room");
        server.flush().await.expect("flushed");
        assert!(outlet.is_free());
        assert!(outlet.write(b"one"), "there is room for it");
        assert!(!outlet.write(b" and the rest"), "there is none");
        assert!(!outlet.is_free(), "something is left");

        let reader = tokio::spawn(async move {
            let mut all = String::new();
            far.read_to_string(&mut all).await.map(|_| all)
        });
        server.write_all(b", then the server").await.expect("room");
        server.flush().await.expect("flushed");
        assert!(outlet.is_free());
        outlet.hold();
        assert!(!outlet.is_free());
        drop((server, outlet));
        let all = reader.await.expect("a reader").expect("text");
        assert_eq!(all, "head one and the rest, then the server");
    }

    #[tokio::test]
    async fn what_breaks_is_found_by_the_server() {
        let (near, far) = duplex(8);
        let (mut server, outlet) = share(near);
        server.flush().await.expect("flushed");
        drop(far);
        assert!(!outlet.write(b"lost"));
        assert!(server.flush().await.is_err());
    }
}
