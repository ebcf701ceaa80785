//! The audit log: one JSON line per selected request. docs/operating/audit.md describes the records.
//!
//! Invariants:
//!
//! - Only the member that proposed an entry records it, with the applier's result, whether or not the caller still waits.
//! - No request waits for the output. Every record gets a sequence number, and is then written or counted as dropped.
//! - A record holds only the fields that `subject` names. None is a value, a password or a token.

mod audit;
mod file;
mod json;
mod pending;
mod policy;
mod queue;
mod record;
mod subject;

pub use audit::{Audit, Call};
pub use policy::{Level, Policy};
pub use record::{Identity, is_denial};
pub use subject::key_request;
