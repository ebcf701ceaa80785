//! Gateway calls over a WebSocket: the client's messages form the request body, and each response line is one message.
//!
//! This follows grpc-websocket-proxy, which etcd puts in front of its gateway: every gateway path accepts an upgrade,
//! the call is a POST, and a token comes in a subprotocol or a cookie, because browsers cannot set other headers.
//! Unlike there, a call with a single request starts as soon as that message arrives, and a close frame marks the end.

use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::digest;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{SinkExt as _, StreamExt as _};
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Method, Request, Response, StatusCode, Version};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use telemetry::log::{self, error_field};
use tokio::io::AsyncWriteExt as _;
use tokio::sync::watch;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::error::ProtocolError;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{CloseCode, Data, OpCode};
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message, Utf8Bytes};

use super::body::{self, ChunkSender};
use super::serve::UpgradeSlot;
use super::{Body, Http, Peer, gateway, response};

/// Kept small, because every idle session holds one.
const READ_BUFFER_BYTES: usize = 4 << 10;
/// How long to wait for the client's reply to a close frame.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Appended to the client's key to compute `Sec-WebSocket-Accept` (RFC 6455, 1.3).
const KEY_SUFFIX: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
/// The subprotocol that carries a token.
const BEARER: &str = "Bearer";

type Socket = WebSocketStream<TokioIo<Upgraded>>;

/// Whether the comma-separated header `name` contains `token`, ignoring case.
fn header_contains(headers: &HeaderMap, name: &HeaderName, token: &str) -> bool {
    let values = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
    values
        .flat_map(|value| value.split(','))
        .any(|item| item.trim().eq_ignore_ascii_case(token))
}

pub(super) fn is_upgrade_request(request: &Request<Body>) -> bool {
    let headers = request.headers();
    header_contains(headers, &header::CONNECTION, "upgrade") && header_contains(headers, &header::UPGRADE, "websocket")
}

/// Responds to the opening handshake. The call starts after the upgrade.
pub(super) fn accept(http: &Arc<Http>, peer: &Peer, path: &str, mut request: Request<Body>) -> Response<Body> {
    if request.method() != Method::GET {
        return handshake_error(StatusCode::METHOD_NOT_ALLOWED);
    }
    let headers = request.headers();
    let key = headers.get(header::SEC_WEBSOCKET_KEY).filter(|key| is_valid_key(key));
    let is_supported =
        header_contains(headers, &header::SEC_WEBSOCKET_VERSION, "13") && request.version() == Version::HTTP_11;
    let (Some(key), true) = (key, is_supported) else {
        return handshake_error(StatusCode::BAD_REQUEST);
    };
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let response_headers = response.headers_mut();
    response_headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
    response_headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    response_headers.insert(header::SEC_WEBSOCKET_ACCEPT, accept_key(key));
    let protocol = headers.get(header::SEC_WEBSOCKET_PROTOCOL);
    if protocol.is_some_and(|protocol| protocol.as_bytes().starts_with(BEARER.as_bytes())) {
        response_headers.insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(BEARER));
    }
    let session = Session {
        http: http.clone(),
        peer: peer.clone(),
        path: path.to_owned(),
        token: token(headers),
    };
    let Some(upgrade_slot) = request.extensions_mut().remove::<UpgradeSlot>() else {
        return handshake_error(StatusCode::INTERNAL_SERVER_ERROR);
    };
    let upgrade = hyper::upgrade::on(request);
    upgrade_slot.set(|stop| async move {
        match upgrade.await {
            Ok(connection) => session.run(connection, stop).await,
            Err(error) => log::debug("WebSocket upgrade failed", &[error_field(&error)]),
        }
    });
    response
}

fn handshake_error(status: StatusCode) -> Response<Body> {
    let mut response = response::error(status, status.canonical_reason().unwrap_or_default());
    response
        .headers_mut()
        .insert(header::SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
    response
}

fn is_valid_key(key: &HeaderValue) -> bool {
    STANDARD.decode(key).is_ok_and(|key| key.len() == 16)
}

fn accept_key(key: &HeaderValue) -> HeaderValue {
    let text = [key.as_bytes(), KEY_SUFFIX.as_bytes()].concat();
    let hash = digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, &text);
    HeaderValue::from_str(&STANDARD.encode(hash)).expect("base64 fits into a header")
}

/// A session's `Authorization` header, from the cookie `token` or else from the subprotocols `Bearer, TOKEN`.
fn token(headers: &HeaderMap) -> Option<HeaderValue> {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
    let cookies = headers.get_all(header::COOKIE).iter().filter_map(|value| value.to_str().ok());
    let mut cookies = cookies
        .flat_map(|value| value.split(';'))
        .filter_map(|pair| pair.trim().split_once('='));
    let token = match cookies.find(|(name, _)| *name == "token") {
        Some((_, token)) => format!("{BEARER} {}", token.trim_matches('"')),
        None => match text(header::SEC_WEBSOCKET_PROTOCOL)?.split_once("Bearer,") {
            Some((_, token)) => format!("{BEARER} {}", token.trim_matches(' ')),
            // Other subprotocols yield an empty `Authorization` header.
            None => String::new(),
        },
    };
    HeaderValue::from_str(&token).ok()
}

/// A call over a WebSocket.
struct Session {
    http: Arc<Http>,
    peer: Peer,
    path: String,
    token: Option<HeaderValue>,
}

impl Session {
    async fn run(self, connection: Upgraded, stop: watch::Receiver<bool>) {
        let max_bytes = gateway::max_json_bytes(self.http.options.max_message_bytes);
        let config = WebSocketConfig::default()
            .read_buffer_size(READ_BUFFER_BYTES)
            .write_buffer_size(0)
            .max_message_size(Some(max_bytes))
            .max_frame_size(Some(max_bytes));
        let socket = Socket::from_raw_socket(TokioIo::new(connection), Role::Server, Some(config)).await;
        let (mut to_client, mut from_client) = socket.split();
        let (values, body) = body::channel(1);
        let mut request = Request::new(body);
        *request.method_mut() = Method::POST;
        if let Some(token) = self.token {
            request.headers_mut().insert(header::AUTHORIZATION, token);
        }
        let is_client_streaming = gateway::is_client_streaming(&self.path);
        let responding = async {
            let response = gateway::call(&self.http, &self.peer, &self.path, request).await;
            send_response(response, &mut to_client).await
        };
        let end = tokio::select! {
            end = read_requests(&mut from_client, values, is_client_streaming, stop.clone()) => end,
            end = responding => end,
        };
        // Clients reconnect after "going away", but not after a normal close.
        let end = end.map(|code| if *stop.borrow() { CloseCode::Away } else { code });
        let mut socket = to_client.reunite(from_client).expect("the halves of one socket");
        if let Some(code) = end {
            let frame = CloseFrame {
                code,
                reason: Utf8Bytes::default(),
            };
            let closing = async {
                socket.close(Some(frame)).await?;
                while socket.next().await.transpose()?.is_some() {}
                Ok::<_, Error>(())
            };
            let _ = tokio::time::timeout(CLOSE_TIMEOUT, closing).await;
        }
        let _ = socket.get_mut().shutdown().await;
    }
}

/// Forwards the client's messages to the request body. Returns the close code to send, or `None` after a disconnect.
async fn read_requests(
    from_client: &mut SplitStream<Socket>,
    values: ChunkSender,
    is_client_streaming: bool,
    mut stop: watch::Receiver<bool>,
) -> Option<CloseCode> {
    let mut values = Some(values);
    loop {
        let message = tokio::select! {
            message = from_client.next() => message?,
            // Shutdown does not wait for a call whose request has not arrived.
            _ = stop.wait_for(|stop| *stop), if !is_client_streaming && values.is_some() => return Some(CloseCode::Away),
        };
        let value = match message {
            Ok(Message::Text(text)) => Bytes::from(text),
            Ok(Message::Binary(value)) => value,
            Ok(_) => continue,
            Err(Error::Capacity(_)) => return Some(CloseCode::Size),
            Err(Error::Utf8(_)) => return Some(CloseCode::Invalid),
            Err(Error::Protocol(error)) if error != ProtocolError::ResetWithoutClosingHandshake => {
                return Some(CloseCode::Protocol);
            }
            Err(_) => return None,
        };
        // Messages are discarded once the call accepts no more.
        let Some(to_call) = values.take() else { continue };
        let is_sent =
            to_call.send(Ok(value)).await.is_ok() && to_call.send(Ok(Bytes::from_static(b"\n"))).await.is_ok();
        values = (is_sent && is_client_streaming).then_some(to_call);
    }
}

/// Sends each response line as a message. Each is one frame, because minimal clients do not reassemble fragments.
async fn send_response(response: Response<Body>, to_client: &mut SplitSink<Socket, Message>) -> Option<CloseCode> {
    let mut body = response.into_body();
    let mut text = Vec::new();
    while let Some(chunk) = body.chunk().await {
        let Ok(chunk) = chunk else { return Some(CloseCode::Error) };
        let line = chunk.strip_suffix(b"\n");
        let is_last = line.is_some() || http_body::Body::is_end_stream(&body);
        text.extend_from_slice(line.unwrap_or(&chunk));
        if is_last {
            let frame = Frame::message(std::mem::take(&mut text), OpCode::Data(Data::Text), true);
            to_client.send(Message::Frame(frame)).await.ok()?;
        }
    }
    Some(CloseCode::Normal)
}
