//! `defrag`: rewrites a database without its free and half-empty pages.

use std::path::Path;

use bolt::{Db, Options, compact_into};
use compat::zap::{Level, display, field};
use world::DynDisk;

use crate::log::Logger;
use crate::{Failure, files};

/// The page fill factor and the keys per transaction are etcd's.
const FILL_FACTOR: f32 = 0.9;
const KEYS_PER_COMMIT: usize = 10_000;

/// Defragments the database of a data directory. The new file replaces the old one atomically.
///
/// # Errors
/// The database is missing, locked or corrupt, or a disk operation failed. The old file is unchanged, unless only the
/// final directory sync failed.
pub fn defrag(disk: &DynDisk, data_dir: &Path, logger: Logger) -> Result<(), Failure> {
    run(disk, data_dir, logger).map_err(|failure| Failure {
        text: format!("Failed to defragment etcd data[{}] ({})", data_dir.display(), failure.text),
        ..failure
    })
}

fn run(disk: &DynDisk, data_dir: &Path, logger: Logger) -> Result<(), Failure> {
    let path = files::database_of(data_dir);
    let dir = path.parent().unwrap_or(data_dir);
    files::stat(disk, &path)?;
    files::check_undamaged(disk, data_dir)?;
    // Holds the lock until the new file is in place. Opening reads all pages, so corruption is found before it is
    // copied.
    let db = Db::open(disk, &path, Options::default()).map_err(|error| files::open_failure(&error, &path))?;
    wal::snap::remove_leftovers(disk, dir).map_err(|error| Failure::new(error.to_string()))?;
    // A member deletes `db.tmp*` files at startup.
    let new = dir.join("db.tmp.defrag");
    let before = db.size();
    let rewritten = rewrite(disk, &db, &new, &path);
    if rewritten.is_err() {
        // The partial copy may have filled the disk. If this fails, the next startup removes it.
        let _ = disk.remove_file(&new);
    }
    let after = rewritten?;
    let fields = [
        display("path", &path.display()),
        field(
            "current-db-size-bytes-diff",
            i64::try_from(after).unwrap_or(0) - i64::try_from(before).unwrap_or(0),
        ),
        field("current-db-size-bytes", after),
    ];
    logger(Level::Info, "finished defragmenting directory", &fields);
    Ok(())
}

/// Copies the database to `new`, and renames that to `path`. Returns the new size in bytes.
fn rewrite(disk: &DynDisk, db: &Db, new: &Path, path: &Path) -> Result<u64, Failure> {
    compact_into(&db.begin_read(), disk, new, FILL_FACTOR, KEYS_PER_COMMIT)
        .map_err(|error| Failure::new(error.to_string()))?;
    let options = Options {
        read_only: true,
        ..Options::default()
    };
    let size = Db::open(disk, new, options)
        .map_err(|error| files::open_failure(&error, new))?
        .size();
    let dir = path.parent().unwrap_or(Path::new("."));
    // Two defragmentations can give different data the same fingerprint, so these checksums could pass for current.
    let checksums = dir.with_file_name("checksums");
    backend::remove_checksums(disk, &checksums)
        .map_err(|error| Failure::new(compat::errno::at_path("remove", &checksums, &error)))?;
    disk.rename(new, path)
        .and_then(|()| disk.sync_dir(dir))
        .map_err(|error| Failure::new(compat::errno::at_path("rename", new, &error)))?;
    Ok(size)
}
