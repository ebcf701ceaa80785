//! Tests of the crate `raft`.

mod model;
mod rules;
mod scripts;
