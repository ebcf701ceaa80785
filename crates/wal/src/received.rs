//! Writes a database image that another member sends. Until it is complete and durable, it has a temporary name, which
//! the next startup removes.

use std::path::{Path, PathBuf};

use world::{DiskFile, DynDisk, OpenMode, RecoveryPath, mark};

use crate::error::{IoContext, SnapError};
use crate::snap::{MODE, database_path};

/// A partly received database image. Dropping it before [`ReceivedDatabase::finish`] removes the file.
pub struct ReceivedDatabase {
    disk: DynDisk,
    dir: PathBuf,
    index: u64,
    temporary: PathBuf,
    file: Option<Box<dyn DiskFile>>,
    len: u64,
    /// The number of bytes that have changed since the last sync.
    unsynced: u64,
}

/// The sync interval. Flushing a large image all at once would stall other syncs on the disk, including the WAL syncs
/// that clients wait for.
const SYNC_BYTES: u64 = 8 << 20;
const MIN_WRITEBACK_BYTES: usize = 1 << 20;

impl ReceivedDatabase {
    /// Starts the image for the snapshot at `index`. `number` distinguishes concurrent transfers.
    ///
    /// # Errors
    /// On an I/O error.
    pub fn begin(disk: &DynDisk, dir: PathBuf, index: u64, number: u64) -> Result<ReceivedDatabase, SnapError> {
        let temporary = dir.join(format!("tmp{number}"));
        let file = disk.open(&temporary, OpenMode::CreateNew(MODE)).at_snap("create", &temporary)?;
        Ok(ReceivedDatabase {
            disk: disk.clone(),
            dir,
            index,
            temporary,
            file: Some(file),
            len: 0,
            unsynced: 0,
        })
    }

    /// Appends the next bytes.
    ///
    /// # Errors
    /// On an I/O error.
    pub fn write(&mut self, chunk: &[u8]) -> Result<(), SnapError> {
        self.write_at(chunk, self.len)
    }

    /// Writes a part of an image that arrives in any order.
    ///
    /// # Errors
    /// On an I/O error.
    pub fn write_at(&mut self, part: &[u8], offset: u64) -> Result<(), SnapError> {
        if let Some(file) = &self.file {
            file.write_at(part, offset).at_snap("write to", &self.temporary)?;
            if part.len() >= MIN_WRITEBACK_BYTES {
                // The disk works on it while the next part is decompressed.
                file.begin_sync(offset, part.len() as u64);
            }
            self.len = self.len.max(offset + part.len() as u64);
            self.unsynced += part.len() as u64;
        }
        if self.unsynced >= SYNC_BYTES {
            self.sync()?;
        }
        Ok(())
    }

    /// Extends the image with zeros to at least `len` bytes.
    ///
    /// # Errors
    /// On an I/O error.
    pub fn extend_to(&mut self, len: u64) -> Result<(), SnapError> {
        if self.len < len { self.write_at(&[0], len - 1) } else { Ok(()) }
    }

    /// Syncs the complete image, and returns its temporary path, at which it can be verified.
    ///
    /// # Errors
    /// On an I/O error.
    pub fn sync(&mut self) -> Result<&Path, SnapError> {
        if let Some(file) = self.file.as_ref().filter(|_| self.unsynced > 0) {
            file.sync_data().at_snap("sync", &self.temporary)?;
            self.unsynced = 0;
        }
        Ok(&self.temporary)
    }

    /// Syncs the complete image, and renames it to where [`crate::snap::find_database`] looks. It replaces an earlier
    /// image of the same index. Returns the size in bytes.
    ///
    /// # Errors
    /// On an I/O error. The temporary file is then removed.
    pub fn finish(mut self) -> Result<u64, SnapError> {
        let path = database_path(&self.dir, self.index);
        if self.disk.exists(&path).at_snap("look for", &path)? {
            mark(RecoveryPath::ImageTwice);
        }
        self.sync()?;
        self.disk.rename(&self.temporary, &path).at_snap("rename", &self.temporary)?;
        self.file = None;
        self.disk.sync_dir(&self.dir).map_err(|source| SnapError::DirectorySync {
            dir: self.dir.clone(),
            source,
        })?;
        Ok(self.len)
    }
}

impl Drop for ReceivedDatabase {
    fn drop(&mut self) {
        if self.file.take().is_some() {
            mark(RecoveryPath::ImageCutOff);
            // If this fails, the next startup removes the file.
            let _ = self.disk.remove_file(&self.temporary);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snap::{find_database, remove_leftovers};

    #[test]
    fn only_a_finished_image_is_renamed_into_place() {
        let disk = world::sim::SimDisk::new().dyn_disk();
        let dir = Path::new("snap");
        disk.create_dir(dir, 0o700).unwrap();
        let mut image = ReceivedDatabase::begin(&disk, dir.into(), 9, 1).unwrap();
        image.write(b"half").unwrap();
        drop(image);
        assert!(find_database(&disk, dir, 9).is_err());
        assert!(disk.list(dir).unwrap().is_empty());
        let mut image = ReceivedDatabase::begin(&disk, dir.into(), 9, 2).unwrap();
        image.write(b"who").unwrap();
        image.write(b"le").unwrap();
        assert_eq!(image.finish().unwrap(), 5);
        let path = find_database(&disk, dir, 9).unwrap();
        assert_eq!(disk.open(&path, OpenMode::Read).unwrap().len().unwrap(), 5);
        assert!(remove_leftovers(&disk, dir).unwrap().is_empty());
    }
}
