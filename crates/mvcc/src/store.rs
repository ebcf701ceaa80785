//! The read side of the store. It works on any thread, and does not wait for a write transaction.
//!
//! A read loads the current revision, then takes a database view, which therefore contains that revision, then queries
//! the key index. Finally it checks that no compaction has passed its revision in the meantime. Otherwise the result
//! could be incomplete, so the read is repeated.

use std::cell::Cell;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use api::pb::etcdserverpb::request_op::Request;
use api::pb::etcdserverpb::{PutRequest, RangeRequest, TxnRequest, TxnResponse};
use api::pb::quorate::SpaceResponse;
use api::{LeaseId, Revision};
use arc_swap::ArcSwap;
use backend::{Backend, RevisionKey};
use bytes::Bytes;
use parking_lot::Mutex;
use world::cold;

use crate::hash::CompactionHashes;
use crate::index::{KeyIndex, KeyRange};
use crate::range::{Cursors, Reader};
use crate::stream::RangeStream;
use crate::usage::{LeaseWidths, Usage};
use crate::watch::{History, HistoryError, WatchHub};
use crate::{HashKv, MvccError, RangeResult, Writer, kv, restore, txn};

/// The options of [`Store::open`].
#[derive(Clone, Debug)]
pub struct StoreOptions {
    /// Revisions that a compaction scans per slice (`--compaction-batch-limit`).
    pub compaction_batch: usize,
    /// `--max-request-bytes`, which determines the size of watch fragments and RangeStream chunks.
    pub max_request_bytes: usize,
}

impl Default for StoreOptions {
    fn default() -> StoreOptions {
        StoreOptions {
            compaction_batch: 1000,
            max_request_bytes: api::limits::MAX_REQUEST_BYTES as usize,
        }
    }
}

/// A handle to the key-value store. It is cheap to clone, and usable on any thread.
#[derive(Clone)]
pub struct Store {
    pub(crate) inner: Arc<Inner>,
}

pub(crate) struct Inner {
    /// Replaced when a snapshot from the leader is installed.
    pub core: ArcSwap<Core>,
    pub hub: Arc<WatchHub>,
    pub cursors: Arc<Cursors>,
    pub options: StoreOptions,
}

/// The value of `Core::finished` until a compaction has finished.
pub(crate) const NEVER: i64 = i64::MIN;

/// One database and the in-memory state that is derived from it.
pub(crate) struct Core {
    pub backend: Backend,
    pub index: KeyIndex,
    /// The newest revision that may be read.
    pub revision: AtomicI64,
    /// The compact revision, or -1 before the first compaction.
    pub compacted: AtomicI64,
    /// The newest compaction whose deletes have all been appended to the backend, or `NEVER`.
    pub finished: AtomicI64,
    /// Bytes of all keys and values put since this database was opened.
    pub put_bytes: AtomicU64,
    pub hashes: CompactionHashes,
    pub usage: Mutex<Usage>,
    pub lease_widths: LeaseWidths,
}

impl Core {
    pub(crate) fn revision(&self) -> i64 {
        self.revision.load(Ordering::Acquire)
    }

    pub(crate) fn compacted(&self) -> i64 {
        self.compacted.load(Ordering::Acquire)
    }

    pub(crate) fn finished(&self) -> Option<i64> {
        Some(self.finished.load(Ordering::Acquire)).filter(|revision| *revision != NEVER)
    }

    pub(crate) fn set_finished(&self, revision: i64) {
        self.finished.store(revision, Ordering::Release);
    }

    /// Runs a read on a consistent view, and repeats it if a compaction passed its revision meanwhile. `oldest` is the
    /// oldest revision that it reads, or 0 for the current one.
    pub(crate) fn read<T>(
        &self,
        oldest: i64,
        mut read: impl FnMut(&Reader<'_>) -> Result<T, MvccError>,
    ) -> Result<T, MvccError> {
        loop {
            let current = self.revision();
            let compacted = self.compacted();
            if compacted > current {
                // A write and a compaction happened between the two loads.
                continue;
            }
            let view = self.backend.view();
            let reader = Reader {
                index: &self.index,
                keys: view.keys()?,
                current_batch: None,
                current,
                compacted,
                byte_budget: Cell::new(usize::MAX),
            };
            let result = read(&reader);
            let at = if oldest <= 0 { current } else { oldest };
            let compacted_after = self.compacted();
            // If a compaction has passed `at`, the result may be incomplete. The retry then fails with `Compacted` for
            // an explicit revision, or else reads the new current one. A cold read must stay failed, because its caller
            // discards the result.
            if compacted_after == compacted || compacted_after <= at || cold::has_given_up() {
                return result;
            }
        }
    }
}

impl Store {
    /// Builds the key index from the database. Calls `attach` for every live key that has a lease.
    pub fn open(
        backend: Backend,
        options: StoreOptions,
        attach: &mut dyn FnMut(LeaseId, Bytes),
    ) -> Result<(Store, Writer), MvccError> {
        let restored = restore::restore(backend, attach)?;
        let hub = WatchHub::new(restored.core.revision(), restored.core.compacted(), options.max_request_bytes);
        let inner = Arc::new(Inner {
            core: ArcSwap::new(restored.core.clone()),
            hub,
            cursors: Arc::default(),
            options,
        });
        let store = Store { inner };
        let writer = Writer::new(store.clone(), restored);
        Ok((store, writer))
    }

    /// The newest revision whose effects can be read.
    pub fn revision(&self) -> i64 {
        self.inner.core.load().revision()
    }

    /// The compact revision, or -1 before the first compaction.
    pub fn compact_revision(&self) -> i64 {
        self.inner.core.load().compacted()
    }

    /// The newest compaction whose deletes have all been appended to the backend.
    pub fn finished_compaction(&self) -> Option<i64> {
        self.inner.core.load().finished()
    }

    /// Bytes of all keys and values put since startup or the last snapshot install.
    pub fn put_bytes(&self) -> u64 {
        self.inner.core.load().put_bytes.load(Ordering::Relaxed)
    }

    /// The number of keys that exist at the newest revision.
    pub fn keys(&self) -> usize {
        self.inner.core.load().index.live_len()
    }

    /// The size of the data that starts with `filter`, by prefix. `escape` turns a prefix into a row's name.
    pub fn space(&self, filter: &[u8], escape: fn(&[u8]) -> String) -> SpaceResponse {
        let listing = self.inner.core.load().usage.lock().list(filter);
        listing.report(escape)
    }

    /// The revision of a key's last change; 0 if it does not exist.
    pub fn mod_revision(&self, key: &[u8]) -> i64 {
        let core = self.inner.core.load();
        core.index.get(key, core.revision()).map_or(0, |found| found.modified.main)
    }

    /// The length of a key plus its value, if it exists. The result may already reflect the batch that is being
    /// applied.
    pub fn size(&self, key: &[u8]) -> Option<u32> {
        self.inner.core.load().index.size(key)
    }

    /// As [`Store::size`], for each key of a range. The writer waits while `visit` runs.
    pub fn sizes(&self, range: KeyRange<'_>, visit: &mut dyn FnMut(&[u8], u32)) {
        self.inner.core.load().index.sizes(range, &mut |key, size| {
            visit(key, size);
            true
        });
    }

    /// The operations that a transaction would run now, with those of nested transactions in their place.
    pub fn plan<'r>(&self, request: &'r TxnRequest) -> Result<Vec<&'r Request>, MvccError> {
        let path = self.inner.core.load().read(0, |reader| txn::path(reader, request))?;
        let mut operations = Vec::new();
        txn::flatten(request, path.succeeded, &mut path.nested(), &mut operations);
        Ok(operations)
    }

    /// Reads what the effect of a put would depend on now. The applier cannot go on if that is damaged.
    pub fn check_put_inputs(&self, put: &PutRequest) -> Result<(), MvccError> {
        let reads_previous = put.ignore_value || put.ignore_lease;
        let read = |reader: &Reader<'_>| reads_previous.then(|| reader.get(&put.key)).transpose();
        self.inner.core.load().read(0, read).map(drop)
    }

    /// As [`Store::check_put_inputs`], for a transaction.
    pub fn check_txn_inputs(&self, request: &TxnRequest) -> Result<(), MvccError> {
        self.plan(request)?.into_iter().try_for_each(|operation| match operation {
            Request::RequestPut(put) => self.check_put_inputs(put),
            _ => Ok(()),
        })
    }

    /// Whether a key is known to have existed at this revision. Of compacted revisions, that is known only for
    /// [`Store::compaction_hashes`].
    pub fn had_keys_at(&self, revision: i64) -> bool {
        let core = self.inner.core.load();
        core.hashes.had_keys_at(revision)
            || core.index.count(KeyRange::of(b"\0", b"\0"), revision) > 0 && core.compacted() <= revision
    }

    /// The current database. The handle does not follow a snapshot install, so call this again after one.
    pub fn backend(&self) -> Backend {
        self.inner.core.load().backend.clone()
    }

    /// The watch streams of this store.
    pub fn watch_hub(&self) -> &Arc<WatchHub> {
        &self.inner.hub
    }

    /// Executes a Range that has passed [`crate::check::range`]. Ignores `serializable`: the caller waits for a read
    /// index if it needs one.
    pub fn range(&self, request: &RangeRequest) -> Result<RangeResult, MvccError> {
        let core = self.inner.core.load();
        core.read(request.revision, |reader| reader.range(request))
    }

    /// As [`Store::range`], but stops copying pairs once they reach `max_bytes`.
    pub fn range_up_to(&self, request: &RangeRequest, max_bytes: usize) -> Result<RangeResult, MvccError> {
        let core = self.inner.core.load();
        core.read(request.revision, |reader| reader.range_up_to(request, max_bytes))
    }

    /// As [`Store::range`], in chunks. The request must also have passed [`crate::check::range_stream`].
    pub fn range_stream(&self, request: RangeRequest) -> RangeStream {
        RangeStream::new(self.clone(), request, self.inner.options.max_request_bytes)
    }

    /// Executes a read-only Txn. All others go to [`Writer::txn`].
    pub fn txn(&self, request: &TxnRequest) -> Result<TxnResponse, MvccError> {
        assert!(Store::is_read_only(request), "a write transaction must go through the Raft log");
        let core = self.inner.core.load();
        core.read(Store::oldest_revision(request), |reader| txn::read_only(reader, request))
    }

    /// Fails as a Txn would if it were applied now, except for a missing lease. Changes nothing.
    pub fn validate_txn(&self, request: &TxnRequest) -> Result<(), MvccError> {
        let core = self.inner.core.load();
        core.read(0, |reader| txn::check(reader, request, &txn::path(reader, request)?, None))
    }

    /// The oldest explicit revision that a Txn reads, or 0 if it has none. A compaction beyond it invalidates the
    /// result.
    pub(crate) fn oldest_revision(request: &TxnRequest) -> i64 {
        let ops = request.success.iter().chain(&request.failure);
        let revisions = ops.filter_map(|op| match &op.request {
            Some(Request::RequestRange(range)) if range.revision > 0 => Some(range.revision),
            _ => None,
        });
        revisions.min().unwrap_or(0)
    }

    /// Whether a Txn contains only ranges. As in etcd, a nested transaction counts as a write.
    pub fn is_read_only(request: &TxnRequest) -> bool {
        let mut ops = request.success.iter().chain(&request.failure);
        ops.all(|op| matches!(op.request, Some(Request::RequestRange(_))))
    }

    /// Computes HashKV. Revision 0 means the current one.
    pub fn hash_kv(&self, revision: i64) -> Result<HashKv, MvccError> {
        self.inner.core.load().hash_kv(revision, true)
    }

    /// HashKV at the current revision, from the checksums. It shows what was written, not whether the disk still has it.
    pub fn hash_of_written(&self) -> Result<HashKv, MvccError> {
        self.inner.core.load().hash_kv(0, false)
    }

    /// The stored hashes of finished compactions, newest first.
    pub fn compaction_hashes(&self) -> Vec<HashKv> {
        self.inner.core.load().hashes.newest_first()
    }
}

impl History for Store {
    fn scan(
        &self,
        from: i64,
        to: i64,
        visit: &mut dyn FnMut(Revision, bool, Bytes) -> ControlFlow<()>,
    ) -> Result<(), HistoryError> {
        let view = self.inner.core.load().backend.view();
        let mut malformed = None;
        let scanned = view.scan_history(
            Revision::new(from.max(0), 0),
            Revision::new(to.saturating_add(1), 0),
            &mut |key, value| match RevisionKey::parse(key) {
                Some(key) => visit(key.revision, key.tombstone, Bytes::copy_from_slice(value)),
                None => {
                    malformed = Some(MvccError::NotARevision(key.to_vec()));
                    ControlFlow::Break(())
                }
            },
        );
        match (scanned, malformed) {
            (Err(error), _) => Err(HistoryError(error.to_string())),
            (_, Some(error)) => Err(HistoryError(error.to_string())),
            _ => Ok(()),
        }
    }

    fn next_change(&self, ranges: &mut dyn Iterator<Item = crate::index::KeyRange<'_>>, from: i64) -> Option<i64> {
        /// About as costly as reading one chunk of events from the database.
        const MAX_VISITS: usize = 10_000;
        self.inner.core.load().index.next_change(ranges, from, MAX_VISITS)
    }

    fn prefetch_before(&self, changes: &mut dyn Iterator<Item = (&[u8], i64)>) {
        let core = self.inner.core.load();
        let previous = changes.filter_map(|(key, main)| core.index.get(key, main - 1));
        // The read itself reports any damage.
        if let Ok(keys) = core.backend.view().keys() {
            keys.prefetch(previous.map(|found| RevisionKey::put(found.modified)));
        }
    }

    fn value_before(&self, key: &[u8], main: i64) -> Option<Bytes> {
        self.checked_value_before(key, main).ok().flatten()
    }

    fn checked_value_before(&self, key: &[u8], main: i64) -> Result<Option<Bytes>, HistoryError> {
        let core = self.inner.core.load();
        let at = main - 1;
        let found = core.read(at.max(1), |reader| {
            if at < reader.compacted {
                return Err(MvccError::Compacted);
            }
            let Some(found) = reader.index.get(key, at) else { return Ok(None) };
            Ok(Some(reader.value(found.modified)?.to_bytes()))
        });
        match found {
            Err(error) if error.is_damage() || cold::has_given_up() => Err(HistoryError(error.to_string())),
            // As in etcd, the watcher otherwise gets no previous value if it cannot be read.
            found => Ok(found.ok().flatten().filter(|stored| kv::Kv::parse(stored).is_ok())),
        }
    }
}
