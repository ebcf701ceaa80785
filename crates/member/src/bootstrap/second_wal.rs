//! Rejects a WAL in `--wal-dir` if the database belongs to the WAL in the data directory.
//!
//! An operator restores into a new data directory, and the member keeps its old `--wal-dir` or gets it back later.
//! Replaying that WAL would bring back the discarded writes. The IDs do not reveal this, because a restore with the same
//! flags derives the same ones.

use api::RaftIndex;
use api::pb::walpb;
use wal::{ReadOutcome, snap};
use world::DynDisk;

use super::{Config, OpenError, refuse};

/// A WAL that was copied to `--wal-dir` passes. It equals its original at first, and once the member has run, the
/// database's index `applied` is beyond the end of the original.
pub(super) fn check(disk: &DynDisk, config: &Config, applied: RaftIndex) -> Result<(), OpenError> {
    let (given_dir, own_dir) = (config.wal_dir(), config.default_wal_dir());
    if given_dir == own_dir {
        return Ok(());
    }
    let (term, index) = snap::newest_name(disk, &config.snap_dir())?.unwrap_or_default();
    let start = walpb::Snapshot {
        index: Some(index),
        term: Some(term),
        conf_state: None,
    };
    let own = match wal::read(disk, &own_dir, &start) {
        Ok(own) if last_index(&own, index).is_some_and(|last| last >= applied.0) => own,
        // There is no second WAL, or only a leftover, which may be on a failed disk.
        _ => return Ok(()),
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

/// `None` if the WAL ends before the disk snapshot at `start`.
fn last_index(log: &ReadOutcome, start: u64) -> Option<u64> {
    match log.entries.last() {
        Some(entry) => Some(entry.index()),
        None => log.start_found.then_some(start),
    }
}
