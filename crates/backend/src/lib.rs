//! etcd's buckets on `bolt`: batched commits, lock-free read views, the consistent index and the database hash.
//!
//! The applier passes a [`Batch`] of complete Raft entries to [`Backend::append`], which does no I/O. A [`Committer`]
//! on its own thread writes the pending batches to the file in one transaction. A [`ReadView`] shows the last commit
//! plus the pending batches, so a reader waits for neither thread.
//!
//! The server decides when to commit, and `mvcc` interprets the key-value pairs. After a failed commit, all later ones
//! fail.
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `batch` | a set of changes that commits atomically |
//! | `pending` | the append-only buffer of uncommitted batches |
//! | `view`, `keys` | reading the file and the pending batches as one database |
//! | `commit` | writing the pending batches to the file |
//! | `checksums` | detecting damage to the file's content; starting without a scan |
//! | `open` | opening the file and creating the buckets |
//! | `schema` | the keys and encodings of the small buckets (all except `key`) |

mod batch;
mod bucket;
mod checksums;
mod commit;
mod crc;
mod error;
mod handle;
mod keys;
mod leaves;
mod open;
mod origin;
mod pending;
mod records;
mod removal;
pub mod schema;
mod view;

pub use batch::{Batch, RevisionKey};
pub use bolt::{OpenError, ReclaimReads, Reclaimed, Stage, previous_commit};
pub use bucket::Bucket;
pub use checksums::testimony::{confirms, excess_revisions, lacks_revisions, last_consistent_index, last_revision};
pub use checksums::{
    Checksums, Digest, DiskCheck, Record, RewritePolicy, Unusable, VerifiedImage, remove_checksums, unverified_marker,
};
pub use commit::{Committer, Sealed};
pub use error::BackendError;
pub use handle::Backend;
pub use keys::KeyReader;
pub use open::{Options, latest_revision, revision_of};
pub use origin::Origin;
pub use records::{RecordSum, ScannedRecord};
pub use removal::{Deletes, Removal, Scope};
pub use view::{ReadView, Value};
