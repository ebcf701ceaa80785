//! The integration tests, in one binary so that they are compiled and linked once.

mod common;
mod crash;
mod cursors;
mod damage;
mod fixtures;
mod history;
mod model;
mod readers;
mod units;
mod usage;
mod watch;
