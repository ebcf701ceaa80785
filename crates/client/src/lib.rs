//! The client library under etcdctl, the proxy and the load generator: endpoints, one connection, typed calls.
//!
//! Picks an endpoint, sends, and knows what may be sent again. Never hides an error behind
//! a guess: a write whose fate is unknown is reported, not repeated.
//!
//! Code map: `endpoint` (what a URL means), `connect` (bytes to a server), `tls` (certificates from files), `link` (the
//! connection, replaced when it breaks), `channel` (the retry rules and the token), `stream` (typed streaming calls),
//! `calls` (etcd's methods by name), `watch` (a watch that outlives connections), `srv` (endpoints found by DNS),
//! `net` (the TCP connector of all components), `http1` (pooled HTTP/1.1).

mod calls;
mod channel;
mod connect;
mod endpoint;
pub mod http1;
mod link;
pub mod net;
pub mod srv;
mod stream;
#[cfg(feature = "tls")]
pub mod tls;
mod watch;

pub use calls::{path, prefix_end};
pub use channel::{Client, FailedTry, Observer, Options, Repeat};
#[cfg(feature = "tls")]
pub use connect::TlsConnector;
pub use connect::{Connector, Ends, Io, PlainConnector, dial, open};
pub use endpoint::{Endpoint, EndpointError, Target};
pub use http2::BoxFuture;
pub use net::resolve;
pub use stream::{Receiver, Sender};
pub use watch::Watch;
