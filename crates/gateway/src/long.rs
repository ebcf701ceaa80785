//! Answers of the gateway as JSON. Long ones are turned into it by a thread that may take its time, and go out piece by
//! piece, so that nobody waits for them and nothing has to be kept for a client that does not read.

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

/// Messages from this size on are long.
const LONG_BYTES: usize = 64 << 10;
/// Length of the pieces; the transport takes some of them at a time.
const PIECE_BYTES: usize = 16 << 10;

/// An answer's message as the body that a client of the gateway gets.
///
/// # Errors
/// What can't be said in JSON.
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

/// Sends a line of a stream, piece by piece if it is long; false when the client is gone.
pub(super) async fn send(line: Vec<u8>, lines: &Chunks) -> bool {
    if line.len() < LONG_BYTES {
        return lines.send(Ok(line.into())).await.is_ok();
    }
    let mut waiting = Waiting::new(Encoded::from(line));
    loop {
        let mut line = match std::future::poll_fn(|cx| waiting.poll(cx)).await {
            Ok(line) => line,
            Err(status) => {
                // Cuts the connection: what was sent is no line.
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

/// A long text on its way.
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
