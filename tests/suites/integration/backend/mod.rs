//! Tests of the crate `backend`.

mod checksums;
mod evidence;
mod failed_sync;
mod fixtures;
mod model;
mod outlines;
