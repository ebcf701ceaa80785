//! A TCP, Unix or TLS stream whose first bytes can be inspected to detect the protocol.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::server::TlsStream;

use crate::tls::{HelloFilter, Holder};

/// The start of the HTTP/2 preface. No HTTP/1.1 request starts like this.
const PREFACE_START: &[u8; 4] = b"PRI ";
/// The first four bytes of the common HTTP/1.1 methods.
const METHODS: [&[u8; 4]; 8] = [b"GET ", b"PUT ", b"POST", b"HEAD", b"DELE", b"OPTI", b"PATC", b"CONN"];
/// How much of a request line is inspected.
const REQUEST_LINE_PEEK_BYTES: usize = 1024;
/// The first byte of a TLS handshake.
const TLS_HANDSHAKE: u8 = 22;

/// An accepted connection.
pub struct Stream {
    carrier: Carrier,
    /// The first `peeked` bytes of the stream, which reads return again.
    head: [u8; PREFACE_START.len()],
    peeked: usize,
    /// How many of the peeked bytes have been read.
    consumed: usize,
    /// Present during the first records of a TLS handshake.
    hello: Option<Box<HelloFilter>>,
    /// With a client certificate.
    holder: Option<Arc<Holder>>,
}

enum Carrier {
    Tcp(TcpStream),
    Unix(UnixStream),
    Tls(Box<TlsStream<Stream>>),
}

impl Stream {
    fn new(carrier: Carrier) -> Stream {
        Stream {
            carrier,
            head: [0; 4],
            peeked: 0,
            consumed: 0,
            hello: None,
            holder: None,
        }
    }

    pub(super) fn held_by(self, holder: Option<Arc<Holder>>) -> Stream {
        Stream { holder, ..self }
    }

    fn check_holder(&self, reader: Option<&Context<'_>>) -> io::Result<()> {
        self.holder.as_ref().map_or(Ok(()), |holder| holder.check(reader))
    }

    /// Waits for the first bytes, without consuming them. Returns false at EOF.
    ///
    /// # Errors
    /// The read fails.
    pub(crate) async fn peek(&mut self) -> io::Result<bool> {
        if self.peeked == 0 {
            self.peeked = self.carrier.read(&mut self.head).await?;
        }
        Ok(self.peeked > 0)
    }

    /// Peeks until the protocol is known. Returns false at EOF, or if it is not HTTP/2, TLS or possibly HTTP/1.1.
    ///
    /// # Errors
    /// A read fails.
    pub(crate) async fn detect_protocol(&mut self) -> io::Result<bool> {
        while self.peeked < self.head.len() && self.head[..self.peeked] == PREFACE_START[..self.peeked] {
            match self.carrier.read(&mut self.head[self.peeked..]).await? {
                0 => return Ok(false),
                more => self.peeked += more,
            }
        }
        Ok(self.is_http2() || self.is_tls_handshake() || self.may_be_http1().await?)
    }

    /// Whether the first line may be an HTTP/1.1 request line. If not, etcd closes the connection without a response.
    async fn may_be_http1(&mut self) -> io::Result<bool> {
        let Carrier::Tcp(socket) = &mut self.carrier else { return Ok(true) };
        if self.peeked < self.head.len() || METHODS.contains(&&self.head) {
            return Ok(true);
        }
        let mut line = [0; REQUEST_LINE_PEEK_BYTES];
        let count = socket.peek(&mut line).await?;
        let end = line[..count].iter().position(|&byte| byte == b'\n');
        let is_request_line = end.is_none_or(|end| line[..end].windows(7).any(|part| part == b"HTTP/1."));
        if !is_request_line {
            // Closing with unread bytes would reset the connection.
            socket.read_exact(&mut line[..count]).await?;
        }
        Ok(is_request_line)
    }

    /// Waits for the ClientHello. Returns whether its server name is invalid, and so hidden from rustls.
    pub(super) async fn filter_hello(&mut self) -> io::Result<bool> {
        let mut filter = Box::<HelloFilter>::default();
        let is_hidden = std::future::poll_fn(|cx| filter.poll_record(cx, self)).await?;
        self.hello = Some(filter);
        Ok(is_hidden)
    }

    /// Whether ALPN selected HTTP/2, or the peeked bytes start its preface.
    pub fn is_http2(&self) -> bool {
        let alpn = match &self.carrier {
            Carrier::Tls(tls) => tls.get_ref().1.alpn_protocol(),
            _ => None,
        };
        alpn == Some(b"h2") || self.head[..self.peeked] == *PREFACE_START
    }

    pub fn is_tls_handshake(&self) -> bool {
        self.peeked > 0 && self.head[0] == TLS_HANDSHAKE
    }
}

impl From<TcpStream> for Stream {
    fn from(socket: TcpStream) -> Stream {
        Stream::new(Carrier::Tcp(socket))
    }
}

impl From<UnixStream> for Stream {
    fn from(socket: UnixStream) -> Stream {
        Stream::new(Carrier::Unix(socket))
    }
}

impl From<TlsStream<Stream>> for Stream {
    fn from(tls: TlsStream<Stream>) -> Stream {
        Stream::new(Carrier::Tls(Box::new(tls)))
    }
}

impl AsyncRead for Stream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.check_holder(Some(cx))?;
        let this = &mut *self;
        if let Some(filter) = &mut this.hello {
            if ready!(filter.poll_read(cx, &mut this.carrier, buffer))? {
                this.hello = None;
            }
            return Poll::Ready(Ok(()));
        }
        if this.consumed < this.peeked {
            let count = (this.peeked - this.consumed).min(buffer.remaining());
            buffer.put_slice(&this.head[this.consumed..this.consumed + count]);
            this.consumed += count;
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut this.carrier).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.check_holder(None)?;
        Pin::new(&mut self.carrier).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check_holder(None)?;
        Pin::new(&mut self.carrier).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.carrier.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.carrier).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.carrier).poll_shutdown(cx)
    }
}

/// Evaluates `$call` on the inner stream of any variant.
macro_rules! carried {
    ($carrier:expr, $inner:ident => $call:expr) => {
        match $carrier {
            Carrier::Tcp($inner) => $call,
            Carrier::Unix($inner) => $call,
            Carrier::Tls($inner) => $call,
        }
    };
}

impl AsyncRead for Carrier {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        carried!(&mut *self, inner => Pin::new(inner).poll_read(cx, buffer))
    }
}

impl AsyncWrite for Carrier {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        carried!(&mut *self, inner => Pin::new(inner).poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        carried!(&mut *self, inner => Pin::new(inner).poll_write_vectored(cx, slices))
    }

    fn is_write_vectored(&self) -> bool {
        carried!(self, inner => inner.is_write_vectored())
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        carried!(&mut *self, inner => Pin::new(inner).poll_flush(cx))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        carried!(&mut *self, inner => Pin::new(inner).poll_shutdown(cx))
    }
}
