//! What a checksum file says about a database that is lost, or older than the file.

use std::path::Path;

use world::{DynDisk, OpenMode};

use super::frame::Reader;
use super::record_sum;
use super::table::Position;
use crate::{ReadView, RevisionKey};

/// The consistent index of the last readable frame.
pub fn last_consistent_index(disk: &DynDisk, path: &Path) -> Option<u64> {
    let file = disk.open(path, OpenMode::Read).ok()?;
    let mut reader = Reader::new(&*file, file.len().ok()?).ok()?;
    let frames = std::iter::from_fn(|| reader.next().ok()?);
    frames.last().map(|(frame, _)| frame.consistent_index)
}

/// Whether the revisions in `view` are those that the file has recorded. `None` if they have no revision in common.
pub fn confirms(disk: &DynDisk, path: &Path, view: &ReadView) -> Option<bool> {
    let file = disk.open(path, OpenMode::Read).ok()?;
    let mut reader = Reader::new(&*file, file.len().ok()?).ok()?;
    let mut sums = Vec::new();
    while let Ok(Some((frame, _))) = reader.next() {
        sums.extend(frame.added().map(|(entry, _)| (entry.position, entry.record)));
    }
    let mut result = None;
    for stored in view.keys().ok()?.entries().ok()? {
        let (key, value) = stored.ok()?;
        let position = Position::of(RevisionKey::parse(key)?);
        match sums.binary_search_by_key(&position, |(position, _)| *position) {
            Ok(at) if sums[at].1 != record_sum(key, value) => return Some(false),
            Ok(_) => result = Some(true),
            Err(_) => {}
        }
    }
    result
}
