//! The operations on keys within a request.

use api::pb::etcdserverpb::request_op::Request as Op;
use api::pb::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest};

use super::Request;

#[derive(Clone, Copy, Debug)]
pub enum Operation<'r> {
    Range(&'r RangeRequest),
    Put(&'r PutRequest),
    Delete(&'r DeleteRangeRequest),
}

impl<'r> Operation<'r> {
    /// `None` for a nested transaction.
    pub fn of(op: &'r Op) -> Option<Operation<'r>> {
        match op {
            Op::RequestRange(range) => Some(Operation::Range(range)),
            Op::RequestPut(put) => Some(Operation::Put(put)),
            Op::RequestDeleteRange(delete) => Some(Operation::Delete(delete)),
            Op::RequestTxn(_) => None,
        }
    }

    /// The key and the range end.
    pub fn range(self) -> (&'r [u8], &'r [u8]) {
        match self {
            Operation::Range(range) => (&range.key, &range.range_end),
            Operation::Put(put) => (&put.key, &[]),
            Operation::Delete(delete) => (&delete.key, &delete.range_end),
        }
    }
}

impl Request {
    /// Visits the operations of all branches, including nested ones.
    pub fn each_operation<'r>(&'r self, visit: &mut impl FnMut(Operation<'r>)) {
        match self {
            Request::Range(range) => visit(Operation::Range(range)),
            Request::Put(put) => visit(Operation::Put(put)),
            Request::DeleteRange(delete) => visit(Operation::Delete(delete)),
            Request::Txn(txn) => each_in_txn(txn, visit),
            _ => {}
        }
    }
}

fn each_in_txn<'r>(txn: &'r TxnRequest, visit: &mut impl FnMut(Operation<'r>)) {
    for op in txn.success.iter().chain(&txn.failure).filter_map(|op| op.request.as_ref()) {
        match op {
            Op::RequestTxn(nested) => nested.enter(|nested| each_in_txn(nested, visit)),
            _ => Operation::of(op).into_iter().for_each(&mut *visit),
        }
    }
}
