//! A connection's bytes, whatever carries them; the first can be looked at before they are read.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::server::TlsStream;

use crate::tls::HelloFilter;

/// The first bytes of an HTTP/2 connection; no method of HTTP/1.1 begins so.
const PREFACE_START: &[u8; 4] = b"PRI ";
/// How requests of HTTP/1.1 begin, but for rare ones.
const METHODS: [&[u8; 4]; 8] = [b"GET ", b"PUT ", b"POST", b"HEAD", b"DELE", b"OPTI", b"PATC", b"CONN"];
/// How long a first line may be to be judged.
const FIRST_LINE: usize = 1024;
/// The first byte of a TLS handshake.
const TLS_HANDSHAKE: u8 = 22;

/// An accepted connection.
pub struct Stream {
    carrier: Carrier,
    /// The first bytes, once they were heard.
    head: [u8; PREFACE_START.len()],
    heard: usize,
    /// How many of them were read.
    read: usize,
    /// Present during the first records of a TLS handshake.
    hello: Option<Box<HelloFilter>>,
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
            heard: 0,
            read: 0,
            hello: None,
        }
    }

    /// Waits until the other side says something; false when it hangs up instead.
    ///
    /// # Errors
    /// What broke the connection.
    pub async fn hear(&mut self) -> io::Result<bool> {
        if self.heard == 0 {
            self.heard = self.carrier.read(&mut self.head).await?;
        }
        Ok(self.heard > 0)
    }

    /// Waits until it is clear whether the other side speaks HTTP/2; false when it hangs up before, or speaks no HTTP
    /// at all.
    ///
    /// # Errors
    /// What broke the connection.
    pub async fn hear_out(&mut self) -> io::Result<bool> {
        while self.heard < self.head.len() && self.head[..self.heard] == PREFACE_START[..self.heard] {
            match self.carrier.read(&mut self.head[self.heard..]).await? {
                0 => return Ok(false),
                more => self.heard += more,
            }
        }
        Ok(self.is_http2() || self.is_tls_handshake() || self.is_request().await?)
    }

    /// Whether the first line may be one of HTTP/1.1. Where it is not, etcd hangs up without an answer.
    async fn is_request(&mut self) -> io::Result<bool> {
        let Carrier::Tcp(socket) = &mut self.carrier else { return Ok(true) };
        if self.heard < self.head.len() || METHODS.contains(&&self.head) {
            return Ok(true);
        }
        let mut line = [0; FIRST_LINE];
        let count = socket.peek(&mut line).await?;
        let end = line[..count].iter().position(|&byte| byte == b'\n');
        let is_one = end.is_none_or(|end| line[..end].windows(7).any(|part| part == b"HTTP/1."));
        if !is_one {
            // Bytes that nobody has read would break the connection instead of ending it.
            socket.read_exact(&mut line[..count]).await?;
        }
        Ok(is_one)
    }

    /// Waits for the ClientHello. Returns whether its server name is invalid, and so hidden from rustls.
    pub(super) async fn filter_hello(&mut self) -> io::Result<bool> {
        let mut filter = Box::<HelloFilter>::default();
        let is_hidden = std::future::poll_fn(|cx| filter.poll_record(cx, self)).await?;
        self.hello = Some(filter);
        Ok(is_hidden)
    }

    /// By what it says, or by what TLS has agreed on.
    pub fn is_http2(&self) -> bool {
        let agreed = match &self.carrier {
            Carrier::Tls(secured) => secured.get_ref().1.alpn_protocol(),
            _ => None,
        };
        agreed == Some(b"h2") || self.head[..self.heard] == *PREFACE_START
    }

    pub fn is_tls_handshake(&self) -> bool {
        self.heard > 0 && self.head[0] == TLS_HANDSHAKE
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
    fn from(secured: TlsStream<Stream>) -> Stream {
        Stream::new(Carrier::Tls(Box::new(secured)))
    }
}

impl AsyncRead for Stream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        if let Some(filter) = &mut this.hello {
            if ready!(filter.poll_read(cx, &mut this.carrier, buffer))? {
                this.hello = None;
            }
            return Poll::Ready(Ok(()));
        }
        if this.read < this.heard {
            let count = (this.heard - this.read).min(buffer.remaining());
            buffer.put_slice(&this.head[this.read..this.read + count]);
            this.read += count;
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut this.carrier).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.carrier).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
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

/// The same call of whatever carries the bytes.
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
