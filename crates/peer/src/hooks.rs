//! The traits that the embedding member implements: Raft delivery, connections, other endpoints, logging and metrics.
//!
//! Network tasks call them, so no method may block. Methods that wait return a future.

use std::fmt;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::time::Duration;

use api::MemberId;
use api::pb::raftpb::Message;
use bytes::Bytes;
use http::{Request, Response};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::body::RequestBody;
use crate::snapshot::ImageReader;
use crate::url::PeerUrl;

pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Recommended capacity of each of the host's two receive queues: one for proposals, one for all other messages.
pub const RECEIVE_QUEUE: usize = 4096;

/// Why the host rejected a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("receiving buffer is full")]
    Full,
    #[error("raft: stopped")]
    Stopped,
}

/// How the server at a peer's URL regards this member, according to its response to a stream request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamVerdict {
    /// It accepts this member as part of its cluster.
    Welcome,
    /// It does not know this member, is not the intended peer, is incompatible, or belongs to another cluster.
    Stranger,
    /// It claims that this member was removed.
    Removed,
}

/// The transport's interface to the member. The transport may hold its locks during a call, so an implementation must
/// not call back into it.
pub trait Host: Send + Sync + 'static {
    /// Queues a message for Raft. Must not block.
    ///
    /// # Errors
    /// The queue is full, or Raft has stopped. The message is lost, which Raft tolerates.
    fn process(&self, message: Message) -> Result<(), Refusal>;

    /// Queues a proposal that a follower forwarded. Must not block. Proposals need a separate queue, because they may
    /// have to wait for a leader, and must not delay other messages.
    ///
    /// # Errors
    /// As for [`Host::process`].
    fn propose(&self, message: Message) -> Result<(), Refusal>;

    /// Whether `id` belongs to a removed member. Called for every message, so it must be cheap.
    fn is_removed(&self, id: MemberId) -> bool;

    /// Asked about the sender of each request, unless it has this member's birth or was removed. `true` rejects it.
    fn is_stranger(&self, _id: MemberId, _peer_urls: &str) -> bool {
        false
    }

    /// A message to this peer was lost.
    fn report_unreachable(&self, id: MemberId);

    /// A stream from this peer ended, and a new connection was refused or closed at once: its process has probably
    /// exited. Reported at most once per stream.
    fn report_gone(&self, _id: MemberId) {}

    /// Takes a note from a peer's [`Transport::send_note`](crate::Transport::send_note).
    fn note(&self, _from: MemberId, _note: Bytes) {}

    /// A path check to this peer has passed ([`Transport::check_paths`](crate::Transport::check_paths)).
    fn path_checked(&self, _peer: MemberId, _accepts_notes: bool) {}

    /// Returns a proposal that was certainly never sent, so the host can resend it without duplicating it. Raft
    /// retransmits other lost messages, but not proposals.
    fn unsent(&self, proposal: Message);

    /// Reports whether a snapshot transfer to this peer succeeded.
    fn report_snapshot(&self, id: MemberId, arrived: bool);

    /// Reports the response to a stream request at one of a peer's URLs. Called for every attempt: by default, ten
    /// times per second while a stream is rejected. The host must verify the claim and its source, because the address
    /// may be wrong or the peer mistaken.
    fn received(&self, peer: MemberId, at: &PeerUrl, verdict: StreamVerdict);

    /// Stores the image that follows `message`, a MsgSnap, and returns its size in bytes. The transport then delivers
    /// the message through [`Host::process`].
    fn receive_snapshot<'a>(&'a self, message: &'a Message, image: ImageReader) -> BoxFuture<'a, io::Result<u64>>;
}

/// A bidirectional byte stream.
pub trait Io: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Io for T {}

/// Makes connections to peers.
pub trait Connect: Send + Sync + 'static {
    /// Returns a connection that is ready for HTTP/1.1. For `https` and `unixs`, the TLS handshake must be complete,
    /// with ALPN absent or only `http/1.1`.
    fn connect<'a>(&'a self, url: &'a PeerUrl) -> BoxFuture<'a, io::Result<Box<dyn Io>>>;
}

/// The peer listener's endpoints outside `/raft`, such as `/members`, `/version` and `/leases`.
pub trait PeerEndpoints: Send + Sync + 'static {
    /// Handles a request to one of these endpoints.
    fn answer(&self, request: Request<RequestBody>) -> BoxFuture<'_, Response<Bytes>>;
}

/// The severity of a log message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    Debug,
    Info,
    Warn,
    Error,
}

/// The value of a log field.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    Text(String),
    Number(u64),
    Duration(Duration),
}

impl From<&str> for Value {
    fn from(text: &str) -> Value {
        Value::Text(text.to_owned())
    }
}

impl From<String> for Value {
    fn from(text: String) -> Value {
        Value::Text(text)
    }
}

impl From<MemberId> for Value {
    fn from(id: MemberId) -> Value {
        Value::Text(id.to_string())
    }
}

impl From<u64> for Value {
    fn from(number: u64) -> Value {
        Value::Number(number)
    }
}

impl From<Duration> for Value {
    fn from(duration: Duration) -> Value {
        Value::Duration(duration)
    }
}

impl fmt::Display for Value {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Value::Text(text) => out.write_str(text),
            Value::Number(number) => number.fmt(out),
            Value::Duration(duration) => write!(out, "{duration:?}"),
        }
    }
}

/// The server's log. Messages and field names are etcd's.
pub trait Log: Send + Sync + 'static {
    fn is_on(&self, level: Level) -> bool;
    fn write(&self, level: Level, message: &str, fields: &[(&'static str, Value)]);
}

/// Metrics hooks, documented with the etcd metrics that they feed. Each defaults to a no-op.
#[allow(unused_variables)]
pub trait Metrics: Send + Sync + 'static {
    /// `etcd_network_peer_sent_bytes_total{To}`.
    fn sent_bytes(&self, to: MemberId, bytes: u64) {}
    /// `etcd_network_peer_received_bytes_total{From}`. Link heartbeats are not counted.
    fn received_bytes(&self, from: MemberId, bytes: u64) {}
    /// `etcd_network_peer_sent_failures_total{To}`.
    fn sent_failure(&self, to: MemberId) {}
    /// `etcd_network_peer_received_failures_total{From}`. `from` is a member ID in hex, or the remote address.
    fn received_failure(&self, from: &str) {}
    /// `etcd_network_peer_round_trip_time_seconds{To}`.
    fn round_trip(&self, to: MemberId, time: Duration) {}
    fn probe_failed(&self, to: MemberId, error: &str) {}
    /// The result of an attempt to open a stream: no error if it succeeded.
    fn dialled(&self, to: MemberId, error: Option<&str>) {}
    /// Increments or decrements `etcd_network_active_peers{Local,Remote}`. A decrement also increments
    /// `etcd_network_disconnected_peers_total`.
    fn peer_active(&self, remote: MemberId, active: bool) {}
    /// Increments `etcd_network_snapshot_send_inflights_total{To}`.
    fn snapshot_send_started(&self, to: MemberId) {}
    /// Decrements `etcd_network_snapshot_send_inflights_total{To}`. With a duration, also updates `.._send_success` and
    /// `.._send_total_duration_seconds`; without one, `.._send_failures`.
    fn snapshot_send_ended(&self, to: MemberId, took: Option<Duration>) {}
    /// Increments `etcd_network_snapshot_receive_inflights_total{From}`.
    fn snapshot_receive_started(&self, from: MemberId) {}
    /// Decrements `etcd_network_snapshot_receive_inflights_total{From}`. With a duration, also updates
    /// `.._receive_success` and `.._receive_total_duration_seconds`.
    fn snapshot_receive_ended(&self, from: MemberId, took: Option<Duration>) {}
    /// `etcd_network_snapshot_receive_failures{From}`. `from` is a member ID in hex, or `UNKNOWN_SNAPSHOT_SENDER`.
    fn snapshot_receive_failure(&self, from: &str) {}
}

/// Discards all metrics.
pub struct NoMetrics;

impl Metrics for NoMetrics {}

/// Discards all log messages.
pub struct NoLog;

impl Log for NoLog {
    fn is_on(&self, _: Level) -> bool {
        false
    }

    fn write(&self, _: Level, _: &str, _: &[(&'static str, Value)]) {}
}
