//! Offline operations on snapshot files, data directories and continuous backups.
//!
//! This is the library of the `etcdutl` binary. `etcdctl snapshot restore` and `snapshot status`, which runbooks still
//! use, call it too. It never connects to a member. The operations fail at once on a database that a member has locked;
//! the commands `defrag`, `migrate` and `hashkv` first wait up to `--timeout`.
//!
//! | Module | Job |
//! | --- | --- |
//! | `commands` | the command line: etcd's commands, flags, messages and exit statuses |
//! | `cluster` | writes the certificates and settings of a cluster's hosts and clients |
//! | `disk_test` | measures whether a disk is fast enough for a WAL |
//! | `restore` | creates a data directory for a new cluster from a snapshot or a backup |
//! | `recover` | creates a one-member cluster from the survivors of a lost quorum |
//! | `backup` | lists, verifies, searches and exports continuous backups |
//! | `status`, `hashkv`, `keys` | inspect a database file |
//! | `defrag`, `migrate` | change the database of a stopped member |
//! | `files` | opens database files, and explains why one cannot be opened |
//! | `print`, `progress`, `log` | output formats, the progress line and log lines |

pub mod backup;
mod cluster;
pub mod commands;
pub mod defrag;
mod disk_test;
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
