//! Listeners, TLS, and outgoing connections to peers and upstream clusters.

mod accept;
mod dialler;
mod fetch;
mod tls;
mod upstream;

pub use accept::{
    Admission, ConnectionLimiter, Incoming, Listener, Stream, accept, observe_rejections, rejected_certificates,
};
pub use dialler::{BoxStream, DialledStream, Dialler};
pub use fetch::{Call, CallError, Client, FullResponse};
pub use tls::auto::auto_certificate;
pub use tls::{
    ClientTls, ServerTls, TlsError, TlsFlags, TlsSettings, Trust, check_suites, failure_reason, read_revoked,
};
pub use upstream::{UpstreamError, upstream_client};
