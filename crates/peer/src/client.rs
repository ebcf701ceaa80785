//! The HTTP/1.1 client for requests to peers.
//!
//! It follows no redirects, and never resends a request that may have arrived. Only a request that was never sent is
//! retried on a new connection.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
pub(crate) use dial::SendError as Unanswered;
use dial::{Pool, read_body};
use http::response::Parts;
use http::{HeaderValue, Method, Request, StatusCode};

use crate::body::Body;
use crate::deadlines::Deadlines;
use crate::hooks::Io;
use crate::shared::Shared;
use crate::url::PeerUrl;

/// Maximum size in bytes of the response to a POST or a probe.
const MAX_RESPONSE_BYTES: usize = 64 * 1024;

/// `idle_timeout` limits the time that a read or a write makes no progress, not the total time. `None` disables it.
pub(crate) async fn dial(
    shared: &Shared,
    url: &PeerUrl,
    idle_timeout: Option<Duration>,
) -> io::Result<Deadlines<Box<dyn Io>>> {
    let dialled = tokio::time::timeout(shared.config.timing.dial, shared.connector.connect(url)).await;
    let stream = dialled
        .map_err(|_| io::Error::new(io::ErrorKind::TimedOut, format!("dial {}: i/o timeout", url.address())))??;
    Ok(Deadlines::new(stream, idle_timeout, idle_timeout))
}

pub(crate) fn host(url: &PeerUrl) -> HeaderValue {
    HeaderValue::from_str(url.address()).unwrap_or(HeaderValue::from_static("peer"))
}

/// Starts a request with the `Host` header of `url`.
pub(crate) fn request(url: &PeerUrl, method: Method, path: &str) -> http::request::Builder {
    Request::builder().method(method).uri(path).header("host", host(url))
}

/// Sends one request at a time, and reuses its connection while the URL stays the same.
pub(crate) struct HttpClient {
    shared: Arc<Shared>,
    idle_timeout: Option<Duration>,
    pool: Option<(PeerUrl, Pool<Body>)>,
    has_dialed: Arc<AtomicBool>,
}

impl HttpClient {
    pub(crate) fn new(shared: Arc<Shared>, idle_timeout: Option<Duration>) -> HttpClient {
        HttpClient {
            shared,
            idle_timeout,
            pool: None,
            has_dialed: Arc::default(),
        }
    }

    /// Sends a request and reads the entire response.
    pub(crate) async fn send(
        &mut self,
        url: &PeerUrl,
        request: Request<Body>,
    ) -> Result<(StatusCode, Bytes), Unanswered> {
        self.exchange(url, request).await.map(|(head, body)| (head.status, body))
    }

    /// Whether the last request has opened a connection.
    pub(crate) fn has_dialed(&self) -> bool {
        self.has_dialed.load(Ordering::Relaxed)
    }

    /// Closes the connection, so that the next request opens a new one.
    pub(crate) fn disconnect(&mut self) {
        self.pool = None;
    }

    /// As [`HttpClient::send`], with the response's headers.
    pub(crate) async fn exchange(
        &mut self,
        url: &PeerUrl,
        request: Request<Body>,
    ) -> Result<(Parts, Bytes), Unanswered> {
        self.has_dialed.store(false, Ordering::Relaxed);
        self.pool.take_if(|(pool_url, _)| pool_url != url);
        let (_, pool) = self.pool.get_or_insert_with(|| {
            let (shared, to, idle_timeout) = (self.shared.clone(), url.clone(), self.idle_timeout);
            let has_dialed = self.has_dialed.clone();
            let connect = move || {
                has_dialed.store(true, Ordering::Relaxed);
                let (shared, to) = (shared.clone(), to.clone());
                async move { dial(&shared, &to, idle_timeout).await }
            };
            (url.clone(), Pool::new(1, connect))
        });
        let (head, body) = pool.send(request).await?.into_parts();
        Ok((head, read_body(body, MAX_RESPONSE_BYTES).await.map_err(Unanswered::Lost)?))
    }
}
