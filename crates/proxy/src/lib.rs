//! `etcd gateway` and `etcd grpc-proxy`: stateless proxies in front of a cluster.
//!
//! The gateway forwards TCP connections to members. The gRPC proxy interprets etcd's calls: it caches recent reads, and
//! coalesces watches of the same range. Neither opens a member's data directory.

mod cache;
mod commands;
mod discovery;
mod endpoints;
mod gateway;
mod grpc;
mod leasing;
mod namespace;
mod registry;
mod services;
mod streams;
mod upstream;
mod watch;

pub use commands::{ETCD, run_subcommand};
