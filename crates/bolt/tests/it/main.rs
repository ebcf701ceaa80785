//! The integration tests, in one binary so that they are compiled and linked once.

mod common;
mod crash;
mod damage;
mod deferred;
mod fixtures;
mod model;
mod readers;
