//! A member's life outside its normal service: opening or creating its files, repairs, joins, removal, and the end of a
//! cluster that a recovery has replaced.
//!
//! Like `member`, this crate reads no clock, starts no thread and opens no file directly. [`bootstrap::open`] builds the
//! state machines of `member` from a data directory, and [`machine::Lifecycle`] decides when they run.

pub mod bootstrap;
pub mod join;
pub mod machine;
pub mod recheck;
pub mod removal;
pub mod repair;
pub mod scrub;
pub mod succession;
