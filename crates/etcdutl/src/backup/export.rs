//! `backup export`: writes a restore point of a backup as an ordinary snapshot file.

use std::path::{Path, PathBuf};

use world::{DynDisk, OpenMode};

use super::{Catalog, Reached, Selection, Until};
use crate::log::Logger;
use crate::{Failure, files, restore};

/// Writes the file, and returns its restore point.
///
/// # Errors
/// The file exists, or the point cannot be restored. The partial file is removed.
pub fn export_backup(disk: &DynDisk, url: &str, until: Until, file: &Path, logger: Logger) -> Result<Reached, Failure> {
    if disk.exists(file).unwrap_or(false) {
        return Err(
            Failure::new(format!("{} exists", file.display())).advise("Choose another file name, or remove this file")
        );
    }
    let selection = Catalog::open(super::open(url, logger)?)?.select(until)?;
    let mut part = file.as_os_str().to_owned();
    part.push(".part");
    let part = PathBuf::from(part);
    write(disk, &selection, &part, file, logger).inspect_err(|_| drop(disk.remove_file(&part)))
}

fn write(disk: &DynDisk, selection: &Selection, part: &Path, file: &Path, logger: Logger) -> Result<Reached, Failure> {
    let reached = selection.fetch(disk, part, logger)?;
    // The file is preallocated beyond the end of the database, so it is truncated before the hash is appended.
    let size = files::open_to_read(disk, part)?.begin_read().size();
    let finish = || {
        let image = disk.open(part, OpenMode::ReadWrite)?;
        image.set_len(size)?;
        image.write_at(&restore::hash(&*image, [size].into_iter())?, size)?;
        image.sync_data()?;
        disk.rename(part, file)?;
        disk.sync_name(file)
    };
    finish().map_err(|error| Failure::new(compat::errno::at_path("write", file, &error)))?;
    Ok(reached)
}
