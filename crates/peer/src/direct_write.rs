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

use crate::hooks::Io;

/// The HTTP server's handle to the connection.
pub(crate) struct ServerIo<S>(Arc<Mutex<SharedIo<S>>>);

struct SharedIo<S> {
    stream: S,
    /// The unwritten remainder of a direct write. It is sent before any later data.
    pending: BytesMut,
    /// The HTTP server has nothing to write until the response body yields another chunk.
    idle: bool,
}

/// The handle for direct writes. The server stores it in each HTTP/1.1 request's extensions.
pub(crate) type DirectWriter = Arc<dyn DirectWrite>;

pub(crate) trait DirectWrite: Send + Sync {
    /// Blocks direct writes until the HTTP server has flushed the data that it is about to write.
    fn block_until_flush(&self);

    /// Whether [`DirectWrite::write`] may be called. The caller must keep the response body from yielding meanwhile.
    fn is_idle(&self) -> bool;

    /// Writes without blocking. If this returns false, the caller must wake the connection's task, which writes the
    /// remainder or encounters the error.
    fn write(&self, bytes: &[u8]) -> bool;
}

pub(crate) fn share<S: Io + 'static>(stream: S) -> (ServerIo<S>, DirectWriter) {
    let shared = Arc::new(Mutex::new(SharedIo {
        stream,
        pending: BytesMut::new(),
        idle: false,
    }));
    (ServerIo(shared.clone()), shared)
}

impl<S: Io> DirectWrite for Mutex<SharedIo<S>> {
    fn block_until_flush(&self) {
        self.lock().idle = false;
    }

    fn is_idle(&self) -> bool {
        // If the lock is held, the connection is in use.
        self.try_lock().is_some_and(|shared| shared.idle)
    }

    fn write(&self, bytes: &[u8]) -> bool {
        let mut shared = self.lock();
        shared.idle = false;
        // No waker is needed: after an incomplete write, the task polls with its own, and also sees any error.
        let mut cx = Context::from_waker(Waker::noop());
        let written = match Pin::new(&mut shared.stream).poll_write(&mut cx, bytes) {
            Poll::Ready(Ok(written)) => written,
            _ => 0,
        };
        shared.pending = BytesMut::from(&bytes[written..]);
        matches!(shared.poll_flush(&mut cx), Poll::Ready(Ok(())))
    }
}

impl<S: Io> SharedIo<S> {
    fn poll_write_pending(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.pending.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.pending))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.pending.advance(written),
            }
        }
        Poll::Ready(Ok(()))
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_write_pending(cx))?;
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        self.idle = true;
        Poll::Ready(Ok(()))
    }
}

impl<S: Io> AsyncRead for ServerIo<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().stream).poll_read(cx, buf)
    }
}

impl<S: Io> AsyncWrite for ServerIo<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let mut shared = self.0.lock();
        ready!(shared.poll_write_pending(cx))?;
        Pin::new(&mut shared.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut shared = self.0.lock();
        ready!(shared.poll_write_pending(cx))?;
        Pin::new(&mut shared.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.lock().stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.lock().poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut shared = self.0.lock();
        ready!(shared.poll_write_pending(cx))?;
        Pin::new(&mut shared.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    #[tokio::test]
    async fn direct_writes_stay_in_order() {
        let (near, mut far) = duplex(8);
        let (mut server, direct_writer) = share(near);
        assert!(!direct_writer.is_idle(), "the response headers come first");
        server.write_all(b"head ").await.expect("buffer space");
        server.flush().await.expect("flushed");
        assert!(direct_writer.is_idle());
        assert!(direct_writer.write(b"one"), "the write fits the buffer");
        assert!(!direct_writer.write(b" and the rest"), "the buffer is full");
        assert!(!direct_writer.is_idle(), "a remainder is pending");

        let reader = tokio::spawn(async move {
            let mut all = String::new();
            far.read_to_string(&mut all).await.map(|_| all)
        });
        server.write_all(b", then the server").await.expect("buffer space");
        server.flush().await.expect("flushed");
        assert!(direct_writer.is_idle());
        direct_writer.block_until_flush();
        assert!(!direct_writer.is_idle());
        drop((server, direct_writer));
        let all = reader.await.expect("a reader").expect("text");
        assert_eq!(all, "head one and the rest, then the server");
    }

    #[tokio::test]
    async fn server_sees_failed_direct_write() {
        let (near, far) = duplex(8);
        let (mut server, direct_writer) = share(near);
        server.flush().await.expect("flushed");
        drop(far);
        assert!(!direct_writer.write(b"lost"));
        assert!(server.flush().await.is_err());
    }
}
