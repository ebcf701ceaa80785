//! Streaming gateway calls: each JSON value in the request body becomes a message, and each response message one line.

use std::convert::Infallible;
use std::sync::Arc;

use api::Status;
use bytes::Bytes;
use compat::protojson::{self, Escape, Method, Next};
use http::Response;
use http::header::{self, HeaderValue};
use tokio::sync::{mpsc, oneshot};

use super::body::{self, ChunkSender};
use super::gateway::{self, Cancellation, http_status};
use super::{Body, BoxFuture, Call, Http, large_response};

/// Messages buffered between the gateway and a handler in each direction. Bounds the cost of a client that does not
/// read.
const QUEUE_CAPACITY: usize = 1;

/// The request side of a call.
pub(super) enum Input {
    /// Client streaming: JSON values until the body ends.
    Many(Body),
    /// One message, already read.
    One(Bytes),
}

/// Starts the call, and returns the response headers at its first message or its end, which determines the status.
pub(super) async fn run(
    http: &Arc<Http>,
    call: Call,
    types: Method,
    input: Input,
    cancellation: Cancellation,
) -> Response<Body> {
    let (to_handler, requests) = mpsc::channel(QUEUE_CAPACITY);
    let (responses, from_handler) = mpsc::channel(QUEUE_CAPACITY);
    let (error_sender, request_error) = oneshot::channel();
    let mut active = ActiveCall {
        call: Some(http.rpc.stream(call, requests, responses)),
        responses: from_handler,
        result: None,
        request_error: Some(request_error),
        cancellation,
    };
    match input {
        Input::Many(body) => {
            let limit = http.options.max_message_bytes;
            tokio::spawn(read_requests(body, types, limit, to_handler, error_sender));
        }
        Input::One(message) => {
            // The queue is empty, so this fits. Dropping the sender ends the handler's request stream.
            let _ = to_handler.try_send(message);
            drop((to_handler, error_sender));
        }
    }
    let first = active.next().await;
    let (lines, body) = body::channel(1);
    let mut response = Response::new(body);
    let line = match first {
        Event::End(Ok(())) => return response,
        Event::End(Err(status)) => {
            *response.status_mut() = http_status(status.code);
            response
                .headers_mut()
                .insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
            Line::Last(error_line(&status))
        }
        Event::Message(message) => {
            gateway::set_success_headers(&mut response);
            line(http, types, message).await
        }
    };
    tokio::spawn(forward(http.clone(), active, types, line, lines));
    response
}

/// A line of the response, and whether more can follow.
enum Line {
    More(Vec<u8>),
    Last(Vec<u8>),
}

fn error_line(status: &Status) -> Vec<u8> {
    let mut out = b"{\"error\":".to_vec();
    gateway::status_json(status, Escape::Html, &mut out);
    out.extend_from_slice(b"}\n");
    out
}

async fn line(http: &Http, types: Method, message: Bytes) -> Line {
    let encoded = large_response::encode(http, message.len(), move || encode_line(types, &message)).await;
    encoded.unwrap_or_else(|status| Line::Last(error_line(&status)))
}

fn encode_line(types: Method, message: &[u8]) -> Line {
    let mut out = Vec::with_capacity(message.len() * 2 + 16);
    out.extend_from_slice(b"{\"result\":");
    match protojson::encode(types.answer, message, Escape::Html, &mut out) {
        Ok(()) => {
            out.extend_from_slice(b"}\n");
            Line::More(out)
        }
        Err(error) => Line::Last(error_line(&Status::new(api::Code::Internal, error.to_string()))),
    }
}

/// Sends response lines until the call ends or the client disconnects. A disconnect drops the call, which cancels it.
async fn forward(http: Arc<Http>, mut active: ActiveCall, types: Method, first: Line, lines: ChunkSender) {
    let mut next = first;
    loop {
        let (text, last) = match next {
            Line::More(text) => (text, false),
            Line::Last(text) => (text, true),
        };
        let sent = tokio::select! {
            sent = large_response::send(text, &lines) => sent,
            // Keep polling the handler, which has its own policy for a client that does not read.
            never = active.drive() => match never {},
        };
        if !sent || last {
            return;
        }
        let event = tokio::select! {
            event = active.next() => event,
            () = lines.closed() => return,
        };
        next = match event {
            Event::Message(message) => line(&http, types, message).await,
            Event::End(Ok(())) => return,
            Event::End(Err(status)) => Line::Last(error_line(&status)),
        };
    }
}

/// Decodes the body's JSON values and sends them to the handler. As in Go, an invalid value silently ends the request
/// stream. An oversized value fails the call.
async fn read_requests(
    mut body: Body,
    types: Method,
    limit: usize,
    to_handler: mpsc::Sender<Bytes>,
    error_sender: oneshot::Sender<Status>,
) {
    let mut values = gateway::json_scanner(limit);
    let mut ended = false;
    let status = loop {
        match values.next() {
            Ok(Next::Value(value)) => match gateway::decode_message(value, types.request, limit) {
                Ok(message) => {
                    if to_handler.send(message).await.is_err() {
                        return;
                    }
                }
                Err(status) => break status,
            },
            Ok(Next::NeedMore) if !ended => {
                let chunk = tokio::select! {
                    chunk = body.chunk() => chunk,
                    () = to_handler.closed() => return,
                };
                match chunk {
                    Some(Ok(chunk)) => values.push(&chunk),
                    Some(Err(_)) | None => {
                        ended = true;
                        values.end();
                    }
                }
            }
            Ok(Next::NeedMore | Next::End) => return,
            Err(error) => break gateway::scan_status(&error, limit),
        }
    };
    if status.code == api::Code::ResourceExhausted {
        let _ = error_sender.send(status);
    }
}

enum Event {
    Message(Bytes),
    End(Result<(), Status>),
}

/// A streaming call in flight.
struct ActiveCall {
    call: Option<BoxFuture<Result<(), Status>>>,
    responses: mpsc::Receiver<Bytes>,
    result: Option<Result<(), Status>>,
    request_error: Option<oneshot::Receiver<Status>>,
    cancellation: Cancellation,
}

impl ActiveCall {
    /// Polls the handler without consuming its messages.
    async fn drive(&mut self) -> Infallible {
        if let Some(call) = &mut self.call {
            self.result = Some(call.await);
            self.call = None;
        }
        std::future::pending().await
    }

    /// The next message, or the call's result after the last one.
    async fn next(&mut self) -> Event {
        loop {
            let Some(call) = &mut self.call else {
                // The call has ended, so only buffered messages remain.
                if let Ok(message) = self.responses.try_recv() {
                    return Event::Message(message);
                }
                return Event::End(self.result.take().unwrap_or(Ok(())));
            };
            let request_error = async {
                match &mut self.request_error {
                    Some(request_error) => request_error.await.ok(),
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                Some(message) = self.responses.recv() => return Event::Message(message),
                end = call => {
                    self.call = None;
                    self.result = Some(end);
                }
                request_error = request_error => {
                    self.request_error = None;
                    if let Some(status) = request_error {
                        self.call = None;
                        self.result = Some(Err(status));
                    }
                }
                status = self.cancellation.wait() => {
                    self.call = None;
                    self.result = Some(Err(status));
                }
            }
        }
    }
}
