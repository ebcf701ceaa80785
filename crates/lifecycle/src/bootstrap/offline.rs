//! Applies Raft entries to a database offline, to restore a backup, to salvage a WAL, or to complete a force.
//!
//! It uses the same applier as a running member, but has no WAL, no peers and no waiting callers.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use api::pb::raftpb::Entry;
use api::{ClusterId, MemberId, RaftIndex, Revision, Term};
use backend::{Backend, Batch, Bucket, Committer, Options, RevisionKey, schema};
use bytes::Bytes;
use member::{Applier, ApplyError, ApplyOutcome, Cluster, Committed, DatabaseFile, Parts, Progress, Quota, RequestIds};
use mvcc::{CompactJob, Step, Store};
use world::DynDisk;

use super::database::{Database, Loaded};
use super::{Config, OpenError, refuse};
use crate::owner::Forced;

/// Operations per commit. Large, because no caller waits for a commit, and each costs two syncs.
const BATCH_LIMIT: usize = 50_000;

/// A database and its applier.
pub struct OfflineApplier {
    applier: Applier,
    backend: Backend,
    committer: Committer,
    store: Store,
    outcome: ApplyOutcome,
    /// It must precede any other compaction.
    unfinished: Option<CompactJob>,
}

impl OfflineApplier {
    /// Opens the database in this file.
    ///
    /// # Errors
    /// `OpenError`.
    pub fn open(disk: &DynDisk, path: &Path) -> Result<OfflineApplier, OpenError> {
        OfflineApplier::open_with(disk, path, &Config::single("", path.to_owned(), "", ""), false)
    }

    /// Opens a file that this process has written and synced, which need not be read from the disk again.
    ///
    /// # Errors
    /// `OpenError`.
    pub fn open_own(disk: &DynDisk, path: &Path) -> Result<OfflineApplier, OpenError> {
        OfflineApplier::open_with(disk, path, &Config::single("", path.to_owned(), "", ""), true)
    }

    /// `config` has the settings that influence how an entry is applied.
    pub(super) fn open_with(
        disk: &DynDisk,
        path: &Path,
        config: &Config,
        settled: bool,
    ) -> Result<OfflineApplier, OpenError> {
        let options = Options {
            batch_limit: BATCH_LIMIT,
            settled,
            reads_keys: true,
            ..Options::default()
        };
        let (backend, committer) = Backend::open(disk, path, options)?;
        OfflineApplier::of(disk, Database::of(backend, committer, path)?, config)
    }

    pub(super) fn of(disk: &DynDisk, mut database: Database, config: &Config) -> Result<OfflineApplier, OpenError> {
        let Loaded {
            store,
            mut writer,
            leases,
            alarms,
            auth,
            ..
        } = database.load(disk, config, &mut Vec::new())?;
        let (backend, unfinished) = (database.backend.clone(), writer.resume_compaction());
        let applier = Applier::new(Parts {
            writer,
            backend: backend.clone(),
            file: DatabaseFile {
                disk: disk.clone(),
                snap_dir: config.snap_dir(),
                options: Options::default(),
            },
            leases,
            cluster: Cluster::new(ClusterId(0), MemberId(0), database.state.clone()),
            alarms,
            auth,
            // The local quota does not matter: any NOSPACE alarm of the original cluster is among the entries.
            quota: Quota::new(-1),
            ids: Arc::new(RequestIds::new(MemberId(0), 0)),
            progress: Arc::new(Progress::default()),
            consistent_index: backend.consistent_index(),
            snapshot: (backend.consistent_index(), backend.term()),
            snapshot_count: u64::MAX,
            snapshot_bytes: u64::MAX,
            max_learners: config.max_learners,
            lease_checkpoint_persist: config.lease_checkpoint_persist,
            retry: config.request_timeout(),
            started: Duration::ZERO,
        });
        Ok(OfflineApplier {
            applier,
            backend,
            committer: database.committer,
            store,
            outcome: ApplyOutcome::default(),
            unfinished,
        })
    }

    /// Applies the next entry. Its effects reach the file with [`OfflineApplier::commit`].
    ///
    /// # Errors
    /// This version does not know the entry, or the database is corrupt.
    pub fn apply(&mut self, entry: &Entry) -> Result<(), ApplyError> {
        let index = entry.index.unwrap_or(0);
        let committed = Committed::of(entry).ok_or_else(|| ApplyError::Entry {
            index,
            problem: "an entry type that no version of etcd writes".to_owned(),
        })?;
        self.applier.apply(Duration::ZERO, &[committed], &mut self.outcome)?;
        let outcome = std::mem::take(&mut self.outcome);
        for compaction in outcome.compactions {
            for mut job in self.unfinished.take().into_iter().chain([compaction]) {
                while job.step().map_err(|error| ApplyError::Store { index, error })? == Step::More {}
            }
        }
        Ok(())
    }

    pub(super) fn apply_all<'e>(&mut self, entries: impl Iterator<Item = &'e Entry>) -> Result<(), OpenError> {
        for entry in entries {
            self.apply(entry).or_else(|error| refuse(error.to_string()))?;
            if self.should_commit() {
                self.commit()?;
            }
        }
        self.commit()
    }

    /// In one commit: labels the database, moves it to the index of the force, and raises its revision. Returns the
    /// membership. The store in memory misses that change, so no entry may follow.
    pub(super) fn give_birth(mut self, forced: Forced, term: Term) -> Result<member::State, OpenError> {
        let mut batch = Batch::new();
        if forced.bump > 0 {
            // An empty key-value pair sets the store's revision. The member compacts up to it when it starts.
            let revision = Revision::new(self.revision().saturating_add_unsigned(forced.bump), 0);
            batch.put_revision(RevisionKey::put(revision), Bytes::new());
            batch.put(Bucket::Meta, schema::SCHEDULED_COMPACT, revision.to_key().to_vec());
        }
        batch.set_consistent_index(RaftIndex(forced.index), term);
        if let Some(origin) = forced.origin {
            self.backend.set_origin(origin);
        }
        self.backend.append(batch);
        self.commit()?;
        Ok(member::load_cluster(&self.backend.view())?)
    }

    /// Whether enough changes are pending that the caller should commit before it applies more.
    pub fn should_commit(&self) -> bool {
        self.backend.should_commit()
    }

    /// Writes the applied entries to the file.
    ///
    /// # Errors
    /// The write failed. The caller must discard the file.
    pub fn commit(&mut self) -> Result<(), OpenError> {
        self.committer.commit()?;
        Ok(())
    }

    pub fn store(&self) -> &Store {
        &self.store
    }

    /// The newest revision.
    pub fn revision(&self) -> i64 {
        self.store.revision()
    }

    /// The index and term of the last applied entry.
    pub fn applied(&self) -> (RaftIndex, Term) {
        self.applier.applied()
    }
}
