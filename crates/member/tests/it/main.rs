//! Integration tests of one member, driven in a single thread: etcd's recorded responses and data directories, and
//! power losses.

mod auth;
mod clusters;
mod crash;
mod data_dirs;
mod folders;
mod foreign;
mod histories;
mod json;
mod lifecycle;
mod node;
mod restarts;
mod sets;
mod snapshots;
