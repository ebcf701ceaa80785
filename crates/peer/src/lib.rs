//! The peer transport, compatible with etcd's rafthttp: streams, pipeline POSTs, snapshots and probes.
//!
//! Sending never blocks. A message is dropped if its queue is full, so one slow peer never delays the others. This
//! crate does not access Raft state, the WAL or the database: it delivers messages to a [`Host`], and treats snapshot
//! images as bytes. It does not set up TLS either: outgoing connections come from a [`Connect`], and the caller passes
//! accepted ones to [`Transport::serve`].

pub mod codec;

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
pub mod serve;
mod shared;
mod silence;
mod snapshot;
mod status;
mod transport;
mod url;
mod version;
mod writer;

pub use body::{Body, RequestBody};
pub use hooks::{
    BoxFuture, Connect, Host, Io, Level, Log, Metrics, NoLog, NoMetrics, PeerEndpoints, RECEIVE_QUEUE, Refusal,
    StreamVerdict, Value,
};
pub use pipeline::PIPELINE_QUEUE;
pub use serve::serve_once;
pub use shared::{Config, ConfigError, INCARNATION_HEADER, Timing};
pub use snapshot::{Image, ImageReader, ImageWriter, SNAPSHOTS_IN_FLIGHT, image};
pub use transport::Transport;
pub use url::{PeerUrl, UrlError};
pub use writer::{STREAM_QUEUE, StreamBody, StreamKind};
