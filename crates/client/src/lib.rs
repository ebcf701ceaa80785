//! The client library of etcdctl, the proxy and the load generator: endpoints, one connection, typed calls.
//!
//! The client picks an endpoint, and retries calls that are safe to retry. A write with an unknown outcome fails with
//! an error instead.
//!
//! Modules: `endpoint` (URL parsing), `connect` (connectors), `tls` (TLS configuration from files), `connection`
//! (which member to use), `channel` (retries and the auth token), `failover` (which calls follow to another member),
//! `stream` (typed streaming calls), `calls` (etcd's methods), `watch`, `lease` and `observation` (streams that
//! resume), `srv` (DNS discovery), `net` (the TCP connector of all components), `http1` (pooled HTTP/1.1).

mod calls;
pub mod channel;
mod connect;
pub mod connection;
mod endpoint;
mod failover;
pub mod http1;
pub mod lease;
pub mod net;
pub mod observation;
pub mod srv;
mod stream;
#[cfg(feature = "tls")]
pub mod tls;
pub mod watch;

pub use calls::{path, prefix_end};
pub use channel::{Client, FailedAttempt, Observer, Options, RetryPolicy};
#[cfg(feature = "tls")]
pub use connect::TlsConnector;
pub use connect::{ConnectionInfo, Connector, Io, PlainConnector, dial, open};
pub use endpoint::{Endpoint, EndpointError, Target};
pub use http2::BoxFuture;
pub use net::resolve;
pub use stream::{Receiver, Sender};
pub use watch::Watch;
