//! How far back the WAL reaches, and how much of it follows an entry.

use wal::SegmentName;

/// The sizes from which a leader chooses between entries and a snapshot.
#[derive(Clone, Debug, Default)]
pub struct WalExtent {
    /// Oldest first, each with its length in bytes.
    pub segments: Vec<(SegmentName, u64)>,
    pub database_bytes: u64,
}

/// Bounds on the bytes of the WAL from some entry on.
pub struct Gap {
    pub at_least: u64,
    pub at_most: u64,
}

impl WalExtent {
    pub fn position(&self, index: u64) -> Option<usize> {
        self.segments.iter().rposition(|(name, _)| name.index <= index)
    }

    /// `None` if the entry's segment was purged.
    pub fn gap(&self, index: u64) -> Option<Gap> {
        let sizes = self.segments[self.position(index)?..].iter().map(|(_, bytes)| bytes);
        Some(Gap {
            at_most: sizes.clone().sum(),
            // The entry may be the last of its segment, and the newest segment is preallocated.
            at_least: sizes.skip(1).rev().skip(1).sum(),
        })
    }
}
