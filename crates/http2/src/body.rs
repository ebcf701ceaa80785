//! Bodies and the handler trait for non-gRPC requests. The same handler serves HTTP/1.1 through hyper, so [`Body`] both
//! wraps and implements [`http_body::Body`].

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::{Frame, SizeHint};

use crate::service::{BoxFuture, Connection};

pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A request or response body, read as a sequence of chunks.
pub struct Body(Kind);

enum Kind {
    Full(Option<Bytes>),
    Stream(Pin<Box<dyn http_body::Body<Data = Bytes, Error = BoxError> + Send>>),
}

impl Body {
    pub fn empty() -> Body {
        Body(Kind::Full(None))
    }

    pub fn full(bytes: impl Into<Bytes>) -> Body {
        let bytes = bytes.into();
        Body(Kind::Full(Some(bytes).filter(|bytes| !bytes.is_empty())))
    }

    /// Wraps another body, such as hyper's or a channel's.
    pub fn stream(body: impl http_body::Body<Data = Bytes, Error = BoxError> + Send + 'static) -> Body {
        Body(Kind::Stream(Box::pin(body)))
    }

    /// The next chunk; `None` at the end. Trailers are skipped.
    pub async fn chunk(&mut self) -> Option<Result<Bytes, BoxError>> {
        std::future::poll_fn(|cx| self.poll_chunk(cx)).await
    }

    pub(crate) fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, BoxError>>> {
        loop {
            match &mut self.0 {
                Kind::Full(bytes) => return Poll::Ready(bytes.take().map(Ok)),
                Kind::Stream(body) => match body.as_mut().poll_frame(cx) {
                    Poll::Pending => return Poll::Pending,
                    Poll::Ready(None) => return Poll::Ready(None),
                    Poll::Ready(Some(Err(error))) => return Poll::Ready(Some(Err(error))),
                    Poll::Ready(Some(Ok(frame))) => {
                        if let Ok(data) = frame.into_data() {
                            return Poll::Ready(Some(Ok(data)));
                        }
                    }
                },
            }
        }
    }

    /// Reads the entire body, up to `limit` bytes.
    ///
    /// # Errors
    /// The body's own error, or "body too large".
    pub async fn collect(mut self, limit: usize) -> Result<Bytes, BoxError> {
        let mut buffer = Vec::new();
        while let Some(chunk) = self.chunk().await {
            let chunk = chunk?;
            if buffer.len() + chunk.len() > limit {
                return Err("body too large".into());
            }
            buffer.extend_from_slice(&chunk);
        }
        Ok(Bytes::from(buffer))
    }

    /// Whether the body is known to have ended. `false` does not guarantee another chunk.
    pub(crate) fn is_end(&self) -> bool {
        match &self.0 {
            Kind::Full(bytes) => bytes.is_none(),
            Kind::Stream(body) => body.is_end_stream(),
        }
    }
}

impl http_body::Body for Body {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        self.get_mut().poll_chunk(cx).map(|chunk| chunk.map(|chunk| chunk.map(Frame::data)))
    }

    fn is_end_stream(&self) -> bool {
        self.is_end()
    }

    fn size_hint(&self) -> SizeHint {
        match &self.0 {
            Kind::Full(bytes) => SizeHint::with_exact(bytes.as_ref().map_or(0, |bytes| bytes.len() as u64)),
            Kind::Stream(body) => body.size_hint(),
        }
    }
}

impl From<Bytes> for Body {
    fn from(bytes: Bytes) -> Body {
        Body::full(bytes)
    }
}

impl From<String> for Body {
    fn from(text: String) -> Body {
        Body::full(text)
    }
}

impl From<&'static str> for Body {
    fn from(text: &'static str) -> Body {
        Body::full(text)
    }
}

/// Handles non-gRPC requests.
pub trait HttpHandler: Send + Sync + 'static {
    fn call(&self, connection: &Connection, request: http::Request<Body>) -> BoxFuture<http::Response<Body>>;
}
