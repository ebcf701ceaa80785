//! The server's log and Prometheus metrics, in etcd's formats.

pub mod log;
pub mod metrics;
