//! The write-ahead log and the `.snap` files, in the format of etcd 3.5 to 3.7 (`docs/internals/data-directory.md`).
//!
//! Raft entries and hard state are appended here, and must be synced before they are acknowledged. The crate is
//! synchronous code over `world::Disk`: it starts no thread and reads no clock. The caller (the `log` thread) decides
//! when to sync, and a failed write is never retried.

mod codec;
mod error;
mod names;
mod open;
mod overwritten;
mod purge;
mod received;
mod records;
mod replay;
mod salvage;
mod segment;
pub mod snap;
mod tail;
pub mod v2store;
mod writer;

pub use codec::kind;
pub use error::{SnapError, WalError};
pub use names::{SegmentName, exists, is_leftover, segments};
pub use open::{Content, Opened, Repair, Scanned};
pub use purge::purge;
pub use received::ReceivedDatabase;
pub use records::{Record, Records};
pub use replay::{ReadOutcome, read, valid_snapshots};
pub use salvage::{Found, salvage};
pub use segment::{PrepareJob, Prepared};
pub use tail::Tail;
pub use writer::{Wal, WalBatch};

/// The size at which the WAL starts a new segment. As in etcd, it is 64 MB, not 64 MiB.
pub(crate) const SEGMENT_BYTES: u64 = 64 * 1000 * 1000;

/// Settings that only tests change.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The size at which the WAL starts a new segment.
    pub segment_bytes: u64,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            segment_bytes: SEGMENT_BYTES,
        }
    }
}
