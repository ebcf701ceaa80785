//! HTTP/1.1 requests to other members, over pooled connections.
//!
//! The client never retries a request that may have been received, follows no redirects, and limits the response size.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use compat::url::Url;
use dial::Pool;
use http::header::{self, HeaderValue};
use http::{HeaderMap, Method, Request, StatusCode};
use http2::Body;
use hyper::body::Incoming;
use parking_lot::Mutex;

use super::dialler::Dialler;
use crate::tls::failure_reason;

/// Generous, because a response can list all keys of a lease.
const MAX_RESPONSE_BYTES: usize = 64 << 20;

/// The pool finishes a dial in the background if another connection becomes free first.
const DIAL_TIMEOUT: Duration = Duration::from_secs(10);

/// Why a request got no usable response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The connection could not be established, or it failed.
    #[error("{0}")]
    Connection(String),
    /// Nothing listens at the address.
    #[error("{0}")]
    Refused(String),
    /// The peer's certificate is valid, but has none of the allowed names.
    #[error("{0}")]
    NameRejected(String),
    #[error("context deadline exceeded")]
    TimedOut,
    /// The response is invalid or too large, or the request's path is invalid.
    #[error("{0}")]
    Answer(String),
}

/// A response with its complete body.
#[derive(Clone, Debug)]
pub struct FullResponse {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl FullResponse {
    /// The body as text, for error messages.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).trim_end().to_owned()
    }
}

/// A request without its address.
#[derive(Clone, Debug)]
pub struct Call {
    pub method: Method,
    pub path: String,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl Call {
    pub fn get(path: impl Into<String>) -> Call {
        Call {
            method: Method::GET,
            path: path.into(),
            headers: HeaderMap::new(),
            body: Bytes::new(),
        }
    }

    pub fn post(path: impl Into<String>, content_type: &'static str, body: impl Into<Bytes>) -> Call {
        let mut call = Call::get(path);
        call.method = Method::POST;
        call.headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
        call.body = body.into();
        call
    }
}

/// An HTTP/1.1 client with one connection pool per peer URL.
pub struct Client {
    dialler: Arc<Dialler>,
    pools: Mutex<HashMap<String, Arc<Pool<Body>>>>,
}

impl Client {
    pub fn new(dialler: Arc<Dialler>) -> Client {
        Client {
            dialler,
            pools: Mutex::default(),
        }
    }

    /// Sends one request and reads its response, all within `limit`.
    ///
    /// # Errors
    /// See [`CallError`]. An HTTP error status is not an error here.
    pub async fn call(&self, url: &Url, call: &Call, limit: Duration) -> Result<FullResponse, CallError> {
        tokio::time::timeout(limit, self.exchange(url, call))
            .await
            .unwrap_or(Err(CallError::TimedOut))
    }

    /// Sends one request and reads only the response's status and headers, all within `limit`.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn head(&self, url: &Url, call: &Call, limit: Duration) -> Result<(StatusCode, HeaderMap), CallError> {
        let sent = tokio::time::timeout(limit, self.send(url, call)).await;
        let response = sent.unwrap_or(Err(CallError::TimedOut))?;
        let (head, _) = response.into_parts();
        Ok((head.status, head.headers))
    }

    async fn send(&self, url: &Url, call: &Call) -> Result<http::Response<Incoming>, CallError> {
        let pool = self
            .pools
            .lock()
            .entry(url.to_string())
            .or_insert_with(|| self.new_pool(url))
            .clone();
        pool.send(request(url, call)?).await.map_err(|error| {
            let error = io::Error::from(error);
            let text = format!("{url}: {}", failure_reason(&error));
            match error.get_ref() {
                Some(cause) if cause.is::<dial::NameRejected>() => CallError::NameRejected(text),
                _ if error.kind() == io::ErrorKind::ConnectionRefused => CallError::Refused(text),
                _ => CallError::Connection(text),
            }
        })
    }

    fn new_pool(&self, url: &Url) -> Arc<Pool<Body>> {
        let (dialler, url) = (self.dialler.clone(), url.clone());
        Arc::new(Pool::new(host::lease_connections(), move || {
            let (dialler, url) = (dialler.clone(), url.clone());
            async move { dialler.dial_within(&url, DIAL_TIMEOUT).await }
        }))
    }

    async fn exchange(&self, url: &Url, call: &Call) -> Result<FullResponse, CallError> {
        let (head, incoming) = self.send(url, call).await?.into_parts();
        let body = dial::read_body(incoming, MAX_RESPONSE_BYTES)
            .await
            .map_err(|error| match error.kind() {
                io::ErrorKind::FileTooLarge => CallError::Answer(error.to_string()),
                _ => CallError::Connection(failure_reason(&error)),
            })?;
        Ok(FullResponse {
            status: head.status,
            headers: head.headers,
            body,
        })
    }
}

fn request(url: &Url, call: &Call) -> Result<Request<Body>, CallError> {
    let mut request = Request::new(Body::full(call.body.clone()));
    *request.method_mut() = call.method.clone();
    *request.uri_mut() = call
        .path
        .parse()
        .map_err(|error| CallError::Answer(format!("{}: {error}", call.path)))?;
    *request.headers_mut() = call.headers.clone();
    let host = if url.is_unix() { "localhost" } else { url.host.as_str() };
    if let Ok(host) = HeaderValue::from_str(host) {
        request.headers_mut().insert(header::HOST, host);
    }
    Ok(request)
}
