//! Physical compaction: deletes superseded revisions from the key index and the database, in slices.
//!
//! Applying the Raft entry only sets the compact revision ([`crate::Writer::compact`]). The caller runs this slow part
//! afterwards, on a thread of its choice. It is crash-safe: `scheduledCompactRev` is written with the entry,
//! `finishedCompactRev` with the last slice, and startup resumes a compaction that has only the former.
//!
//! The hash comes from the backend's checksums. So do nearly all prefix sizes, with the help of the key index.

use std::sync::Arc;

use api::Revision;
use backend::{Batch, Bucket, KeyReader, RecordSum, Removal, RevisionKey, Scope, schema};
use world::fail;

use crate::MvccError;
use crate::hash::{HashKv, Hasher};
use crate::index::{Compaction, KeepSet};
use crate::kv::Kv;
use crate::range::Cursors;
use crate::store::{Core, Store};
use crate::usage::Sizes;

/// Keys compacted per acquisition of the index lock, which bounds how long the applier waits for it.
const INDEX_SLICE_KEYS: usize = 500;
/// Index slices per [`CompactJob::step`].
const INDEX_SLICES: usize = 20;
/// A database slice ends at `--compaction-batch-limit` deletes, or after this many times more records. A record that
/// stays costs no I/O, and in a large database most do.
const RECORDS_PER_DELETE: usize = 10;

/// The result of [`CompactJob::step`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Call again after a pause.
    More,
    /// The compaction is finished. The store keeps the hash if the previous compaction had finished when this one was
    /// scheduled.
    Done(HashKv),
}

/// A compaction in progress. The caller must run jobs one at a time, in the order of their creation.
pub struct CompactJob {
    core: Arc<Core>,
    cursors: Arc<Cursors>,
    batch_limit: usize,
    revision: i64,
    previous: i64,
    /// Whether the previous compaction had finished when this one was scheduled. Only then is the hash comparable
    /// between members.
    store_hash: bool,
    phase: Phase,
    /// Records deleted so far.
    deleted: u64,
    /// Whether any key exists at `revision`.
    has_keys: bool,
    needs_commit: bool,
    removal: Box<Removal>,
    /// The obsolete puts whose size only their records tell. Sorted in the database phase.
    unsized_puts: Vec<Revision>,
}

/// Records that are hashed together.
struct Slice {
    /// Those that are still to be deleted.
    obsolete: Vec<RecordSum>,
    /// Where the next slice begins, unless this is the last.
    next: Option<Revision>,
    hash: u32,
}

enum Phase {
    Waiting,
    Index(Compaction),
    Database {
        keep: KeepSet,
        from: Revision,
        hash: u32,
    },
    /// The leaves of a slice are being read, or its deletes take several commits.
    Removing(KeepSet, Slice),
    /// Pages become free one commit after their deletes. The record of the end is that commit, or the next writes would
    /// grow the file.
    Finishing(u32),
    Done(HashKv),
}

impl CompactJob {
    pub(crate) fn new(store: &Store, core: Arc<Core>, revision: i64, previous: i64, store_hash: bool) -> CompactJob {
        CompactJob {
            core,
            cursors: store.inner.cursors.clone(),
            batch_limit: store.inner.options.compaction_batch.max(1),
            revision,
            previous,
            store_hash,
            phase: Phase::Waiting,
            deleted: 0,
            has_keys: false,
            needs_commit: false,
            removal: Box::default(),
            unsized_puts: Vec::new(),
        }
    }

    /// The target revision.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// The number of database records deleted so far.
    pub fn deleted(&self) -> u64 {
        self.deleted
    }

    /// How many times it has deleted `--compaction-batch-limit` records.
    pub fn full_batches(&self) -> u64 {
        self.deleted / self.batch_limit as u64
    }

    /// Whether the next step compacts the key index. The database comes after it.
    pub fn is_in_index(&self) -> bool {
        matches!(self.phase, Phase::Waiting | Phase::Index(_))
    }

    /// Whether the caller should wait for a commit before the next step. A larger commit would grow the file, or delay
    /// others that wait for it.
    pub fn needs_commit(&self) -> bool {
        self.needs_commit || (!matches!(self.phase, Phase::Removing(..)) && self.core.backend.should_commit())
    }

    /// Compacts the next slice. In the database phase, this appends a batch of deletes to the backend.
    ///
    /// # Panics
    /// If called before [`crate::Writer::finish`] has published the compact revision, because readers could still need
    /// the deleted revisions.
    pub fn step(&mut self) -> Result<Step, MvccError> {
        assert!(
            self.core.compacted() >= self.revision,
            "compaction started before its revision was published"
        );
        self.needs_commit = false;
        match std::mem::replace(&mut self.phase, Phase::Waiting) {
            Phase::Waiting => {
                self.cursors.pin_before(self.revision);
                let compaction = self.core.index.start_compaction(self.revision);
                self.index_slice(compaction)?;
            }
            Phase::Index(compaction) => self.index_slice(compaction)?,
            Phase::Database { keep, from, hash } => self.database_slice(keep, from, hash)?,
            Phase::Removing(keep, slice) => self.remove(keep, slice)?,
            Phase::Finishing(hash) => self.finish(hash),
            Phase::Done(hash) => self.phase = Phase::Done(hash),
        }
        Ok(match &self.phase {
            Phase::Done(hash) => Step::Done(*hash),
            _ => Step::More,
        })
    }

    fn index_slice(&mut self, mut compaction: Compaction) -> Result<(), MvccError> {
        let view = self.core.backend.view();
        let keys = view.keys()?;
        let done = (0..INDEX_SLICES).any(|_| {
            let done = self.core.index.compact_step(&mut compaction, INDEX_SLICE_KEYS);
            self.release_usage(keys, &compaction);
            done
        });
        self.phase = if done {
            self.unsized_puts.sort_unstable();
            let keep = compaction.into_kept();
            Phase::Database {
                hash: Hasher::new(self.previous, self.revision, &keep).value(),
                keep,
                from: Revision::default(),
            }
        } else {
            Phase::Index(compaction)
        };
        Ok(())
    }

    fn database_slice(&mut self, keep: KeepSet, from: Revision, hash: u32) -> Result<(), MvccError> {
        fail::point("compactAfterAcquiredBatchTxLock");
        let mut hasher = Hasher::new(self.previous, self.revision, &keep).resumed(hash);
        let view = self.core.backend.view();
        let max_records = self.batch_limit.saturating_mul(RECORDS_PER_DELETE);
        let records = view.record_sums(from, Revision::new(self.revision + 1, 0), max_records)?;
        let (mut obsolete, mut next) = (Vec::new(), None);
        for (count, record) in (1..).zip(&records) {
            hasher.add_sum(record);
            if keep.contains(record.at.revision) {
                self.has_keys |= !record.at.tombstone;
            } else {
                obsolete.push(*record);
            }
            if obsolete.len() == self.batch_limit || count == max_records {
                next = Some(Revision::new(record.at.revision.main, record.at.revision.sub + 1));
                break;
            }
        }
        let hash = hasher.value();
        self.remove(keep, Slice { obsolete, next, hash })
    }

    fn remove(&mut self, keep: KeepSet, mut slice: Slice) -> Result<(), MvccError> {
        let scope = Scope {
            kept: &keep.sorted,
            end: Revision::new(self.revision + 1, 0),
            read: &self.unsized_puts,
        };
        let Some(deletes) = self.removal.step(&self.core.backend, &slice.obsolete, scope)? else {
            self.phase = Phase::Removing(keep, slice);
            return Ok(());
        };
        self.release_unsized(self.core.backend.view().keys()?, slice.obsolete.drain(..deletes.count).as_slice());
        self.deleted += deletes.count as u64;
        self.needs_commit = deletes.needs_commit;
        self.phase = match slice.next {
            _ if !slice.obsolete.is_empty() => Phase::Removing(keep, slice),
            Some(from) => Phase::Database {
                keep,
                from,
                hash: slice.hash,
            },
            None => {
                self.needs_commit = self.deleted > 0;
                Phase::Finishing(slice.hash)
            }
        };
        fail::point("compactBeforeCommitBatch");
        self.core.backend.append(deletes.batch);
        fail::point("compactAfterCommitBatch");
        Ok(())
    }

    /// Subtracts what the last index step has removed from the sizes of its prefixes.
    fn release_usage(&mut self, keys: KeyReader<'_>, compaction: &Compaction) {
        for (key, change, is_tombstone) in compaction.removed() {
            let size = if is_tombstone {
                Some(Kv { key, ..Kv::default() }.size())
            } else {
                let len = keys.value_len(RevisionKey::put(change.modified));
                len.and_then(|len| self.core.lease_widths.size_of_put(key, change, len))
            };
            match size {
                Some(size) => self.core.usage.lock().add(key, Sizes::of_compacted(size)),
                None => self.unsized_puts.push(change.modified),
            }
        }
    }

    fn release_unsized(&self, keys: KeyReader<'_>, records: &[RecordSum]) {
        let mut reader = keys.ascending();
        for record in records
            .iter()
            .filter(|record| self.unsized_puts.binary_search(&record.at.revision).is_ok())
        {
            // The prefix of a corrupt record counts it until the next startup.
            if let Ok(Some(stored)) = reader.get_header(record)
                && let Ok(kv) = Kv::parse(stored.as_slice())
            {
                self.core.usage.lock().add(kv.key, Sizes::of_compacted(kv.size()));
            }
        }
    }

    fn finish(&mut self, hash: u32) {
        fail::point("compactBeforeSetFinishedCompact");
        let mut batch = Batch::new();
        let key = Revision::new(self.revision, 0).to_key();
        batch.put(Bucket::Meta, schema::FINISHED_COMPACT, key.to_vec());
        self.core.backend.append(batch);
        fail::point("compactAfterSetFinishedCompact");
        self.core.set_finished(self.revision);
        let hash = HashKv {
            hash,
            revision: self.revision,
            compact_revision: self.previous,
        };
        if self.store_hash && self.core.backend.damage().is_none() {
            self.core.hashes.insert(hash, self.has_keys);
        }
        self.phase = Phase::Done(hash);
    }
}
