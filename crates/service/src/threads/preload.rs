//! Reads a database that fits into memory in file order, as etcd does before it serves. After a reboot, the first lists
//! would otherwise make one disk request for each key.

use std::io;
use std::num::NonZeroU64;
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::fs::{Advice, fadvise};
use telemetry::log::{self, field};
use world::{DiskFile, DynDisk, OpenMode};

/// In flight at once. Less would lose the disk to a cold list, and more would delay the WAL's syncs.
const STEP_BYTES: u64 = 4 << 20;
/// Linux cuts each request to read ahead down to the device's limit, which is at least this by default.
const CHUNK_BYTES: u64 = 128 << 10;

/// `pause` gets the duration of each step, and returns whether to continue.
pub(super) fn run(disk: &DynDisk, path: &Path, pause: impl FnMut(Duration) -> bool) {
    let began = Instant::now();
    match load(disk, path, pause) {
        Ok(true) => log::info("read the database into the page cache", &[field("took", began.elapsed())]),
        Ok(false) => {}
        // The scrubber follows, and decides whether this is damage.
        Err(error) => log::warn("failed to read the database into the page cache", &[log::error_field(&error)]),
    }
}

fn load(disk: &DynDisk, path: &Path, mut pause: impl FnMut(Duration) -> bool) -> io::Result<bool> {
    let file = disk.open(path, OpenMode::Read)?;
    let len = file.len()?;
    if !fits(len, host::internal::available_memory()) {
        return Ok(false);
    }
    for start in (0..len).step_by(STEP_BYTES as usize) {
        let began = Instant::now();
        read(&*file, start..len.min(start + STEP_BYTES))?;
        if !pause(began.elapsed()) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The rest is for the key index, the responses and the WAL.
fn fits(len: u64, memory: Option<u64>) -> bool {
    memory.is_some_and(|memory| len <= memory / 4 * 3)
}

fn read(file: &dyn DiskFile, range: Range<u64>) -> io::Result<()> {
    let descriptor = file.descriptor().ok_or(io::ErrorKind::Unsupported)?;
    let mut chunks = range.clone().step_by(CHUNK_BYTES as usize);
    for start in chunks.clone() {
        fadvise(descriptor, start, NonZeroU64::new(range.end - start), Advice::WillNeed)?;
    }
    // Reading one byte of each chunk waits for its request, and copies nothing else.
    chunks.try_for_each(|start| file.read_at(&mut [0], range.end.min(start + CHUNK_BYTES) - 1).map(drop))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_database_that_would_displace_itself_is_not_preloaded() {
        assert_eq!([Some(1000), Some(800), None].map(|memory| fits(700, memory)), [true, false, false]);
    }
}
