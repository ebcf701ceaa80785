//! Tests of the crate `http2`.

mod client;
mod common;
mod early_responses;
mod frames;
mod h2_client;
mod stalled_peers;
mod windows;
