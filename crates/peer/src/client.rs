//! Requests to peers over HTTP/1.1.
//!
//! Never follows a redirect and never sends twice what may have arrived: only a request that did not leave is tried on
//! a new connection.

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use client::http1::Pool;
pub(crate) use client::http1::SendError as Unanswered;
use http::{HeaderValue, Method, Request, StatusCode};
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;

use crate::body::Body;
use crate::connect::Deadlines;
use crate::seam::{Connect, Io};
use crate::shared::Shared;
use crate::url::PeerUrl;

/// The longest answer to a posted message or a probe, in bytes.
const ANSWER_LIMIT: usize = 64 * 1024;

/// How long a connection may be stuck.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Patience {
    pub dial: Duration,
    pub read: Option<Duration>,
    pub write: Option<Duration>,
}

type Wire = TokioIo<Deadlines<Box<dyn Io>>>;
type Driver = http1::Connection<Wire, Body>;

async fn dial(connector: &dyn Connect, url: &PeerUrl, patience: Patience) -> io::Result<Deadlines<Box<dyn Io>>> {
    let dialled = tokio::time::timeout(patience.dial, connector.connect(url)).await;
    let stream = dialled
        .map_err(|_| io::Error::new(io::ErrorKind::TimedOut, format!("dial {}: i/o timeout", url.address())))??;
    Ok(Deadlines::new(stream, patience.read, patience.write))
}

/// Connects for a Raft stream. The driver has to be polled for anything to happen.
pub(crate) async fn open(
    connector: &dyn Connect,
    url: &PeerUrl,
    patience: Patience,
) -> io::Result<(SendRequest<Body>, Driver)> {
    let stream = TokioIo::new(dial(connector, url, patience).await?);
    let mut builder = http1::Builder::new();
    builder.title_case_headers(true);
    builder.handshake(stream).await.map_err(io::Error::other)
}

/// The next bytes of an answer.
pub(crate) async fn next_chunk(body: &mut Incoming) -> Option<io::Result<Bytes>> {
    use http_body::Body as _;
    loop {
        let frame = std::future::poll_fn(|cx| std::pin::Pin::new(&mut *body).poll_frame(cx)).await?;
        match frame.map(|frame| frame.into_data()) {
            Ok(Ok(data)) => return Some(Ok(data)),
            // Trailers.
            Ok(Err(_)) => {}
            Err(error) => return Some(Err(io::Error::other(error))),
        }
    }
}

/// The whole of an answer, unless it is longer than `limit` bytes.
pub(crate) async fn read_all(mut body: Incoming, limit: usize) -> io::Result<Bytes> {
    let mut whole = BytesMut::new();
    while let Some(chunk) = next_chunk(&mut body).await {
        let chunk = chunk?;
        if whole.len() + chunk.len() > limit {
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, "the response is too large"));
        }
        whole.extend_from_slice(&chunk);
    }
    Ok(whole.freeze())
}

/// A request's outline for this URL.
pub(crate) fn request(url: &PeerUrl, method: Method, path: &str) -> http::request::Builder {
    let host = HeaderValue::from_str(url.address()).unwrap_or(HeaderValue::from_static("peer"));
    Request::builder().method(method).uri(path).header("host", host)
}

/// Posts one request after another, keeping its connection between them.
pub(crate) struct Poster {
    shared: Arc<Shared>,
    patience: Patience,
    pool: Option<(PeerUrl, Pool<Body>)>,
}

impl Poster {
    pub fn new(shared: Arc<Shared>, patience: Patience) -> Poster {
        Poster {
            shared,
            patience,
            pool: None,
        }
    }

    /// Sends a request and reads the whole answer.
    pub async fn ask(&mut self, url: &PeerUrl, request: Request<Body>) -> Result<(StatusCode, Bytes), Unanswered> {
        self.pool.take_if(|(held, _)| held != url);
        let (_, pool) = self.pool.get_or_insert_with(|| {
            let (connector, to, patience) = (self.shared.connector.clone(), url.clone(), self.patience);
            let connect = move || {
                let (connector, to) = (connector.clone(), to.clone());
                async move { dial(&*connector, &to, patience).await }
            };
            (url.clone(), Pool::new(1, connect))
        });
        let (head, body) = pool.send(request).await?.into_parts();
        Ok((head.status, read_all(body, ANSWER_LIMIT).await.map_err(Unanswered::Lost)?))
    }
}

/// Does `work` while driving its connection in the same task.
pub(crate) async fn alongside<T>(work: impl Future<Output = io::Result<T>>, driver: Driver) -> io::Result<T> {
    let mut work = std::pin::pin!(work);
    let mut driver = std::pin::pin!(driver);
    tokio::select! {
        biased;
        done = &mut work => return done,
        // The end of the connection comes to the work as an error or as the end of its body.
        _ = &mut driver => {}
    }
    work.await
}
