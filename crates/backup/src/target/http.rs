//! HTTP/1.1 for threads that may wait: a request, and its whole answer. Connections are kept for the next one.

use std::io;
use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use client::http1::{ForwardProxy, Pool};
use client::{Connector, Endpoint, TlsConnector};
use http_body_util::{BodyExt, Full};
use tokio::runtime::{Builder, Runtime};
use url::Url;

/// A request may take so long, and longer by what it carries.
const LIMIT: Duration = Duration::from_secs(30);
/// What the slowest link carries in a second.
const SLOWEST_BYTES: u64 = 64 << 10;
/// More than threads ever have at work at once.
const KEPT: usize = 8;

pub struct Answer {
    pub status: u16,
    pub headers: http::HeaderMap,
    pub body: Bytes,
}

pub struct Http {
    tls: TlsConnector,
    /// Made for the first request.
    runtime: OnceLock<Runtime>,
    routes: OnceLock<(Pool<Full<Bytes>>, Option<ForwardProxy>)>,
}

impl Http {
    /// For requests to one host.
    pub fn new(tls: TlsConnector) -> Http {
        Http {
            tls,
            runtime: OnceLock::new(),
            routes: OnceLock::new(),
        }
    }

    /// Sends a request and reads the answer.
    pub fn call(&self, method: &str, url: &Url, headers: &[(&str, String)], body: Bytes) -> io::Result<Answer> {
        let runtime = match self.runtime.get() {
            Some(runtime) => runtime,
            None => {
                let made = Builder::new_multi_thread()
                    .worker_threads(1)
                    .thread_name("backup-http")
                    .enable_all()
                    .build()?;
                self.runtime.get_or_init(|| made)
            }
        };
        let limit = LIMIT + Duration::from_secs(body.len() as u64 / SLOWEST_BYTES);
        let mut request = http::Request::builder().method(method).uri(url.as_str());
        for (name, value) in headers {
            request = request.header(*name, value);
        }
        let request = request.body(Full::new(body)).map_err(io::Error::other)?;
        runtime.block_on(async {
            let answer = tokio::time::timeout(limit, self.exchange(url, request, limit)).await;
            answer.unwrap_or_else(|_| Err(io::Error::new(io::ErrorKind::TimedOut, "no answer in time")))
        })
    }

    fn routes_to(&self, url: &Url) -> (Pool<Full<Bytes>>, Option<ForwardProxy>) {
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let port = url.port_or_known_default().unwrap_or(443);
        if url.scheme() == "https" {
            let (tls, target) = (self.tls.clone(), client::Target::Tcp { host, port });
            let endpoint = Endpoint { target, is_tls: true };
            return (Pool::new(KEPT, move || tls.connect(&endpoint)), None);
        }
        let proxy = ForwardProxy::for_server(&host, port, KEPT);
        let dial = move || {
            let host = host.clone();
            async move { client::dial(&host, port).await }
        };
        (Pool::new(KEPT, dial), proxy)
    }

    async fn exchange(&self, url: &Url, request: http::Request<Full<Bytes>>, limit: Duration) -> io::Result<Answer> {
        let response = match self.routes.get_or_init(|| self.routes_to(url)) {
            (pool, Some(proxy)) => proxy.send(request, pool, limit / 4).await?,
            (pool, None) => pool.send(request).await?,
        };
        let (head, incoming) = response.into_parts();
        let body = incoming.collect().await.map_err(io::Error::other)?.to_bytes();
        Ok(Answer {
            status: head.status.as_u16(),
            headers: head.headers,
            body,
        })
    }
}

impl Drop for Http {
    fn drop(&mut self) {
        // Whoever drops it may be a task of another runtime, and must not wait.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
