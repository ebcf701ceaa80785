//! Entries that etcd 3.7 accepts into the Raft log, but Quorate would not propose. They must apply, also during replay.

use std::path::PathBuf;

use api::pb::etcdserverpb::{PutRequest, RangeRequest, RequestOp, TxnRequest, request_op::Request};
use bytes::Bytes;
use lifecycle::Config;
use member::{Body, Response};
use prost::Message;
use world::sim::SimDisk;

use super::node::Node;

fn put(key: &str) -> PutRequest {
    PutRequest {
        key: Bytes::from(key.to_owned()),
        value: Bytes::from_static(b"v"),
        ..PutRequest::default()
    }
}

/// The most deeply nested transaction that protobuf-go decodes.
fn deepest(key: &str) -> TxnRequest {
    let around = |request| TxnRequest {
        success: vec![RequestOp { request: Some(request) }],
        ..TxnRequest::default()
    };
    (0..4_998).fold(around(Request::RequestPut(put(key))), |txn, _| {
        around(Request::RequestTxn(txn.into()))
    })
}

#[test]
fn unusual_entries_from_etcd_are_applied_and_replayed() {
    let groups = [vec![9 << 3 | 3; 9_000], vec![9 << 3 | 4; 9_000]].concat();
    let lease_as_text = [3 << 3 | 2, 2, b'n', b'o'];
    let entries = [
        (Body::Txn, deepest("deep").encode_to_vec()),
        (Body::Put, [put("groups").encode_to_vec(), groups].concat()),
        (Body::Put, [put("text").encode_to_vec(), lease_as_text.to_vec()].concat()),
    ];
    let disk = SimDisk::new();
    let config = Config::single("m0", PathBuf::from("/data"), "http://127.0.0.1:14002", "http://127.0.0.1:14001");
    let mut node = Node::start(&disk.dyn_disk(), &config, 1).expect("starts");
    for (body, raw) in &entries {
        let response = node.try_request(*body, raw).expect("the member keeps running").expect("applied");
        assert!(matches!(response, Response::Txn(_) | Response::Put(_)), "{body:?}");
    }
    // Nothing was committed to the database, so the restart replays the entries.
    drop(node);
    let node = Node::start(&disk.dyn_disk(), &config, 2).expect("starts again");
    for key in ["deep", "groups", "text"] {
        let range = RangeRequest {
            key: key.into(),
            ..RangeRequest::default()
        };
        assert_eq!(node.parts.store.range(&range).expect("a range").count, 1, "{key}");
    }
}
