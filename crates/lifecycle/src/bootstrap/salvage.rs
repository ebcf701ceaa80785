//! Rebuilds a stopped member's database from an earlier commit and its own WAL, if that provably loses nothing. The WAL
//! stays as it is, so the member keeps its ID, its vote and every entry that it has acknowledged.

use std::path::{Path, PathBuf};

use world::{DynDisk, OpenMode};

use super::assessment::{Assessment, Plan, Source, copy_readable, unused_path};
use super::wal_scan::WalScan;
use super::{Config, OpenError, database, refuse};

/// Startup deletes a leftover of this name.
const TEMPORARY: &str = "db.tmp.salvage";

/// Returns a description for the log.
///
/// # Errors
/// `Refused` says why nothing was changed. After a failure of the disk, the next start repeats the salvage.
pub(crate) fn salvage(disk: &DynDisk, config: &Config) -> Result<String, OpenError> {
    // Its locks keep other processes away.
    let scan = WalScan::read(disk, config, false)?;
    let index = scan.snapshot.index();
    let last = scan.scanned.content()?.entries.last().map_or(index, |entry| entry.index());
    let plan = lossless_plan(&Assessment::read(disk, config)?, last)?;
    let (file, temporary, failed) =
        (database::file(disk, config), config.snap_dir().join(TEMPORARY), config.disk_error());
    if database::exists(disk, &temporary)? {
        disk.remove_file(&temporary).map_err(failed)?;
    }
    let needed = 2 * config.repair_files(disk).file_bytes(&file.path()) + config.wal_options.segment_bytes;
    if disk.free_bytes(&config.snap_dir()).map_err(failed)? < needed {
        return refuse(format!(
            "there is no room to keep the original; make {} MiB free",
            needed.div_ceil(1 << 20)
        ));
    }
    // The member itself applies the entries after its snapshot, as far as they are committed.
    if let Err(error) = plan.build(disk, &temporary, index, &mut |_| {}) {
        let _ = disk.remove_file(&temporary);
        return Err(error);
    }
    // The originals are copied, because a rename would leave a moment without a database.
    let original = keep(disk, &file.path()).map_err(failed)?;
    let checksums = config.member_dir().join("checksums");
    if database::exists(disk, &checksums)? {
        keep(disk, &checksums).map_err(failed)?;
    }
    disk.rename(&temporary, &file.path()).map_err(failed)?;
    disk.sync_dir(&config.snap_dir()).map_err(failed)?;
    // They go last, because a repetition needs them to confirm the original.
    backend::remove_checksums(disk, &checksums).map_err(failed)?;
    Ok(format!(
        "its commit of Raft index {} is intact, and the WAL has all later entries, up to index {last}; the original is {}",
        plan.base.last.index,
        original.display()
    ))
}

/// `last` is the end of the WAL as startup reads it.
fn lossless_plan(found: &Assessment, last: u64) -> Result<Plan, OpenError> {
    if found.refusal.is_none() && !found.database.as_ref().is_ok_and(|stored| stored.has_corrupt_revision) {
        return refuse("its pages are intact, so a tool may have changed it on purpose");
    }
    if found.overview.committed > last {
        return refuse(format!(
            "index {} was committed, but the WAL ends at index {last}",
            found.overview.committed
        ));
    }
    // Nothing proves that a lost database began empty, so only an operator may assume that.
    let plan = Plan::select_from(&[found], |base| {
        base.doubt.is_none() && !base.is_unconfirmed && matches!(base.source, Source::Stored | Source::Previous)
    });
    let is_own = |plan: &Plan| {
        found
            .overview
            .member()
            .is_some_and(|own| plan.base.members.members.contains_key(&own.0))
    };
    match plan.filter(|plan| (plan.base.last.index..=plan.last.index).contains(&last) && is_own(plan)) {
        Some(plan) => Ok(plan),
        None => refuse("the WAL continues no intact commit of this member's database"),
    }
}

/// Durably copies a file, and returns the name of the copy.
fn keep(disk: &DynDisk, path: &Path) -> std::io::Result<PathBuf> {
    let kept = unused_path(disk, &path.with_extension("broken"));
    let (from, to) = (disk.open(path, OpenMode::Read)?, disk.open(&kept, OpenMode::CreateNew(0o600))?);
    let copied = copy_readable(&*from, &*to).and_then(|_| to.sync_data());
    copied.inspect_err(|_| drop(disk.remove_file(&kept)))?;
    disk.sync_name(&kept).map(|()| kept)
}
