//! Stateless request validation, which the gRPC handlers run before they propose or read anything.
//!
//! The checks run in etcd's order, because it determines which of several errors the client sees.

use std::collections::{BTreeMap, HashSet};
use std::ops::Bound;

use api::Error;
use api::pb::etcdserverpb::range_request::{SortOrder, SortTarget};
use api::pb::etcdserverpb::request_op::Request;
use api::pb::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};

/// Validates a Range request.
pub fn range(request: &RangeRequest) -> Result<(), Error> {
    if request.key.is_empty() {
        return Err(Error::EmptyKey);
    }
    let order = SortOrder::try_from(request.sort_order);
    let target = SortTarget::try_from(request.sort_target);
    if order.is_err() || target.is_err() {
        return Err(Error::InvalidSortOption);
    }
    Ok(())
}

/// Rejects the options that RangeStream does not support, with etcd's `Unimplemented` messages. The caller also runs
/// [`range`].
pub fn range_stream(request: &RangeRequest) -> Result<(), api::Status> {
    let ascending = request.sort_target == SortTarget::Key as i32 && request.sort_order == SortOrder::Ascend as i32;
    if request.sort_order != SortOrder::None as i32 && !ascending {
        let text = "RangeStream does not support custom sort orders";
        return Err(api::Status::new(api::Code::Unimplemented, text));
    }
    if crate::range::has_filters(request) {
        let text = "RangeStream does not support revision filters";
        return Err(api::Status::new(api::Code::Unimplemented, text));
    }
    Ok(())
}

/// Validates a Put request.
pub fn put(request: &PutRequest) -> Result<(), Error> {
    if request.key.is_empty() {
        return Err(Error::EmptyKey);
    }
    if request.ignore_value && !request.value.is_empty() {
        return Err(Error::ValueProvided);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(Error::LeaseProvided);
    }
    Ok(())
}

/// Validates a DeleteRange request.
pub fn delete(request: &DeleteRangeRequest) -> Result<(), Error> {
    if request.key.is_empty() {
        return Err(Error::EmptyKey);
    }
    Ok(())
}

/// Validates a Txn request and all of its operations, nested ones included. `max_ops` is `--max-txn-ops`.
pub fn txn(request: &TxnRequest, max_ops: usize) -> Result<(), Error> {
    check_txn_ops(request, max_ops)?;
    check_overlaps(&request.success)?;
    check_overlaps(&request.failure)?;
    Ok(())
}

fn check_txn_ops(request: &TxnRequest, max_ops: usize) -> Result<(), Error> {
    let ops = request.compare.len().max(request.success.len()).max(request.failure.len());
    if ops > max_ops {
        return Err(Error::TooManyOps);
    }
    if request.compare.iter().any(|c| c.key.is_empty()) {
        return Err(Error::EmptyKey);
    }
    for op in request.success.iter().chain(&request.failure) {
        match &op.request {
            Some(Request::RequestRange(r)) => range(r)?,
            Some(Request::RequestPut(r)) => put(r)?,
            Some(Request::RequestDeleteRange(r)) => delete(r)?,
            // A nested transaction is limited to what this level leaves of `max_ops`.
            Some(Request::RequestTxn(r)) => r.enter(|r| check_txn_ops(r, max_ops - ops))?,
            // etcd reports an empty operation with this error.
            None => return Err(Error::KeyNotFound),
        }
    }
    Ok(())
}

/// The keys that a branch puts, and the intervals that it deletes.
#[derive(Default)]
struct WriteSet<'a> {
    puts: HashSet<&'a [u8]>,
    deletes: Intervals<'a>,
}

/// Rejects a branch that puts a key twice, or both deletes and puts it, because the result would depend on the order.
/// The two branches of a nested transaction may put the same key, since only one of them runs.
fn check_overlaps(ops: &[RequestOp]) -> Result<WriteSet<'_>, Error> {
    let mut writes = WriteSet::default();
    for op in ops {
        if let Some(Request::RequestDeleteRange(delete)) = &op.request {
            writes.deletes.insert(&delete.key, &delete.range_end);
        }
    }
    for op in ops {
        let Some(Request::RequestTxn(txn)) = &op.request else { continue };
        let (success, failure) =
            txn.enter(|txn| Ok::<_, Error>((check_overlaps(&txn.success)?, check_overlaps(&txn.failure)?)))?;
        for key in &success.puts {
            if writes.puts.contains(key) || writes.deletes.contains(key) {
                return Err(Error::DuplicateKey);
            }
        }
        for key in &failure.puts {
            if writes.puts.contains(key) || writes.deletes.contains(key) {
                return Err(Error::DuplicateKey);
            }
        }
        writes.puts.extend(success.puts);
        writes.puts.extend(failure.puts);
        writes.deletes.extend(success.deletes);
        writes.deletes.extend(failure.deletes);
    }
    for op in ops {
        let Some(Request::RequestPut(put)) = &op.request else { continue };
        let key: &[u8] = &put.key;
        if writes.deletes.contains(key) || !writes.puts.insert(key) {
            return Err(Error::DuplicateKey);
        }
    }
    Ok(writes)
}

/// A set of keys, stored as disjoint intervals.
#[derive(Default)]
struct Intervals<'a> {
    by_start: BTreeMap<&'a [u8], End<'a>>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum End<'a> {
    /// The interval contains only its start key.
    Start,
    Before(&'a [u8]),
}

impl<'a> Intervals<'a> {
    fn insert(&mut self, from: &'a [u8], range_end: &'a [u8]) {
        let mut end = match range_end {
            [] => End::Start,
            // Here etcd treats `range_end` 0x00 ("all keys from here on") as an ordinary end, so such a delete never
            // overlaps a put. An interval that ends at or before its start is empty.
            end if end <= from => return,
            end => End::Before(end),
        };
        let mut start = from;
        // Merge with all overlapping intervals, so that `contains` only has to check the nearest preceding one.
        if let Some((&s, &e)) = self
            .by_start
            .range::<[u8], _>((Bound::Unbounded, Bound::Included(from)))
            .next_back()
            && interval_contains(s, e, from)
        {
            start = s;
            end = end.max(e);
        }
        if let End::Before(to) = end {
            let inside: Vec<&[u8]> = self
                .by_start
                .range::<[u8], _>((Bound::Included(start), Bound::Excluded(to)))
                .map(|(s, _)| *s)
                .collect();
            for s in inside {
                if let Some(e) = self.by_start.remove(s) {
                    end = end.max(e);
                }
            }
        }
        self.by_start.insert(start, end);
    }

    fn contains(&self, key: &[u8]) -> bool {
        let before = self.by_start.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back();
        before.is_some_and(|(start, end)| interval_contains(start, *end, key))
    }

    fn extend(&mut self, other: Intervals<'a>) {
        for (start, end) in other.by_start {
            match end {
                End::Start => self.insert(start, &[]),
                End::Before(end) => self.insert(start, end),
            }
        }
    }
}

/// Whether the interval contains `key`. Requires `key >= start`.
fn interval_contains(start: &[u8], end: End<'_>, key: &[u8]) -> bool {
    match end {
        End::Start => key == start,
        End::Before(end) => key < end,
    }
}
