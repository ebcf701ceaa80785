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
mod channel;
mod client;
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
mod response_budget;
mod server;
mod service;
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
pub use client::{CallError, Client, ClientOptions, connect};
pub use config::Config;
pub use encoded::Encoded;
pub use response_budget::{
    DEFAULT_RESPONSE_BUDGET, ParkedMessage, Regenerator, is_response_budget_low, set_response_budget, sweep_responses,
    take_unread_response_peak, unread_response_bytes,
};
pub use server::serve_connection;
pub use service::{BoxFuture, CallEvent, Connection, Context, Metadata, MethodId, Reply, Route, Service};
pub use status::{Code, Status};
