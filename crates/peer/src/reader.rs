//! The receiving side of a stream: sends a GET to the peer, decodes the response body, and redials when it ends.
//!
//! A stream that has gone silent is replaced early. The old one is still read until it ends, so on a link that is only
//! slow, the replacement loses no message.

use std::io;
use std::sync::{Arc, Weak};

use api::MemberId;
use api::pb::raftpb::{Message, MessageType};
use bytes::{Bytes, BytesMut};
use http::{HeaderValue, StatusCode};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use crate::client;
use crate::codec::{CodecError, Frame, MessageDecoder, MsgAppDecoder, message_len};
use crate::deadlines::Deadlines;
use crate::hooks::{Io, Level, Refusal, StreamVerdict, Value};
use crate::notes;
use crate::response::StreamResponse;
use crate::shared::{DeliveryError, Shared};
use crate::silence::{FalseAlarms, OpenStream};
use crate::status::Status;
use crate::url::{PeerUrl, UrlPicker};
use crate::version;
use crate::writer::{StreamKind, StreamWriter};

/// Maximum size in bytes of a 412 response body.
const REASON_LIMIT: usize = 64 * 1024;

/// The reader yields after this many messages, so that the task that drains the bounded receive queue can run.
const MESSAGES_PER_YIELD: usize = 256;

type Response = StreamResponse<Deadlines<Box<dyn Io>>>;

pub(crate) struct Reader {
    pub shared: Arc<Shared>,
    pub peer: MemberId,
    pub kind: StreamKind,
    pub urls: Arc<UrlPicker>,
    pub status: Arc<Status>,
    /// The stream that the peer opens to this member.
    pub inbound: Arc<StreamWriter>,
    /// Upgraded for as long as a stream is open, if the peer accepts notes.
    pub note_streams: Weak<()>,
    /// Signals that a silent stream was replaced.
    pub replaced: watch::Sender<()>,
    pub false_alarms: FalseAlarms,
}

/// Why a stream could not be opened.
#[derive(Debug, thiserror::Error)]
enum DialError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("unsupported stream type")]
    Unsupported,
    #[error("the member has been permanently removed from the cluster")]
    Removed,
    #[error("peer {peer} failed to find local node {local}")]
    NotFound { peer: MemberId, local: MemberId },
    #[error("{0}")]
    Precondition(String),
    #[error("unhandled http status {0}")]
    Status(u16),
}

impl DialError {
    /// Whether nothing listens at the address. A TCP proxy shows that by closing the connection that it accepted.
    fn is_connection_refused(&self) -> bool {
        use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionRefused, ConnectionReset, UnexpectedEof};
        let DialError::Io(error) = self else { return false };
        matches!(
            error.kind(),
            ConnectionRefused | ConnectionReset | ConnectionAborted | BrokenPipe | UnexpectedEof
        )
    }

    /// The peer's view of this member, if the response reveals it.
    fn verdict(&self) -> Option<StreamVerdict> {
        match self {
            DialError::Removed => Some(StreamVerdict::Removed),
            DialError::NotFound { .. } | DialError::Precondition(_) => Some(StreamVerdict::Stranger),
            DialError::Io(_) | DialError::Unsupported | DialError::Status(_) => None,
        }
    }
}

/// How an open stream ended.
#[derive(Debug, thiserror::Error)]
enum StreamEnd {
    #[error("EOF")]
    Eof,
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Codec(#[from] CodecError),
}

impl Reader {
    /// Reads until the task is dropped.
    pub(crate) async fn run(self) {
        let (reader, mut tasks) = (Arc::new(self), JoinSet::new());
        let (mut had_stream, mut current) = (false, None::<Arc<OpenStream>>);
        loop {
            while tasks.try_join_next().is_some() {}
            let next_dial = Instant::now() + reader.shared.config.timing.redial;
            let url = reader.urls.pick();
            let result = reader.dial(&url).await;
            let is_refused = result.as_ref().is_err_and(DialError::is_connection_refused);
            had_stream = result.is_ok() || had_stream && is_refused;
            current.take_if(|stream| stream.has_ended());
            match result {
                Ok(response) => {
                    let stream = Arc::new(OpenStream::new(response.election));
                    if let Some(silent) = current.replace(stream.clone()) {
                        silent.mark_replaced();
                        reader.replaced.send_replace(());
                    }
                    tasks.spawn(reader.clone().stream(response, stream));
                }
                Err(error) => reader.dial_failed(&url, &error, current.is_some()),
            }
            if let Some(stream) = &current {
                stream.failed(&reader.false_alarms).await;
                had_stream = true;
                sleep_until(next_dial).await;
                continue;
            }
            // A proxy that restarts refuses connections too. Only a peer that has exited also closes those that it opened.
            if had_stream && is_refused && timeout_at(next_dial, reader.inbound.closed()).await.is_ok() {
                had_stream = false;
                reader.shared.host.report_gone(reader.peer);
            }
            sleep_until(next_dial).await;
        }
    }

    /// While a silent stream is open, the peer stays active: the stream may recover.
    fn dial_failed(&self, url: &PeerUrl, error: &DialError, has_stream: bool) {
        self.urls.mark_failed(url);
        if !matches!(error, DialError::Unsupported) && !has_stream {
            let reason = error.to_string();
            self.shared.metrics.dialled(self.peer, Some(&reason));
            self.status.deactivate(self.kind.log_name(), "dial", &reason);
        }
    }

    async fn dial(&self, url: &PeerUrl) -> Result<Response, DialError> {
        let timing = &self.shared.config.timing;
        let io = client::dial(&self.shared, url, Some(timing.silence)).await?;
        let path = format!("/raft/stream/{}/{}", self.kind.path_name(), self.shared.id());
        let mut headers = self.shared.headers.clone();
        headers.insert("host", client::host(url));
        headers.insert(
            "x-raft-to",
            HeaderValue::from_str(&self.peer.to_string()).map_err(io::Error::other)?,
        );
        headers.insert(notes::HEADER, notes::header_value(timing.election));
        let response = timeout(timing.dial, StreamResponse::get(io, &path, &headers)).await;
        let mut response = response.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
        let checked = self.check(&mut response).await;
        if let Some(verdict) = checked.as_ref().map_or_else(DialError::verdict, |()| Some(StreamVerdict::Welcome)) {
            self.shared.host.received(self.peer, url, verdict);
        }
        checked.map(|()| response)
    }

    /// Checks the version header and the status of the response.
    async fn check(&self, response: &mut Response) -> Result<(), DialError> {
        let remote_version = version::from_header(response.server_version.as_ref());
        let own = self.shared.version;
        if remote_version.is_none_or(|remote| !version::streams_supported(remote, own)) {
            return Err(DialError::Unsupported);
        }
        match response.status {
            StatusCode::OK => Ok(()),
            StatusCode::GONE => Err(DialError::Removed),
            StatusCode::NOT_FOUND => Err(DialError::NotFound {
                peer: self.peer,
                local: self.shared.id(),
            }),
            StatusCode::PRECONDITION_FAILED => {
                let body = timeout(self.shared.config.timing.dial, response.read_all(REASON_LIMIT)).await;
                let body = body.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
                Err(DialError::Precondition(precondition_error(&self.shared, self.peer, &body)))
            }
            other => Err(DialError::Status(other.as_u16())),
        }
    }

    async fn stream(self: Arc<Reader>, body: Response, stream: Arc<OpenStream>) {
        let _accepts_notes = self.note_streams.upgrade().filter(|_| body.election.is_some());
        self.shared.metrics.dialled(self.peer, None);
        self.status.activate();
        let fields = [
            ("stream-reader-type", Value::from(self.kind.log_name())),
            ("remote-peer-id", self.peer.into()),
        ];
        let established = "established TCP streaming connection with remote peer";
        self.shared.log(Level::Info, established, &fields);
        let end = match self.decode(body, &stream).await {
            Ok(()) => StreamEnd::Eof,
            Err(end) => end,
        };
        stream.end();
        let [kind, peer] = fields;
        let fields = [kind, peer, ("error", Value::from(end.to_string()))];
        self.shared
            .log(Level::Warn, "lost TCP streaming connection with remote peer", &fields);
        if !matches!(end, StreamEnd::Eof) && !stream.is_replaced() {
            self.status.deactivate(self.kind.log_name(), "read", &end.to_string());
        }
    }

    async fn decode(&self, mut body: Response, stream: &OpenStream) -> Result<(), StreamEnd> {
        let mut decoder = match self.kind {
            StreamKind::MsgApp => Decoder::MsgApp(MsgAppDecoder::new(self.peer.0, self.shared.id().0)),
            StreamKind::Message => Decoder::Message(MessageDecoder::default()),
        };
        let mut delivered = 0usize;
        while let Some(bytes) = body.next().await? {
            stream.received_bytes(&self.false_alarms);
            decoder.push(bytes);
            while let Some(frame) = decoder.frame()? {
                let Frame::Message(message) = frame else { continue };
                if notes::is_note(&message) {
                    stream.received_note();
                }
                self.deliver(message);
                delivered += 1;
                if delivered.is_multiple_of(MESSAGES_PER_YIELD) {
                    tokio::task::yield_now().await;
                }
            }
        }
        match decoder.unread() {
            0 => Ok(()),
            unread => Err(CodecError::CutOff(unread).into()),
        }
    }

    fn deliver(&self, message: Message) {
        let from = MemberId(message.from());
        let kind = message.r#type();
        if !notes::is_note(&message) {
            self.shared.metrics.received_bytes(from, message_len(&message) as u64);
        }
        match self.shared.deliver(message) {
            Ok(()) => {}
            Err(DeliveryError::Refused(Refusal::Full)) => {
                self.shared.metrics.received_failure(&from.to_string());
                let fields = [("message-type", Value::from(kind.as_str_name())), ("from", from.into())];
                let dropped = "dropped internal Raft message since receiving buffer is full (overloaded network)";
                self.shared.log(Level::Warn, dropped, &fields);
            }
            Err(error) => {
                let fields = [("error", Value::from(error.to_string()))];
                self.shared.log(Level::Warn, "failed to process Raft message", &fields);
            }
        }
    }
}

/// Returns the error text for a 412 response. Only the body distinguishes the causes.
pub(crate) fn precondition_error(shared: &Shared, peer: MemberId, body: &[u8]) -> String {
    let text = String::from_utf8_lossy(body);
    let text = text.strip_suffix('\n').unwrap_or(&text);
    let fields = [("remote-peer-id", Value::from(peer)), ("error", Value::from(text))];
    match text {
        "incompatible version" => {
            let message = "request sent was ignored by remote peer due to server version incompatibility";
            shared.warn_rate_limited(message, &fields);
            text.to_owned()
        }
        "cluster ID mismatch" => {
            let message = "request sent was ignored by remote peer due to cluster ID mismatch";
            shared.warn_rate_limited(message, &fields);
            text.to_owned()
        }
        _ => format!("unhandled error {text:?} when precondition failed"),
    }
}

/// Copies small payloads out of the read buffer. An entry stays in the Raft log, where it would otherwise pin a buffer
/// that holds mostly heartbeats and responses.
fn unshare_entries(mut frame: Frame) -> Frame {
    const MAX_COPIED_BYTES: usize = 16 << 10;
    if let Frame::Message(message) = &mut frame
        && matches!(message.r#type(), MessageType::MsgProp | MessageType::MsgApp)
    {
        let payloads = message.entries.iter_mut().filter_map(|entry| entry.data.as_mut());
        for data in payloads.filter(|data| data.len() <= MAX_COPIED_BYTES) {
            *data = Bytes::copy_from_slice(data);
        }
    }
    frame
}

enum Decoder {
    MsgApp(MsgAppDecoder),
    Message(MessageDecoder),
}

impl Decoder {
    fn push(&mut self, bytes: BytesMut) {
        match self {
            Decoder::MsgApp(decoder) => decoder.push_owned(bytes),
            Decoder::Message(decoder) => decoder.push_owned(bytes),
        }
    }

    fn frame(&mut self) -> Result<Option<Frame>, CodecError> {
        match self {
            Decoder::MsgApp(decoder) => decoder.frame(),
            Decoder::Message(decoder) => Ok(decoder.frame()?.map(unshare_entries)),
        }
    }

    fn unread(&self) -> usize {
        match self {
            Decoder::MsgApp(decoder) => decoder.unread(),
            Decoder::Message(decoder) => decoder.unread(),
        }
    }
}
