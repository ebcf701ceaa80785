//! The multi-version key-value store: key index, ranges, transactions, compaction and watch.
//!
//! The applier owns the [`Writer`]. It assigns each change a revision, encodes the key-value pair once, and adds it to
//! the key index and to the current batch. [`Store`] serves reads on any thread. This crate does not access the WAL,
//! read a clock, start a thread or check permissions.
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `check` | stateless request validation |
//! | `kv` | the stored form of a key-value pair |
//! | `index` | the revisions of each key |
//! | `store`, `range`, `stream`, `hash` | consistent reads |
//! | `short` | reads that are cheap enough for a connection's thread |
//! | `writer`, `txn` | writes, in Raft log order |
//! | `foresight` | the stored pairs that a write is going to read |
//! | `work` | operation counts for metrics |
//! | `compact` | deleting compacted revisions |
//! | `reclaimable` | estimating what a compaction would free |
//! | `restore` | rebuilding the in-memory state from the database |
//! | `usage` | the size of the data by prefix |
//! | `watch` | delivering events to watchers |
//! | `gosort` | sorting with Go's order of equal elements |

pub mod check;
mod compact;
mod error;
mod foresight;
mod gosort;
mod hash;
mod index;
pub mod kv;
mod range;
mod reclaimable;
mod restore;
mod short;
mod store;
mod stream;
mod txn;
mod usage;
mod watch;
mod work;
mod writer;

pub use compact::{CompactJob, Step};
pub use error::MvccError;
pub use gosort::go_sort;
pub use hash::HashKv;
pub use index::{KeyRange, Until};
pub use range::{CHUNK_BYTES, OpenRange, RangeResult};
pub use short::SHORT_BYTES;
pub use store::{Store, StoreOptions};
pub use stream::{RangeChunk, RangeStream};
pub use usage::{Meters, row_under, usage_prefixes};
pub use watch::{
    History, HistoryError, NO_WATCHER, Polled, RawWatchResponse, WatchHub, WatchStream, progress_interval,
};
pub use work::Work;
pub use writer::{LeaseSink, NoLeases, Writer};
