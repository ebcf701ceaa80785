//! Wires the state machines of `member` and `lifecycle` to threads, listeners and gRPC handlers.
//!
//! Modules depend only on those listed after them: `run`; `peers`, `grpc`, `background`; `threads`; `report`, `backup`;
//! `node`; `tracing`, `peer_client`; `auth`; `queues`.

mod auth;
mod background;
mod backup;
mod grpc;
mod node;
mod peer_client;
mod peers;
mod queues;
mod report;
mod run;
mod threads;
mod tracing;

pub use auth::jwt::Jwt;
pub use peer_client::calls::members_from_json;
pub use peer_client::healing::{JoinRequest, Offer};
pub use peer_client::status::{decode_status, encode_status};
pub use peers::members_json;
pub use run::{Delay, RunError, Stage, announce_refusal, check_files, run_member};
