//! The shared handle to the database: appending batches, and taking views.

use std::path::Path;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use api::{RaftIndex, Term};
use arc_swap::ArcSwap;
use parking_lot::Mutex;
use world::{RecoveryPath, fail, mark};

use crate::batch::{Batch, RevisionKey};
use crate::checksums::{self, Checks, Journal, Record, Started, Startup, Unusable, VisitOutlines};
use crate::commit::Committer;
use crate::error::BackendError;
use crate::open::{self, Options};
use crate::pending::{Epoch, EpochView};
use crate::view::{ReadView, State};

/// A commit is due once the pending values reach this size, however few they are.
const COMMIT_THRESHOLD_BYTES: usize = 16 << 20;

/// The backlog at which [`Backend::is_behind`] becomes true, as a multiple of the commit thresholds.
const MAX_COMMITS_BEHIND: usize = 8;

/// A cheap, shared handle to the database. All clones of a handle follow a [`Backend::replace`].
#[derive(Clone)]
pub struct Backend {
    pub(crate) slot: Slot,
}

/// The current database of a backend's handles and its committer.
pub(crate) type Slot = Arc<ArcSwap<Shared>>;

/// What the handles and the committer share.
pub(crate) struct Shared {
    pub db: bolt::Db,
    /// Only the committer replaces it.
    pub(crate) state: ArcSwap<State>,
    /// Held only to append or to seal, never across I/O.
    appender: Mutex<Appender>,
    consistent_index: AtomicU64,
    term: AtomicU64,
    committed_index: AtomicU64,
    pending: PendingCounts,
    batch_limit: usize,
    /// With checksums: set until the keys are read, and `journal` afterward.
    startup: Mutex<Option<Startup>>,
    journal: OnceLock<OpenJournal>,
}

/// The checksum file, and how startup used it.
struct OpenJournal {
    file: Arc<Mutex<Journal>>,
    rebuilt: Option<Unusable>,
    is_scanned: bool,
}

/// The size of the uncommitted batches.
#[derive(Default)]
struct PendingCounts {
    operations: AtomicUsize,
    batches: AtomicUsize,
    bytes: AtomicUsize,
}

struct Appender {
    epoch: Arc<Epoch>,
    /// The newest revision, whether pending or committed.
    newest: Option<RevisionKey>,
}

impl Backend {
    /// Opens the database file, and creates it and its buckets if necessary.
    ///
    /// # Errors
    /// `Open(Locked)`, without waiting, if another process holds the file. Other errors describe a problem with the
    /// file.
    pub fn open(disk: &world::DynDisk, path: &Path, options: Options) -> Result<(Backend, Committer), BackendError> {
        let slot = Arc::new(ArcSwap::from_pointee(open::open(disk, path, options)?));
        let committer = Committer::new(slot.clone());
        Ok((Backend { slot }, committer))
    }

    /// A handle to the current database that does not follow [`Backend::replace`]. It is for callers that keep
    /// in-memory state derived from this file.
    #[must_use]
    pub fn pinned(&self) -> Backend {
        Backend {
            slot: Arc::new(ArcSwap::new(self.slot.load_full())),
        }
    }

    /// Switches all clones of this handle, and their committer, to the other database. A commit in progress still goes
    /// to the old one, whose remaining pending batches are never committed.
    pub fn replace(&self, other: &Backend) {
        mark(RecoveryPath::DatabaseReplaced);
        self.slot.store(other.slot.load_full());
    }

    /// Appends a batch. It is visible to all later views, and durable after the next commit. Never blocks on I/O.
    ///
    /// # Panics
    /// If a revision does not increase or the consistent index decreases, because continuing would corrupt the
    /// database.
    pub fn append(&self, batch: Batch) {
        if batch.is_empty() {
            return;
        }
        let changes = batch.operations() > 0;
        if changes {
            fail::point("beforeWritebackBuf");
        }
        self.slot.load().append(batch);
        if changes {
            fail::point("afterWritebackBuf");
        }
    }

    /// A view of the current content. It takes no lock.
    pub fn view(&self) -> ReadView {
        ReadView::new(self.slot.load().state.load_full())
    }

    /// Visits all entries of bucket `key` in order, at startup. `view` is a current view of this database.
    ///
    /// # Errors
    /// The file is corrupt.
    ///
    /// # Panics
    /// As [`KeyReader::entries`].
    pub fn read_keys<'v>(
        &self,
        view: &'v ReadView,
        visit: &mut dyn FnMut(&'v [u8], &'v [u8]),
    ) -> Result<(), BackendError> {
        self.read_records(view, |key, record| match record {
            Record::Value(value) => {
                visit(key, value);
                Ok(())
            }
            Record::Outline(_) => Err(checksums::mismatch(key)),
        })
    }

    /// As [`Backend::read_keys`], for a caller that can use an outline instead of a corrupt value. After an error, also
    /// one from `visit`, the checksum file is unchanged.
    pub fn read_records<'v, E: From<BackendError>>(
        &self,
        view: &'v ReadView,
        mut visit: impl FnMut(&'v [u8], Record<'v>) -> Result<(), E>,
    ) -> Result<(), E> {
        let shared = self.slot.load_full();
        let walk = |each: &mut dyn FnMut(&'v [u8], &'v [u8])| -> Result<(), BackendError> {
            let entries = view.keys()?.entries()?;
            if !shared.db.finish_walk(view.base(), &mut |key, value| each(key, value))? {
                for entry in entries {
                    let (key, value) = entry?;
                    each(key, value);
                }
            }
            Ok(())
        };
        let Some(startup) = shared.startup.lock().take() else {
            let mut visited = Ok(());
            walk(&mut |key, value| {
                if visited.is_ok() {
                    visited = visit(key, Record::Value(value));
                }
            })?;
            return visited;
        };
        shared.start_checks(startup.finish(&shared.db, walk, visit)?);
        Ok(())
    }

    /// Replaces [`Backend::read_keys`] for a large database, and reads the checksum file instead. If it returns false,
    /// the caller must discard what `visit` has received, and call `read_keys`.
    pub fn read_outlines(&self, visit: VisitOutlines<'_>) -> bool {
        let shared = self.slot.load_full();
        let startup = shared.startup.lock().take_if(|startup| startup.skip_scan(&shared.db, visit));
        startup.map(|startup| shared.start_checks(startup.finish_without_scan())).is_some()
    }

    /// Whether [`Backend::read_outlines`] has replaced the scan, so that opening has not verified the database.
    pub fn is_unscanned(&self) -> bool {
        self.slot.load().journal.get().is_some_and(|journal| !journal.is_scanned)
    }

    /// The first damage that a read of this database has found, unless a check of the disk has passed since.
    pub fn damage(&self) -> Option<String> {
        let found = || self.slot.load().state.load().checks.as_ref()?.damage.first();
        self.read_error().or_else(found)
    }

    /// Describes the first page that the disk has failed to read. Reads have seen zeros instead.
    pub fn read_error(&self) -> Option<String> {
        let offset = self.slot.load().db.unreadable_offset()?;
        Some(format!("the disk cannot read the database at byte {offset} (SIGBUS)"))
    }

    /// Whether [`Backend::read_keys`] has yet to compute the checksums from the database's content.
    pub fn lacks_checksums(&self) -> bool {
        self.slot.load().startup.lock().as_ref().is_some_and(Startup::must_rebuild)
    }

    /// Why the checksums were computed from the database's content, so that they prove nothing about earlier damage.
    pub fn rebuilt_checksums(&self) -> Option<Unusable> {
        self.slot.load().journal.get()?.rebuilt
    }

    /// Ends the rewrites of this database's checksum file. Call it before another database opens in the same directory,
    /// because the rewrites of both would use one temporary name. It waits for a step in progress.
    pub fn retire_checksum_file(&self) {
        self.slot.load().journal().inspect(|journal| journal.lock().retire());
    }

    /// Takes the last failure to write the checksum file. Never waits for the disk.
    pub fn take_checksum_failure(&self) -> Option<std::io::Error> {
        self.slot.load().journal.get()?.file.try_lock()?.failure.take()
    }

    /// Bytes up to the file's high-water mark as of the last commit ("db size", the quota's measure).
    pub fn size(&self) -> u64 {
        self.slot.load().db.size()
    }

    /// [`Backend::size`] without the free pages.
    pub fn size_in_use(&self) -> u64 {
        let shared = self.slot.load();
        shared.db.size().saturating_sub(shared.db.free_bytes())
    }

    /// What [`Backend::size_in_use`] falls to once open views have closed and freed pages are released.
    pub fn live_size(&self) -> u64 {
        self.slot.load().db.live_bytes()
    }

    /// The number of committed states that are open for reading, including the newest one.
    pub fn open_reads(&self) -> usize {
        self.slot.load().db.open_reads()
    }

    /// The last Raft entry whose changes were appended, whether committed or not. 0 in a new database.
    pub fn consistent_index(&self) -> RaftIndex {
        RaftIndex(self.slot.load().consistent_index.load(Ordering::Acquire))
    }

    /// The term of that entry; 0 if the file has none.
    pub fn term(&self) -> Term {
        Term(self.slot.load().term.load(Ordering::Acquire))
    }

    /// The consistent index in the file, as of the last commit. This is not Raft's commit index.
    pub fn committed_index(&self) -> RaftIndex {
        self.slot.load().committed_index()
    }

    /// The number of uncommitted operations. Updates of the consistent index do not count.
    pub fn pending_ops(&self) -> usize {
        self.slot.load().pending.operations.load(Ordering::Relaxed)
    }

    /// Bytes of uncommitted values.
    pub fn pending_bytes(&self) -> usize {
        self.slot.load().pending.bytes.load(Ordering::Relaxed)
    }

    /// Whether enough is pending to commit without waiting for the interval.
    pub fn should_commit(&self) -> bool {
        self.has_backlog_of(1)
    }

    /// Whether the caller must let the committer catch up before it appends more. Otherwise a stalled disk would make
    /// memory grow without bound.
    pub fn is_behind(&self) -> bool {
        self.has_backlog_of(MAX_COMMITS_BEHIND)
    }

    /// Whether the pending changes reach `commits` times any threshold for a commit.
    fn has_backlog_of(&self, commits: usize) -> bool {
        // Bytes count because a few large values can fill memory. Batches count because entries without changes must
        // not accumulate either.
        let shared = self.slot.load();
        let operations = shared.batch_limit.saturating_mul(commits);
        shared.pending.operations.load(Ordering::Relaxed) >= operations
            || shared.pending.bytes.load(Ordering::Relaxed) >= COMMIT_THRESHOLD_BYTES.saturating_mul(commits)
            || shared.pending.batches.load(Ordering::Relaxed) >= operations.saturating_mul(10)
    }
}

impl Shared {
    pub(crate) fn new(
        db: bolt::Db,
        newest: Option<RevisionKey>,
        applied: Option<(RaftIndex, Term)>,
        batch_limit: usize,
        startup: Option<Startup>,
    ) -> Shared {
        let epoch = Arc::new(Epoch::default());
        let (index, term) = applied.unwrap_or_default();
        let state = State {
            base: db.begin_read(),
            base_applied: applied,
            checks: None,
            sealed: None,
            active: epoch.clone(),
        };
        Shared {
            db,
            state: ArcSwap::from_pointee(state),
            appender: Mutex::new(Appender { epoch, newest }),
            consistent_index: AtomicU64::new(index.0),
            term: AtomicU64::new(term.0),
            committed_index: AtomicU64::new(index.0),
            pending: PendingCounts::default(),
            batch_limit,
            startup: Mutex::new(startup),
            journal: OnceLock::new(),
        }
    }

    pub(crate) fn checks(&self) -> Option<Arc<Checks>> {
        self.state.load().checks.clone()
    }

    pub(crate) fn journal(&self) -> Option<&Mutex<Journal>> {
        Some(&self.journal.get()?.file)
    }

    fn start_checks(
        &self,
        Started {
            mut checks,
            journal,
            rebuilt,
            is_scanned,
        }: Started,
    ) {
        let file = journal.clone();
        checks.journal = Some(journal.clone());
        let findings = checks.damage.clone();
        self.db
            .label_commits(move |commit| journal.lock().announce(commit, findings.is_suspect()));
        self.journal.get_or_init(|| OpenJournal { file, rebuilt, is_scanned });
        self.rebase(Some(Arc::new(checks)));
    }

    pub(crate) fn before_commit(&self) {
        self.startup.lock().iter_mut().for_each(Startup::before_commit);
    }

    /// A commit that met a corrupt page would meet it again after a restart, unless that scans the database.
    pub(crate) fn note_failure(&self, error: &BackendError) {
        if !matches!(error, BackendError::Commit(bolt::CommitError::Disk { .. })) {
            self.journal().inspect(|journal| journal.lock().require_scan());
        }
    }

    fn append(&self, batch: Batch) {
        let mut appender = self.appender.lock();
        if let Some(first) = batch.puts.first() {
            assert!(
                appender.newest.is_none_or(|newest| newest < first.key),
                "revision {:?} after {:?}",
                first.key,
                appender.newest
            );
            appender.newest = batch.puts.last().map(|p| p.key);
        }
        if let Some((index, term)) = batch.applied {
            let before = self.consistent_index.load(Ordering::Relaxed);
            assert!(index.0 >= before, "consistent index {index} after {before}");
            self.term.store(term.0, Ordering::Release);
            self.consistent_index.store(index.0, Ordering::Release);
        }
        // Count before publishing, so that the committer never subtracts more than was added.
        self.pending.operations.fetch_add(batch.operations(), Ordering::Relaxed);
        self.pending.batches.fetch_add(1, Ordering::Relaxed);
        self.pending.bytes.fetch_add(batch.bytes(), Ordering::Relaxed);
        appender.epoch.append(batch);
    }

    /// Starts a new epoch, and returns the previous one for the committer to write. Returns `None` if the current epoch
    /// is empty.
    pub(crate) fn seal(&self) -> Option<EpochView> {
        let mut appender = self.appender.lock();
        if appender.epoch.batches() == 0 {
            return None;
        }
        let epoch = std::mem::replace(&mut appender.epoch, Arc::new(Epoch::default()));
        let sealed = EpochView { end: epoch.end(), epoch };
        let before = self.state.load();
        assert!(before.sealed.is_none(), "one epoch is written at a time");
        // Still under the lock: no batch may be appended to the new epoch before views can find it.
        self.state.store(Arc::new(State {
            base: before.base.clone(),
            base_applied: before.base_applied,
            checks: before.checks.clone(),
            sealed: Some(sealed.clone()),
            active: appender.epoch.clone(),
        }));
        Some(sealed)
    }

    /// Replaces the base and the sealed epoch with the new commit, for all later views.
    pub(crate) fn publish(&self, applied: Option<(RaftIndex, Term)>, checks: Option<Arc<Checks>>) {
        let before = self.state.load();
        let sealed = before.sealed.as_ref().expect("published without a sealed epoch");
        let base_applied = applied.or(before.base_applied);
        self.state.store(Arc::new(State {
            base: self.db.begin_read(),
            base_applied,
            checks,
            sealed: None,
            active: before.active.clone(),
        }));
        if let Some((index, _)) = base_applied {
            self.committed_index.store(index.0, Ordering::Release);
        }
        self.pending.operations.fetch_sub(sealed.end.operations, Ordering::Relaxed);
        self.pending.batches.fetch_sub(sealed.epoch.batches(), Ordering::Relaxed);
        self.pending.bytes.fetch_sub(sealed.end.bytes, Ordering::Relaxed);
    }

    /// Replaces the base without a change of content, as after a defragmentation step.
    pub(crate) fn rebase(&self, checks: Option<Arc<Checks>>) {
        let before = self.state.load();
        assert!(before.sealed.is_none(), "reclaimed during a commit");
        self.state.store(Arc::new(State {
            base: self.db.begin_read(),
            base_applied: before.base_applied,
            checks,
            sealed: None,
            active: before.active.clone(),
        }));
    }

    pub(crate) fn committed_index(&self) -> RaftIndex {
        RaftIndex(self.committed_index.load(Ordering::Acquire))
    }
}
