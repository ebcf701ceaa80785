//! Removes old segments.

use std::path::Path;

use world::{DynDisk, OpenMode};

use crate::WalError;
use crate::error::IoContext;
use crate::names::segments;

/// Removes the oldest segments until `keep` remain (0 disables purging), and returns their names. Stops at the first
/// locked segment: the open WAL locks those that a restart needs (see `Wal::release_locks_to`).
///
/// # Errors
/// On an I/O error.
pub fn purge(disk: &DynDisk, dir: &Path, keep: usize) -> Result<Vec<String>, WalError> {
    let names = segments(disk, dir)?;
    let mut removed = Vec::new();
    if keep == 0 {
        return Ok(removed);
    }
    for name in &names[..names.len().saturating_sub(keep)] {
        let path = dir.join(name.to_string());
        let file = disk.open(&path, OpenMode::ReadWrite).at("open", &path)?;
        if !file.try_lock_ofd().at("lock", &path)? {
            break;
        }
        disk.remove_file(&path).at("remove", &path)?;
        // Sync each removal. Otherwise a power loss could persist only a later one, and a WAL with a gap does not open.
        disk.sync_dir(dir).at("sync", dir)?;
        removed.push(name.to_string());
    }
    Ok(removed)
}
