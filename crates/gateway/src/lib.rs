//! The HTTP side of the client port: the JSON gateway, the health, version, metrics and debug endpoints, CORS and the
//! host check.
//!
//! [`Http::handle`] maps an [`http::Request`] to an [`http::Response`], whatever the transport. HTTP/1.1 requests
//! arrive through [`serve`], HTTP/2 requests through the gRPC transport. The gateway converts JSON to protobuf bytes
//! and calls the same handlers as the gRPC transport. This crate never accesses the store or decodes a message into
//! Rust types.

mod access;
mod body;
mod endpoints;
mod exchange;
mod gateway;
#[cfg(test)]
mod golden_tests;
mod grpc;
mod health;
mod large_response;
pub mod response;
mod routes;
mod serve;
mod site;
mod starting;
mod stream;
#[cfg(test)]
mod tests;
mod timeout;
mod traits;
mod websocket;
mod workers;

pub use access::Access;
pub use endpoints::{profile, version_json};
pub use grpc::{count_call, grpc_route};
pub use health::health_verdict;
pub use http2::Body;
pub use serve::body;
pub use site::{Http, ListenerKind, Options, Peer, Site};
pub use starting::hold_connection;
pub use traits::{Alarm, BoxFuture, Call, Metadata, Rpc, StatusSource, Versions};
pub use workers::{ListenerConfig, Workers};
