//! The HTTP handlers under `/raft`: streams, pipeline messages, snapshots and probes.
//!
//! The order of checks, the status codes and the error texts match etcd's, because members distinguish rejections by
//! them, and stop permanently on some. No handler returns 403: etcd takes any 403 to mean that it was removed.

use std::io;
use std::time::{Instant, SystemTime};

use api::MemberId;
use api::pb::raftpb::{Message, MessageType};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};

use crate::body::{Body, RequestBody};
use crate::codec::{
    CodecError, Frame, MessageDecoder, SNAPSHOT_MESSAGE_LIMIT, STREAM_LIMIT, decode_message, message_len,
};
use crate::hooks::{Level, Value};
use crate::probe::{self, PADDING_BYTES};
use crate::shared::{DeliveryError, INCARNATION_HEADER};
use crate::snapshot::ImageReader;
use crate::transport::Transport;
use crate::writer::StreamKind;
use crate::{notes, parts, version};

const UNKNOWN_SENDER: &str = "UNKNOWN_SNAPSHOT_SENDER";

impl Transport {
    /// Handles a request under `/raft`, and returns 404 for other paths. `remote` is the sender's address, for metrics.
    pub async fn handle(&self, request: Request<RequestBody>, remote: &str) -> Response<Body> {
        match request.uri().path() {
            "/raft" => self.handle_pipeline(request, remote).await,
            "/raft/snapshot" => self.handle_snapshot(request, remote).await,
            "/raft/probing" if request.method() == Method::POST => self.handle_path_check(request.into_body()).await,
            "/raft/probing" => text_response(StatusCode::OK, probe::response_body(SystemTime::now())),
            path if path.starts_with(parts::PATH) => self.handle_parts(request).await,
            path if path.starts_with("/raft/stream/") => self.handle_stream(&request),
            _ => error_response(StatusCode::NOT_FOUND, "404 page not found"),
        }
    }

    /// Responds as to a probe, with as much padding as the request has.
    async fn handle_path_check(&self, body: RequestBody) -> Response<Body> {
        let padding = body.read_all(PADDING_BYTES).await.map_or(0, |body| body.len());
        let response = text_response(StatusCode::OK, probe::response_body(SystemTime::now()) + &" ".repeat(padding));
        self.with_election_timeout(response)
    }

    fn with_election_timeout(&self, mut response: Response<Body>) -> Response<Body> {
        let election = notes::header_value(self.shared.config.timing.election);
        response.headers_mut().insert(notes::HEADER, election);
        response
    }

    async fn handle_pipeline(&self, request: Request<RequestBody>, remote: &str) -> Response<Body> {
        if request.method() != Method::POST {
            return method_not_allowed("POST");
        }
        let response = match self.check_compatibility(request.headers()) {
            Ok(()) => self.process_message_post(request, remote).await,
            Err(reason) => error_response(StatusCode::PRECONDITION_FAILED, reason),
        };
        self.with_cluster_id(response)
    }

    async fn process_message_post(&self, request: Request<RequestBody>, remote: &str) -> Response<Body> {
        self.add_remote_from(request.headers());
        let body = match request.into_body().read_all(STREAM_LIMIT as usize).await {
            Ok(body) => body,
            Err(error) => {
                self.warn("failed to read Raft message", &error);
                self.shared.metrics.received_failure(remote);
                return error_response(StatusCode::BAD_REQUEST, "error reading raft message");
            }
        };
        let length = body.len() as u64;
        let message = match decode_message(body) {
            Ok(message) => message,
            Err(error) => {
                self.warn("failed to unmarshal Raft message", &error);
                self.shared.metrics.received_failure(remote);
                return error_response(StatusCode::BAD_REQUEST, "error unmarshalling raft message");
            }
        };
        if !notes::is_note(&message) {
            self.shared.metrics.received_bytes(MemberId(message.from()), length);
        }
        // MsgHup is local to Raft, so on the network it is only an identity probe.
        let is_identity_probe = message.r#type() == MessageType::MsgHup;
        let Err(undelivered) = self.shared.deliver(message) else {
            let mut response = empty_response(StatusCode::NO_CONTENT);
            if is_identity_probe {
                response
                    .headers_mut()
                    .insert(INCARNATION_HEADER, HeaderValue::from(self.shared.config.life));
            }
            return response;
        };
        if let DeliveryError::Refused(reason) = &undelivered {
            self.warn("failed to process Raft message", reason);
        }
        // etcd aborts the connection here. Close it too, but after the response.
        let mut response = error_response(StatusCode::INTERNAL_SERVER_ERROR, "error processing raft message");
        response.headers_mut().insert("connection", HeaderValue::from_static("close"));
        response
    }

    async fn handle_snapshot(&self, request: Request<RequestBody>, remote: &str) -> Response<Body> {
        let metrics = &self.shared.metrics;
        if request.method() != Method::POST {
            metrics.snapshot_receive_failure(UNKNOWN_SENDER);
            return method_not_allowed("POST");
        }
        let response = match self.check_compatibility(request.headers()) {
            Ok(()) => self.process_snapshot_post(request, remote).await,
            Err(reason) => {
                metrics.snapshot_receive_failure(UNKNOWN_SENDER);
                error_response(StatusCode::PRECONDITION_FAILED, reason)
            }
        };
        self.with_cluster_id(response)
    }

    async fn handle_parts(&self, request: Request<RequestBody>) -> Response<Body> {
        if request.method() != Method::POST {
            return method_not_allowed("POST");
        }
        if let Err(reason) = self.check_compatibility(request.headers()) {
            return self.with_cluster_id(error_response(StatusCode::PRECONDITION_FAILED, reason));
        }
        if request.uri().path() == parts::PROGRESS_PATH {
            return self.with_cluster_id(text_response(StatusCode::OK, self.transfers.received_bytes().to_string()));
        }
        self.add_remote_from(request.headers());
        self.with_cluster_id(self.process_parts_post(request).await)
    }

    async fn process_snapshot_post(&self, request: Request<RequestBody>, remote: &str) -> Response<Body> {
        self.add_remote_from(request.headers());
        let metrics = &self.shared.metrics;
        let (message, image) = match read_snapshot_message(request.into_body()).await {
            Ok(head) => head,
            Err(error) => {
                self.warn("failed to decode Raft message", &error);
                metrics.received_failure(remote);
                metrics.snapshot_receive_failure("0");
                return error_response(StatusCode::BAD_REQUEST, &format!("failed to decode raft message ({error})"));
            }
        };
        let from = MemberId(message.from());
        metrics.received_bytes(from, message_len(&message) as u64);
        if message.r#type() != MessageType::MsgSnap {
            let fields = [
                ("remote-snapshot-sender-id", from.into()),
                ("message-type", Value::from(message.r#type().as_str_name())),
            ];
            self.shared.log(Level::Warn, "unexpected Raft message type", &fields);
            metrics.snapshot_receive_failure(&from.to_string());
            return error_response(StatusCode::BAD_REQUEST, "wrong raft message type");
        }
        // Reject the sender before its image can fill the disk.
        if let Err(undelivered) = self.shared.check_message(&message) {
            metrics.snapshot_receive_failure(&from.to_string());
            return error_response(StatusCode::INTERNAL_SERVER_ERROR, &delivery_failed(&undelivered));
        }
        self.transfers.abandon(message.term());
        match self.receive_snapshot(message, image).await {
            Ok(()) => empty_response(StatusCode::NO_CONTENT),
            Err(reason) => error_response(StatusCode::INTERNAL_SERVER_ERROR, &reason),
        }
    }

    /// Stores the image, and then delivers the message. The error is the text for the sender.
    pub(crate) async fn receive_snapshot(&self, message: Message, image: ImageReader) -> Result<(), String> {
        let (metrics, from, started) = (&self.shared.metrics, MemberId(message.from()), Instant::now());
        metrics.snapshot_receive_started(from);
        let received = self.save_and_deliver(message, image).await;
        metrics.snapshot_receive_ended(from, received.is_ok().then(|| started.elapsed()));
        received.inspect_err(|_| metrics.snapshot_receive_failure(&from.to_string()))
    }

    async fn save_and_deliver(&self, message: Message, image: ImageReader) -> Result<(), String> {
        let from = MemberId(message.from());
        let metadata = message.snapshot.as_ref().and_then(|snapshot| snapshot.metadata.as_ref());
        let fields = [
            ("remote-snapshot-sender-id", Value::from(from)),
            ("incoming-snapshot-index", metadata.map_or(0, |metadata| metadata.index()).into()),
        ];
        self.shared.log(Level::Info, "receiving database snapshot", &fields);
        let is_whole = image.size_if_in_parts().is_none();
        let saved = self.shared.host.receive_snapshot(&message, image).await;
        let size = saved.map_err(|error| {
            self.warn("failed to save incoming database snapshot", &error);
            format!("failed to save KV snapshot ({error})")
        })?;
        if is_whole {
            self.shared.metrics.received_bytes(from, size);
        }
        let [sender, index] = fields;
        let fields = [sender, index, ("incoming-snapshot-size-bytes", size.into())];
        self.shared.log(Level::Info, "received and saved database snapshot", &fields);
        self.shared.deliver(message).map_err(|undelivered| {
            self.warn("failed to process Raft message", &undelivered);
            delivery_failed(&undelivered)
        })
    }

    fn handle_stream(&self, request: &Request<RequestBody>) -> Response<Body> {
        if request.method() != Method::GET {
            return method_not_allowed("GET");
        }
        let mut response = match self.open_stream(request) {
            Ok(response) => response,
            Err((status, reason)) => error_response(status, reason),
        };
        let version = self.shared.headers["x-server-version"].clone();
        response.headers_mut().insert("x-server-version", version);
        self.with_cluster_id(response)
    }

    fn open_stream(&self, request: &Request<RequestBody>) -> Result<Response<Body>, (StatusCode, &'static str)> {
        let headers = request.headers();
        self.check_compatibility(headers)
            .map_err(|reason| (StatusCode::PRECONDITION_FAILED, reason))?;
        let path = request.uri().path().strip_prefix("/raft/stream/").unwrap_or_default();
        let (kind, from) = match path.split_once('/') {
            Some(("msgapp", from)) if !from.contains('/') => (StreamKind::MsgApp, from),
            Some(("message", from)) if !from.contains('/') => (StreamKind::Message, from),
            _ => return Err((StatusCode::NOT_FOUND, "invalid path")),
        };
        let from = parse_id(from).ok_or((StatusCode::NOT_FOUND, "invalid from"))?;
        let fields = [("remote-peer-id-from", Value::from(from))];
        if self.shared.host.is_removed(from) {
            let message = "rejected stream from remote peer because it was removed";
            self.shared.warn_rate_limited(message, &fields);
            return Err((StatusCode::GONE, "removed member"));
        }
        if !self.is_peer(from) {
            // The sender may be a new member whose addition this member has not applied yet.
            self.add_remote_as(from, headers);
            self.shared.warn_rate_limited("failed to find remote peer in cluster", &fields);
            return Err((StatusCode::NOT_FOUND, "error sender not found"));
        }
        let to = headers.get("x-raft-to").map_or(&b""[..], HeaderValue::as_bytes);
        if to != self.shared.id().to_string().as_bytes() {
            self.shared.warn_rate_limited("ignored streaming request; ID mismatch", &fields);
            return Err((StatusCode::PRECONDITION_FAILED, "to field mismatch"));
        }
        let accepts_notes = headers.contains_key(notes::HEADER);
        match self.attach(from, kind, request.extensions().get().cloned(), accepts_notes) {
            Some(stream) if accepts_notes => {
                Ok(self.with_election_timeout(Response::new(Body::Stream(Box::new(stream)))))
            }
            Some(stream) => Ok(Response::new(Body::Stream(Box::new(stream)))),
            // The peer was removed since the check above.
            None => Err((StatusCode::NOT_FOUND, "error sender not found")),
        }
    }

    /// Checks the sender's version, then its cluster ID, like etcd's `checkClusterCompatibilityFromHeader`.
    fn check_compatibility(&self, headers: &HeaderMap) -> Result<(), &'static str> {
        let shared = &self.shared;
        let server = version::from_header(headers.get("x-server-version"));
        let minimum = version::from_header(headers.get("x-min-cluster-version"));
        let name = headers.get("x-server-from").and_then(|name| name.to_str().ok()).unwrap_or_default();
        let compatible = server.zip(minimum).is_some_and(|(server, minimum)| {
            version::compatible(server, minimum, shared.version, shared.min_cluster_version)
        });
        if !compatible {
            let fields = [("remote-peer-server-name", Value::from(name))];
            shared.warn_rate_limited("failed version compatibility check", &fields);
            return Err("incompatible version");
        }
        let births = headers.get(crate::BIRTH_HEADER).zip(shared.headers.get(crate::BIRTH_HEADER));
        let from = parse_id(name);
        // A member that a force has left out must learn that it was removed.
        let is_exempt =
            births.is_some_and(|(theirs, own)| theirs == own) || from.is_some_and(|from| shared.host.is_removed(from));
        let is_stranger = !is_exempt && from.is_some_and(|from| shared.host.is_stranger(from, peer_urls(headers)));
        let cluster = headers.get("x-etcd-cluster-id").map_or(&b""[..], HeaderValue::as_bytes);
        if cluster != shared.config.cluster.to_string().as_bytes() {
            let fields = [
                ("remote-peer-server-name", Value::from(name)),
                ("remote-peer-cluster-id", String::from_utf8_lossy(cluster).into_owned().into()),
            ];
            shared.warn_rate_limited("request cluster ID mismatch", &fields);
            return Err("cluster ID mismatch");
        }
        if is_stranger || (births.is_some() && !is_exempt) {
            let fields = [("remote-peer-server-name", Value::from(name))];
            shared.warn_rate_limited("rejected a member of another cluster that has the same ID", &fields);
            return Err("cluster ID mismatch");
        }
        Ok(())
    }

    fn add_remote_from(&self, headers: &HeaderMap) {
        let from = headers.get("x-server-from").and_then(|from| parse_id(from.to_str().ok()?));
        if let Some(from) = from {
            self.add_remote_as(from, headers);
        }
    }

    fn add_remote_as(&self, from: MemberId, headers: &HeaderMap) {
        let urls = peer_urls(headers);
        if urls.is_empty() || self.is_peer(from) {
            return;
        }
        let urls: Vec<String> = urls.split(',').map(str::to_owned).collect();
        if let Err(error) = self.add_remote(from, &urls) {
            self.warn("a request carries invalid peer URLs", &error);
        }
    }

    fn with_cluster_id(&self, mut response: Response<Body>) -> Response<Body> {
        let cluster = self.shared.headers["x-etcd-cluster-id"].clone();
        response.headers_mut().insert("x-etcd-cluster-id", cluster);
        response
    }

    fn warn(&self, message: &str, error: &dyn std::error::Error) {
        self.shared.log(Level::Warn, message, &[("error", error.to_string().into())]);
    }
}

/// A failure to read the MsgSnap that precedes an image.
#[derive(Debug, thiserror::Error)]
enum SnapshotMessageError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Codec(#[from] CodecError),
}

async fn read_snapshot_message(mut body: RequestBody) -> Result<(Message, ImageReader), SnapshotMessageError> {
    let mut decoder = MessageDecoder::with_limit(SNAPSHOT_MESSAGE_LIMIT);
    loop {
        match decoder.frame()? {
            Some(Frame::Message(message)) => return Ok((message, ImageReader::new(decoder.into_rest(), body))),
            Some(Frame::LinkHeartbeat) => {
                // The caller rejects this, like any message that is not a MsgSnap.
                return Ok((Message::default(), ImageReader::new(Bytes::new(), body)));
            }
            None => {}
        }
        match body.chunk().await {
            Some(chunk) => decoder.push(&chunk?),
            None => return Err(CodecError::CutOff(decoder.unread()).into()),
        }
    }
}

/// Parses a member ID in lower- or upper-case hex.
fn peer_urls(headers: &HeaderMap) -> &str {
    headers.get("x-peerurls").and_then(|urls| urls.to_str().ok()).unwrap_or_default()
}

fn parse_id(text: &str) -> Option<MemberId> {
    let digits = text.bytes().all(|byte| byte.is_ascii_hexdigit());
    u64::from_str_radix(text, 16).ok().filter(|_| digits).map(MemberId)
}

pub(crate) fn text_response(status: StatusCode, body: impl Into<Bytes>) -> Response<Body> {
    let mut response = Response::new(Body::full(body));
    *response.status_mut() = status;
    let content_type = HeaderValue::from_static("text/plain; charset=utf-8");
    response.headers_mut().insert("content-type", content_type);
    response
}

/// Like Go's `http.Error`: a plain text body that ends in a newline.
pub(crate) fn error_response(status: StatusCode, reason: &str) -> Response<Body> {
    let mut response = text_response(status, format!("{reason}\n"));
    let nosniff = HeaderValue::from_static("nosniff");
    response.headers_mut().insert("x-content-type-options", nosniff);
    response
}

fn method_not_allowed(allowed: &'static str) -> Response<Body> {
    let mut response = error_response(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    response.headers_mut().insert("allow", HeaderValue::from_static(allowed));
    response
}

fn delivery_failed(error: &DeliveryError) -> String {
    format!("failed to process raft message ({error})")
}

pub(crate) fn empty_response(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(Body::Full(None));
    *response.status_mut() = status;
    response
}
