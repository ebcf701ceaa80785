//! hyper-util's pooled HTTP/1.1 client, with a dial function that the caller supplies.
//!
//! It follows no redirects, and retries a request only if a pooled connection closed before it was sent.

use std::error::Error;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, Uri, header};
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper::body::{Body, Incoming};
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::client::legacy::{self, Client};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::BoxFuture;
use crate::net::ProxyUse;
use crate::net::proxy::Route;

/// Below the 5 s after which a member closes an idle peer connection, so that no request races with the close.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// Why a request has no response.
#[derive(Debug, thiserror::Error)]
pub enum SendError {
    /// Connecting failed, so the request was never sent.
    #[error(transparent)]
    Unsent(io::Error),
    /// The request may have reached the server.
    #[error(transparent)]
    Lost(io::Error),
}

impl From<legacy::Error> for SendError {
    fn from(error: legacy::Error) -> SendError {
        let cause = root_cause(&error);
        if error.is_connect() {
            SendError::Unsent(cause)
        } else {
            SendError::Lost(cause)
        }
    }
}

impl From<SendError> for io::Error {
    fn from((SendError::Unsent(error) | SendError::Lost(error)): SendError) -> io::Error {
        error
    }
}

/// A copy of the first I/O error in the chain of causes, or else of the last cause. hyper's outer errors say only
/// "client error" or the like.
fn root_cause(mut cause: &(dyn Error + 'static)) -> io::Error {
    while !cause.is::<io::Error>()
        && let Some(inner) = cause.source()
    {
        cause = inner;
    }
    match cause.downcast_ref::<io::Error>() {
        Some(cause) if let Some(number) = cause.raw_os_error() => io::Error::from_raw_os_error(number),
        Some(cause) if crate::NameRejected::is_cause_of(cause) => io::Error::new(cause.kind(), crate::NameRejected),
        Some(cause) => io::Error::new(cause.kind(), crate::connect::reason(cause)),
        None => io::Error::other(cause.to_string()),
    }
}

/// Reads an entire response body, and ignores its trailers.
///
/// # Errors
/// The connection failed, or [`io::ErrorKind::FileTooLarge`] if the body has more than `limit` bytes.
pub async fn read_body(body: Incoming, limit: usize) -> io::Result<Bytes> {
    match Limited::new(body, limit).collect().await {
        Ok(collected) => Ok(collected.to_bytes()),
        Err(error) if error.is::<LengthLimitError>() => {
            let message = format!("the response is larger than {limit} bytes");
            Err(io::Error::new(io::ErrorKind::FileTooLarge, message))
        }
        Err(error) => Err(root_cause(&*error)),
    }
}

/// A pool of connections to one server.
pub struct Pool<B>(Client<Dial, B>);

impl<B> Pool<B>
where
    B: Body<Data: Send, Error: Into<Box<dyn Error + Send + Sync>>> + Send + Unpin + 'static,
{
    pub fn new<F, S>(max_idle: usize, dial: impl Fn() -> F + Send + Sync + 'static) -> Pool<B>
    where
        F: Future<Output = io::Result<S>> + Send + 'static,
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        Pool::with_dial(max_idle, Dial::new(false, dial))
    }

    fn with_dial(max_idle: usize, dial: Dial) -> Pool<B> {
        let mut builder = Client::builder(TokioExecutor::new());
        builder
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIMEOUT)
            .pool_max_idle_per_host(max_idle);
        Pool(builder.http1_title_case_headers(true).build(dial))
    }

    /// Sends a request that has an absolute URI, or a path and a `Host` header.
    ///
    /// # Errors
    /// No response arrived. An HTTP error status is not an error here.
    pub async fn send(&self, mut request: Request<B>) -> Result<Response<Incoming>, SendError> {
        if request.uri().authority().is_none() {
            // Only the pool's key: the dial function decides where the request goes.
            let absolute = format!("http://server{}", request.uri()).parse();
            *request.uri_mut() = absolute.map_err(|error| SendError::Unsent(io::Error::other(error)))?;
        }
        Ok(self.0.request(request).await?)
    }
}

/// Sends plain HTTP requests for an XML or JSON API to the proxy in `HTTP_PROXY`. Most proxies allow that where they
/// deny a tunnel.
pub struct ForwardProxy {
    route: Arc<Route>,
    pool: Pool<Full<Bytes>>,
}

impl ForwardProxy {
    /// `None` if the environment names no proxy for this server.
    pub fn for_server(host: &str, port: u16, max_idle: usize) -> Option<ForwardProxy> {
        let route = Arc::new(ProxyUse::Http.select(host, port)?);
        let shared = route.clone();
        let dial = move || {
            let route = shared.clone();
            async move { route.connect(None).await }
        };
        Some(ForwardProxy {
            route,
            pool: Pool::with_dial(max_idle, Dial::new(true, dial)),
        })
    }

    /// Sends an idempotent request through the proxy, and through `direct` if that fails or exceeds `head_start`.
    ///
    /// # Errors
    /// Both routes failed.
    pub async fn send(
        &self,
        mut request: Request<Full<Bytes>>,
        direct: &Pool<Full<Bytes>>,
        head_start: Duration,
    ) -> io::Result<Response<Incoming>> {
        let direct = direct.send(request.clone());
        if let Some(value) = self.route.authorization() {
            request
                .headers_mut()
                .insert(header::PROXY_AUTHORIZATION, value.parse().map_err(io::Error::other)?);
        }
        let proxied = async {
            let response = self.pool.send(request).await?;
            let content_type = response.headers().get(header::CONTENT_TYPE);
            let is_from_api = content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/"));
            match response.status().as_u16() {
                status @ (403 | 407 | 500..=504) if !is_from_api => Err(io::Error::other(format!("status {status}"))),
                _ => Ok(response),
            }
        };
        self.route.or_direct(proxied, async { Ok(direct.await?) }, head_start).await
    }
}

#[derive(Clone)]
struct Dial(Arc<dyn Fn() -> BoxFuture<io::Result<Socket>> + Send + Sync>);

impl Dial {
    fn new<F, S>(is_proxy: bool, dial: impl Fn() -> F + Send + Sync + 'static) -> Dial
    where
        F: Future<Output = io::Result<S>> + Send + 'static,
        S: Stream + 'static,
    {
        Dial(Arc::new(move || {
            let dialling = dial();
            Box::pin(async move {
                let stream: Box<dyn Stream> = Box::new(dialling.await?);
                Ok(Socket {
                    io: TokioIo::new(stream),
                    is_proxy,
                })
            })
        }))
    }
}

impl tower_service::Service<Uri> for Dial {
    type Response = Socket;
    type Error = io::Error;
    type Future = BoxFuture<io::Result<Socket>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        (self.0)()
    }
}

struct Socket {
    io: TokioIo<Box<dyn Stream>>,
    is_proxy: bool,
}

impl Connection for Socket {
    fn connected(&self) -> Connected {
        Connected::new().proxy(self.is_proxy)
    }
}

impl Read for Socket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: ReadBufCursor<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buffer)
    }
}

impl Write for Socket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
