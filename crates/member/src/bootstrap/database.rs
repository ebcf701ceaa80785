//! Opens the database at startup: picks the file, checks its version, and loads its contents.

use std::path::Path;
use std::time::Duration;

use backend::{Backend, Batch, Bucket, Checksums, Committer, Options, schema};
use mvcc::{LeaseSink, Store, StoreOptions, Writer};
use world::recovery::{RecoveryPath, mark};
use world::{DynDisk, OpenMode};

use super::damage::NEXT_STEP;
use super::{Config, Note, OpenError, lost, second_wal, wal_scan};
use crate::alarms::Alarms;
use crate::auth::Auth;
use crate::cluster::{self, State, store as cluster_store};
use crate::database::{self, DatabaseFile};
use crate::lessor::LeaseWriter;
use crate::limits::SYNCED_CHECKSUMS_FACTOR;
use crate::repair::Evidence;

/// Address space that etcd reserves for the map when no quota is set, in bytes.
const INITIAL_MAP_BYTES: usize = 10 << 30;

/// Caps the reservation for any quota, because the address space is finite. A file that outgrows its map is remapped.
const MAX_MAP_BYTES: usize = 1 << 44;

/// An open database and the membership in it.
pub(super) struct Database {
    pub backend: Backend,
    pub committer: Committer,
    pub state: State,
    /// The changes that startup makes. They are appended only after the store has read the file, which requires that no
    /// write is pending.
    pending: Batch,
}

/// What startup knows before it opens the database.
pub(super) struct Preconditions {
    pub had_wal: bool,
    /// The page cache is known to equal the disk.
    pub is_settled: bool,
    pub is_quarantined: bool,
}

/// Opens the database and reads the WAL. Completes an interrupted snapshot install if the WAL records that snapshot.
pub(super) fn open(
    disk: &DynDisk,
    config: &Config,
    Preconditions {
        had_wal,
        is_settled,
        is_quarantined,
    }: Preconditions,
    notes: &mut Vec<Note>,
) -> Result<(Database, wal_scan::WalScan), OpenError> {
    let mut file = file(disk, config);
    file.options.settled = is_settled;
    // A forced cluster writes to the WAL before the keys are read, so a corrupt database must be found earlier.
    file.options.reads_keys = !config.force_new_cluster;
    if (is_quarantined || config.force_new_cluster)
        && let Some(checksums) = &mut file.options.checksums
    {
        checksums.outlines_from = u64::MAX;
    }
    let path = file.path();
    // Lock the database first, so that the WAL is not read while another process is running.
    let held = if is_nonempty(disk, &path)? { Some(open_file(&file)?) } else { None };
    let found = if had_wal {
        if let Some(held) = &held {
            // This comes first, because a WAL that does not fit the database would count as damage, and start a repair.
            second_wal::check(disk, config, held.backend.consistent_index())?;
        }
        wal_scan::WalScan::read(disk, config, is_settled)?
    } else {
        wal_scan::WalScan::default()
    };
    let snapshot_index = found.snapshot.index();
    // The clean-stop record does not cover a received database.
    file.options.settled = false;
    let received = file.received(snapshot_index);
    let opened = match held {
        Some(opened) => opened,
        // Fail without creating an empty database, so that the directory stays unchanged.
        None if snapshot_index > 0 && !exists(disk, &received)? => {
            return lost(Evidence::Database, missing_for_snapshot(&path, &received, snapshot_index));
        }
        None => {
            if had_wal {
                mark(RecoveryPath::DatabaseMissing);
                notes.push(Note::DatabaseMissing);
            }
            open_file(&file)?
        }
    };
    let OpenFile { backend, committer } = finish_install(disk, &file, opened, snapshot_index, notes)?;
    let mut database = Database::of(backend, committer, &path)?;
    database.init_auth_revision()?;
    Ok((database, found))
}

/// A member can crash after its WAL has recorded a leader's snapshot, but before the received database has replaced its
/// own. `opened` then ends before `snapshot_index`, and this completes the swap. Returns the database to use.
fn finish_install(
    disk: &DynDisk,
    file: &DatabaseFile,
    opened: OpenFile,
    snapshot_index: u64,
    notes: &mut Vec<Note>,
) -> Result<OpenFile, OpenError> {
    let held = opened.backend.consistent_index().0;
    if held >= snapshot_index {
        return Ok(opened);
    }
    let path = file.path();
    let received = file.received(snapshot_index);
    if !exists(disk, &received)? {
        return lost(
            Evidence::Database,
            format!(
                "{} ends at raft index {held}, {}",
                path.display(),
                missing_for_snapshot(&path, &received, snapshot_index)
            ),
        );
    }
    drop(opened);
    let disk_error = |error| OpenError::Disk {
        path: received.clone(),
        error,
    };
    mark(RecoveryPath::SwapFinished);
    file.take_received(snapshot_index).map_err(disk_error)?;
    notes.push(Note::DatabaseSwapped { index: snapshot_index });
    let opened = open_file(file)?;
    let held = opened.backend.consistent_index().0;
    if held < snapshot_index {
        return lost(
            Evidence::Database,
            format!(
                "the received database {} has applied entries only up to index {held}, but the WAL starts after index \
                 {snapshot_index}. Next step: {NEXT_STEP}",
                path.display()
            ),
        );
    }
    Ok(opened)
}

fn missing_for_snapshot(db: &Path, received: &Path, index: u64) -> String {
    format!(
        "failed to recover v3 backend from snapshot: failed to find database snapshot file (snap: snapshot file \
         doesn't exist): the WAL starts after the snapshot at index {index}, and neither {} nor {} holds that \
         snapshot's data. Put one of them back. If both are lost: {NEXT_STEP}",
        db.display(),
        received.display()
    )
}

pub(super) fn exists(disk: &DynDisk, path: &Path) -> Result<bool, OpenError> {
    disk.exists(path).map_err(|error| OpenError::Disk {
        path: path.to_path_buf(),
        error,
    })
}

/// Whether the file exists and is not empty. A crash can leave an empty file before the first write.
fn is_nonempty(disk: &DynDisk, path: &Path) -> Result<bool, OpenError> {
    if !exists(disk, path)? {
        return Ok(false);
    }
    let file = disk.open(path, OpenMode::Read);
    let len = file.and_then(|file| file.len()).map_err(|error| OpenError::Disk {
        path: path.to_path_buf(),
        error,
    })?;
    Ok(len > 0)
}

/// The path and the options of a member's database.
pub(super) fn file(disk: &DynDisk, config: &Config) -> DatabaseFile {
    let initial_map = match usize::try_from(config.quota_backend_bytes) {
        Ok(quota) if quota > 0 => quota.saturating_add(quota / 10).min(MAX_MAP_BYTES),
        _ => INITIAL_MAP_BYTES,
    };
    DatabaseFile {
        disk: disk.clone(),
        snap_dir: config.snap_dir(),
        options: Options {
            initial_map,
            batch_limit: config.backend_batch_limit,
            checksums: Some(Checksums {
                path: config.member_dir().join("checksums"),
                header: mvcc::kv::header_checksum,
                name: mvcc::kv::describe,
                outline: mvcc::kv::outline,
                outlines_from: config.large_database_bytes,
                sync_from: config.large_database_bytes.saturating_mul(SYNCED_CHECKSUMS_FACTOR),
            }),
            ..Options::default()
        },
    }
}

/// An open database whose contents are not loaded yet.
struct OpenFile {
    backend: Backend,
    committer: Committer,
}

fn open_file(file: &DatabaseFile) -> Result<OpenFile, OpenError> {
    match file.open() {
        Ok((backend, committer)) => Ok(OpenFile { backend, committer }),
        Err(error) if error.is_locked() => Err(OpenError::DatabaseLocked(file.path())),
        Err(error) => Err(error.into()),
    }
}

impl Database {
    /// Loads the membership, and checks that this version supports the database. `path` is for the error message.
    pub fn of(backend: Backend, committer: Committer, path: &Path) -> Result<Database, OpenError> {
        let state = cluster::load(&backend.view())?;
        database::check(&backend.view(), &state, path)?;
        Ok(Database {
            backend,
            committer,
            state,
            pending: Batch::new(),
        })
    }

    /// etcd stores auth revision 1 at the first startup, so every database has one.
    fn init_auth_revision(&mut self) -> Result<(), OpenError> {
        if self.backend.view().get(Bucket::Auth, schema::AUTH_REVISION)?.is_none() {
            self.pending.put(Bucket::Auth, schema::AUTH_REVISION, schema::encode_u64(1));
        }
        Ok(())
    }

    /// Corrects a member in memory, and in the file with the next commit.
    pub fn put_member(&mut self, member: cluster::Member) {
        cluster_store::put_member(&mut self.pending, &member);
        self.state.members.insert(member.id, member);
    }

    /// Loads the leases, then builds the key index and attaches the keys to their leases.
    pub fn open_store(
        &mut self,
        config: &Config,
        leases: &mut LeaseWriter,
        notes: &mut Vec<Note>,
    ) -> Result<(Store, Writer), OpenError> {
        let mut skipped = 0;
        for lease in schema::read_leases(&self.backend.view())? {
            leases.restore(lease);
        }
        let options = StoreOptions {
            compaction_batch: config.compaction_batch_limit,
            max_request_bytes: config.max_request_bytes,
        };
        let opened = Store::open(self.backend.clone(), options, &mut |lease, key| {
            skipped += usize::from(!leases.exists(lease));
            leases.attach(lease, &key);
        })?;
        self.backend.append(std::mem::take(&mut self.pending));
        if skipped > 0 {
            mark(RecoveryPath::LeaseMissing);
            notes.push(Note::KeysWithoutLease(skipped));
        }
        Ok(opened)
    }

    /// An unreadable page reads as zeros. Checksums that were computed from the file would make those pass for data.
    pub fn check_readable(&self, disk: &DynDisk, config: &Config) -> Result<(), OpenError> {
        match self.backend.read_error() {
            Some(error) if self.backend.rebuilt_checksums().is_some() || !config.repair_files(disk).is_verified() => {
                lost(
                    Evidence::Database,
                    format!("{}: {error}. Next step: {NEXT_STEP}", config.db_path().display()),
                )
            }
            _ => Ok(()),
        }
    }

    /// Loads the auth store.
    pub fn auth(&self, token_ttl: Duration) -> Result<Auth, OpenError> {
        Ok(Auth::new(schema::read_auth(&self.backend.view())?, token_ttl))
    }

    /// Loads the active alarms.
    pub fn alarms(&self) -> Result<Alarms, OpenError> {
        let alarms = Alarms::new();
        alarms.replace(&schema::read_alarms(&self.backend.view())?);
        Ok(alarms)
    }
}

#[cfg(test)]
mod tests {
    use world::sim::SimDisk;

    use super::*;

    #[test]
    fn a_received_database_durably_replaces_the_old_one_and_its_checksums() {
        let (disk, config) = (SimDisk::new(), Config::single("m0", "/data".into(), "", ""));
        let (database, checksums) = (file(&disk.dyn_disk(), &config), config.member_dir().join("checksums"));
        disk.install_file(&checksums, b"old").unwrap();
        disk.install_file(&database.path(), b"old").unwrap();
        disk.install_file(&database.received(7), b"new").unwrap();
        database.take_received(7).unwrap();
        let after = disk.crash_losing_all();
        assert_eq!(after.read_file(&database.path()).unwrap(), b"new");
        assert!(after.read_file(&checksums).is_err());
    }
}
