//! Keeps the WAL segments that the backup still needs, within limits that protect the member's disk.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use world::DynDisk;

/// The maximum number of WAL segments (4 GB) that an unavailable target can hold back, regardless of `--max-wals`.
const MAX_HELD: usize = 64;
/// The backup leaves a quarter of the file system free.
const MIN_FREE_DIVISOR: u64 = 4;

#[derive(Default)]
pub(crate) struct WalHold {
    needed_index: AtomicU64,
}

pub(crate) fn has_room(directory: &Path, bytes: u64) -> bool {
    let stat = rustix::fs::statvfs(directory);
    stat.is_ok_and(|stat| stat.f_bavail >= stat.f_blocks / MIN_FREE_DIVISOR + bytes / stat.f_frsize.max(1))
}

impl WalHold {
    pub(crate) fn set(&self, needed_index: u64) {
        self.needed_index.store(needed_index, Ordering::Relaxed);
    }

    /// The number of newest WAL segments that the backup needs; 0 if the disk is short of space.
    pub(crate) fn segments(&self, disk: &DynDisk, wal_dir: &Path) -> usize {
        let needed = self.needed_index.load(Ordering::Relaxed);
        let Ok(names) = wal::segments(disk, wal_dir) else { return 0 };
        let first = names.iter().rposition(|name| name.index <= needed).unwrap_or(0);
        if has_room(wal_dir, 0) {
            (names.len() - first).min(MAX_HELD)
        } else {
            0
        }
    }
}
