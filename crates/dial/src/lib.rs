//! Outgoing connections, for every component: endpoints, DNS, HTTP proxies, TLS, and a pool for HTTP/1.1.

mod connect;
mod endpoint;
pub mod http1;
pub mod net;
pub mod srv;
pub mod tls;

pub use connect::{ConnectionInfo, Connector, Io, PlainConnector, TlsConnector, dial, open};
pub use endpoint::{Endpoint, EndpointError, Target};
pub use net::resolve;

pub type BoxFuture<T> = std::pin::Pin<Box<dyn Future<Output = T> + Send>>;
