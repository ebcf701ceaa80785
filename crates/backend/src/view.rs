//! Read views: consistent snapshots that combine the last commit with the batches appended since.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use api::{RaftIndex, Term};
use bytes::Bytes;
use world::cold;

use crate::checksums::{Checks, Position, Values};
use crate::pending::{Epoch, EpochView};
use crate::schema;
use crate::{BackendError, Bucket, KeyReader, RevisionKey, ScannedRecord};

/// Called with a key and its value; `Break` ends the scan.
pub(crate) type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>;

/// The state that the committer publishes. It is replaced atomically when an epoch is sealed, and again when that is
/// committed.
pub(crate) struct State {
    pub base: bolt::ReadTx,
    /// The consistent index and term in `base`.
    pub base_applied: Option<(RaftIndex, Term)>,
    /// The checksums of `base`.
    pub checks: Option<Arc<Checks>>,
    /// The epoch that is being committed.
    pub sealed: Option<EpochView>,
    pub active: Arc<Epoch>,
}

/// A consistent snapshot of the database. Taking and cloning one is cheap and lock-free. It prevents the reuse of the
/// pages that it can reach, so it should not outlive its request.
#[derive(Clone)]
pub struct ReadView {
    state: Arc<State>,
    active: EpochView,
}

/// A borrowed value: `Stored` in the memory-mapped file, or `Pending` in an uncommitted batch.
#[derive(Clone, Copy, Debug)]
pub enum Value<'v> {
    Stored(&'v [u8]),
    Pending(&'v Bytes),
}

impl Value<'_> {
    pub fn as_slice(&self) -> &[u8] {
        match self {
            Value::Stored(bytes) => bytes,
            Value::Pending(bytes) => bytes,
        }
    }

    /// Bytes that outlive the view. A pending value is shared, and a stored one is copied.
    pub fn to_bytes(self) -> Bytes {
        match self {
            Value::Stored(bytes) => Bytes::copy_from_slice(bytes),
            Value::Pending(bytes) => bytes.clone(),
        }
    }
}

impl ReadView {
    pub(crate) fn new(state: Arc<State>) -> ReadView {
        // The watermark is read after the state. Batches that go to a newer epoch in between are not part of this view.
        let epoch = state.active.clone();
        let end = epoch.end();
        ReadView {
            state,
            active: EpochView { epoch, end },
        }
    }

    /// The uncommitted epochs, newest first.
    pub(crate) fn pending(&self) -> impl DoubleEndedIterator<Item = &EpochView> {
        self.state.sealed.iter().chain(std::iter::once(&self.active)).rev()
    }

    fn bucket(&self, bucket: Bucket) -> Result<bolt::Bucket<'_>, BackendError> {
        let root = self.state.base.root().warm_only(!cold::may_wait());
        let found = root.bucket(bucket.name()).map_err(|error| self.damaged(error))?;
        found.ok_or_else(|| self.damaged(BackendError::MissingBucket(bucket.title())))
    }

    pub(crate) fn checks(&self) -> Option<&Checks> {
        self.state.checks.as_deref()
    }

    /// Records a failed read of a database with checksums as damage, unless the page was only cold.
    #[cold]
    pub(crate) fn damaged(&self, error: impl Into<BackendError>) -> BackendError {
        match (self.checks(), error.into()) {
            (_, BackendError::Page(error)) if error.is_cold() => {
                cold::give_up();
                error.into()
            }
            (Some(checks), BackendError::Damaged(problem)) => checks.fail(problem),
            (Some(checks), error) => checks.fail(error),
            (None, error) => error,
        }
    }

    /// The consistent index of this view and its term. `None` in a new database.
    pub fn applied(&self) -> Option<(RaftIndex, Term)> {
        self.pending().find_map(|p: &EpochView| p.end.applied).or(self.state.base_applied)
    }

    /// Gets a value. In the `key` bucket, `key` is an encoded revision of 17 or 18 bytes.
    ///
    /// For a small bucket, this scans the pending changes linearly, so it is meant for startup, tools and rare
    /// requests.
    pub fn get(&self, bucket: Bucket, key: &[u8]) -> Result<Option<Bytes>, BackendError> {
        match bucket {
            Bucket::Key => match RevisionKey::parse(key) {
                Some(key) => self.get_revision(key),
                None => Ok(self.bucket(bucket)?.get(key)?.map(Bytes::copy_from_slice)),
            },
            _ => {
                if let Some(value) = self.find_small(bucket, key) {
                    return Ok(value);
                }
                Ok(self.bucket(bucket)?.get(key)?.map(Bytes::copy_from_slice))
            }
        }
    }

    fn find_small(&self, bucket: Bucket, key: &[u8]) -> Option<Option<Bytes>> {
        for epoch_view in self.pending() {
            if let Some((index, term)) = epoch_view.end.applied.filter(|_| bucket == Bucket::Meta) {
                match key {
                    schema::CONSISTENT_INDEX => return Some(Some(schema::encode_u64(index.0))),
                    schema::TERM if term.0 > 0 => return Some(Some(schema::encode_u64(term.0))),
                    _ => {}
                }
            }
            if let Some(value) = epoch_view.find_small(bucket, key) {
                return Some(value.cloned());
            }
        }
        None
    }

    /// A value of bucket `key`.
    pub fn get_revision(&self, key: RevisionKey) -> Result<Option<Bytes>, BackendError> {
        Ok(self.keys()?.get(key)?.map(Value::to_bytes))
    }

    /// A reader for many lookups in the `key` bucket, which resolves the bucket only once.
    pub fn keys(&self) -> Result<KeyReader<'_>, BackendError> {
        Ok(KeyReader {
            view: self,
            bucket: self.bucket(Bucket::Key)?,
        })
    }

    /// Visits the entries with `from <= key` and (unless `to` is empty) `key < to`, in key order.
    pub fn scan(&self, bucket: Bucket, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), BackendError> {
        if bucket == Bucket::Key {
            self.scan_records(from, to, &mut |record| visit(record.key, record.value))
        } else {
            self.scan_small(bucket, from, to, visit)
        }
    }

    /// As [`ReadView::scan`], but stops at the visitor's first error, and returns it.
    pub fn try_scan<E: From<BackendError>>(
        &self,
        bucket: Bucket,
        from: &[u8],
        to: &[u8],
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut result = Ok(());
        self.scan(bucket, from, to, &mut |key, value| {
            result = visit(key, value);
            if result.is_ok() {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;
        result
    }

    /// As [`ReadView::scan`] of the `key` bucket, for a caller that hashes the records.
    pub fn scan_records(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(ScannedRecord<'_>) -> ControlFlow<()>,
    ) -> Result<(), BackendError> {
        let deletes = self.pending().any(|p| p.end.deletes > 0);
        let is_inside = |key: &[u8]| (from.is_empty() || key >= from) && (to.is_empty() || key < to);
        let first = RevisionKey::parse(from).filter(|at| at.revision.main >= 0).unwrap_or_default();
        let mut expected = self.checks().map(|checks| (checks, checks.sums.table.from(Position::of(first))));
        let mut cursor = self.bucket(Bucket::Key)?.cursor();
        let mut element = cursor.seek(from);
        loop {
            let found = element
                .map_err(|error| self.damaged(error))?
                .filter(|(key, _)| to.is_empty() || *key < to);
            let mut crc = None;
            if let Some((checks, entries)) = &mut expected {
                let entry = entries.next().filter(|entry| entry.position.key().with_bytes(is_inside));
                checks.compare(entry, found, Values::MustMatch)?;
                crc = entry.map(|entry| entry.record);
            }
            let Some((key, value)) = found else { break };
            let is_deleted = deletes && RevisionKey::parse(key).is_some_and(|k| self.deleted(k));
            if !is_deleted && visit(ScannedRecord { key, value, crc }).is_break() {
                return Ok(());
            }
            element = cursor.next();
        }
        // Every pending revision is newer than all in the file, as `append` asserts. If `from` is not a revision
        // (usually it is empty), start at the first one.
        for put in self.pending().rev().flat_map(|p| p.puts_from(first)) {
            let flow = put.key.with_bytes(|key| {
                if key < from || (deletes && self.deleted(put.key)) {
                    return Some(ControlFlow::Continue(()));
                }
                if !to.is_empty() && key >= to {
                    return None;
                }
                Some(visit(ScannedRecord {
                    key,
                    value: &put.value,
                    crc: None,
                }))
            });
            if !matches!(flow, Some(ControlFlow::Continue(()))) {
                return Ok(());
            }
        }
        Ok(())
    }

    pub(crate) fn deleted(&self, key: RevisionKey) -> bool {
        self.pending().any(|p| p.deleted(key))
    }

    fn scan_small(&self, bucket: Bucket, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), BackendError> {
        let inside = |key: &[u8]| key >= from && (to.is_empty() || key < to);
        let overlay = self.overlay(bucket);
        let mut overlay = overlay.iter().filter(|(key, _)| inside(key)).peekable();
        let mut cursor = self.bucket(bucket)?.cursor();
        let mut element = cursor.seek(from)?.filter(|(key, _)| inside(key));
        loop {
            // The smaller key comes first. For equal keys, the pending change hides the stored value.
            let newer = match (&element, overlay.peek()) {
                (None, None) => return Ok(()),
                (Some((stored, _)), Some((changed, _))) => changed.as_ref() <= *stored,
                (stored, _) => stored.is_none(),
            };
            let flow = if newer {
                let Some((key, value)) = overlay.next() else { return Ok(()) };
                if element.is_some_and(|(stored, _)| stored == key.as_ref()) {
                    element = cursor.next()?.filter(|(key, _)| inside(key));
                }
                match value {
                    Some(value) => visit(key, value),
                    None => ControlFlow::Continue(()),
                }
            } else {
                let Some((key, value)) = element else { return Ok(()) };
                element = cursor.next()?.filter(|(key, _)| inside(key));
                visit(key, value)
            };
            if flow.is_break() {
                return Ok(());
            }
        }
    }

    /// The newest pending change of each key in a small bucket.
    fn overlay(&self, bucket: Bucket) -> BTreeMap<Bytes, Option<Bytes>> {
        let mut overlay = BTreeMap::new();
        for epoch_view in self.pending().rev() {
            for op in epoch_view.small().filter(|op| op.bucket == bucket) {
                overlay.insert(op.key.clone(), op.value.clone());
            }
            if let Some((index, term)) = epoch_view.end.applied.filter(|_| bucket == Bucket::Meta) {
                let index = schema::encode_u64(index.0);
                overlay.insert(Bytes::from_static(schema::CONSISTENT_INDEX), Some(index));
                if term.0 > 0 {
                    overlay.insert(Bytes::from_static(schema::TERM), Some(schema::encode_u64(term.0)));
                }
            }
        }
        overlay
    }

    /// The hash of `Maintenance.Hash`: CRC-32C over all buckets, except the keys that differ between members. etcd
    /// commits first; this includes the pending batches instead.
    pub fn hash(&self) -> Result<u32, BackendError> {
        let mut hash = 0;
        for name in self.state.base.buckets()? {
            hash = crc32c::crc32c_append(hash, name);
            if name == Bucket::Key.name() {
                self.scan_records(&[], &[], &mut |record| {
                    hash = record.append_to(hash);
                    ControlFlow::Continue(())
                })?;
                continue;
            }
            let mut add = |key: &[u8], value: &[u8]| {
                if name != Bucket::Meta.name() || !schema::is_local(key) {
                    hash = crc32c::crc32c_append(crc32c::crc32c_append(hash, key), value);
                }
                ControlFlow::Continue(())
            };
            match Bucket::from_name(name) {
                Some(bucket) => self.scan(bucket, &[], &[], &mut add)?,
                // An unknown bucket, such as `test`, has no pending changes.
                None => {
                    let mut cursor = match self.state.base.bucket(name)? {
                        Some(bucket) => bucket.cursor(),
                        None => continue,
                    };
                    let mut element = cursor.first()?;
                    while let Some((key, value)) = element {
                        let _ = add(key, value);
                        element = cursor.next()?;
                    }
                }
            }
        }
        Ok(hash)
    }

    /// Length of the image that [`ReadView::write_image`] writes, in bytes.
    pub fn image_size(&self) -> u64 {
        self.state.base.size()
    }

    /// Writes the database file as of this view's base commit. Pending batches are omitted, so commit first.
    pub fn write_image(&self, chunk: &mut dyn FnMut(&[u8]) -> std::io::Result<()>) -> Result<(), BackendError> {
        self.state.base.write_image(chunk).map_err(BackendError::Image)
    }

    /// Reads the same image from byte offset `at`, for callers that consume it at their own pace.
    pub fn read_image(&self, at: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let is_io_error = |result: &std::io::Result<()>| result.as_ref().is_err_and(world::is_io_error);
        let mut result = self.state.base.read_image(at, out);
        if is_io_error(&result) {
            result = self.state.base.read_image(at, out);
        }
        if is_io_error(&result) {
            let problem = format!("the disk cannot read the database after byte {at}");
            return Err(self.damaged(BackendError::Damaged(problem)));
        }
        result.map_err(BackendError::Image)
    }

    /// This view without its pending batches, which is what [`ReadView::write_image`] writes.
    #[must_use]
    pub fn committed(&self) -> ReadView {
        ReadView::new(Arc::new(State {
            base: self.state.base.clone(),
            base_applied: self.state.base_applied,
            checks: self.state.checks.clone(),
            sealed: None,
            active: Arc::default(),
        }))
    }

    /// The read transaction of the base commit, for tools that walk the file.
    pub fn base(&self) -> &bolt::ReadTx {
        &self.state.base
    }
}
