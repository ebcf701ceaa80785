//! Tests of the crate `wal`.

mod common;
mod corruption;
mod etcd_dirs;
mod etcd_records;
mod history;
mod overwritten;
mod power_loss;
mod real_disk;
mod tail;
