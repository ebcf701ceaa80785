//! The stored pairs of single keys that a write is going to read. Ranges read their own pairs together.

use api::Revision;
use api::pb::etcdserverpb::compare::CompareTarget;
use api::pb::etcdserverpb::request_op::Request;
use api::pb::etcdserverpb::{Compare, PutRequest, TxnRequest};
use backend::RevisionKey;

use crate::Store;
use crate::range::Reader;

fn reads_previous(put: &PutRequest) -> bool {
    put.prev_kv || put.ignore_value || put.ignore_lease
}

/// The key whose pair an operation reads, and the revision of that read, or 0.
pub(crate) fn key_read_by(operation: &Request) -> Option<(&[u8], i64)> {
    match operation {
        Request::RequestRange(range) if !range.count_only => Some((&range.key, range.revision)),
        Request::RequestPut(put) if reads_previous(put) => Some((&put.key, 0)),
        Request::RequestDeleteRange(delete) if delete.prev_kv => Some((&delete.key, 0)),
        _ => None,
    }
}

impl Reader<'_> {
    fn revision_of(&self, key: &[u8], at: i64) -> Option<Revision> {
        Some(self.index.get(key, if at > 0 { at } else { self.current })?.modified)
    }

    pub(crate) fn read_by_compare(&self, compare: &Compare) -> Option<Revision> {
        matches!(compare.target(), CompareTarget::Value | CompareTarget::Lease)
            .then(|| self.revision_of(&compare.key, 0))?
    }

    fn read_by(&self, operation: &Request) -> Option<Revision> {
        key_read_by(operation).and_then(|(key, at)| self.revision_of(key, at))
    }

    /// Call it before the first of these operations.
    pub(crate) fn foresee_operations<'r>(&self, mut operations: impl Iterator<Item = &'r Request>) {
        if let Some(first) = operations.next().and_then(|first| self.read_by(first)) {
            self.foresee(std::iter::once(first).chain(operations.filter_map(|operation| self.read_by(operation))));
        }
    }

    fn is_warm(&self, revision: Option<Revision>) -> bool {
        !revision.is_some_and(|revision| self.keys.is_cold(RevisionKey::put(revision)))
    }

    /// Both branches count, because an earlier entry can still change which one runs.
    fn is_txn_warm(&self, txn: &TxnRequest) -> bool {
        let mut operations = txn.success.iter().chain(&txn.failure).filter_map(|op| op.request.as_ref());
        txn.compare.iter().all(|compare| self.is_warm(self.read_by_compare(compare)))
            && operations.all(|operation| match operation {
                Request::RequestTxn(nested) => nested.enter(|nested| self.is_txn_warm(nested)),
                operation => self.is_warm(self.read_by(operation)),
            })
    }
}

impl Store {
    /// Whether applying a put reads nothing from the disk.
    pub fn is_put_warm(&self, put: &PutRequest) -> bool {
        !reads_previous(put) || self.holds(|reader| reader.is_warm(reader.revision_of(&put.key, 0)))
    }

    /// The same for a transaction without ranges.
    pub fn is_txn_warm(&self, txn: &TxnRequest) -> bool {
        self.holds(|reader| reader.is_txn_warm(txn))
    }

    fn holds(&self, condition: impl Fn(&Reader<'_>) -> bool) -> bool {
        self.inner.core.load().read(0, |reader| Ok(condition(reader))).unwrap_or(false)
    }
}
