//! Rejects a WAL in `--wal-dir` if the database belongs to the WAL in the data directory.
//!
//! An operator restores into a new data directory, and the member keeps its old `--wal-dir` or gets it back later.
//! Replaying that WAL would bring back the discarded writes. The IDs do not reveal this, because a restore with the same
//! flags derives the same ones.

use std::path::Path;

use api::RaftIndex;
use api::pb::raftpb::Entry;
use api::pb::walpb;
use wal::{ReadOutcome, WalError};
use world::DynDisk;

use super::{Config, OpenError, refuse, wal_scan};

/// A WAL that was copied to `--wal-dir` passes. It equals its original at first, and once the member has run, the
/// database's index `applied` is beyond the end of the original.
pub(super) fn check(disk: &DynDisk, config: &Config, applied: RaftIndex) -> Result<(), OpenError> {
    let (given_dir, own_dir) = (config.wal_dir(), config.default_wal_dir());
    if given_dir == own_dir {
        return Ok(());
    }
    let named = wal_scan::named_snapshot(disk, config)?;
    let Ok(Some((start, own))) = read_if_reaching(disk, &own_dir, named, applied) else {
        // There is no second WAL, or only a leftover, which may be on a failed disk.
        return Ok(());
    };
    let is_same = |given: ReadOutcome| {
        given.metadata == own.metadata && given.hard_state == own.hard_state && given.entries == own.entries
    };
    // The names come first, so that a long WAL is not read only to be refused.
    if wal::segments(disk, &given_dir)? == wal::segments(disk, &own_dir)?
        && wal::read(disk, &given_dir, &start).is_ok_and(is_same)
    {
        return Ok(());
    }
    refuse(format!(
        "--wal-dir={given}: the data directory has a different WAL in {own}, which fits its database. An outdated WAL \
         could lose writes or undo a restore, so omit the flag. But if the member last ran on a copy of that WAL in \
         {given}, and has not been restored since, move {own} aside instead",
        given = given_dir.display(),
        own = own_dir.display(),
    ))
}

/// Returns a disk snapshot and the WAL after it, or `None` if the WAL ends before `applied`.
fn read_if_reaching(
    disk: &DynDisk,
    dir: &Path,
    mut start: walpb::Snapshot,
    applied: RaftIndex,
) -> Result<Option<(walpb::Snapshot, ReadOutcome)>, WalError> {
    let mut log = wal::read(disk, dir, &start)?;
    // A member can stop between writing a `.snap` file and its WAL record. If no entry follows either, the read finds
    // nothing, although the WAL may reach that snapshot.
    if !log.start_found && log.entries.is_empty() && start.index() >= applied.0 {
        start = wal_scan::recorded_snapshot(disk, dir)?;
        log = wal::read(disk, dir, &start)?;
    }
    let last = log.entries.last().map_or(start.index(), Entry::index);
    Ok((last >= applied.0).then_some((start, log)))
}
