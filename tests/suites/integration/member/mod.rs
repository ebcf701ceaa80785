//! Integration tests of one member, driven in a single thread: etcd's recorded responses and data directories, and
//! power losses.

mod assessment;
mod auth;
mod births;
mod crash;
mod data_dirs;
mod etcd_entries;
mod first_start;
mod histories;
mod json;
mod lease_calls;
mod lifecycle;
mod node;
mod recheck;
mod restarts;
mod restored_wal;
mod sets;
mod snapshots;
mod wal_dir;
