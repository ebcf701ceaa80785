//! The integration tests, in one binary. `unread.rs` has its own, because it fills the process-wide response budget.

mod client;
mod common;
mod early_answers;
mod frames;
mod h2_client;
mod windows;
