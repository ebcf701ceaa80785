//! Encodes and sends gateway responses. A large one is encoded on another thread, so that it delays no other request.
//! It is sent in chunks, and counts against the response budget while the client does not read.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use api::{Code, Status};
use bytes::Bytes;
use compat::protojson::{self, Escape, Method};
use http_body::{Frame, SizeHint};
use http2::{Again, BoxError, Encoded, Waiting};
use tokio::sync::oneshot;

use super::body::Chunks;
use super::{Body, Http};

/// The size at which a response counts as large.
const LONG_BYTES: usize = 64 << 10;
/// The transport buffers only a few chunks at a time.
const PIECE_BYTES: usize = 16 << 10;

/// Converts a unary call's response message to a JSON body.
///
/// # Errors
/// The message cannot be encoded as JSON, or the encoding of a large one could not be scheduled.
pub(super) async fn body(http: &Arc<Http>, types: Method, answer: Encoded) -> Result<Body, Status> {
    if answer.len() < LONG_BYTES {
        return Ok(Body::full(json(types, answer)?));
    }
    let (message, renewal) = answer.into_parts();
    let text = json_elsewhere(http.clone(), types, message).await?;
    let text = match renewal {
        None => text,
        Some((_, message)) => {
            let (http, len) = (http.clone(), text.len());
            let again = Again::new(move || {
                let (http, message) = (http.clone(), message.make());
                Box::pin(async move {
                    let text = json_elsewhere(http, types, message.await?).await;
                    text.map_err(|status| http2::Status::new(http2::Code(status.code as u8), status.message))
                })
            });
            text.renewable(len, again)
        }
    };
    Ok(Body::stream(Long {
        left: text.len(),
        waiting: Waiting::new(text),
    }))
}

/// Sends one line of a streaming response, in chunks if it is large. Returns false if the response cannot continue.
pub(super) async fn send(line: Vec<u8>, lines: &Chunks) -> bool {
    if line.len() < LONG_BYTES {
        return lines.send(Ok(line.into())).await.is_ok();
    }
    let mut waiting = Waiting::new(Encoded::from(line));
    loop {
        let mut line = match std::future::poll_fn(|cx| waiting.poll(cx)).await {
            Ok(line) => line,
            Err(status) => {
                // The line is incomplete, so abort the response.
                let _ = lines.send(Err(status.message.into())).await;
                return false;
            }
        };
        let piece = line.split_to(line.len().min(PIECE_BYTES));
        let is_last = line.is_empty();
        waiting = Waiting::new(line);
        if lines.send(Ok(piece)).await.is_err() || is_last {
            return is_last && !lines.is_closed();
        }
    }
}

fn json(types: Method, message: Encoded) -> Result<Vec<u8>, Status> {
    let mut json = Vec::with_capacity(message.len() * 2);
    match protojson::encode(types.answer, &message.into_bytes(), Escape::Plain, &mut json) {
        Ok(()) => Ok(json),
        Err(error) => Err(Status::new(Code::Internal, error.to_string())),
    }
}

async fn json_elsewhere(http: Arc<Http>, types: Method, message: Encoded) -> Result<Encoded, Status> {
    let (sender, done) = oneshot::channel();
    let work = move || {
        let _ = sender.send(json(types, message));
    };
    http.rpc.take_time(Box::new(work)).await?;
    let json = done.await.map_err(|_| Status::from(api::Error::Stopped))?;
    json.map(Encoded::from)
}

/// A large JSON body, produced one chunk at a time.
struct Long {
    waiting: Waiting,
    left: usize,
}

impl http_body::Body for Long {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if self.left == 0 {
            return Poll::Ready(None);
        }
        let mut text = match ready!(self.waiting.poll(cx)) {
            Ok(text) => text,
            Err(status) => return Poll::Ready(Some(Err(status.message.into()))),
        };
        let piece = text.split_to(text.len().min(PIECE_BYTES));
        self.left = text.len();
        self.waiting = Waiting::new(text);
        Poll::Ready(Some(Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.left == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left as u64)
    }
}
