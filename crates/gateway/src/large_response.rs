//! Encodes and sends gateway responses. A large one is encoded on another thread, so that it delays no other request.
//! It is sent in chunks, and counts against the response budget while the client does not read.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use api::{Code, Status};
use bytes::Bytes;
use compat::protojson::{self, Escape, Method};
use http_body::{Frame, SizeHint};
use http2::{BoxError, Encoded, ParkedMessage, Regenerator};
use tokio::sync::oneshot;

use super::body::ChunkSender;
use super::{Body, Http};

/// The size at which a response counts as large.
const LARGE_BYTES: usize = 64 << 10;
/// The transport buffers only a few chunks at a time.
const CHUNK_BYTES: usize = 16 << 10;

/// Converts a unary call's response message to a JSON body.
///
/// # Errors
/// The message cannot be encoded as JSON, or the encoding of a large one could not be scheduled.
pub(super) async fn body(http: &Arc<Http>, types: Method, response: Encoded) -> Result<Body, Status> {
    if response.len() < LARGE_BYTES {
        return Ok(Body::full(encode_json(types, response)?));
    }
    let (message, renewal) = response.into_parts();
    let text = encode_json_offloaded(http.clone(), types, message).await?;
    let text = match renewal {
        None => text,
        Some((_, message)) => {
            let (http, len) = (http.clone(), text.len());
            let regenerate = Regenerator::new(move || {
                let (http, message) = (http.clone(), message.make());
                Box::pin(async move {
                    let text = encode_json_offloaded(http, types, message.await?).await;
                    text.map_err(|status| http2::Status::new(http2::Code(status.code as u8), status.message))
                })
            });
            text.regenerable(len, regenerate)
        }
    };
    Ok(Body::stream(LargeBody {
        remaining: text.len(),
        waiting: ParkedMessage::new(text),
    }))
}

/// Sends one line of a streaming response, in chunks if it is large. Returns false if the response cannot continue.
pub(super) async fn send(line: Vec<u8>, lines: &ChunkSender) -> bool {
    if line.len() < LARGE_BYTES {
        return lines.send(Ok(line.into())).await.is_ok();
    }
    let mut waiting = ParkedMessage::new(Encoded::from(line));
    loop {
        let mut line = match std::future::poll_fn(|cx| waiting.poll(cx)).await {
            Ok(line) => line,
            Err(status) => {
                // The line is incomplete, so abort the response.
                let _ = lines.send(Err(status.message.into())).await;
                return false;
            }
        };
        let chunk = line.split_to(line.len().min(CHUNK_BYTES));
        let is_last = line.is_empty();
        waiting = ParkedMessage::new(line);
        if lines.send(Ok(chunk)).await.is_err() || is_last {
            return is_last && !lines.is_closed();
        }
    }
}

fn encode_json(types: Method, message: Encoded) -> Result<Vec<u8>, Status> {
    let mut json = Vec::with_capacity(message.len() * 2);
    match protojson::encode(types.answer, &message.into_bytes(), Escape::Plain, &mut json) {
        Ok(()) => Ok(json),
        Err(error) => Err(Status::new(Code::Internal, error.to_string())),
    }
}

async fn encode_json_offloaded(http: Arc<Http>, types: Method, message: Encoded) -> Result<Encoded, Status> {
    let json = encode(&http, message.len(), move || encode_json(types, message)).await?;
    json.map(Encoded::from)
}

/// Runs the encoding of a message of `len` bytes, on another thread if that is large.
pub(super) async fn encode<T: Send + 'static>(
    http: &Http,
    len: usize,
    encode: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    if len < LARGE_BYTES {
        return Ok(encode());
    }
    let (sender, done) = oneshot::channel();
    http.rpc.take_time(Box::new(move || drop(sender.send(encode())))).await?;
    done.await.map_err(|_| api::Error::Stopped.into())
}

/// A large JSON body, produced one chunk at a time.
struct LargeBody {
    waiting: ParkedMessage,
    remaining: usize,
}

impl http_body::Body for LargeBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if self.remaining == 0 {
            return Poll::Ready(None);
        }
        let mut text = match ready!(self.waiting.poll(cx)) {
            Ok(text) => text,
            Err(status) => return Poll::Ready(Some(Err(status.message.into()))),
        };
        let chunk = text.split_to(text.len().min(CHUNK_BYTES));
        self.remaining = text.len();
        self.waiting = ParkedMessage::new(text);
        Poll::Ready(Some(Ok(Frame::data(chunk))))
    }

    fn is_end_stream(&self) -> bool {
        self.remaining == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.remaining as u64)
    }
}
