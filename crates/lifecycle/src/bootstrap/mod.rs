//! Opens or creates a data directory, and builds the member's state machines from it.
//!
//! `docs/internals/data-directory.md#startup` and `docs/internals/peer-protocol.md#bootstrap` list the checks.
//! Where etcd would hang, or start with acknowledged writes lost, startup fails with advice.

pub(crate) mod assessment;
mod clean_stop;
mod config;
mod contact_round;
mod create;
mod damage;
mod database;
pub(crate) mod default_member;
mod first_contact;
pub(crate) mod force;
mod initial;
mod note;
pub(crate) mod offline;
mod placement;
pub(crate) mod repair;
mod replay;
pub(crate) mod restore;
pub(crate) mod salvage;
mod second_wal;
pub(crate) mod unsynced;
mod v2;
mod wal_scan;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use api::pb::walpb;
use api::{Birth, ClusterId, MemberId, RaftIndex, Term};
use member::{
    Alarms, Applier, Auth, Cluster, DatabaseFile, Duties, DutiesConfig, Handles, Lessor, LoadError, Member, Parts,
    Progress, Quota, RequestIds, Start, UnsupportedDatabase,
};
use wal::{SnapError, Wal, WalError, snap};
use world::DynDisk;

use crate::decide::{self, Course, Force, Standing};
use crate::owner::{Forced, Owner};
use crate::repair::Evidence;
use crate::succession::LineageFiles;
use crate::survey::ExistingCluster;
use assessment::start::Fitting;
use database::{Database, Loaded};
use wal_scan::WalScan;
use world::{RecoveryPath, mark};

pub use clean_stop::CleanStop;
pub use config::{Config, RaftLog};
pub use contact_round::ContactRound;
pub use create::derive_ids;
pub(crate) use create::formation_of;
pub use first_contact::{FirstContact, Unconfirmed};
pub(crate) use initial::is_late;
pub use note::Note;
pub(crate) use replay::apply_conf_changes;

/// Only the member's own user may access its directories.
const DIR_MODE: u32 = 0o700;

/// The state machines and shared handles of a member, ready for the driver's threads.
pub struct Opened {
    pub member_id: MemberId,
    pub cluster_id: ClusterId,
    pub birth: Option<Birth>,
    /// See [`Handles::forced_at`].
    pub forced_at: u64,
    /// See [`crate::Status::counted`].
    pub counted: Vec<u64>,
    /// The replicator's initial state.
    pub start: Start,
    /// For a new member: the members of the cluster that it bootstraps or joins. The transport needs them before the
    /// Raft log names any. Empty at every later startup.
    pub initial_peers: Vec<Member>,
    /// The number of members as of the commit index; 0 for a joining member. A single member campaigns without waiting
    /// for peers.
    pub members_at_commit: usize,
    pub applier: Applier,
    pub duties: Duties,
    pub wal: Wal,
    pub committer: backend::Committer,
    pub backend: backend::Backend,
    pub store: mvcc::Store,
    pub lessor: Lessor,
    pub cluster: Cluster,
    pub alarms: Alarms,
    pub auth: Auth,
    pub quota: Quota,
    pub ids: Arc<RequestIds>,
    pub progress: Arc<Progress>,
    /// A compaction that the previous process did not finish.
    pub unfinished_compaction: Option<mvcc::CompactJob>,
    /// What startup found or repaired, for the driver to log.
    pub notes: Vec<Note>,
}

impl Opened {
    pub fn handles(&self) -> Handles {
        Handles {
            member_id: self.member_id,
            cluster_id: self.cluster_id,
            birth: self.birth,
            forced_at: self.forced_at,
            store: self.store.clone(),
            backend: self.backend.clone(),
            lessor: self.lessor.clone(),
            cluster: self.cluster.clone(),
            alarms: self.alarms.clone(),
            auth: self.auth.clone(),
            quota: self.quota,
            prefix_quotas: self.applier.prefix_quotas().clone(),
            ids: self.ids.clone(),
            progress: self.progress.clone(),
        }
    }

    /// Whether the Raft log begins at the snapshot that a restore wrote. Any other is taken after an election.
    pub fn is_restored(&self) -> bool {
        let (_, term) = self.start.snapshot;
        term == restore::FIRST_TERM
    }
}

/// Why startup failed.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("{}: {error}", path.display())]
    Disk { path: PathBuf, error: std::io::Error },
    #[error(transparent)]
    Wal(#[from] WalError),
    #[error(transparent)]
    Snap(#[from] SnapError),
    #[error(transparent)]
    Backend(#[from] backend::BackendError),
    #[error(transparent)]
    Membership(#[from] LoadError),
    #[error(transparent)]
    Store(#[from] mvcc::MvccError),
    #[error(transparent)]
    Replicate(#[from] member::StartError),
    /// Another process has locked the database file. The caller retries; etcd does so indefinitely.
    #[error("{}: the database file is locked by another process", .0.display())]
    DatabaseLocked(PathBuf),
    /// The files alone do not allow a start, so the caller must hold an [`crate::Inquiry`]. Nothing was written.
    #[error("the other members must be asked first")]
    Undecided(Box<Standing>),
    /// The WAL has no entries yet, so the caller must retry with [`Config::initial_cluster`]. It may leave that empty
    /// beside a WAL, because a restart must not depend on the bootstrap flags or their DNS names.
    #[error("the first startup was interrupted, and needs --initial-cluster to continue")]
    NoInitialCluster,
    /// A startup check failed. The text gives the reason and the next step.
    #[error("{0}")]
    Refused(String),
    /// As `Refused`, because the data says that the cluster has removed this member. A restart cannot help.
    #[error("{0}")]
    Removed(String),
    /// As `Refused`, because the WAL or the database has lost data.
    #[error("{1}")]
    Lost(Evidence, String),
}

impl OpenError {
    /// Wraps the failure of an operation on `path`.
    fn disk(path: &Path) -> impl Fn(std::io::Error) -> OpenError + Copy {
        move |error| OpenError::Disk {
            path: path.to_owned(),
            error,
        }
    }
}

impl From<UnsupportedDatabase> for OpenError {
    fn from(unfit: UnsupportedDatabase) -> OpenError {
        match unfit {
            UnsupportedDatabase::Backend(error) => error.into(),
            UnsupportedDatabase::Refused(text) => OpenError::Refused(text),
        }
    }
}

pub(crate) fn refuse<T>(text: impl Into<String>) -> Result<T, OpenError> {
    Err(OpenError::Refused(text.into()))
}

fn lost<T>(evidence: Evidence, text: String) -> Result<T, OpenError> {
    Err(OpenError::Lost(evidence, text))
}

fn owner_of(metadata: &[u8]) -> Result<Owner, OpenError> {
    Owner::decode(metadata).or_else(|error| lost(Evidence::Wal, format!("WAL metadata: {error}")))
}

/// Opens or creates the member of `config`. `unix_ms` is the wall clock, which seeds the request IDs and the election
/// jitter. `now` is the time since the process started, on the clock that all later calls use.
///
/// # Errors
/// See [`OpenError`]. Data that is damaged, or that another process has locked, is not modified.
pub fn open(disk: &DynDisk, config: &Config, now: Duration, unix_ms: u64) -> Result<Opened, OpenError> {
    prepare_dirs(disk, config)?;
    force::finish(disk, config)?;
    let config = &Config {
        force: config.remaining_force(disk)?,
        ..config.clone()
    };
    let mut notes = Vec::new();
    let clean_stop = CleanStop::new(disk, &config.snap_dir(), &config.wal_dir());
    let (mut database, scan) = open_database(disk, config, clean_stop.is_proven(), unix_ms, &mut notes)?;
    let (mut course, mut decided) = (Course::Resume, None);
    if let Some(scan) = &scan {
        let log = scan.scanned.content()?;
        v2::reconcile(disk, config, log.entries, &scan.snapshot, &mut database, &mut notes)?;
        let standing = assessment::standing::read(disk, config, scan, &database)?;
        match decide::course(&standing, config.decided.as_ref()) {
            Some(allowed) => (course, decided) = (allowed, Some(standing)),
            None => return Err(OpenError::Undecided(Box::new(standing))),
        }
    }
    let loaded = database.load(disk, config, &mut notes)?;
    // The stored data has passed all checks, so its files may change from here on.
    clean_stop.withdraw()?;
    let leftovers = snap::remove_leftovers(disk, &config.snap_dir())?;
    notes.extend(leftovers.into_iter().map(|name| Note::Swept(config.snap_dir().join(name))));
    let (had_wal, mut initial_peers) = (scan.is_some(), Vec::new());
    let (snapshot, mut log) = match scan {
        Some(scan) => (scan.snapshot.clone(), scan.open(config)?),
        None => {
            sync_dirs(disk, config)?;
            initial_peers = create::new_wal(disk, config)?;
            notes.push(Note::Created);
            let start = walpb::Snapshot::default();
            (start.clone(), Wal::open(disk, &config.wal_dir(), &start, config.wal_options)?)
        }
    };
    notes.extend(log.repaired.take().map(Note::LogRepaired));
    if let Course::Force { bump } = course {
        // The corrections of `v2::reconcile` would be lost with the entries that they come from.
        database.committer.commit()?;
        notes.push(force::begin(disk, config, log, &database, bump)?);
        drop((database, loaded));
        return open_forced(disk, config, now, unix_ms, notes);
    }
    if matches!(config.force, Force::Completed | Force::Spent) {
        notes.push(Note::ForceSpent);
    }
    let owner = owner_of(&log.metadata)?.with_database(&database.backend);
    let (member_id, cluster_id) = (owner.member, owner.cluster);
    if let Some(origin) = owner.origin() {
        database.backend.set_origin(origin);
    }
    if had_wal && log.entries.is_empty() && log.hard_state.term.unwrap_or(0) == 0 {
        mark(RecoveryPath::FirstStartCutOff);
    }
    create::finish(disk, config, &mut log, member_id, cluster_id, &database)?;
    // The WAL now has this member's place in a cluster. Only an invitation to that one is still needed.
    if config.invitation.as_ref().is_none_or(|it| it.cluster() != cluster_id) {
        config.ticket_file(disk).remove().map_err(config.disk_error())?;
    }
    if snapshot.index() > 0 || log.entries.last().is_none_or(|entry| entry.term() > 1) {
        // This member has joined a running cluster, or has followed a leader, perhaps while it ran etcd. The
        // first-contact check is only for an initial member that has done neither.
        Unconfirmed::new(disk, config).remove().map_err(config.disk_error())?;
    }
    let is_successor = LineageFiles::new(disk, &config.member_dir()).record_start(!had_wal);
    force::record_start(disk, config, is_successor.map_err(config.disk_error())?)?;
    if let Some(standing) = &decided {
        notes.extend(placement::settle(disk, config, standing, &mut log)?);
    }
    let (committed, applied) = (
        replay::committed(&log.entries, &log.hard_state),
        database.backend.consistent_index(),
    );
    let members_at_commit = replay::membership(config, committed, applied.0, &database)?.members.len();
    let ids = Arc::new(RequestIds::new(member_id, unix_ms));
    let start = Start {
        member: member_id,
        hard_state: log.hard_state,
        entries: log.entries,
        applied,
        snapshot: (RaftIndex(snapshot.index.unwrap_or(0)), Term(snapshot.term.unwrap_or(0))),
        // As of the consistent index: the applier skips the changes up to it, and replays later ones.
        conf_state: database.state.conf_state(),
        tick: config.tick,
        election_ticks: config.election_ticks,
        pre_vote: config.pre_vote,
        catch_up_entries: config.catch_up_entries,
        catch_up_bytes: config.snapshot_bytes,
        ids: ids.clone(),
        // Members that start at the same moment must get different election timeouts.
        seed: unix_ms ^ member_id.0,
        logger: config.raft_log.0.clone(),
    };
    let cluster = Cluster::new(cluster_id, member_id, database.state.clone());
    let recovered = Recovered {
        file: database::file(disk, config),
        loaded,
        start,
        cluster,
        birth: owner.birth,
        forced_at: Forced::decode(&log.metadata).map_or(0, |forced| forced.index),
        initial_peers,
        members_at_commit,
    };
    Ok(assemble(config, now, database, log.wal, recovered, ids, notes))
}

/// Opens the result of a force that has just begun. `notes` are those of that start.
fn open_forced(
    disk: &DynDisk,
    config: &Config,
    now: Duration,
    unix_ms: u64,
    mut notes: Vec<Note>,
) -> Result<Opened, OpenError> {
    let mut opened = open(disk, config, now, unix_ms)?;
    notes.extend(opened.notes.into_iter().filter(|note| *note != Note::ForceSpent));
    opened.notes = notes;
    Ok(opened)
}

/// Opens the database that fits the WAL, and updates the recorded quarantine. `is_settled` says that the page cache is
/// known to equal the disk.
fn open_database(
    disk: &DynDisk,
    config: &Config,
    is_settled: bool,
    unix_ms: u64,
    notes: &mut Vec<Note>,
) -> Result<(Database, Option<WalScan>), OpenError> {
    let quarantine = damage::check_wal_is_trusted(disk, config)?;
    // Only a scan of the disk itself can end a quarantine, so a quarantined member drops the page cache.
    let is_settled = is_settled && quarantine.is_none();
    let mut file = database::file(disk, config);
    file.options.settled = is_settled;
    file.options.reads_keys = true;
    // A forced cluster removes the members that could repair this one.
    if (quarantine.is_some() || config.force.is_unspent())
        && let Some(checksums) = &mut file.options.checksums
    {
        checksums.outlines_from = u64::MAX;
    }
    let (fitting, scan) = assessment::start::examine(config, &file)?;
    if scan.is_none() {
        create::initial_membership(config)?;
    }
    // The clean-stop record covers no other database.
    file.options.settled = false;
    let open = || Database::open(disk, &file.path(), file.options.clone());
    let database = match fitting {
        Fitting::Stored(database) => *database,
        Fitting::Received(index) => database::finish_install(&file, index, notes).and_then(|()| open())?,
        Fitting::Empty => {
            if scan.is_some() {
                mark(RecoveryPath::DatabaseMissing);
                notes.push(Note::DatabaseMissing);
            }
            open()?
        }
    };
    if let Some(mut quarantine) = quarantine.filter(|it| !it.is_distrusted && database.backend.lacks_checksums()) {
        // This member is quarantined and has lost its checksums. New ones are computed from the damaged file, so the
        // damage would pass them. The distrust must therefore be durable before they are.
        quarantine.is_distrusted = true;
        config
            .repair_files(disk)
            .record(&quarantine, Duration::from_millis(unix_ms))
            .map_err(config.disk_error())?;
    }
    if is_settled {
        mark(RecoveryPath::CleanStop);
        notes.push(Note::CleanStop);
    }
    Ok((database, scan))
}

/// The state that startup has recovered from the WAL and the database.
struct Recovered {
    file: DatabaseFile,
    loaded: Loaded,
    start: Start,
    cluster: Cluster,
    birth: Option<Birth>,
    forced_at: u64,
    initial_peers: Vec<Member>,
    members_at_commit: usize,
}

/// Builds the state machines from the recovered state.
fn assemble(
    config: &Config,
    now: Duration,
    database: Database,
    wal: Wal,
    recovered: Recovered,
    ids: Arc<RequestIds>,
    notes: Vec<Note>,
) -> Opened {
    let cluster = recovered.cluster;
    let progress = Arc::new(Progress::default());
    let Loaded {
        store,
        mut writer,
        lessor,
        leases,
        alarms,
        auth,
    } = recovered.loaded;
    let unfinished_compaction = writer.resume_compaction();
    if unfinished_compaction.is_some() {
        mark(RecoveryPath::CompactionResumed);
    }
    let quota = Quota::new(config.quota_backend_bytes);
    let applier = Applier::new(Parts {
        writer,
        backend: database.backend.clone(),
        file: recovered.file,
        leases,
        cluster: cluster.clone(),
        alarms: alarms.clone(),
        auth: auth.clone(),
        quota,
        ids: ids.clone(),
        progress: progress.clone(),
        consistent_index: database.backend.consistent_index(),
        snapshot: recovered.start.snapshot,
        snapshot_count: config.snapshot_count,
        snapshot_bytes: config.snapshot_bytes,
        max_learners: config.max_learners,
        lease_checkpoint_persist: config.lease_checkpoint_persist,
        retry: config.request_timeout(),
        started: now,
    });
    let duties = duties_config(config, now);
    Opened {
        auth: auth.clone(),
        member_id: cluster.local_id(),
        cluster_id: cluster.cluster_id(),
        birth: recovered.birth,
        forced_at: recovered.forced_at,
        counted: config.counted.clone(),
        start: recovered.start,
        initial_peers: recovered.initial_peers,
        members_at_commit: recovered.members_at_commit,
        applier,
        duties: Duties::new(duties, cluster.clone(), lessor.clone(), auth, ids.clone(), progress.clone()),
        wal,
        committer: database.committer,
        backend: database.backend,
        store,
        lessor,
        cluster,
        alarms,
        quota,
        ids,
        progress,
        unfinished_compaction,
        notes,
    }
}

fn duties_config(config: &Config, now: Duration) -> DutiesConfig {
    DutiesConfig {
        name: config.name.clone(),
        client_urls: config.client_urls.clone(),
        retry: config.request_timeout(),
        election: config.election(),
        started: now,
    }
}

/// Whether this member has a WAL, and so has started before. If so, the `--initial-*` flags are ignored, and no running
/// member needs to be queried.
///
/// # Errors
/// The WAL directory cannot be read.
pub fn has_log(disk: &DynDisk, config: &Config) -> Result<bool, OpenError> {
    Ok(wal::exists(disk, &config.wal_dir())?)
}

/// Whether this member has no WAL, no interrupted replacement, and no database other than that of an interrupted first start.
///
/// # Errors
/// The disk has failed, so that is unknown. If that counted as data, the startup would create a new cluster.
pub fn is_empty(disk: &DynDisk, config: &Config) -> Result<bool, OpenError> {
    let quarantine = config.repair_files(disk).quarantine().map_err(config.disk_error())?;
    if has_log(disk, config)? || quarantine.is_some_and(|found| found.evidence == Evidence::Wal) {
        return Ok(false);
    }
    if !database::exists(disk, &config.db_path())? {
        return Ok(true);
    }
    match database::file(disk, config).open().map_err(OpenError::from) {
        Ok((backend, _)) => Ok(backend.consistent_index().0 == 0),
        Err(error) if error.evidence().is_some() && !error.is_read_error() => Ok(false),
        Err(error) => Err(error),
    }
}

fn prepare_dirs(disk: &DynDisk, config: &Config) -> Result<(), OpenError> {
    let proxy = config.data_dir.join("proxy");
    // Without the v2 proxy's file, it is what a crash may leave of `Config::bar_older_servers`.
    if disk.exists(&proxy.join("cluster")).unwrap_or(false)
        && disk.exists(&config.member_dir()).map_err(config.disk_error())?
    {
        return refuse(format!(
            "invalid datadir: both member and proxy directory exist. {} is left over from the v2 proxy of etcd 3.5: \
             remove it",
            proxy.display()
        ));
    }
    let snap_dir = config.snap_dir();
    create_dir_durably(disk, &snap_dir)?;
    if let Some(parent) = config.wal_dir().parent() {
        create_dir_durably(disk, parent)?;
    }
    Ok(())
}

/// Creates a directory and its missing parents. Each new directory entry is synced, because acknowledged writes will be
/// stored under it.
fn create_dir_durably(disk: &DynDisk, path: &Path) -> Result<(), OpenError> {
    disk.create_dir_durably(path, DIR_MODE).map_err(|(dir, error)| OpenError::Disk {
        path: dir.to_path_buf(),
        error,
    })
}

/// Syncs the directory entries of the whole path before anything is written under it. An earlier first startup may have
/// been killed between creating and syncing them.
fn sync_dirs(disk: &DynDisk, config: &Config) -> Result<(), OpenError> {
    let wal_dir = config.wal_dir();
    for dir in [config.snap_dir(), wal_dir.clone()] {
        for path in dir.ancestors().filter(|path| *path != Path::new("")) {
            let synced = disk.sync_name(path);
            // Directories above the data directory normally existed before, and their file system may not support the
            // sync.
            if path.starts_with(&config.data_dir) || path == wal_dir {
                synced.map_err(OpenError::disk(path))?;
            }
        }
    }
    Ok(())
}
