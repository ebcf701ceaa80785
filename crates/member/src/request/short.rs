//! Predicates for requests that are cheap to apply, because they name single keys instead of ranges.

use api::pb::etcdserverpb::{RequestOp, TxnRequest, request_op};

pub(crate) fn always<M>(_: &M) -> bool {
    true
}

pub(crate) fn never<M>(_: &M) -> bool {
    false
}

pub(crate) fn short_txn(txn: &TxnRequest) -> bool {
    txn.compare.iter().all(|compare| compare.range_end.is_empty())
        && txn.success.iter().chain(&txn.failure).all(short_op)
}

fn short_op(op: &RequestOp) -> bool {
    match &op.request {
        Some(request_op::Request::RequestRange(range)) => range.range_end.is_empty(),
        Some(request_op::Request::RequestDeleteRange(delete)) => delete.range_end.is_empty(),
        Some(request_op::Request::RequestTxn(txn)) => txn.enter(short_txn),
        Some(request_op::Request::RequestPut(_)) | None => true,
    }
}
