//! How far back the WAL reaches, how much of it follows an entry, and how much room its disk has.

use parking_lot::Mutex;
use wal::SegmentName;

#[derive(Debug, Default)]
pub struct WalSpace {
    pub(crate) extent: Mutex<WalExtent>,
    /// `None` until the driver has reported it.
    pub(crate) disk: Mutex<Option<DiskSpace>>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct DiskSpace {
    pub available: u64,
    pub total: u64,
}

impl WalSpace {
    /// The driver reports the free and the total bytes of the WAL's file system; zeros if it cannot measure them.
    pub fn note_disk(&self, available: u64, total: u64) {
        *self.disk.lock() = Some(DiskSpace { available, total });
    }
}

/// The sizes from which a leader chooses between entries and a snapshot.
#[derive(Clone, Debug, Default)]
pub(crate) struct WalExtent {
    /// Oldest first, each with its length in bytes.
    pub segments: Vec<(SegmentName, u64)>,
    pub database_bytes: u64,
}

/// Bounds on the bytes of the WAL from some entry on.
pub(crate) struct Gap {
    pub at_least: u64,
    pub at_most: u64,
}

impl WalExtent {
    pub(crate) fn position(&self, index: u64) -> Option<usize> {
        self.segments.iter().rposition(|(name, _)| name.index <= index)
    }

    /// `None` if the entry's segment was purged.
    pub(crate) fn gap(&self, index: u64) -> Option<Gap> {
        let sizes = self.segments[self.position(index)?..].iter().map(|(_, bytes)| bytes);
        Some(Gap {
            at_most: sizes.clone().sum(),
            // The entry may be the last of its segment, and the newest segment is preallocated.
            at_least: sizes.skip(1).rev().skip(1).sum(),
        })
    }
}
