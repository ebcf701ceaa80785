//! The command-line client `etcdctl`, with the commands, flags, exit statuses and messages of etcd 3.7.4.
//!
//! Scripts and runbooks depend on its output, so that is a contract. It reaches a cluster only through `client`, and
//! leaves data directories to `etcdutl`.
//!
//! Code map: `commands` (the command tree as data), `settings` (global flags, `ETCDCTL_*` and client construction),
//! `dial` (connections, with Go's error texts), `print` (output formats), and one module per family of commands.

mod auth;
mod backup;
mod chart;
mod check;
mod cluster;
mod commands;
mod concurrency;
mod diagnose;
mod dialler;
mod endpoint;
mod exit;
mod input;
mod kv;
mod lease;
mod lines;
mod lock;
mod maintenance;
mod metrics;
mod mirror;
mod past;
mod print;
mod process;
mod program;
mod quota;
mod replace;
mod settings;
mod signals;
mod snapshot;
mod terminal;
#[cfg(test)]
mod tests;
mod txn;
mod utility;
mod watch;

pub use commands::ROOT;
pub use program::{Context, Run, main};
