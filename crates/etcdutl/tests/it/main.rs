//! Tests of restore and the other commands: on files that etcd wrote, on corrupt files, and with power losses.

mod backup;
mod cluster;
mod contract;
mod crashes;
mod failures;
mod fixtures;
mod golden;
mod recover;
mod restore_compat;
