//! The integration tests, in one binary so that they are compiled and linked once.

mod checksums;
mod failed_sync;
mod fixtures;
mod model;
mod outlines;
