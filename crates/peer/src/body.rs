//! HTTP bodies: outgoing ([`Body`]) and incoming ([`RequestBody`]).

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body::{Frame, SizeHint};
use tokio::time::Sleep;

use crate::snapshot::Image;
use crate::writer::StreamBody;

/// An outgoing body: a response, a pipeline message, a stream or a snapshot.
pub enum Body {
    Full(Option<Bytes>),
    Stream(Box<StreamBody>),
    /// The framed MsgSnap (`head`), followed by the database image.
    Image {
        head: Option<Bytes>,
        image: Image,
    },
}

impl Body {
    pub fn full(bytes: impl Into<Bytes>) -> Body {
        let bytes = bytes.into();
        Body::Full((!bytes.is_empty()).then_some(bytes))
    }
}

impl http_body::Body for Body {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        match &mut *self {
            Body::Full(bytes) => Poll::Ready(bytes.take().map(|bytes| Ok(Frame::data(bytes)))),
            Body::Stream(stream) => stream.poll_chunk(cx).map(|chunk| chunk.map(|chunk| Ok(Frame::data(chunk)))),
            Body::Image { head, image } => match head.take() {
                Some(head) => Poll::Ready(Some(Ok(Frame::data(head)))),
                None => image.poll_chunk(cx).map(|chunk| chunk.map(|chunk| chunk.map(Frame::data))),
            },
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Body::Full(None))
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Body::Full(bytes) => SizeHint::with_exact(bytes.as_ref().map_or(0, |bytes| bytes.len() as u64)),
            Body::Stream(_) | Body::Image { .. } => SizeHint::default(),
        }
    }
}

type BoxBody = Pin<Box<dyn http_body::Body<Data = Bytes, Error = io::Error> + Send>>;

/// The body of a peer's request. The transfer may take any time, but fails if no data arrives within the idle timeout.
pub struct RequestBody {
    inner: BoxBody,
    idle_timeout: Duration,
    idle_timer: Option<Pin<Box<Sleep>>>,
}

impl RequestBody {
    /// Wraps `body`, so that a read fails after `idle_timeout` without data.
    pub fn new<B>(body: B, idle_timeout: Duration) -> RequestBody
    where
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        RequestBody {
            inner: Box::pin(IoErrorBody(Box::pin(body))),
            idle_timeout,
            idle_timer: None,
        }
    }

    /// Returns the next chunk, or `None` at the end of the body.
    ///
    /// # Errors
    /// The connection fails, or the idle timeout expires.
    pub(crate) async fn chunk(&mut self) -> Option<io::Result<Bytes>> {
        std::future::poll_fn(|cx| self.poll_chunk(cx)).await
    }

    /// Reads the entire body, up to `limit` bytes.
    ///
    /// # Errors
    /// As for [`RequestBody::chunk`]; [`io::ErrorKind::FileTooLarge`] beyond the limit.
    pub async fn read_all(self, limit: usize) -> io::Result<Bytes> {
        self.read_counting(limit, |_| ()).await
    }

    /// As [`RequestBody::read_all`], and calls `on_chunk` with the size of each chunk.
    pub(crate) async fn read_counting(mut self, limit: usize, on_chunk: impl Fn(usize)) -> io::Result<Bytes> {
        let mut buffer = BytesMut::new();
        while let Some(chunk) = self.chunk().await {
            let chunk = chunk?;
            on_chunk(chunk.len());
            if buffer.len() + chunk.len() > limit {
                return Err(io::Error::new(io::ErrorKind::FileTooLarge, "http: request body too large"));
            }
            buffer.extend_from_slice(&chunk);
        }
        Ok(buffer.freeze())
    }

    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<io::Result<Bytes>>> {
        loop {
            match self.inner.as_mut().poll_frame(cx) {
                Poll::Ready(None) => return Poll::Ready(None),
                Poll::Ready(Some(Err(error))) => return Poll::Ready(Some(Err(error))),
                Poll::Ready(Some(Ok(frame))) => {
                    self.idle_timer = None;
                    // Trailers are ignored.
                    if let Ok(data) = frame.into_data() {
                        return Poll::Ready(Some(Ok(data)));
                    }
                }
                Poll::Pending => {
                    let idle_timer = self
                        .idle_timer
                        .get_or_insert_with(|| Box::pin(tokio::time::sleep(self.idle_timeout)));
                    ready!(idle_timer.as_mut().poll(cx));
                    return Poll::Ready(Some(Err(io::ErrorKind::TimedOut.into())));
                }
            }
        }
    }
}

struct IoErrorBody<B>(Pin<Box<B>>);

impl<B> http_body::Body for IoErrorBody<B>
where
    B: http_body::Body<Data = Bytes>,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let frame = self.0.as_mut().poll_frame(cx);
        frame.map(|frame| frame.map(|frame| frame.map_err(io::Error::other)))
    }
}
