//! HTTP/2 and gRPC for the hot path: a server and a client, each connection one task.
//!
//! Bytes from a socket become a message handed to a [`Service`], whose answer becomes bytes again. Knows nothing of
//! etcd: methods are numbers that the service gives out, messages are [`bytes::Bytes`]. Never opens or accepts a socket
//! (the caller hands over anything that reads and writes), never spawns a task a request (a handler's future is polled
//! inside its connection's task; a handler that computes for long spawns for itself), never retries.
//!
//! Code map: `frame` (the 9-byte header and the payloads), `hpack` (header compression), `flow` (windows), `output`
//! (what waits to be written), `wire` (the protocol state of a connection, without I/O), `server` and `client` (the two
//! roles that drive a `wire` over a socket), `grpc` (message framing, statuses, time-outs), `channel` (messages of a
//! streaming call).

mod body;
pub mod channel;
pub mod client;
mod config;
mod deadlines;
mod driver;
mod encoded;
mod frame;
mod grpc;
mod hpack;
#[cfg(test)]
mod loom_model;
mod output;
mod ready;
pub mod server;
mod service;
mod shelf;
mod status;
mod streams;
mod wire;

/// The primitives that `loom_model` replaces.
mod sync {
    pub(crate) use std::sync::atomic::AtomicBool;

    pub(crate) use parking_lot::Mutex;
}

pub use body::{Body, BoxError, HttpHandler};
pub use channel::{MessageReceiver, MessageSender, SendError};
pub use config::Config;
pub use encoded::{Builder, Encoded};
pub use server::serve_connection;
pub use service::{BoxFuture, CallEvent, Connection, Context, Metadata, MethodId, Reply, Route, Service};
pub use shelf::{
    Again, SHELF_BYTES, Waiting, is_crowded, set_response_budget, shelved_bytes, sweep_responses, take_shelved_peak,
};
pub use status::{Code, Status};
