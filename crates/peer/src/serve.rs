//! Serves HTTP/1.1 on the peer listener's connections, with etcd's timeouts.
//!
//! Idle connections, incomplete request headers, stalled bodies and blocked writes time out, by default after five
//! seconds. Link heartbeats keep a stream alive, and a snapshot may take any time while it makes progress.

use std::convert::Infallible;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Request, Response, Version};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::sync::watch;

use crate::body::{Body, RequestBody};
use crate::deadlines::Deadlines;
use crate::direct_write;
use crate::hooks::{Io, PeerEndpoints};
use crate::transport::Transport;

/// Serves one request with `answer`, for a process that has no transport yet.
///
/// # Errors
/// The connection failed, or the request did not arrive within `timeout`.
pub async fn serve_one_request(
    stream: impl Io + 'static,
    timeout: Duration,
    answer: impl Fn(&http::Uri, &HeaderMap) -> Response<Bytes>,
) -> io::Result<()> {
    let service = service_fn(|request: Request<Incoming>| {
        std::future::ready(Ok::<_, Infallible>(answer(request.uri(), request.headers()).map(Body::full)))
    });
    let serving = http1::Builder::new()
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service);
    tokio::time::timeout(timeout, serving).await?.map_err(io::Error::other)
}

impl Transport {
    /// Serves an accepted connection, after any TLS handshake, until it closes. Once `stop` is true, a request in
    /// flight has [`Timing::silence`](crate::Timing::silence) to complete. A stream ends when its peer is removed.
    ///
    /// # Errors
    /// The connection failed. The caller should log this at debug level.
    pub async fn serve<S>(
        &self,
        stream: S,
        remote: String,
        endpoints: Arc<dyn PeerEndpoints>,
        mut stop: watch::Receiver<bool>,
    ) -> io::Result<()>
    where
        S: Io + 'static,
    {
        let idle_timeout = self.shared.config.timing.silence;
        let (stream, direct_writer) = direct_write::share(stream);
        // No read deadline here, because nothing arrives during a response. Headers and bodies have their own.
        let stream = TokioIo::new(Deadlines::new(stream, None, Some(idle_timeout)));
        let service = service_fn(|request: Request<Incoming>| {
            let (endpoints, remote, direct_writer) = (endpoints.clone(), &remote, direct_writer.clone());
            async move {
                let mut request = request.map(|body| RequestBody::new(body, idle_timeout));
                // Direct writes use chunked encoding, which HTTP/1.0 lacks.
                if request.version() == Version::HTTP_11 {
                    request.extensions_mut().insert(direct_writer);
                }
                Ok::<_, Infallible>(self.route(request, remote, &*endpoints).await)
            }
        });
        let mut builder = http1::Builder::new();
        builder
            .timer(TokioTimer::new())
            .header_read_timeout(idle_timeout)
            .title_case_headers(true);
        let mut connection = pin!(builder.serve_connection(stream, service));
        let stopped = async {
            // An error means that the sender was dropped, so no stop can follow.
            if stop.wait_for(|stop| *stop).await.is_err() {
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            done = connection.as_mut() => return done.map_err(io::Error::other),
            () = stopped => connection.as_mut().graceful_shutdown(),
        }
        match tokio::time::timeout(idle_timeout, connection).await {
            Ok(done) => done.map_err(io::Error::other),
            Err(_) => Ok(()),
        }
    }

    async fn route(
        &self,
        request: Request<RequestBody>,
        remote: &str,
        endpoints: &dyn PeerEndpoints,
    ) -> Response<Body> {
        let path = request.uri().path();
        if path == "/raft" || path.starts_with("/raft/") {
            self.handle(request, remote).await
        } else {
            endpoints.answer(request).await.map(Body::full)
        }
    }
}
