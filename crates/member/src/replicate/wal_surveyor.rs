//! Measures the WAL's segments for the replicator, which reads no file, and evicts idle ones from the page cache.

use std::path::{Path, PathBuf};

use wal::{SegmentName, WalError};
use world::{DynDisk, OpenMode};

use crate::progress::Progress;
use crate::progress::WalExtent;

/// The driver runs it every few seconds, on a thread that may wait for the disk.
pub struct WalSurveyor {
    disk: DynDisk,
    dir: PathBuf,
    extent: WalExtent,
    /// The lowest index that was read for a follower since the last eviction.
    read_from: u64,
    /// The segments with a lower sequence number were evicted, and not needed since.
    cached_from: u64,
}

impl WalSurveyor {
    pub fn new(disk: &DynDisk, dir: &Path) -> WalSurveyor {
        WalSurveyor {
            disk: disk.clone(),
            dir: dir.to_owned(),
            extent: WalExtent::default(),
            read_from: u64::MAX,
            cached_from: 0,
        }
    }

    /// Passes the current sizes to the replicator.
    ///
    /// # Errors
    /// The directory cannot be listed. The WAL then counts as empty, so that no segment is kept without a bound.
    pub fn measure(&mut self, database_bytes: u64, progress: &Progress) -> Result<(), WalError> {
        let mut finished = std::mem::take(&mut self.extent.segments);
        finished.pop();
        let measure = |name: &SegmentName| match finished.binary_search_by_key(name, |(known, _)| *known) {
            Ok(at) => Some(finished[at]),
            // A purge may have just removed it.
            Err(_) => Some((*name, self.open(*name)?.len().ok()?)),
        };
        let names = wal::segments(&self.disk, &self.dir);
        let segments = names.iter().flatten().filter_map(measure).collect();
        self.extent = WalExtent { segments, database_bytes };
        progress.wal.extent.lock().clone_from(&self.extent);
        names.map(drop)
    }

    pub fn note_read(&mut self, from: u64) {
        self.read_from = self.read_from.min(from);
    }

    /// Evicts the segments that neither a restart, a follower nor the backup is about to read. They would displace the
    /// database's pages. The backup needs the newest `backup_segments`.
    pub fn evict_idle(&mut self, backup_segments: usize, progress: &Progress) {
        let needed = std::mem::replace(&mut self.read_from, u64::MAX).min(progress.snapshots.recorded());
        let segments = &self.extent.segments;
        let first_needed = self.extent.position(needed).unwrap_or(0);
        let idle = &segments[..first_needed.min(segments.len().saturating_sub(backup_segments))];
        let cached = idle.iter().filter(|(name, _)| name.sequence >= self.cached_from);
        cached.filter_map(|(name, _)| self.open(*name)).for_each(|file| file.evict());
        self.cached_from = idle.last().map_or(0, |(name, _)| name.sequence.saturating_add(1));
    }

    fn open(&self, name: SegmentName) -> Option<Box<dyn world::DiskFile>> {
        self.disk.open(&self.dir.join(name.to_string()), OpenMode::Read).ok()
    }
}

/// The number of newest segments that hold the entries from [`super::Replicator::wal_needed_from`] on.
pub fn segments_from(disk: &DynDisk, dir: &Path, index: u64) -> usize {
    // The purge that follows reports a directory that cannot be listed.
    let names = wal::segments(disk, dir).unwrap_or_default();
    names
        .iter()
        .rposition(|name| name.index <= index)
        .map_or(0, |first| names.len() - first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_idle_segments_leave_the_page_cache() {
        // The temporary directory may have no disk to evict to.
        let dir = tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
        let disk: DynDisk = std::sync::Arc::new(world::OsDisk::default());
        let files = [0, 1, 2, 3].map(|sequence| {
            let name = SegmentName {
                sequence,
                index: 10 * sequence,
            };
            let file = disk.open(&dir.path().join(name.to_string()), OpenMode::CreateNew(0o600)).unwrap();
            file.write_at(&[1; 4096], 0).unwrap();
            file.sync_data().unwrap();
            file
        });
        let (mut surveyor, progress) = (WalSurveyor::new(&disk, dir.path()), Progress::default());
        progress.snapshots.note_recorded(25);
        surveyor.measure(0, &progress).unwrap();
        let cached_after = |surveyor: &mut WalSurveyor, backup_segments| {
            surveyor.evict_idle(backup_segments, &progress);
            files.each_ref().map(|file| file.map(4096).unwrap().is_cached(0))
        };
        assert_eq!(cached_after(&mut surveyor, 3), [false, true, true, true]);
        files[0].read_exact_at(&mut [0; 1], 0).unwrap();
        surveyor.note_read(5);
        assert_eq!(cached_after(&mut surveyor, 0), [true; 4]);
        assert_eq!(cached_after(&mut surveyor, 0), [false, false, true, true]);
        assert_eq!(segments_from(&disk, dir.path(), 19), 3);
    }
}
