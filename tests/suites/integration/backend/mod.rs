//! Tests of the crate `backend`.

mod checksums;
mod evidence;
mod failed_sync;
mod fixtures;
mod images;
mod model;
mod outlines;
