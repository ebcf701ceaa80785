//! The peer transport, compatible with etcd's rafthttp: streams, pipeline POSTs, snapshots and probes.
//!
//! Sending never blocks. A message is dropped if its queue is full, so one slow peer never delays the others. This
//! crate does not access Raft state, the WAL or the database: it delivers messages to a [`Host`], and treats snapshot
//! images as bytes. It does not set up TLS either: outgoing connections come from a [`Connect`], and the caller passes
//! accepted ones to [`Transport::serve`].

mod codec;

mod body;
mod client;
mod deadlines;
mod direct_write;
mod handler;
mod hooks;
mod notes;
mod parts;
mod peers;
mod pipeline;
mod probe;
mod reader;
mod response;
mod serve;
mod shared;
mod silence;
mod snapshot;
mod status;
mod transport;
mod url;
mod version;
mod writer;

pub use body::{Body, RequestBody};
pub use codec::{
    CodecError, Frame, MessageDecoder, MsgAppDecoder, MsgAppEncoder, decode_message, encode_message,
    put_msgapp_heartbeat, put_stream_message,
};
pub use hooks::{
    BoxFuture, Connect, Host, Io, Level, Log, Metrics, NoLog, NoMetrics, PeerEndpoints, RECEIVE_QUEUE, Refusal,
    StreamVerdict, Value,
};
pub use serve::serve_one_request;
pub use shared::{BIRTH_HEADER, Config, INCARNATION_HEADER, Timing};
pub use snapshot::{ImageReader, ImageWriter, image};
pub use transport::Transport;
pub use url::PeerUrl;
pub use writer::StreamKind;
