//! The client library of etcdctl, the proxy and the load generator: endpoints, one connection, typed calls.
//!
//! The client picks an endpoint, and retries calls that are safe to retry. A write with an unknown outcome fails with
//! an error instead.
//!
//! Modules: `connection` (which member to use), `channel` (retries and the auth token), `failover` (which calls follow
//! to another member), `stream` (typed streaming calls), `calls` (etcd's methods), `watch`, `lease` and `observation`
//! (streams that resume). The crate `dial` opens the connections.

mod calls;
pub mod channel;
pub mod connection;
mod failover;
pub mod lease;
pub mod observation;
mod stream;
pub mod watch;

pub use calls::{path, prefix_end};
pub use channel::{Client, FailedAttempt, Observer, Options, RetryPolicy};
pub use http2::BoxFuture;
pub use stream::{Receiver, Sender};
pub use watch::Watch;
