//! Offline operations on snapshot files, data directories and continuous backups.
//!
//! This is the library of the `etcdutl` binary. `etcdctl snapshot restore` and `snapshot status`, which runbooks still
//! use, call it too. Only `recover --undo` connects to a member. The operations fail at once on a database that a member has locked;
//! the commands `defrag`, `migrate` and `hashkv` first wait up to `--timeout`.
//!
//! | Module | Job |
//! | --- | --- |
//! | `commands` | the command line: etcd's commands, flags, messages and exit statuses |
//! | `cluster` | writes the certificates and settings of a cluster's hosts and clients |
//! | `disk_test` | measures whether a disk is fast enough for a WAL |
//! | `restore` | creates a data directory for a new cluster from a snapshot or a backup |
//! | `recover` | creates a one-member cluster from the survivors of a lost quorum |
//! | `in_place` | exchanges a stopped member's files: `recover --in-place`, `rejoin` and `recover --undo` |
//! | `backup` | lists, verifies, searches, exports and rehearses continuous backups |
//! | `status`, `hashkv`, `keys` | inspect a database file |
//! | `defrag`, `migrate` | change the database of a stopped member |
//! | `files` | opens database files, and explains why one cannot be opened |
//! | `print`, `progress`, `log` | output formats, the progress line and log lines |

mod backup;
mod cluster;
mod commands;
mod defrag;
mod disk_test;
mod failure;
mod files;
mod hashkv;
mod in_place;
mod keys;
mod log;
mod migrate;
mod print;
mod progress;
mod recover;
mod restore;
mod status;

pub use backup::{
    Archive, Change, Changes, Dates, Gap, Intact, Period, Query, Reached, Until, backup_changes, export_backup,
    list_backups, verify_backup, verify_target,
};
pub use commands::{
    ETCDUTL, IDENTITY, RESTORE_FLAGS, Run, main, run_restore, run_status, time_or_duration, with_identities,
};
pub use defrag::defrag;
pub use failure::Failure;
pub use hashkv::hashkv;
pub use keys::Keys;
pub use log::{log_line, log_nowhere};
pub use migrate::migrate;
pub use print::{Format, printable, shell_word};
pub use progress::{Progress, Ticker};
pub use recover::identity::{data_dir_identity, ends_with_removal};
pub use recover::{InPlace, Recover, RecoverOptions, recover};
pub use restore::{Restore, restore, restore_backup};
pub use status::{Status, status};
