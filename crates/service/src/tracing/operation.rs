//! The span name and attributes of each operation, as in etcd. Spans contain keys, but never values.

use api::Method;
use api::pb::etcdserverpb as pb;
use api::pb::etcdserverpb::request_op::Request as Op;
use bytes::Bytes;
use prost::Message;

use super::otlp::KeyValue;

type Operation = (&'static str, Vec<KeyValue>);

/// `None` for methods that etcd does not trace, and for malformed messages.
pub(crate) fn of(method: Method, message: &Bytes) -> Option<Operation> {
    let message = message.clone();
    match method {
        Method::Range => pb::RangeRequest::decode(message).ok().map(|range| {
            let mut attributes = range_attributes(&range);
            attributes.push(KeyValue::flag("keys_only", range.keys_only));
            ("range", attributes)
        }),
        Method::RangeStream => pb::RangeRequest::decode(message)
            .ok()
            .map(|range| ("range_streaming", range_attributes(&range))),
        Method::Put => pb::PutRequest::decode(message)
            .ok()
            .map(|put| ("put", vec![KeyValue::bytes("key", &put.key)])),
        Method::DeleteRange => pb::DeleteRangeRequest::decode(message).ok().map(|delete| {
            let range = [
                KeyValue::bytes("range_begin", &delete.key),
                KeyValue::bytes("range_end", &delete.range_end),
            ];
            ("delete_range", range.into())
        }),
        Method::Txn => pb::TxnRequest::decode(message).ok().map(|txn| ("txn", txn_attributes(&txn))),
        Method::Compact => pb::CompactionRequest::decode(message).ok().map(|compaction| {
            let attributes = [
                KeyValue::flag("is_physical", compaction.physical),
                KeyValue::number("rev", compaction.revision),
            ];
            ("compact", attributes.into())
        }),
        Method::LeaseGrant => pb::LeaseGrantRequest::decode(message).ok().map(|grant| {
            let attributes = [KeyValue::number("id", grant.id), KeyValue::number("ttl", grant.ttl)];
            ("lease_grant", attributes.into())
        }),
        Method::LeaseRevoke => pb::LeaseRevokeRequest::decode(message)
            .ok()
            .map(|revoke| ("lease_revoke", vec![KeyValue::number("id", revoke.id)])),
        Method::LeaseKeepAlive => pb::LeaseKeepAliveRequest::decode(message)
            .ok()
            .map(|renewal| ("lease_renew", vec![KeyValue::number("id", renewal.id)])),
        Method::Watch => match pb::WatchRequest::decode(message).ok()?.request_union? {
            pb::watch_request::RequestUnion::CreateRequest(create) => Some(("watch", watch_attributes(&create))),
            _ => None,
        },
        _ => None,
    }
}

fn range_attributes(range: &pb::RangeRequest) -> Vec<KeyValue> {
    vec![
        KeyValue::bytes("range_begin", &range.key),
        KeyValue::bytes("range_end", &range.range_end),
        KeyValue::number("rev", range.revision),
        KeyValue::number("limit", range.limit),
        KeyValue::flag("count_only", range.count_only),
    ]
}

fn watch_attributes(create: &pb::WatchCreateRequest) -> Vec<KeyValue> {
    vec![
        KeyValue::bytes("key", &create.key),
        KeyValue::bytes("range_end", &create.range_end),
        KeyValue::number("start_rev", create.start_revision),
        KeyValue::flag("progress_notify", create.progress_notify),
        KeyValue::flag("prev_kv", create.prev_kv),
        KeyValue::flag("fragment", create.fragment),
    ]
}

/// Each `first` attribute comes from the first comparison or success operation that has such a value.
fn txn_attributes(txn: &pb::TxnRequest) -> Vec<KeyValue> {
    let ops = || txn.success.iter().filter_map(|op| op.request.as_ref());
    let keys = || ops().map(key_of).find(|key| !key.is_empty()).unwrap_or_default();
    let compared = txn.compare.iter().map(|compare| &compare.key[..]).find(|key| !key.is_empty());
    let lease = ops().find_map(|op| match op {
        Op::RequestPut(put) => Some(put.lease),
        _ => None,
    });
    let is_read = |op: &pb::RequestOp| matches!(op.request, Some(Op::RequestRange(_)));
    vec![
        KeyValue::bytes("compare_first_key", compared.unwrap_or_default()),
        KeyValue::bytes("success_first_key", keys()),
        KeyValue::text("success_first_type", ops().next().map_or("", kind_of)),
        KeyValue::number("success_first_lease", lease.unwrap_or(-1)),
        KeyValue::number("compare_len", txn.compare.len() as i64),
        KeyValue::number("success_len", txn.success.len() as i64),
        KeyValue::number("failure_len", txn.failure.len() as i64),
        KeyValue::flag("read_only", txn.success.iter().chain(&txn.failure).all(is_read)),
    ]
}

fn key_of(op: &Op) -> &[u8] {
    match op {
        Op::RequestPut(put) => &put.key,
        Op::RequestRange(range) => &range.key,
        Op::RequestDeleteRange(delete) => &delete.key,
        Op::RequestTxn(_) => &[],
    }
}

fn kind_of(op: &Op) -> &'static str {
    match op {
        Op::RequestPut(_) => "put",
        Op::RequestRange(_) => "range",
        Op::RequestDeleteRange(_) => "delete_range",
        Op::RequestTxn(_) => "txn",
    }
}
