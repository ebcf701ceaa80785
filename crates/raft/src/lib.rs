//! Raft consensus as a pure state machine, with the behavior of go.etcd.io/raft v3.7.
//!
//! The caller drives a [`RawNode`] with `tick`, `step` and `propose`, and performs the work that each [`Ready`]
//! describes. Ticks are the only clock, and the seed in [`Config`] is the only randomness. The crate does no I/O: it
//! reads the Raft log through [`Storage`], and leaves writing and sending to the caller.

mod conf_change;
mod config;
mod describe;
mod error;
mod log;
mod logger;
mod message;
mod progress;
mod quorum;
mod raft;
mod raw_node;
mod ready;
mod status;

pub use conf_change::{Changer, to_v2};
pub use config::{Config, ReadOnlyOption};
pub use error::StepError;
pub use log::{MemoryStorage, Storage, StorageError};
pub use logger::{Level, Logger, Silent};
pub use progress::{ProgressState, Tracker};
pub use quorum::{Joint, Majority, ShownIndex};
pub use raw_node::RawNode;
pub use ready::{ReadState, Ready, Role, SoftState};
pub use status::Status;

/// The node ID that means no node: no known leader, or no vote cast.
pub(crate) const NONE: u64 = 0;
/// The target of `MsgStorageAppend`: the caller's Raft log writer, with asynchronous storage writes.
pub const LOCAL_APPEND_THREAD: u64 = u64::MAX;
/// The target of `MsgStorageApply`: the caller's applier, with asynchronous storage writes.
pub const LOCAL_APPLY_THREAD: u64 = u64::MAX - 1;
/// Disables a size limit of [`Config`].
pub const NO_LIMIT: u64 = u64::MAX;
