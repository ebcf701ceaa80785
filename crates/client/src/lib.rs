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
mod channel;
mod connect;
mod connection;
mod deprecated;
mod endpoint;
mod failover;
pub mod http1;
pub mod internal;
mod lease;
pub mod net;
mod observation;
pub mod srv;
mod stream;
#[cfg(feature = "tls")]
pub mod tls;
mod watch;

pub use crate::deprecated::root::*;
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
