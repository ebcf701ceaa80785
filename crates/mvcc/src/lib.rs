//! Revisions: the key index, ranges, transactions, compaction, and watch.
//!
//! [`Writer`], owned by apply, gives a change its revision, encodes its key-value
//! pair once, enters it in the index and in the entry's batch; [`Store`] answers reads on any thread. Never touches the
//! log, a clock or a thread, and knows nothing of who may do what.

//!
//! | module | its one job |
//! | --- | --- |
//! | `check` | what can be wrong with a request, whatever the state |
//! | `kv` | the stored form of a key-value pair |
//! | `index` | which revisions a key has |
//! | `store`, `range`, `stream`, `hash` | reads at one moment |
//! | `short` | which of them are over in no time |
//! | `writer`, `txn` | changes, an entry of the log at a time |
//! | `work` | what is counted of it |
//! | `compact` | deleting what nobody can see any more |
//! | `restore` | start |
//! | `usage` | the size of the data by prefix |
//! | `watch` | events to those who wait for them |
//! | `gosort` | the order in which Go leaves equal elements |

pub mod check;
mod compact;
mod error;
pub mod gosort;
mod hash;
pub mod index;
pub mod kv;
mod range;
mod reclaimable;
mod restore;
mod short;
mod store;
mod stream;
mod txn;
pub mod usage;
pub mod watch;
mod work;
mod writer;

pub use compact::{CompactJob, Step};
pub use error::MvccError;
pub use hash::HashKv;
pub use range::{OpenRange, PIECE_BYTES, RangeAnswer, RangeCursor};
pub use short::{SHORT_BYTES, SHORT_KEYS};
pub use store::{Store, StoreOptions};
pub use stream::{RangeChunk, RangeStream};
pub use work::Work;
pub use writer::{LeaseSink, NoLeases, Writer};
