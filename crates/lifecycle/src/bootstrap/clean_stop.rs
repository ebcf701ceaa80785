//! Proof that the page cache equals the disk, so that startup need not drop it (`docs/internals/data-directory.md#clean-stop`).
//!
//! Only a failed or missing sync makes the two differ. A member that stops with all writes synced records the stamps of
//! the files that it was writing. Any later write changes a stamp, also one by etcd or a tool that ignores the record.
//! The record is not synced: a power loss empties the page cache anyway.

use std::io;
use std::path::{Path, PathBuf};

use world::{DynDisk, OpenMode};

const VERSION: u32 = 1;

/// The clean-stop record of one member, and the files that it describes.
pub struct CleanStop {
    disk: DynDisk,
    path: PathBuf,
    database: PathBuf,
    wal_dir: PathBuf,
}

impl CleanStop {
    pub fn new(disk: &DynDisk, snap_dir: &Path, wal_dir: &Path) -> CleanStop {
        CleanStop {
            disk: disk.clone(),
            path: snap_dir.with_file_name("clean-stop"),
            database: snap_dir.join("db"),
            wal_dir: wal_dir.to_owned(),
        }
    }

    /// Call it after the WAL is closed and the database has committed for the last time, both without an error.
    ///
    /// # Errors
    /// From the disk. The next start is then a cold one.
    pub fn record(&self) -> io::Result<()> {
        let Some(text) = self.describe()? else { return Ok(()) };
        let file = self.disk.open(&self.path, OpenMode::CreateIfMissing(0o600))?;
        file.set_len(0)?;
        file.write_at(text.as_bytes(), 0)
    }

    /// Whether there is a record, even if the files have changed since.
    pub fn exists(&self) -> bool {
        self.disk.exists(&self.path).unwrap_or(false)
    }

    /// Whether no process has written to the files since a clean stop. Any read error means no.
    pub(super) fn is_proven(&self) -> bool {
        let compare = || -> io::Result<bool> {
            let file = self.disk.open(&self.path, OpenMode::Read)?;
            let Some(expected) = self.describe()? else { return Ok(false) };
            let mut found = vec![0; expected.len()];
            file.read_exact_at(&mut found, 0)?;
            Ok(found == expected.as_bytes())
        };
        compare().unwrap_or(false)
    }

    /// Call it before writing: a file system with coarse timestamps might not show the write.
    pub(super) fn withdraw(&self) -> Result<(), super::OpenError> {
        let removed = match self.disk.exists(&self.path) {
            Ok(true) => self.disk.remove_file(&self.path),
            other => other.map(drop),
        };
        removed.map_err(super::OpenError::disk(&self.path))
    }

    /// Earlier segments were synced before the last one was created, and are never written again.
    fn describe(&self) -> io::Result<Option<String>> {
        let segments = wal::segments(&self.disk, &self.wal_dir).map_err(io::Error::other)?;
        let Some(last) = segments.last() else { return Ok(None) };
        let stamp = |path: &Path| self.disk.open(path, OpenMode::Read)?.stamp();
        let stamps = stamp(&self.database)?.zip(stamp(&self.wal_dir.join(last.to_string()))?);
        Ok(stamps.map(|(database, segment)| format!("version {VERSION}\ndb {database}\n{last} {segment}\n")))
    }
}
