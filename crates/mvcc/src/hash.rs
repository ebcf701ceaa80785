//! HashKV: a checksum of the readable history up to a revision, which is equal on all members
//! (`docs/internals/data-directory.md#hashes`).

use std::ops::ControlFlow;

use api::Revision;
use backend::{Bucket, ReadView, RecordSum, RevisionKey};
use parking_lot::Mutex;

use crate::MvccError;
use crate::index::KeepSet;
use crate::store::Core;

const MAX_STORED_HASHES: usize = 10;
const SUMS_AT_ONCE: usize = 10_000;

/// The result of HashKV.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashKv {
    pub hash: u32,
    /// The revision at which it was computed (`hash_revision`).
    pub revision: i64,
    /// The compact revision when it was computed, or -1 before the first compaction.
    pub compact_revision: i64,
}

/// Hashes the records of the `key` bucket in order. Skips records whose presence depends on how far a member's
/// compaction has progressed.
pub(crate) struct Hasher<'k> {
    hash: u32,
    compacted: i64,
    revision: i64,
    keep: &'k KeepSet,
}

impl<'k> Hasher<'k> {
    pub(crate) fn new(compacted: i64, revision: i64, keep: &'k KeepSet) -> Hasher<'k> {
        Hasher {
            hash: crc32c::crc32c(Bucket::Key.name()),
            compacted,
            revision,
            keep,
        }
    }

    /// Resumes from an earlier [`Hasher::value`].
    pub(crate) fn resumed(self, hash: u32) -> Hasher<'k> {
        Hasher { hash, ..self }
    }

    pub(crate) fn add_sum(&mut self, record: &RecordSum) {
        if self.covers(record.at) {
            self.hash = record.append_to(self.hash);
        }
    }

    fn add_values(
        &mut self,
        view: &ReadView,
        end: Revision,
        survives: impl Fn(RevisionKey) -> bool,
    ) -> Result<(), MvccError> {
        let mut result = Ok(());
        view.scan_records(&[], &end.to_key(), &mut |record| {
            let Some(at) = RevisionKey::parse(record.key) else {
                result = Err(MvccError::NotARevision(record.key.to_vec()));
                return ControlFlow::Break(());
            };
            if survives(at) && self.covers(at) {
                self.hash = record.append_to(self.hash);
            }
            ControlFlow::Continue(())
        })?;
        result
    }

    fn add_sums(
        &mut self,
        view: &ReadView,
        end: Revision,
        survives: impl Fn(RevisionKey) -> bool,
    ) -> Result<(), MvccError> {
        let mut from = Revision::default();
        loop {
            let records = view.record_sums(from, end, SUMS_AT_ONCE)?;
            let Some(last) = records.last().map(|record| record.at.revision) else {
                return Ok(());
            };
            records
                .iter()
                .filter(|record| survives(record.at))
                .for_each(|record| self.add_sum(record));
            from = Revision::new(last.main, last.sub + 1);
        }
    }

    fn covers(&self, at: RevisionKey) -> bool {
        let main = at.revision.main;
        // Compaction has deleted such a record or will delete it. With an empty keep set, nothing is skipped.
        let is_obsolete = main <= self.compacted && !self.keep.is_empty() && !self.keep.contains(at.revision);
        // etcd before 3.5.16 deletes a tombstone at the compact revision; later releases keep it.
        let is_optional = main == self.compacted && at.tombstone;
        main <= self.revision && !is_obsolete && !is_optional
    }

    pub(crate) fn value(&self) -> u32 {
        self.hash
    }
}

/// The hashes of the most recent compactions, in revision order.
#[derive(Default)]
pub(crate) struct CompactionHashes {
    /// Each with whether a key existed at its revision.
    by_revision: Mutex<Vec<(HashKv, bool)>>,
}

impl CompactionHashes {
    pub(crate) fn insert(&self, hash: HashKv, has_keys: bool) {
        let mut all = self.by_revision.lock();
        let at = all.partition_point(|(h, _)| h.revision < hash.revision);
        all.insert(at, (hash, has_keys));
        if all.len() > MAX_STORED_HASHES {
            all.remove(0);
        }
    }

    pub(crate) fn find(&self, revision: i64) -> Option<HashKv> {
        self.by_revision.lock().iter().map(|(h, _)| *h).find(|h| h.revision == revision)
    }

    pub(crate) fn had_keys_at(&self, revision: i64) -> bool {
        self.by_revision
            .lock()
            .iter()
            .any(|(h, has_keys)| h.revision == revision && *has_keys)
    }

    pub(crate) fn newest_first(&self) -> Vec<HashKv> {
        self.by_revision.lock().iter().rev().map(|(h, _)| *h).collect()
    }
}

impl Core {
    /// Computes HashKV. Revision 0 means the current one. Unless `reads_values`, it takes the records' checksums on trust.
    pub(crate) fn hash_kv(&self, revision: i64, reads_values: bool) -> Result<HashKv, MvccError> {
        if revision != 0
            && let Some(hash) = self.hashes.find(revision)
        {
            return Ok(hash);
        }
        loop {
            let current = self.revision();
            let compacted = self.compacted();
            if revision > current {
                return Err(MvccError::FutureRevision);
            }
            if revision > 0 && revision < compacted {
                return Err(MvccError::Compacted);
            }
            let at = if revision == 0 { current } else { revision };
            let keep = self.index.keep(at);
            // If no key exists at the revision, etcd hashes every stored record, so healthy members differ while one
            // has not finished compacting. Hashing only the records that survive the compaction gives the same result
            // on all.
            let survivors = keep.is_empty().then(|| self.index.keep(compacted));
            let view = self.backend.view();
            if self.compacted() != compacted || compacted > current {
                // A concurrent compaction may have removed needed revisions from the index or the view.
                continue;
            }
            let mut hasher = Hasher::new(compacted, at, &keep);
            let end = Revision::new(at.saturating_add(1), 0);
            let survives = |at: RevisionKey| {
                at.revision.main > compacted || survivors.as_ref().is_none_or(|kept| kept.contains(at.revision))
            };
            if reads_values {
                hasher.add_values(&view, end, survives)?;
            } else {
                hasher.add_sums(&view, end, survives)?;
            }
            return Ok(HashKv {
                hash: hasher.value(),
                revision: at,
                compact_revision: compacted,
            });
        }
    }
}
