//! The server's log and Prometheus metrics, in etcd's formats.

mod deprecated;
pub mod log;
pub mod metrics;
