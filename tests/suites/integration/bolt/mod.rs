//! Tests of the crate `bolt`.

mod common;
mod corruption;
mod crash;
mod deferred_walk;
mod fixtures;
mod model;
mod readers;
