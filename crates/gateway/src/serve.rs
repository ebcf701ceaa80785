//! Serves a [`Site`] on one HTTP/1.1 connection, with hyper. The caller handles listeners, TLS and connection limits.

use std::convert::Infallible;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::{Request, StatusCode};
use http_body::{Body as _, Frame, SizeHint};
use http2::BoxError;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;

use super::exchange::{Exchange, TrackedStream};
use super::{Body, BoxFuture, ListenerKind, Peer, Site};

/// Go's server sends a longer body chunked, because it starts sending before it knows the length.
const MAX_CONTENT_LENGTH: u64 = 2048;

/// Runs a connection after a protocol upgrade. Its argument is the shutdown signal.
type Session = Box<dyn FnOnce(watch::Receiver<bool>) -> BoxFuture<()> + Send>;

/// A request extension in which the handler of an upgrade stores the session to run once hyper is done.
#[derive(Clone, Default)]
pub(super) struct UpgradeSlot(Arc<Mutex<Option<Session>>>);

impl UpgradeSlot {
    pub(crate) fn set<F: Future<Output = ()> + Send + 'static>(
        &self,
        session: impl FnOnce(watch::Receiver<bool>) -> F + Send + 'static,
    ) {
        *self.0.lock() = Some(Box::new(|stop| Box::pin(session(stop))));
    }
}

/// Serves one connection until it closes, or until `stop` becomes true and the request in flight has completed.
///
/// # Errors
/// The connection failed. Callers log this at debug level.
pub(crate) async fn connection<S>(
    http: Arc<dyn Site>,
    kind: ListenerKind,
    peer: Peer,
    io: S,
    mut stop: watch::Receiver<bool>,
) -> io::Result<()>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (exchange, upgrade_slot) = (Exchange::new(), UpgradeSlot::default());
    let peer = Peer {
        hung_up: Some(exchange.hung_up()),
        ..peer
    };
    let stream = TrackedStream::new(io, exchange.clone());
    let session = upgrade_slot.clone();
    let service = service_fn(move |mut request: Request<Incoming>| {
        let (http, peer, exchange) = (http.clone(), peer.clone(), exchange.clone());
        exchange.on_request(request.body().is_end_stream());
        request.extensions_mut().insert(upgrade_slot.clone());
        async move {
            let request = request.map(|incoming| Body::stream(RequestBody(incoming, exchange.clone())));
            let response = http.handle(kind, peer, request).await;
            if response.status() == StatusCode::SWITCHING_PROTOCOLS {
                exchange.on_upgrade();
            }
            Ok::<_, Infallible>(response.map(|body| ResponseBody { body, exchange }))
        }
    });
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(None).title_case_headers(true);
    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service).with_upgrades());
    let stopped = async {
        // The sender was dropped, so no shutdown can be signalled.
        if stop.wait_for(|stop| *stop).await.is_err() {
            std::future::pending::<()>().await;
        }
    };
    let result = tokio::select! {
        result = connection.as_mut() => result,
        () = stopped => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    result.map_err(io::Error::other)?;
    let session = session.0.lock().take();
    if let Some(session) = session {
        session(stop).await;
    }
    Ok(())
}

/// A response body that marks the response as complete when hyper drops it.
struct ResponseBody {
    body: Body,
    exchange: Arc<Exchange>,
}

impl http_body::Body for ResponseBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let hint = self.body.size_hint();
        if hint.exact().is_some_and(|length| length > MAX_CONTENT_LENGTH) {
            return SizeHint::default();
        }
        hint
    }
}

impl Drop for ResponseBody {
    fn drop(&mut self) {
        self.exchange.on_response_done();
    }
}

/// Wraps hyper's request body, for tests that run their own server.
pub fn body(incoming: Incoming) -> Body {
    Body::stream(RequestBody(incoming, Exchange::new()))
}

/// Adapts hyper's request body to [`BoxError`], and reports its progress to the [`Exchange`].
struct RequestBody(Incoming, Arc<Exchange>);

impl http_body::Body for RequestBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let Poll::Ready(frame) = Pin::new(&mut self.0).poll_frame(cx) else {
            self.1.on_body_pending(cx.waker());
            return Poll::Pending;
        };
        if frame.is_none() || self.0.is_end_stream() {
            self.1.on_body_done(true);
        }
        Poll::Ready(frame.map(|frame| frame.map_err(|error| error.into())))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        self.1.on_body_done(self.0.is_end_stream());
    }
}
