//! Rejects a WAL in `--wal-dir` if the database belongs to the WAL in the data directory.
//!
//! An operator restores into a new data directory, and the member keeps its old `--wal-dir` or gets it back later.
//! Replaying that WAL would bring back the discarded writes. The IDs do not reveal this if etcd's tool has restored
//! with the same flags.

use std::path::Path;

use api::RaftIndex;
use api::pb::raftpb::Entry;
use api::pb::walpb;
use wal::{ReadOutcome, WalError};
use world::DynDisk;

use super::{Config, OpenError, refuse, replay, wal_scan};

/// A WAL that was copied to `--wal-dir` passes, because it equals or continues its original.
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
    let last = |log: &ReadOutcome| log.entries.last().map(|entry| (entry.term(), entry.index()));
    let continues = |given: ReadOutcome| {
        given.metadata == own.metadata
            && given.start_found == own.start_found
            && given.hard_state.term() >= own.hard_state.term()
            && last(&given) >= last(&own)
            && given.entries.starts_with(replay::committed(&own.entries, &own.hard_state))
    };
    // The names come first, so that a long WAL is not read only to be refused.
    if wal::segments(disk, &given_dir)?.starts_with(&wal::segments(disk, &own_dir)?)
        && wal::read(disk, &given_dir, &start).is_ok_and(continues)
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
