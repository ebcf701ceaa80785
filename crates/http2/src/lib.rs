//! An HTTP/2 and gRPC server and client, with one task per connection.
//!
//! The server decodes requests, passes them to a [`Service`], and encodes its responses. The crate does not depend on
//! etcd's types: the service assigns method IDs, and messages are [`bytes::Bytes`]. The caller supplies the connected
//! socket and handles retries. Handler futures are polled in the connection's task, so a handler must offload long
//! computations itself.
//!
//! Modules:
//!
//! - `frame`, `hpack`, `grpc`: frame encoding, header compression, and gRPC framing, statuses and timeouts.
//! - `wire`: the protocol state of a connection, including flow control, without I/O.
//! - `driver`, `output`: the I/O loop and its write queue.
//! - `server`, `client`: the two roles that the driver runs.
//! - `channel`: the message queues of a streaming call.
//! - `response_budget`: the process-wide memory budget for unread responses.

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
