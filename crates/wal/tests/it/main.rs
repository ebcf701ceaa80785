//! The integration tests, in one binary so that they are compiled and linked once.

mod common;
mod damage;
mod go_dirs;
mod go_logs;
mod history;
mod overwritten;
mod power_cut;
mod real_disk;
mod tail;
