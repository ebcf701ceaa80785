//! Serves HTTP/1.1 on the peer listener's connections, with etcd's timeouts.
//!
//! Idle connections, incomplete request headers, stalled bodies and blocked writes time out, by default after five
//! seconds. Link heartbeats keep a stream alive, and a snapshot may take any time while it makes progress.

use std::convert::Infallible;
use std::io;
use std::pin::pin;
use std::sync::Arc;

use http::{Request, Response, Version};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::sync::watch;

use crate::body::{Body, RequestBody};
use crate::connect::Deadlines;
use crate::outlet;
use crate::seam::{Io, Pages};
use crate::transport::Transport;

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
        pages: Arc<dyn Pages>,
        mut stop: watch::Receiver<bool>,
    ) -> io::Result<()>
    where
        S: Io + 'static,
    {
        let silence = self.shared.config.timing.silence;
        let (stream, outlet) = outlet::share(stream);
        // No read deadline here, because nothing arrives during a response. Headers and bodies have their own.
        let stream = TokioIo::new(Deadlines::new(stream, None, Some(silence)));
        let service = service_fn(|request: Request<Incoming>| {
            let (pages, remote, outlet) = (pages.clone(), &remote, outlet.clone());
            async move {
                let mut request = request.map(|body| RequestBody::new(body, silence));
                // Direct writes use chunked encoding, which HTTP/1.0 lacks.
                if request.version() == Version::HTTP_11 {
                    request.extensions_mut().insert(outlet);
                }
                Ok::<_, Infallible>(self.route(request, remote, &*pages).await)
            }
        });
        let mut builder = http1::Builder::new();
        builder
            .timer(TokioTimer::new())
            .header_read_timeout(silence)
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
        match tokio::time::timeout(silence, connection).await {
            Ok(done) => done.map_err(io::Error::other),
            Err(_) => Ok(()),
        }
    }

    async fn route(&self, request: Request<RequestBody>, remote: &str, pages: &dyn Pages) -> Response<Body> {
        let path = request.uri().path();
        if path == "/raft" || path.starts_with("/raft/") {
            self.handle(request, remote).await
        } else {
            pages.answer(request).await.map(Body::full)
        }
    }
}
