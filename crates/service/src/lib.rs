//! A running member: wires the state machines of `member` to threads, listeners and gRPC handlers.
//!
//! Modules depend only on those listed after them: `run`; `peers`, `grpc`, `background`; `threads`; `report`, `backup`;
//! `node`; `tracing`, `peer_client`; `auth`; `queues`.

pub mod auth;
mod background;
mod backup;
pub mod grpc;
pub mod node;
pub mod peer_client;
pub mod peers;
mod queues;
mod report;
pub mod run;
pub mod threads;
mod tracing;

pub use background::files::warn_of_open_files;
