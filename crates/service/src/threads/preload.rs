//! Reads a database that fits into memory in file order, as etcd does before it serves. After a reboot, the first lists
//! would otherwise make one disk request for each key.

use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use telemetry::log::{self, field};
use world::{DynDisk, OpenMode, load_into_cache};

/// In flight at once. Less would lose the disk to a cold list, and more would delay the WAL's syncs.
const STEP_BYTES: u64 = 4 << 20;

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
    let len = disk.open(path, OpenMode::Read)?.len()?;
    let memory = host::available_memory();
    if !fits(len, memory) {
        log::info(
            "the database is too large for the page cache, so it is read on demand",
            &[field("database-bytes", len), field("available-memory-bytes", memory.unwrap_or(0))],
        );
        return Ok(false);
    }
    for start in (0..len).step_by(STEP_BYTES as usize) {
        let began = Instant::now();
        // An open file would keep the space of a database that a snapshot has replaced.
        load_into_cache(&*disk.open(path, OpenMode::Read)?, start..len.min(start + STEP_BYTES))?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_database_that_would_displace_itself_is_not_preloaded() {
        assert_eq!([Some(1000), Some(800), None].map(|memory| fits(700, memory)), [true, false, false]);
    }
}
