//! Continuous backups: snapshot files as `etcdctl snapshot save` writes them, and segments of committed Raft entries
//! between them. `docs/internals/backup-format.md#invariants` states the invariants, and `docs/internals/backup-format.md` the format.
//!
//! | module | its job |
//! | --- | --- |
//! | `uploader` | the state machine that a member runs |
//! | `object`, `segment`, `gzip`, `snapshot` | names and content of objects |
//! | `history` | what can be restored from one history's objects |
//! | `marks` | the mapping from time to Raft index |
//! | `state` | what a data directory remembers of its backup |
//! | `seal` | encryption |
//! | `target` | file systems and object stores |
//! | `name`, `segment_v1`, `chain` | format 1, which members no longer write |

pub mod chain;
mod gzip;
pub mod history;
pub mod marks;
pub mod name;
pub mod object;
pub mod seal;
pub mod segment;
pub mod segment_v1;
pub mod snapshot;
pub mod state;
pub mod target;
pub mod uploader;

pub use chain::Chain;
pub use history::History;
pub use name::{ChainName, LogName, Moment, SnapshotName};
pub use object::HistoryName;
pub use seal::Recipients;
pub use segment_v1::{Damage, SegmentV1};
pub use snapshot::SnapshotError;
pub use target::Target;
