//! The integration tests, in one binary. `stalled_peers.rs` is a separate binary.

mod client;
mod common;
mod early_responses;
mod frames;
mod h2_client;
mod windows;
