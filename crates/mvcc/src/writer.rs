//! The write side of the store, which applies changes in Raft log order.
//!
//! All changes between two calls of [`Writer::finish`] form one batch. Their revisions enter the key index at once, but
//! are above the revision that readers use, and their key-value pairs stay in the batch. `finish` appends the batch to
//! the backend, and only then publishes the new revision.

use std::cell::Cell;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use api::pb::etcdserverpb::request_op::Request;
use api::pb::etcdserverpb::response_op::Response;
use api::pb::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, TxnRequest, TxnResponse,
};
use api::pb::mvccpb::KeyValue;
use api::{LeaseId, RaftIndex, Revision, Term};
use backend::{Backend, Batch, Bucket, ReadView, RevisionKey, schema};
use bytes::{Bytes, BytesMut};
use world::{fail, interleave};

use crate::compact::CompactJob;
use crate::index::{KeyRange, Until};
use crate::kv::{self, Kv};
use crate::range::Reader;
use crate::restore::{self, Restored};
use crate::store::{Core, Store};
use crate::txn::{self, Branches, header, response};
use crate::usage::{Meters, Sizes};
use crate::watch::{Event, EventKind, Previous, TxnEvents};
use crate::work::{OpCounter, Work};
use crate::{MvccError, foresight};

/// Small, because one event that waits for a slow watcher keeps its whole buffer alive.
const SHARED_BUFFER_BYTES: usize = 8 << 10;

/// The part of the lessor that the writer needs.
pub trait LeaseSink {
    /// Whether the lease exists.
    fn exists(&self, lease: LeaseId) -> bool;
    /// The lease a key is attached to.
    fn lease_of(&self, key: &[u8]) -> Option<LeaseId>;
    /// Attaches a key to an existing lease.
    fn attach(&mut self, lease: LeaseId, key: &Bytes);
    /// Detaches a key from a lease.
    fn detach(&mut self, lease: LeaseId, key: &[u8]);
}

/// A [`LeaseSink`] without leases, for read-only stores and for tests.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoLeases;

impl LeaseSink for NoLeases {
    fn exists(&self, _: LeaseId) -> bool {
        false
    }
    fn lease_of(&self, _: &[u8]) -> Option<LeaseId> {
        None
    }
    fn attach(&mut self, _: LeaseId, _: &Bytes) {}
    fn detach(&mut self, _: LeaseId, _: &[u8]) {}
}

/// The only writer of a store. The applier owns it.
pub struct Writer {
    store: Store,
    core: Arc<Core>,
    /// The newest revision, including the completed transactions of the current batch.
    revision: i64,
    /// The next sub revision, which is the number of changes in the current transaction.
    next_sub: i64,
    batch: Batch,
    buffer: BytesMut,
    /// Taken on the first read of the current batch.
    view: Option<ReadView>,
    events: Vec<TxnEvents>,
    /// A compact revision set in the current batch, which `finish` publishes.
    compact_to: Option<i64>,
    /// The `scheduledCompactRev` of the `meta` bucket.
    scheduled: Option<i64>,
    unfinished_compaction: Option<CompactJob>,
    counter: OpCounter,
    meters: Arc<Meters>,
    /// Damage that has left the current response incomplete.
    unreadable: Option<MvccError>,
    is_response_unused: bool,
}

impl Writer {
    pub(crate) fn new(store: Store, restored: Restored) -> Writer {
        let mut writer = Writer {
            revision: restored.core.revision(),
            core: restored.core.clone(),
            store,
            next_sub: 0,
            batch: Batch::new(),
            buffer: BytesMut::new(),
            view: None,
            events: Vec::new(),
            compact_to: None,
            scheduled: restored.scheduled,
            unfinished_compaction: None,
            counter: OpCounter::default(),
            meters: Arc::default(),
            unreadable: None,
            is_response_unused: false,
        };
        writer.unfinished_compaction = restored.unfinished.map(|unfinished| {
            CompactJob::new(&writer.store, writer.core.clone(), unfinished.to, unfinished.previous, false)
        });
        writer
    }

    /// Applies a Put that has passed [`crate::check::put`]. A client error leaves the store unchanged. In all of the
    /// writer's responses, the header has only its `revision`.
    pub fn put(&mut self, request: &PutRequest, leases: &mut dyn LeaseSink) -> Result<PutResponse, MvccError> {
        if request.lease != 0 && !leases.exists(LeaseId(request.lease)) {
            return Err(MvccError::LeaseNotFound);
        }
        let response = self.apply_put(request, leases)?;
        self.end_txn();
        Ok(response)
    }

    /// Applies a DeleteRange.
    pub fn delete_range(
        &mut self,
        request: &DeleteRangeRequest,
        leases: &mut dyn LeaseSink,
    ) -> Result<DeleteRangeResponse, MvccError> {
        let response = self.apply_delete(request, leases)?;
        self.end_txn();
        Ok(response)
    }

    /// Applies a Txn that has passed [`crate::check::txn`]. A client error leaves the store unchanged.
    pub fn txn(&mut self, request: &TxnRequest, leases: &mut dyn LeaseSink) -> Result<TxnResponse, MvccError> {
        let reader = self.reader()?;
        let path = txn::path(&reader, request)?;
        let checked = txn::check(&reader, request, &path, Some(leases));
        self.counter.compared = path.compared;
        checked?;
        let mut result = self.execute(request, path.succeeded, &mut path.nested(), leases)?;
        result.header = Some(header(self.read_revision()));
        // For the metrics, a put's lookup of the previous pair counts twice: it is also read in the check before the
        // first change.
        self.counter.compared += self.counter.prev_lookups;
        self.end_txn();
        Ok(result)
    }

    /// Deletes the keys of a revoked lease in one transaction, and returns how many existed. `keys` must be sorted. The
    /// caller detaches them from the lease.
    pub fn delete_keys(&mut self, keys: &[Bytes]) -> Result<i64, MvccError> {
        assert!(keys.is_sorted(), "the keys of a lease must be sorted");
        let mut deleted = 0;
        for key in keys {
            if self.core.index.get(key, self.read_revision()).is_some() {
                self.tombstone(key)?;
                deleted += 1;
            }
        }
        self.counter.deletes += keys.len() as u64;
        self.end_txn();
        Ok(deleted)
    }

    /// With checksums, call it after each request. If there is an error, the request took effect, but its response lacks
    /// data that is damaged.
    pub fn take_unreadable(&mut self) -> Option<MvccError> {
        self.unreadable.take()
    }

    /// While this is set, responses lack their ranges and previous pairs, and the writer does not read those.
    pub fn set_response_unused(&mut self, is_unused: bool) {
        self.is_response_unused = is_unused;
    }

    /// Runs a read on which only the response depends. Damage does not keep the change from being applied.
    fn read_for_response<T: Default>(
        &mut self,
        read: impl FnOnce(&Reader<'_>) -> Result<T, MvccError>,
    ) -> Result<T, MvccError> {
        if self.is_response_unused {
            return Ok(T::default());
        }
        match self.reader().and_then(|reader| read(&reader)) {
            Err(error) if error.is_damage() => {
                self.unreadable = Some(error);
                Ok(T::default())
            }
            result => result,
        }
    }

    /// Returns and resets the operation counts. Call it after each request, even a failed one.
    pub fn take_work(&mut self) -> Work {
        self.counter.take()
    }

    /// Applies a Compaction. After [`Writer::finish`], reads below `revision` fail. Only then may the caller step the
    /// returned job, which deletes the obsolete revisions.
    pub fn compact(&mut self, revision: i64) -> Result<CompactJob, MvccError> {
        let compacted = self.compact_to.unwrap_or_else(|| self.core.compacted());
        if revision <= compacted {
            return Err(MvccError::Compacted);
        }
        if revision > self.revision {
            return Err(MvccError::FutureRevision);
        }
        // If the previous compaction is unfinished, the hash would include its leftovers, which differ between members.
        let complete = self.scheduled == self.core.finished();
        fail::point("compactBeforeCommitScheduledCompact");
        let key = Revision::new(revision, 0).to_key();
        self.batch.put(Bucket::Meta, schema::SCHEDULED_COMPACT, key.to_vec());
        self.scheduled = Some(revision);
        self.compact_to = Some(revision);
        Ok(CompactJob::new(&self.store, self.core.clone(), revision, compacted, complete))
    }

    /// Takes the compaction that was unfinished when the database was opened. It must run before any other.
    pub fn resume_compaction(&mut self) -> Option<CompactJob> {
        self.unfinished_compaction.take()
    }

    /// The current batch, for changes to other buckets (leases, auth, alarms, members).
    pub fn batch(&mut self) -> &mut Batch {
        &mut self.batch
    }

    /// Tracks the live size of these sorted, non-empty prefixes, until the next call or [`Writer::restore`]. The key
    /// `exempt` is not counted.
    pub fn meter(&mut self, prefixes: &[&[u8]], exempt: &'static [u8]) -> Arc<Meters> {
        self.meters = Arc::new(Meters::new(prefixes, exempt, &self.meters, &self.core.index));
        self.meters.clone()
    }

    /// The store this writes to.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// The newest revision, including the current batch.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Ends the batch at this Raft entry. Appends the batch and its consistent index to the backend, publishes the new
    /// revision to readers, and appends the events to the watch history. Call it even if the entries changed nothing.
    pub fn finish(&mut self, index: RaftIndex, term: Term) {
        assert!(self.next_sub == 0, "batch finished inside a transaction");
        self.batch.set_consistent_index(index, term);
        self.view = None;
        self.core.backend.append(std::mem::take(&mut self.batch));
        // After the append, so that a reader that sees the revision also finds its pairs.
        self.core.revision.store(self.revision, Ordering::Release);
        if let Some(revision) = self.compact_to.take() {
            fail::point("compactAfterCommitScheduledCompact");
            self.core.compacted.store(revision, Ordering::Release);
            self.store.inner.hub.compacted(revision);
        }
        for txn in self.events.drain(..) {
            self.store.inner.hub.append(txn);
        }
    }

    /// Replaces the store's content with another database, such as a snapshot from the leader. Every [`Store`] handle
    /// follows. [`Writer::resume_compaction`] then returns any compaction that the snapshot left unfinished.
    pub fn restore(&mut self, backend: Backend, attach: &mut dyn FnMut(LeaseId, Bytes)) -> Result<(), MvccError> {
        assert!(self.batch.is_empty() && self.next_sub == 0, "restored in the middle of a batch");
        let restored = restore::restore(backend, attach)?;
        let core = restored.core.clone();
        let store = self.store.clone();
        *self = Writer::new(store, restored);
        let inner = &self.store.inner;
        interleave::point();
        // Announce the compaction first: a watcher that reads the new database must already know which revisions are
        // missing.
        inner.hub.compacted(core.compacted());
        interleave::point();
        let replaced = inner.core.swap(core.clone());
        interleave::point();
        inner.hub.restored(core.revision(), core.compacted());
        interleave::point();
        // Freeing a large key index is slow, so it comes last.
        drop(replaced);
        Ok(())
    }

    /// The revision at which the current transaction reads. After its first change, that is its own revision.
    fn read_revision(&self) -> i64 {
        self.revision + i64::from(self.next_sub > 0)
    }

    fn end_txn(&mut self) {
        self.revision = self.read_revision();
        self.next_sub = 0;
    }

    fn reader(&mut self) -> Result<Reader<'_>, MvccError> {
        let current = self.read_revision();
        let view = self.view.get_or_insert_with(|| self.core.backend.view());
        Ok(Reader {
            index: &self.core.index,
            keys: view.keys()?,
            current_batch: Some(&self.batch),
            current,
            compacted: self.compact_to.unwrap_or_else(|| self.core.compacted()),
            byte_budget: Cell::new(usize::MAX),
        })
    }

    fn execute(
        &mut self,
        request: &TxnRequest,
        succeeded: bool,
        nested: &mut Branches<'_>,
        leases: &mut dyn LeaseSink,
    ) -> Result<TxnResponse, MvccError> {
        let mut ops = txn::branch(request, succeeded);
        let mut responses = Vec::with_capacity(ops.size_hint().1.unwrap_or_default());
        while let Some(op) = ops.next() {
            if !self.is_response_unused && ops.clone().next().is_some() && foresight::key_read_by(op).is_some() {
                self.reader()?.foresee_operations(std::iter::once(op).chain(ops.clone()));
            }
            responses.push(response(match op {
                Request::RequestRange(r) => {
                    self.counter.ranges += 1;
                    Response::ResponseRange(self.read_for_response(|reader| reader.range(r)?.into_message())?)
                }
                Request::RequestPut(r) => Response::ResponsePut(self.apply_put(r, leases)?),
                Request::RequestDeleteRange(r) => Response::ResponseDeleteRange(self.apply_delete(r, leases)?),
                Request::RequestTxn(r) => {
                    let succeeded = nested.take();
                    Response::ResponseTxn(r.enter(|r| self.execute(r, succeeded, nested, leases))?.into())
                }
            }));
        }
        Ok(TxnResponse {
            // As in etcd, a nested transaction's header stays empty.
            header: Some(header(0)),
            succeeded,
            responses,
        })
    }

    fn apply_put(&mut self, request: &PutRequest, leases: &mut dyn LeaseSink) -> Result<PutResponse, MvccError> {
        let mut previous = None;
        if request.ignore_value || request.ignore_lease {
            self.counter.prev_lookups += 1;
            previous = Some(self.reader()?.get(&request.key)?.ok_or(MvccError::KeyNotFound)?);
        } else if request.prev_kv {
            self.counter.prev_lookups += 1;
            previous = self.read_for_response(|reader| reader.get(&request.key))?;
        }
        let before = previous.as_ref().map(|stored| Kv::parse(stored)).transpose()?;
        let (mut value, mut lease) = (&request.value[..], request.lease);
        if let Some(before) = &before {
            value = if request.ignore_value { before.value } else { value };
            lease = if request.ignore_lease { before.lease } else { lease };
        }
        self.counter.puts += 1;
        self.write_pair(&request.key, value, LeaseId(lease), leases);
        let prev_kv = match previous.filter(|_| request.prev_kv) {
            Some(stored) => Some(kv::message(&stored)?),
            None => None,
        };
        Ok(PutResponse {
            header: Some(header(self.read_revision())),
            prev_kv,
        })
    }

    /// Assigns a revision to a put, and updates the key index, the usage, the batch, the leases and the events.
    fn write_pair(&mut self, key: &[u8], value: &[u8], lease: LeaseId, leases: &mut dyn LeaseSink) {
        let revision = self.next_revision();
        let size = Kv {
            key,
            value,
            ..Kv::default()
        }
        .size();
        self.core.put_bytes.fetch_add(u64::from(size), Ordering::Relaxed);
        let (outcome, previous_size) = self.core.index.put(key, revision, lease != LeaseId(0), size);
        self.account(key, Sizes::of_record(size, false, previous_size));
        let stored = Kv {
            key,
            create_revision: outcome.created,
            mod_revision: revision.main,
            version: outcome.version,
            value,
            lease: lease.0,
        };
        // The batch and the event share these bytes.
        let stored = self.encode(&stored);
        let key = kv::key_of(&stored).expect("the pair was just encoded");
        self.batch.put_revision(RevisionKey::put(revision), stored.clone());
        let previous = match outcome.previous {
            Some(_) => Previous::Lookup,
            None => Previous::None,
        };
        let old_lease = outcome.previous.and_then(|_| leases.lease_of(&key));
        if let Some(old) = old_lease {
            leases.detach(old, &key);
        }
        if lease != LeaseId(0) {
            self.core.lease_widths.add(lease.0);
            // Copy the key: the lessor keeps it while it is attached, and a slice would keep the value alive too.
            leases.attach(lease, &Bytes::copy_from_slice(&key));
        }
        self.record_event(EventKind::Put, key, stored, previous);
    }

    fn apply_delete(
        &mut self,
        request: &DeleteRangeRequest,
        leases: &mut dyn LeaseSink,
    ) -> Result<DeleteRangeResponse, MvccError> {
        let range = KeyRange::of(&request.key, &request.range_end);
        let mut found: Vec<(Bytes, Revision)> = Vec::new();
        let revision = self.read_revision();
        if range.until == Until::Single {
            let at = self.core.index.get(range.from, revision);
            found.extend(at.map(|at| (request.key.clone(), at.modified)));
        } else {
            self.core.index.range(range, revision, 0, &mut |key, at| {
                found.push((Bytes::copy_from_slice(key), at.modified));
                ControlFlow::Continue(())
            });
        }
        self.counter.deletes += 1;
        let mut prev_kvs: Vec<KeyValue> = Vec::new();
        if request.prev_kv {
            self.counter.ranges += 1;
            prev_kvs = self.read_for_response(|reader| {
                let pairs = reader.values(found.iter().map(|(_, at)| *at))?;
                pairs.into_iter().map(|pair| kv::message(&pair.to_bytes())).collect()
            })?;
        }
        for (key, _) in &found {
            self.tombstone(key)?;
            if let Some(lease) = leases.lease_of(key) {
                leases.detach(lease, key);
            }
        }
        Ok(DeleteRangeResponse {
            header: Some(header(self.read_revision())),
            deleted: found.len() as i64,
            prev_kvs,
        })
    }

    fn tombstone(&mut self, key: &[u8]) -> Result<(), MvccError> {
        let revision = self.next_revision();
        let tombstone = Kv { key, ..Kv::default() };
        let change = Sizes::of_record(tombstone.size(), true, self.core.index.size(key));
        self.account(key, change);
        // The caller has just found the key in the index.
        let deleted = self.core.index.tombstone(key, revision);
        assert!(deleted.is_ok(), "deletes a key that does not exist");
        let stored = tombstone.encode();
        let key = kv::key_of(&stored)?;
        self.batch.put_revision(RevisionKey::tombstone(revision), stored.clone());
        self.record_event(EventKind::Delete, key, stored, Previous::Lookup);
        Ok(())
    }

    fn account(&self, key: &[u8], change: Sizes) {
        self.core.usage.lock().add(key, change);
        self.meters.add(key, change);
    }

    /// Small pairs share an allocation, because they are written and freed together.
    fn encode(&mut self, kv: &Kv<'_>) -> Bytes {
        let len = kv.encoded_len();
        if len > SHARED_BUFFER_BYTES / 8 {
            return kv.encode();
        }
        if self.buffer.capacity() < len {
            self.buffer = BytesMut::with_capacity(SHARED_BUFFER_BYTES);
        }
        kv.encode_into(&mut self.buffer);
        self.buffer.split().freeze()
    }

    /// Allocates the next sub revision of the current transaction.
    fn next_revision(&mut self) -> Revision {
        let revision = Revision::new(self.revision + 1, self.next_sub);
        self.next_sub += 1;
        revision
    }

    fn record_event(&mut self, kind: EventKind, key: Bytes, kv: Bytes, previous: Previous) {
        let revision = self.revision + 1;
        let event = Event { kind, key, kv, previous };
        match self.events.last_mut() {
            Some(txn) if txn.revision == revision => txn.events.push(event),
            _ => self.events.push(TxnEvents {
                revision,
                events: vec![event],
            }),
        }
    }
}
