//! Identifies entries that are cheap to apply.
//!
//! The driver applies such an entry on the current thread instead of waking the apply thread. This never affects the
//! entry's result.

use crate::entry::{Committed, EntryKind};
use crate::request::{self, Request};

/// Larger entries cost more to copy than a thread costs to wake.
const MAX_SHORT_BYTES: usize = 64 << 10;

/// Whether an entry touches only a few keys, and applying it reads nothing from the disk. Such an entry is a put, or a
/// transaction without ranges.
pub fn is_short_and_warm(entry: &Committed, store: &mvcc::Store) -> bool {
    match short_request(entry) {
        Some(Request::Put(put)) => store.is_put_warm(&put),
        Some(Request::Txn(txn)) => store.is_txn_warm(&txn),
        _ => false,
    }
}

fn short_request(entry: &Committed) -> Option<Request> {
    if entry.kind != EntryKind::Normal || entry.data.len() > MAX_SHORT_BYTES {
        return None;
    }
    Some(request::decode_request(entry.data.clone()).ok()?.request).filter(Request::is_short)
}

#[cfg(test)]
mod tests {
    use api::pb::etcdserverpb::{
        Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestHeader, RequestOp, TxnRequest, request_op,
    };
    use api::{RaftIndex, Term};
    use bytes::Bytes;
    use prost::Message;

    use super::*;
    use crate::propose::{Body, wrap_request};

    fn entry(body: Body, request: &impl Message) -> Committed {
        Committed {
            index: RaftIndex(1),
            term: Term(1),
            kind: EntryKind::Normal,
            data: wrap_request(&RequestHeader::default(), body, &request.encode_to_vec()),
        }
    }

    fn txn(op: request_op::Request) -> TxnRequest {
        TxnRequest {
            failure: vec![RequestOp { request: Some(op) }],
            ..TxnRequest::default()
        }
    }

    fn is_short(entry: &Committed) -> bool {
        short_request(entry).is_some()
    }

    #[test]
    fn puts_and_single_key_transactions_are_short() {
        let put = PutRequest::default();
        assert!(is_short(&entry(Body::Put, &put)));
        let inner = txn(request_op::Request::RequestPut(put));
        assert!(is_short(&entry(Body::Txn, &txn(request_op::Request::RequestTxn(inner.into())))));
        assert!(is_short(&entry(
            Body::Txn,
            &txn(request_op::Request::RequestRange(RangeRequest::default()))
        )));
    }

    #[test]
    fn ranges_large_values_and_malformed_entries_are_not_short() {
        let range_end = Bytes::from_static(b"z");
        let delete = DeleteRangeRequest {
            range_end: range_end.clone(),
            ..DeleteRangeRequest::default()
        };
        assert!(!is_short(&entry(Body::DeleteRange, &delete)));
        let inner = txn(request_op::Request::RequestDeleteRange(delete));
        assert!(!is_short(&entry(Body::Txn, &txn(request_op::Request::RequestTxn(inner.into())))));
        let compare = Compare {
            range_end,
            ..Compare::default()
        };
        let compared = TxnRequest {
            compare: vec![compare],
            ..TxnRequest::default()
        };
        assert!(!is_short(&entry(Body::Txn, &compared)));
        let large = PutRequest {
            value: vec![0; MAX_SHORT_BYTES].into(),
            ..PutRequest::default()
        };
        assert!(!is_short(&entry(Body::Put, &large)));
        let malformed = Committed {
            data: Bytes::from_static(b"\xff\xff"),
            ..entry(Body::Put, &PutRequest::default())
        };
        assert!(!is_short(&malformed));
    }
}
