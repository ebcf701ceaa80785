//! The integration tests, in one binary so that they are compiled and linked once.

mod common;
mod corruption;
mod crash;
mod deferred_walk;
mod fixtures;
mod model;
mod readers;
