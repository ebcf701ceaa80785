//! History checkers. They verify what clients observed, and never trust a member's own report.
//!
//! The first group treats keys and values as numbers:
//!
//! - `linearizable`: each key's history is linearizable. `search` finds the order, `register` models a key, and
//!   `simplify` shrinks the history without changing the verdict.
//! - `revisions`: the revisions in responses respect real-time order, across all keys.
//! - `watches`: every watch delivers the history completely, in order and without duplicates.
//! - `durable`: the final state holds each acknowledged write, or a later one.
//!
//! The second group takes etcd's requests and responses of any kind, and compares them with a `timeline` of each
//! revision's changes:
//!
//! - `responses`: every response is correct at its revision, according to the model in `execute`, and revisions respect
//!   real-time order.
//! - `watch_stream`: etcd's watch guarantees hold across reconnections.
//!
//! `leases` checks that no lease expires early.

pub mod durable;
mod execute;
pub mod history;
pub mod leases;
pub mod linearizable;
pub mod register;
pub mod responses;
pub mod revisions;
pub mod search;
mod simplify;
pub mod timeline;
pub mod watch_stream;
pub mod watches;

pub use history::{Action, Done, Expect, Key, KeyResponse, Nanos, Operation, Revision, Seen, Value};
