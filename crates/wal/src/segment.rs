//! Preallocates the next segment on another thread, before the WAL needs it.
//!
//! The file is named `0.tmp` or `1.tmp`. If syncs are small, it is filled with zeros. Records then overwrite existing
//! blocks, so a sync has no metadata to write (measured: 106 to 139 us per sync, instead of 180 to 206 us).

use std::path::{Path, PathBuf};

use world::{DiskFile, DynDisk, OpenMode, RecoveryPath, mark};

use crate::WalError;
use crate::error::IoContext;

/// Permission bits of segments.
pub(crate) const SEGMENT_MODE: u32 = 0o600;
/// Permission bits of the WAL directory.
pub(crate) const DIR_MODE: u32 = 0o700;

/// The sync interval while zero-filling. It is small because WAL syncs queue after this I/O.
const SYNC_BYTES: u64 = 2 << 20;

/// Kept small: Linux caches a file in folios as large as the writes that created them, and each later write and sync
/// iterates over all blocks of its folio.
static ZEROS: [u8; 32 << 10] = [0; 32 << 10];

/// Writes zeros over a range.
pub(crate) fn write_zeros(file: &dyn DiskFile, path: &Path, from: u64, to: u64) -> Result<(), WalError> {
    let mut at = from;
    while at < to {
        let len = (to - at).min(ZEROS.len() as u64);
        file.write_at(&ZEROS[..len as usize], at).at("preallocate", path)?;
        at += len;
    }
    Ok(())
}

pub(crate) fn tmp_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number}.tmp"))
}

/// Preallocates the next segment. It can run on any thread, concurrently with appends.
#[derive(Debug)]
pub struct PrepareJob {
    pub(crate) path: PathBuf,
    pub(crate) bytes: u64,
    pub(crate) zero_fill: bool,
}

/// A preallocated segment, to be passed to `Wal::prepared`.
pub struct Prepared {
    pub(crate) path: PathBuf,
    pub(crate) file: Box<dyn DiskFile>,
    /// The length of the zero-filled prefix.
    pub(crate) filled: u64,
}

impl PrepareJob {
    /// Creates the file, either allocated or zero-filled and synced.
    ///
    /// # Errors
    /// On an I/O error. It is not fatal: the WAL then creates the segment itself when it needs one.
    pub fn run(self, disk: &DynDisk) -> Result<Prepared, WalError> {
        let result = self.write(disk);
        if result.is_err() {
            // Free the space, in case the disk is full. If this fails, opening the WAL ignores the file.
            let _ = disk.remove_file(&self.path);
        }
        result
    }

    fn write(&self, disk: &DynDisk) -> Result<Prepared, WalError> {
        if !self.zero_fill {
            let prepared = prepare_sparse(disk, self.path.clone(), self.bytes)?;
            prepared.file.allocate(0, self.bytes);
            return Ok(prepared);
        }
        let file = open_empty(disk, &self.path)?;
        for from in (0..self.bytes).step_by(SYNC_BYTES as usize) {
            write_zeros(&*file, &self.path, from, self.bytes.min(from + SYNC_BYTES))?;
            file.sync_data().at("sync", &self.path)?;
        }
        Ok(Prepared {
            path: self.path.clone(),
            file,
            filled: self.bytes,
        })
    }
}

/// Creates a sparse segment of the full length.
pub(crate) fn prepare_sparse(disk: &DynDisk, path: PathBuf, bytes: u64) -> Result<Prepared, WalError> {
    let file = open_empty(disk, &path)?;
    file.set_len(bytes).at("extend", &path)?;
    Ok(Prepared { path, file, filled: 0 })
}

/// Opens and locks a temporary file, and discards any content from an earlier process.
fn open_empty(disk: &DynDisk, path: &Path) -> Result<Box<dyn DiskFile>, WalError> {
    let existed = disk.exists(path).at("look for", path)?;
    let file = disk.open(path, OpenMode::CreateIfMissing(SEGMENT_MODE)).at("create", path)?;
    lock(&*file, path)?;
    file.set_len(0).at("empty", path)?;
    if existed {
        mark(RecoveryPath::SegmentLeft);
        // The earlier process may have exited because a sync of this file failed.
        file.settle().at("sync", path)?;
    }
    Ok(file)
}

/// Takes the lock that Go etcd takes on segments.
pub(crate) fn lock(file: &dyn DiskFile, path: &Path) -> Result<(), WalError> {
    if file.try_lock_ofd().at("lock", path)? {
        Ok(())
    } else {
        Err(WalError::Locked { path: path.to_owned() })
    }
}
