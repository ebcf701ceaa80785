//! Runs etcd-compatible members inside a Rust program, as Go's `embed` package does.
//!
//! ```
//! use quorate::{Config, Server};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), quorate::Error> {
//! let config = Config::new().free_ports()?.temp_dir()?.flag("log-level", "warn");
//! let server = Server::start(config)?;
//! server.ready().await?;
//! // Connect any etcd client here, such as the `etcd-client` crate.
//! assert!(server.client_urls()[0].starts_with("http://127.0.0.1:"));
//! server.shutdown().await
//! # }
//! ```
//!
//! A member runs on threads of its own, and its futures work on any executor. It installs no signal handler or panic
//! hook, and changes no resource limit. All members of a process share one log, configured by the last one started.
//!
//! # The process can exit
//!
//! **A failed write or fsync of the WAL, the database or a snapshot exits the process with status 1.** The content of
//! the file is unknown from then on, so the member must not acknowledge anything else. A member that finds its data
//! inconsistent exits too, and a panic in one of its threads aborts the process.

mod config;
mod server;

pub use crate::config::Config;
pub use crate::server::Server;

/// Why a member did not start or stop.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A flag, or a file that it names, cannot be used.
    #[error("invalid configuration: {0}")]
    Config(String),
    /// For example, an address is in use or the data directory is corrupt.
    #[error("the member failed to start: {0}")]
    Startup(String),
    /// It was removed from the cluster.
    #[error("the member has stopped")]
    Stopped,
    /// These threads still run, usually because a disk or a backup target does not respond.
    #[error("the member has stopped, but its threads {0:?} have not exited")]
    ThreadsRunning(Vec<String>),
    /// A port or a temporary directory could not be reserved.
    #[error("{0}")]
    Io(#[from] std::io::Error),
}
