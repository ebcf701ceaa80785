//! Tests of the crate `backend`.

mod checksums;
mod failed_sync;
mod fixtures;
mod model;
mod outlines;
