//! What is done with snapshot files and data directories while no member runs on them: restore, status, hashkv, defrag,
//! migrate.
//!
//! The library under the tool `etcdutl`; `etcdctl snapshot restore` and `snapshot status`, which handbooks still use,
//! call it too. Never talks to a member, never waits for one: a file that a member holds is refused at once.
//!
//! | module | its one job |
//! | --- | --- |
//! | `commands` | the command line: etcd's commands, flags, messages and exit statuses |
//! | `restore` | a data directory from a snapshot or a moment of a backup, for a new cluster |
//! | `recover` | a cluster of one from what is left of a lost one |
//! | `backup` | lists, verifies, searches and exports continuous backups |
//! | `status`, `hashkv`, `keys` | what is in a file |
//! | `defrag`, `migrate` | changes to a database at rest |
//! | `files` | opening files, and in plain words why they don't open |
//! | `print`, `progress`, `log` | what is printed for scripts, on a terminal, and in between |

pub mod backup;
pub mod commands;
pub mod defrag;
mod failure;
mod files;
pub mod hashkv;
pub mod keys;
pub mod log;
pub mod migrate;
pub mod print;
pub mod progress;
pub mod recover;
pub mod restore;
pub mod status;

pub use failure::Failure;
