//! A storage engine for etcd's database file, byte-compatible with bbolt's format version 2.
//!
//! The file consists of pages: two alternating meta pages, a B+tree for each bucket, and a freelist that is either
//! stored or rebuilt by walking the tree. Changes are copy-on-write: a commit writes new pages, syncs, overwrites the
//! older meta page, and syncs again. A power loss leaves the last commit or the one before it, never a mixture.
//!
//! A reader ([`ReadTx`]) pins one commit and its memory map. Readers and the single writer ([`WriteTx`]) never block
//! each other. All file access goes through [`world::Disk`], and the crate starts no thread, never sleeps and reads no
//! clock. It never retries: after a failed write or sync, the file's state is unknown, and the [`Db`] rejects further
//! commits. A corrupt file causes an error that names the file and the page, never a panic.
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `page`, `meta` | encoding and validation of pages and meta pages |
//! | `version` | one committed state: its meta page, memory map and page lookup |
//! | `read`, `cursor`, `stats` | read transactions, buckets and cursors |
//! | `walk`, `check` | traversal of all pages; the consistency check |
//! | `readahead` | prefetching for long scans |
//! | `freelist` | free and pending pages; allocation |
//! | `used` | the pages in use, for callers that keep them across restarts |
//! | `open`, `db` | opening and creating a file; the writer's state |
//! | `previous` | the file as of its older meta page |
//! | `write`, `tree`, `spill`, `split`, `commit` | write transactions, from in-memory nodes to synced pages |
//! | `reclaim`, `merge`, `occupants` | online defragmentation |
//! | `compact`, `image` | copying to a new file; the snapshot image |
//! | `layout`, `slices` | checks in small steps: of an image in file order, and of a bucket in key order |

mod check;
#[cfg(test)]
mod cold_map;
mod commit;
mod compact;
mod cursor;
mod db;
mod error;
mod fault;
mod freelist;
mod image;
mod label;
mod layout;
mod leaves;
mod merge;
mod meta;
mod occupants;
mod open;
mod page;
mod previous;
mod read;
mod readahead;
mod reclaim;
mod slices;
mod spill;
mod split;
mod stats;
mod survey;
mod tree;
mod used;
mod version;
mod walk;
mod write;

pub use check::CheckReport;
pub use commit::Stage;
pub use compact::compact_into;
pub use cursor::{Cursor, Element};
pub use db::{Db, Options, Verify};
pub use error::{CommitError, OpenError, PageError, TxError};
pub use label::{Label, Tag};
pub use layout::{Content, ImageSlice, Layout};
pub use leaves::{Leaves, Place, leaf_bytes};
pub use previous::previous_commit;
pub use read::{Bucket, ReadTx};
pub use reclaim::Reclaimed;
pub use reclaim::reads::ReclaimReads;
pub use slices::Bounds;
pub use stats::BucketStats;
pub use survey::{Survey, certain_len};
pub use used::{Announcement, UsedPages};
pub use write::{BucketId, WriteTx};

/// The longest key, in bytes.
pub(crate) const MAX_KEY_BYTES: usize = 32768;
/// The longest value, in bytes.
pub(crate) const MAX_VALUE_BYTES: usize = (1 << 31) - 2;
