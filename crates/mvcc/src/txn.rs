//! Transactions: evaluates the compares, validates the chosen operations, and executes read-only transactions.
//!
//! All compares, including those of nested transactions, see the state before the first change. Then every operation in
//! the chosen branches is validated. Only after that does the writer change anything, so a transaction is atomic.

use std::cmp::Ordering;
use std::ops::ControlFlow;

use api::Revision;
use api::pb::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use api::pb::etcdserverpb::request_op::Request;
use api::pb::etcdserverpb::response_op::Response;
use api::pb::etcdserverpb::{Compare, PutRequest, ResponseHeader, ResponseOp, TxnRequest, TxnResponse};

use crate::index::{KeyRange, Until};
use crate::range::{Reader, parse};
use crate::{LeaseSink, MvccError};

/// The branches that a transaction takes: its own, then those of its nested transactions in depth-first order.
#[derive(Default)]
pub(crate) struct Path {
    pub succeeded: bool,
    nested: Vec<bool>,
    /// The number of compares that were evaluated.
    pub compared: u64,
}

impl Path {
    /// The branches of the nested transactions, for one traversal.
    pub(crate) fn nested(&self) -> Branches<'_> {
        Branches(self.nested.iter())
    }
}

/// The branches of a [`Path`] that a traversal has not yet reached.
pub(crate) struct Branches<'p>(std::slice::Iter<'p, bool>);

impl Branches<'_> {
    /// Whether the next nested transaction takes its success branch.
    pub(crate) fn take(&mut self) -> bool {
        *self.0.next().expect("the path has a branch for every nested transaction")
    }
}

/// The requests of one branch.
pub(crate) fn branch(request: &TxnRequest, succeeded: bool) -> impl Iterator<Item = &Request> + Clone {
    let ops = if succeeded { &request.success } else { &request.failure };
    ops.iter().filter_map(|op| op.request.as_ref())
}

/// Lists the operations along a path.
pub(crate) fn flatten<'r>(
    request: &'r TxnRequest,
    succeeded: bool,
    nested: &mut Branches<'_>,
    into: &mut Vec<&'r Request>,
) {
    for op in branch(request, succeeded) {
        match op {
            Request::RequestTxn(txn) => txn.enter(|txn| flatten(txn, nested.take(), nested, into)),
            _ => into.push(op),
        }
    }
}

/// Evaluates all compares on the state before the transaction.
pub(crate) fn path(reader: &Reader<'_>, request: &TxnRequest) -> Result<Path, MvccError> {
    let mut path = Path::default();
    path.succeeded = choose_branch(reader, request, &mut path)?;
    Ok(path)
}

fn choose_branch(reader: &Reader<'_>, request: &TxnRequest, path: &mut Path) -> Result<bool, MvccError> {
    let mut succeeded = true;
    for (at, compare) in request.compare.iter().enumerate() {
        if at + 1 < request.compare.len() && reader.read_by_compare(compare).is_some() {
            reader.foresee(request.compare[at..].iter().filter_map(|compare| reader.read_by_compare(compare)));
        }
        path.compared += 1;
        if !compare_holds(reader, compare)? {
            succeeded = false;
            break;
        }
    }
    for op in branch(request, succeeded) {
        if let Request::RequestTxn(txn) = op {
            let position = path.nested.len();
            path.nested.push(false);
            path.nested[position] = txn.enter(|txn| choose_branch(reader, txn, path))?;
        }
    }
    Ok(succeeded)
}

/// Whether a compare holds for its key, or for every key of its range that exists.
fn compare_holds(reader: &Reader<'_>, compare: &Compare) -> Result<bool, MvccError> {
    let range = KeyRange::of(&compare.key, &compare.range_end);
    let target = CompareTarget::try_from(compare.target);
    let needs_pair = matches!(target, Ok(CompareTarget::Value | CompareTarget::Lease));
    let (mut any, mut all) = (false, true);
    // The callback runs under the index lock, so the pairs are fetched afterwards.
    let mut pairs = Vec::new();
    reader.index.revisions(range, reader.current, 0, &mut |at| {
        any = true;
        if needs_pair {
            pairs.push(at.modified);
        } else {
            all = satisfies(compare, compare_number(compare, at.version, at.created, at.modified.main, 0));
        }
        if all { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    if !any {
        // A missing key fails every value compare, even with an empty value. Its numeric fields are all 0.
        return Ok(target != Ok(CompareTarget::Value) && satisfies(compare, compare_number(compare, 0, 0, 0, 0)));
    }
    for (at, modified) in pairs.iter().enumerate() {
        if at + 1 < pairs.len() {
            reader.foresee(pairs[at..].iter().copied());
        }
        if !compare_holds_for_pair(reader, compare, *modified)? {
            return Ok(false);
        }
    }
    Ok(all)
}

/// Evaluates a value or lease compare, which needs the stored pair.
fn compare_holds_for_pair(reader: &Reader<'_>, compare: &Compare, modified: Revision) -> Result<bool, MvccError> {
    let stored = reader.value(modified)?;
    let kv = parse(modified, stored.as_slice())?;
    let order = match &compare.target_union {
        _ if compare.target == CompareTarget::Lease as i32 => compare_number(compare, 0, 0, 0, kv.lease),
        Some(TargetUnion::Value(value)) => kv.value.cmp(value),
        _ => kv.value.cmp(&[]),
    };
    Ok(satisfies(compare, order))
}

/// Compares the target field with the operand. An operand of another type counts as 0.
fn compare_number(compare: &Compare, version: i64, created: i64, modified: i64, lease: i64) -> Ordering {
    let given = compare.target_union.as_ref();
    let (have, want) = match CompareTarget::try_from(compare.target) {
        Ok(CompareTarget::Version) => (
            version,
            match given {
                Some(TargetUnion::Version(n)) => *n,
                _ => 0,
            },
        ),
        Ok(CompareTarget::Create) => (
            created,
            match given {
                Some(TargetUnion::CreateRevision(n)) => *n,
                _ => 0,
            },
        ),
        Ok(CompareTarget::Mod) => (
            modified,
            match given {
                Some(TargetUnion::ModRevision(n)) => *n,
                _ => 0,
            },
        ),
        Ok(CompareTarget::Lease) => (
            lease,
            match given {
                Some(TargetUnion::Lease(n)) => *n,
                _ => 0,
            },
        ),
        // An unknown target compares as equal.
        Ok(CompareTarget::Value) | Err(_) => (0, 0),
    };
    have.cmp(&want)
}

fn satisfies(compare: &Compare, order: Ordering) -> bool {
    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => order.is_eq(),
        Ok(CompareResult::NotEqual) => order.is_ne(),
        Ok(CompareResult::Greater) => order.is_gt(),
        Ok(CompareResult::Less) => order.is_lt(),
        // An unknown operator always holds.
        Err(_) => true,
    }
}

/// Validates all operations on the path, before anything is changed. Without `leases`, every lease counts as existing.
pub(crate) fn check(
    reader: &Reader<'_>,
    request: &TxnRequest,
    path: &Path,
    leases: Option<&dyn LeaseSink>,
) -> Result<(), MvccError> {
    Validator {
        reader,
        leases,
        deleted_from: None,
    }
    .check_branch(request, path.succeeded, &mut path.nested())
}

struct Validator<'c> {
    reader: &'c Reader<'c>,
    leases: Option<&'c dyn LeaseSink>,
    /// The lowest start key of the unbounded deletes so far on the path.
    deleted_from: Option<&'c [u8]>,
}

impl<'c> Validator<'c> {
    fn check_branch(
        &mut self,
        request: &'c TxnRequest,
        succeeded: bool,
        nested: &mut Branches<'_>,
    ) -> Result<(), MvccError> {
        for op in branch(request, succeeded) {
            match op {
                Request::RequestRange(range) => match range.revision {
                    0 => {}
                    revision if revision > self.reader.current => return Err(MvccError::FutureRevision),
                    revision if revision < self.reader.compacted => return Err(MvccError::Compacted),
                    _ => {}
                },
                Request::RequestPut(put) => self.check_put(put)?,
                Request::RequestDeleteRange(delete) => {
                    if KeyRange::of(&delete.key, &delete.range_end).until == Until::Unbounded {
                        let from = &delete.key[..];
                        self.deleted_from = Some(self.deleted_from.map_or(from, |lowest| lowest.min(from)));
                    }
                }
                Request::RequestTxn(txn) => {
                    let succeeded = nested.take();
                    txn.enter(|txn| self.check_branch(txn, succeeded, nested))?;
                }
            }
        }
        Ok(())
    }

    fn check_put(&self, check_put: &PutRequest) -> Result<(), MvccError> {
        if check_put.lease != 0 && self.leases.is_some_and(|leases| !leases.exists(check_put.lease.into())) {
            return Err(MvccError::LeaseNotFound);
        }
        if check_put.ignore_value || check_put.ignore_lease {
            // Request validation misses that an unbounded delete removes the key first. etcd crashes on this in the
            // middle of the transaction.
            let is_deleted = self.deleted_from.is_some_and(|from| check_put.key[..] >= *from);
            if is_deleted || self.reader.index.get(&check_put.key, self.reader.current).is_none() {
                return Err(MvccError::KeyNotFound);
            }
        }
        Ok(())
    }
}

/// Executes a transaction that contains only ranges.
pub(crate) fn read_only(reader: &Reader<'_>, request: &TxnRequest) -> Result<TxnResponse, MvccError> {
    let path = path(reader, request)?;
    let mut responses = Vec::new();
    let mut ops = branch(request, path.succeeded);
    while let Some(op) = ops.next() {
        if let Request::RequestRange(range) = op {
            if world::cold::may_wait() {
                reader.foresee_operations(std::iter::once(op).chain(ops.clone()));
            }
            let result = reader.range(range)?.into_message()?;
            responses.push(response(Response::ResponseRange(result)));
        }
    }
    Ok(TxnResponse {
        header: Some(header(reader.current)),
        succeeded: path.succeeded,
        responses,
    })
}

pub(crate) fn response(response: Response) -> ResponseOp {
    ResponseOp { response: Some(response) }
}

/// A header with only the revision set.
pub(crate) fn header(revision: i64) -> ResponseHeader {
    ResponseHeader {
        revision,
        ..ResponseHeader::default()
    }
}
