//! Executes a Range request on a consistent view of the store. The result holds the key-value pairs as they are stored.

mod chunk;
mod cursor;
mod packer;
mod plan;
mod result;

use std::cell::Cell;
use std::ops::ControlFlow;

use api::Revision;
use api::pb::etcdserverpb::RangeRequest;
use api::pb::etcdserverpb::range_request::{SortOrder, SortTarget};
use backend::{Batch, KeyReader, RevisionKey, Value};
use bytes::Bytes;

use crate::index::{KeyIndex, KeyRange, KeyRevision, Until};
use crate::kv::{self, Kv};
use crate::{MvccError, gosort};
use packer::Packer;

pub(crate) use cursor::Cursors;
pub use cursor::OpenRange;
pub use result::{CHUNK_BYTES, RangeResult};

/// Whether the request filters by mod revision or create revision.
pub(crate) fn has_filters(request: &RangeRequest) -> bool {
    let r = request;
    r.min_mod_revision != 0 || r.max_mod_revision != 0 || r.min_create_revision != 0 || r.max_create_revision != 0
}

/// A consistent view of the store, for a read or for a write transaction in progress.
pub(crate) struct Reader<'a> {
    pub index: &'a KeyIndex,
    pub keys: KeyReader<'a>,
    /// The writer's current batch, which is not yet in any view of the database.
    pub current_batch: Option<&'a Batch>,
    /// The newest revision that this reader may see.
    pub current: i64,
    pub compacted: i64,
    /// How many more bytes of pairs it may read before it fails with [`MvccError::Long`].
    pub byte_budget: Cell<usize>,
}

/// A key in the requested range.
struct Match {
    at: KeyRevision,
    /// The complete `keys_only` pair, if the index could build it.
    key_only: Option<Bytes>,
}

impl<'a> Reader<'a> {
    /// Executes a request that has passed [`crate::check::range`].
    pub(crate) fn range(&self, request: &RangeRequest) -> Result<RangeResult, MvccError> {
        self.range_up_to(request, usize::MAX)
    }

    /// As [`Reader::range`], but stops copying pairs once they reach `max_bytes`. The remaining pairs are only
    /// measured.
    pub(crate) fn range_up_to(&self, request: &RangeRequest, max_bytes: usize) -> Result<RangeResult, MvccError> {
        let (found, mut result) = self.select(request, true)?;
        if max_bytes < usize::MAX && !request.keys_only {
            self.fetch_up_to(&found, max_bytes, &mut result)?;
        } else {
            result.kvs = self.fetch(found, request.keys_only)?;
        }
        Ok(result)
    }

    /// As [`Reader::range`], but `count` covers only the keys that were visited.
    pub(crate) fn range_without_count(&self, request: &RangeRequest) -> Result<RangeResult, MvccError> {
        let (found, result) = self.select(request, false)?;
        Ok(RangeResult {
            kvs: self.fetch(found, request.keys_only)?,
            ..result
        })
    }

    /// Returns the keys of the response in order, and the result without its pairs.
    fn select(&self, request: &RangeRequest, counts_all: bool) -> Result<(Vec<Match>, RangeResult), MvccError> {
        let at = self.resolve_revision(request.revision)?;
        let range = KeyRange::of(&request.key, &request.range_end);
        let mut result = RangeResult {
            revision: self.current,
            ..RangeResult::default()
        };
        if request.count_only {
            result.count = self.count(range, at);
            return Ok((Vec::new(), result));
        }
        let sort = Sort::of(request);
        let filters = has_filters(request);
        let scan_limit = Reader::scan_limit(request).unwrap_or(0);
        // The index can serve `keys_only`, except for a key with a lease or a sort by value. The lease ID and the value
        // are only in the stored pair.
        let from_index = request.keys_only && sort.target != SortTarget::Value;
        let mut found = self.find(range, at, scan_limit, from_index);
        result.count = if !counts_all || scan_limit == 0 || found.len() < scan_limit {
            found.len() as i64
        } else {
            self.count(range, at)
        };
        if filters {
            found.retain(|f| passes_filters(request, &f.at));
        }
        self.sort(&mut found, &sort)?;
        if request.limit > 0 && found.len() as i64 > request.limit {
            found.truncate(request.limit as usize);
            result.more = true;
        }
        Ok((found, result))
    }

    fn fetch_up_to(&self, found: &[Match], max_bytes: usize, result: &mut RangeResult) -> Result<(), MvccError> {
        let (mut packer, mut fetched) = (Packer::default(), 0);
        for Match { at, .. } in found {
            let value = self.value(at.modified)?;
            if fetched < max_bytes {
                fetched += value.as_slice().len();
                result.kvs.push(packer.add(value, at.modified, false)?);
            } else {
                result.unfetched += kv::field_len(value.as_slice().len());
            }
        }
        Ok(())
    }

    /// The maximum number of keys that the request visits, or `None` for the whole range. As in etcd, the scan stops at
    /// the limit only without filters, and without an explicit order other than ascending by key. One extra key
    /// determines `more`.
    pub(crate) fn scan_limit(request: &RangeRequest) -> Option<usize> {
        let sort = Sort::of(request);
        let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0)?;
        ((sort.stops_at_limit || sort.in_key_order()) && !has_filters(request)).then(|| limit.saturating_add(1))
    }

    /// The revision to read at. 0 and negative values mean the current one.
    fn resolve_revision(&self, revision: i64) -> Result<i64, MvccError> {
        if revision > self.current {
            return Err(MvccError::FutureRevision);
        }
        let at = if revision <= 0 { self.current } else { revision };
        if at < self.compacted {
            return Err(MvccError::Compacted);
        }
        Ok(at)
    }

    fn count(&self, range: KeyRange<'_>, at: i64) -> i64 {
        match range.until {
            Until::Single => i64::from(self.index.get(range.from, at).is_some()),
            _ => self.index.count(range, at) as i64,
        }
    }

    fn find(&self, range: KeyRange<'_>, at: i64, limit: usize, from_index: bool) -> Vec<Match> {
        let expected = if range.until == Until::Single { 1 } else { limit.min(10_000) };
        let mut all = Vec::with_capacity(expected);
        if !from_index {
            self.index.revisions(range, at, limit, &mut |at| {
                all.push(Match { at, key_only: None });
                ControlFlow::Continue(())
            });
            return all;
        }
        let mut packer = Packer::default();
        self.index.range(range, at, limit, &mut |key, at| {
            packer.remaining = expected.saturating_sub(all.len());
            let key_only = (!at.leased).then(|| packer.key_only(key, &at));
            all.push(Match { at, key_only });
            ControlFlow::Continue(())
        });
        all
    }

    fn sort(&self, found: &mut Vec<Match>, sort: &Sort) -> Result<(), MvccError> {
        if sort.order == SortOrder::None || sort.in_key_order() {
            return Ok(());
        }
        if sort.target == SortTarget::Key {
            // The index returns distinct keys in ascending order.
            found.reverse();
            return Ok(());
        }
        let mut stored = Vec::new();
        if sort.target == SortTarget::Value {
            stored.resize(found.len(), Value::Stored(&[]));
            let wanted = found.iter().map(|item| item.at.modified).zip(0..).collect();
            read_in_file_order(self.keys, self.current_batch, wanted, false, |_, position, value| {
                stored[position] = self.charge(value)?;
                Ok(())
            })?;
        }
        let mut order = Vec::with_capacity(found.len());
        for (position, item) in found.drain(..).enumerate() {
            let key = match sort.target {
                SortTarget::Version => SortKey::Number(item.at.version),
                SortTarget::Create => SortKey::Number(item.at.created),
                SortTarget::Mod => SortKey::Number(item.at.modified.main),
                SortTarget::Key | SortTarget::Value => {
                    SortKey::Bytes(parse(item.at.modified, stored[position].as_slice())?.value)
                }
            };
            order.push((key, item));
        }
        if sort.order == SortOrder::Descend {
            gosort::go_sort(&mut order, |a, b| b.0 < a.0);
        } else {
            gosort::go_sort(&mut order, |a, b| a.0 < b.0);
        }
        found.extend(order.into_iter().map(|(_, item)| item));
        Ok(())
    }

    fn fetch(&self, found: Vec<Match>, keys_only: bool) -> Result<Vec<Bytes>, MvccError> {
        let mut packer = Packer::default();
        if let [Match { at, key_only: None }] = &found[..] {
            return Ok(vec![packer.add(self.value(at.modified)?, at.modified, keys_only)?]);
        }
        let mut kvs = vec![Bytes::new(); found.len()];
        // With `keys_only`, only the few keys with a lease need a fetch.
        let mut order: Vec<(Revision, usize)> = Vec::with_capacity(if keys_only { 0 } else { found.len() });
        for (position, Match { at, key_only }) in found.into_iter().enumerate() {
            match key_only {
                None => order.push((at.modified, position)),
                Some(pair) => kvs[position] = pair,
            }
        }
        packer.remaining = order.len();
        read_in_file_order(self.keys, self.current_batch, order, keys_only, |revision, position, value| {
            kvs[position] = packer.add(self.charge(value)?, revision, keys_only)?;
            packer.remaining -= 1;
            Ok(())
        })?;
        Ok(kvs)
    }

    /// As [`Reader::value`] for many revisions, without the byte budget.
    pub(crate) fn values(&self, revisions: impl Iterator<Item = Revision>) -> Result<Vec<Value<'a>>, MvccError> {
        read_all(self.keys, self.current_batch, revisions)
    }

    /// If the first of these revisions is cold, starts reading it together with the next ones.
    pub(crate) fn foresee(&self, revisions: impl Iterator<Item = Revision>) {
        let mut keys = revisions.map(RevisionKey::put).peekable();
        if keys.peek().is_some_and(|first| self.keys.is_cold(*first)) {
            self.keys.prefetch(keys);
        }
    }

    /// Reads the pair stored at a put revision, from the writer's current batch or else from the backend.
    pub(crate) fn value(&self, revision: Revision) -> Result<Value<'a>, MvccError> {
        let key = RevisionKey::put(revision);
        match self.value_in_current_batch(key) {
            Some(value) => self.charge(value),
            None => self.charge(self.keys.get(key)?.ok_or(MvccError::Missing(key))?),
        }
    }

    /// Charges a value to the byte budget.
    fn charge(&self, value: Value<'a>) -> Result<Value<'a>, MvccError> {
        let left = self.byte_budget.get().checked_sub(value.as_slice().len()).ok_or(MvccError::Long)?;
        self.byte_budget.set(left);
        Ok(value)
    }

    /// Looks a revision up in the writer's current batch.
    fn value_in_current_batch(&self, key: RevisionKey) -> Option<Value<'a>> {
        self.current_batch.and_then(|batch| batch.get_revision(key)).map(Value::Pending)
    }

    /// The stored pair of a key at the current revision.
    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, MvccError> {
        match self.index.get(key, self.current) {
            Some(found) => Ok(Some(self.value(found.modified)?.to_bytes())),
            None => Ok(None),
        }
    }
}

/// Reads revisions, each with its position in a response, in the order of the file: neighbors share pages, and a cursor
/// moves little. `batch` is the writer's current one. With `keys_only`, a pair's value is not verified.
fn read_in_file_order<'a>(
    keys: KeyReader<'a>,
    batch: Option<&'a Batch>,
    mut wanted: Vec<(Revision, usize)>,
    keys_only: bool,
    mut visit: impl FnMut(Revision, usize, Value<'a>) -> Result<(), MvccError>,
) -> Result<(), MvccError> {
    wanted.sort_unstable();
    let mut stored = keys.ascending();
    for (at, (revision, position)) in wanted.iter().enumerate() {
        let key = RevisionKey::put(*revision);
        let next = || wanted[at + 1..].iter().map(|(revision, _)| RevisionKey::put(*revision));
        let value = match batch.and_then(|batch| batch.get_revision(key)) {
            Some(value) => Value::Pending(value),
            None if keys_only => stored.get_header_before(key, next)?.ok_or(MvccError::Missing(key))?,
            None => stored.get_before(key, next)?.ok_or(MvccError::Missing(key))?,
        };
        visit(*revision, *position, value)?;
    }
    Ok(())
}

/// As [`read_in_file_order`], and returns the pairs in the given order.
fn read_all<'a>(
    keys: KeyReader<'a>,
    batch: Option<&'a Batch>,
    revisions: impl Iterator<Item = Revision>,
) -> Result<Vec<Value<'a>>, MvccError> {
    let wanted: Vec<(Revision, usize)> = revisions.zip(0..).collect();
    let mut values = vec![Value::Stored(&[]); wanted.len()];
    read_in_file_order(keys, batch, wanted, false, |_, position, value| {
        values[position] = value;
        Ok(())
    })?;
    Ok(values)
}

/// Parses a stored pair. The error names its revision.
pub(crate) fn parse(revision: Revision, stored: &[u8]) -> Result<Kv<'_>, MvccError> {
    Kv::parse(stored).map_err(|_| MvccError::MalformedAt(RevisionKey::put(revision)))
}

fn passes_filters(request: &RangeRequest, at: &KeyRevision) -> bool {
    let within = |value: i64, min: i64, max: i64| (min == 0 || value >= min) && (max == 0 || value <= max);
    within(at.modified.main, request.min_mod_revision, request.max_mod_revision)
        && within(at.created, request.min_create_revision, request.max_create_revision)
}

/// The sort order of a request.
struct Sort {
    order: SortOrder,
    target: SortTarget,
    /// The request has no explicit order. etcd then stops fetching at the limit, even if it sorts what it has fetched.
    stops_at_limit: bool,
}

impl Sort {
    fn of(request: &RangeRequest) -> Sort {
        let requested = SortOrder::try_from(request.sort_order).unwrap_or(SortOrder::None);
        let target = SortTarget::try_from(request.sort_target).unwrap_or(SortTarget::Key);
        // Every target except the key implies ascending order.
        let order = match requested {
            SortOrder::None if target != SortTarget::Key => SortOrder::Ascend,
            order => order,
        };
        Sort {
            order,
            target,
            stops_at_limit: requested == SortOrder::None,
        }
    }

    /// Whether this is the order in which the index returns keys.
    fn in_key_order(&self) -> bool {
        self.target == SortTarget::Key && self.order != SortOrder::Descend
    }
}

#[derive(PartialEq, PartialOrd)]
enum SortKey<'a> {
    Number(i64),
    Bytes(&'a [u8]),
}
