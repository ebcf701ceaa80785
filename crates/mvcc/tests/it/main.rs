//! The integration tests, in one binary so that they are compiled and linked once.

mod common;
mod compaction;
mod corruption;
mod crash;
mod cursors;
mod fixtures;
mod history;
mod model;
mod outlines;
mod readers;
mod units;
mod usage;
mod watch;
