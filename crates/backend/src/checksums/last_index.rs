//! What a checksum file says about a database that is lost.

use std::path::Path;

use world::{DynDisk, OpenMode};

use super::frame::Reader;

/// The consistent index of the last readable frame.
pub fn last_consistent_index(disk: &DynDisk, path: &Path) -> Option<u64> {
    let file = disk.open(path, OpenMode::Read).ok()?;
    let mut reader = Reader::new(&*file, file.len().ok()?).ok()?;
    let frames = std::iter::from_fn(|| reader.next().ok()?);
    frames.last().map(|(frame, _)| frame.consistent_index)
}
