//! Tests of the crate `mvcc`.

mod cold;
mod common;
mod compaction;
mod corruption;
mod crash;
mod cursors;
mod fixtures;
mod hashes;
mod history;
mod model;
mod outlines;
mod readers;
mod units;
mod usage;
mod watch;
