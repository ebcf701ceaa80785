//! Listeners, TLS, and outgoing connections to peers and upstream clusters.

pub mod accept;
pub mod dialler;
pub mod fetch;
pub mod tls;
pub mod upstream;
