//! Bodies of unknown length, which HTTP/1.1 sends with chunked transfer encoding.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::Frame;
use http2::{Body, BoxError};
use tokio::sync::mpsc;

/// Feeds a [`channel`] body. An error aborts the response; its text is for the log and never reaches the client.
pub(crate) type ChunkSender = mpsc::Sender<Result<Bytes, BoxError>>;

/// A body without `Content-Length`, which is how Go sends a response that exceeds its buffer.
pub(crate) fn chunked(bytes: impl Into<Bytes>) -> Body {
    Body::stream(Chunked(Some(bytes.into())))
}

/// A streaming body that ends when the sender is dropped.
pub(crate) fn channel(capacity: usize) -> (ChunkSender, Body) {
    let (sender, receiver) = mpsc::channel(capacity);
    (sender, Body::stream(Channel(receiver)))
}

struct Chunked(Option<Bytes>);

impl http_body::Body for Chunked {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        Poll::Ready(self.0.take().map(|bytes| Ok(Frame::data(bytes))))
    }
}

struct Channel(mpsc::Receiver<Result<Bytes, BoxError>>);

impl http_body::Body for Channel {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        self.0.poll_recv(cx).map(|chunk| chunk.map(|chunk| chunk.map(Frame::data)))
    }
}
