//! Whether a member can start on its files as they are. Startup runs this first, and keeps the files that it has opened.

use backend::Options;
use member::{DatabaseFile, State};
use world::DynDisk;

use super::base::{PREDATES_RESTORE, predates_restore};
use super::log::Log;
use crate::bootstrap::database::{Database, exists, is_nonempty};
use crate::bootstrap::wal_scan::{WalScan, named_snapshot};
use crate::bootstrap::{Config, OpenError, Opened, create, lost, owner_of, refuse, replay, second_wal};
use crate::repair::Evidence;

/// The database that the WAL continues.
pub(in crate::bootstrap) enum Fitting {
    Stored(Box<Database>),
    /// The one that was received with the snapshot at this index, and is not installed yet.
    Received(u64),
    /// There is none, and the WAL, if there is one, has all entries.
    Empty,
}

/// Unless `file` is read-only, the result holds the locks of the database and the WAL.
pub(in crate::bootstrap) fn examine(
    config: &Config,
    file: &DatabaseFile,
) -> Result<(Fitting, Option<WalScan>), OpenError> {
    let (disk, path) = (&file.disk, file.path());
    // The database comes first, so that the WAL is not read while another process is running.
    let open = || Database::open(disk, &path, file.options.clone()).map(Box::new);
    let stored = is_nonempty(disk, &path)?.then(open).transpose()?;
    let applied = stored.as_ref().map_or(0, |stored| stored.backend.consistent_index().0);
    if !wal::exists(disk, &config.wal_dir())? {
        check_is_new(disk, config, applied)?;
        return Ok((stored.map_or(Fitting::Empty, Fitting::Stored), None));
    }
    if let Some(stored) = &stored {
        // A WAL that does not fit the database would count as damage below, and start a repair.
        second_wal::check(disk, config, stored.backend.consistent_index())?;
    }
    let scan = match file.options.read_only {
        true => WalScan::inspect(disk, config)?,
        false => WalScan::read(disk, config, file.options.settled)?,
    };
    // This too comes before any finding of damage.
    let origin = stored.as_ref().and_then(|stored| stored.backend.origin());
    if owner_of(scan.scanned.content()?.metadata)?.disowns(origin) {
        return refuse_mixture(disk, config);
    }
    let index = scan.snapshot.index();
    if applied < index {
        check_wal(disk, config, &scan, Some(&open_received(file, applied, index)?))?;
        return Ok((Fitting::Received(index), Some(scan)));
    }
    check_wal(disk, config, &scan, stored.as_deref())?;
    let wal_end = scan.scanned.content()?.entries.last().map_or(index, |entry| entry.index());
    if let Some(stored) = &stored
        && stored.backend.lacks_checksums()
        && !config.force.is_unspent()
        && predates_restore(disk, config, stored, wal_end, &[])
    {
        return Err(backend::BackendError::Damaged(PREDATES_RESTORE.to_owned()).into());
    }
    Ok((stored.map_or(Fitting::Empty, Fitting::Stored), Some(scan)))
}

fn check_is_new(disk: &DynDisk, config: &Config, applied: u64) -> Result<(), OpenError> {
    if applied == 0 {
        // Other members would notice that this one has run before.
        let is_alone = !config.join_existing && config.initial_cluster.iter().all(|(name, _)| *name == config.name);
        let index = named_snapshot(disk, config)?.index();
        if !is_alone || index == 0 {
            return Ok(());
        }
        return lost(
            Evidence::Wal,
            format!(
                "both the database and the WAL are missing, but a .snap file in {dir} shows that this member had data up \
                 to Raft index {index}. To begin without data, move {dir} aside",
                dir = config.snap_dir().display(),
            ),
        );
    }
    create::check_wal_dir(disk, config)?;
    lost(
        Evidence::Wal,
        format!(
            "{} has applied Raft entries up to index {applied}, but there is no WAL in {}: writes acknowledged after the \
             database's last commit would be lost. If the WAL still exists, put it back, or point --wal-dir to it",
            config.db_path().display(),
            config.wal_dir().display(),
        ),
    )
}

/// The stored database ends at `applied`, before the WAL's snapshot at `index`.
fn open_received(file: &DatabaseFile, applied: u64, index: u64) -> Result<Database, OpenError> {
    let (path, received) = (file.path(), file.received(index));
    if !exists(&file.disk, &received)? {
        let (path, received) = (path.display(), received.display());
        let end = if applied > 0 {
            format!("{path} ends at raft index {applied}, ")
        } else {
            String::new()
        };
        return lost(
            Evidence::Database,
            format!(
                "{end}failed to recover v3 backend from snapshot: failed to find database snapshot file (snap: snapshot \
                 file doesn't exist): the WAL starts after the snapshot at index {index}, and neither {path} nor \
                 {received} holds that snapshot's data"
            ),
        );
    }
    let options = Options {
        read_only: true,
        verify: true,
        checksums: None,
        ..file.options.clone()
    };
    let database = Database::open(&file.disk, &received, options)?;
    let applied = database.backend.consistent_index().0;
    if applied < index {
        return lost(
            Evidence::Database,
            format!(
                "the received database {} has applied entries only up to index {applied}, but the WAL starts after index \
                 {index}",
                received.display()
            ),
        );
    }
    Ok(database)
}

/// Fails if the WAL has lost entries, or cannot be replayed.
fn check_wal(disk: &DynDisk, config: &Config, scan: &WalScan, database: Option<&Database>) -> Result<(), OpenError> {
    let log = scan.scanned.content()?;
    let member = owner_of(log.metadata)?.member;
    let applied = database.map_or(0, |database| database.backend.consistent_index().0);
    let last = log.entries.last().map_or(scan.snapshot.index(), |entry| entry.index());
    let require = |index: u64, proof: String| {
        if index <= last {
            return Ok(());
        }
        lost(
            Evidence::Wal,
            format!(
                "adjusted commit index is ahead of the last WAL entry: {proof} Raft entries up to index {index}, but the \
                 WAL in {} ends at index {last}: {} acknowledged entries are lost from it (it was truncated or \
                 overwritten, or the directory mixes two different copies). Starting would reuse those indexes and \
                 silently drop new writes",
                config.wal_dir().display(),
                index - last,
            ),
        )
    };
    require(applied, format!("{} has applied", config.db_path().display()))?;
    require(log.hard_state.commit(), "the hard state commits".to_owned())?;
    if database.is_none() {
        require(
            super::applied_by_side_files(disk, config)?,
            "the missing database had applied".to_owned(),
        )?;
    }
    let members = database.map_or_else(State::default, |database| database.state.clone());
    // A member that joins is not in its database at first. A forced one may adopt any unlabelled one, as in etcd.
    if applied > 0 && !members.members.contains_key(&member.0) && !config.force.is_unspent() {
        check_same_cluster(disk, config, &Log::read(disk, &config.wal_dir())?, &members)?;
    }
    let members = replay::check(config, log, applied, members, member)?;
    // The only voter commits an entry after its own sync. So a commit beyond the hole proves that it is no torn write.
    // etcd 3.5 writes the entry and its commit together.
    let commits_later = members.version.is_some_and(|version| (version.major, version.minor) > (3, 5));
    if log.is_torn && commits_later && members.conf_state().voters == [member.0] {
        let committed = Log::read(disk, &config.wal_dir())?.committed_by_leader;
        require(committed, "records after a damaged one commit".to_owned())?;
    }
    Ok(())
}

/// Without a label, only its members show that a database belongs to another cluster than the WAL.
pub(super) fn check_same_cluster(disk: &DynDisk, config: &Config, log: &Log, stored: &State) -> Result<(), OpenError> {
    let mut named = log.named.keys().copied().chain(log.identity.map(|(_, own)| own.0));
    let has_common_member = named.any(|id| stored.members.contains_key(&id) || stored.removed.contains(&id));
    if has_common_member || log.named.is_empty() || stored.members.is_empty() {
        return Ok(());
    }
    refuse_mixture(disk, config)
}

pub(super) fn refuse_mixture<T>(disk: &DynDisk, config: &Config) -> Result<T, OpenError> {
    refuse(format!(
        "{} and the WAL in {} belong to different clusters; one may be from before a restore or a force.{}{}",
        config.db_path().display(),
        config.wal_dir().display(),
        api::NEXT_STEP,
        super::advice::way_out_of_mixture(disk, config)
    ))
}

/// A warning if a `.snap` file shows that this member once had later entries. That is no reason to refuse: an operator
/// may have copied older files over the directory on purpose, and etcd starts on them.
///
/// # Errors
/// From the disk.
pub fn rollback_warning(disk: &DynDisk, config: &Config, opened: &Opened) -> Result<Option<String>, OpenError> {
    let last = opened.start.entries.last().map_or(opened.start.snapshot.0.0, |entry| entry.index());
    let index = applied_by_snap_file(disk, config)?;
    Ok((index > last).then(|| {
        let dir = config.snap_dir();
        format!(
            "a .snap file in {} is of Raft index {index}, but the data ends at index {last}",
            dir.display()
        )
    }))
}

/// The index of the newest `.snap` file, or 0. That of a received database is written before the WAL has its record.
pub(super) fn applied_by_snap_file(disk: &DynDisk, config: &Config) -> Result<u64, OpenError> {
    let index = named_snapshot(disk, config)?.index();
    let is_pending = exists(disk, &wal::snap::database_path(&config.snap_dir(), index))?;
    Ok(if is_pending { 0 } else { index })
}
