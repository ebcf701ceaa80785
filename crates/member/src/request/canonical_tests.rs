//! Only canonical encodings pass the write gate, and those pass without a copy.

use std::time::Duration;

use api::pb::etcdserverpb::request_op::Request as Op;
use api::pb::etcdserverpb::{InternalRaftRequest, PutRequest, RequestHeader, RequestOp, TxnRequest};
use bytes::Bytes;
use proptest::prelude::*;
use prost::Message;

use super::{Body, Request};
use crate::admission::gate::WriteGate;
use crate::admission::{Content, Origin};
use crate::propose::wrap_request;

fn admitted(body: Body, raw: Bytes) -> Bytes {
    let gate = WriteGate {
        max_request_bytes: 1 << 20,
        request_timeout: Duration::ZERO,
        election_timeout: Duration::ZERO,
        max_unapplied: 0,
        max_unapplied_revocations: None,
    };
    let write = gate.submission(Duration::ZERO, Origin::default(), None, (RequestHeader::default(), body, raw));
    let Content::Request(_, _, raw) = write.unwrap().content else {
        panic!()
    };
    raw
}

#[test]
fn each_kind_of_deviation_is_removed() {
    let cases: [(Body, &[u8], &[u8]); 10] = [
        (Body::DeleteRange, b"\x0a\x01a\x12\x00", b"\x0a\x01a"),
        (Body::DeleteRange, b"\x0a\x01a\x12\x01z\x12\x00", b"\x0a\x01a"),
        (Body::Put, b"\x12\x01v\x0a\x01k", b"\x0a\x01k\x12\x01v"),
        (Body::Put, b"\x8a\x00\x81\x00k\x20\x02\x78\x01", b"\x0a\x01k\x20\x01"),
        (Body::LeaseRevoke, b"\x08\x01\x08\x82\x00", b"\x08\x02"),
        (
            Body::Alarm,
            b"\x18\xff\xff\xff\xff\x0f",
            b"\x18\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01",
        ),
        // A comparison keeps its operand 0, and loses its empty range_end.
        (Body::Txn, b"\x0a\x08\x1a\x01k\x20\x00\x82\x04\x00", b"\x0a\x05\x1a\x01k\x20\x00"),
        (Body::Txn, b"\x0a\x04\x20\x01\x28\x02", b"\x0a\x02\x28\x02"),
        (
            Body::Txn,
            b"\x12\x0b\x22\x09\x1a\x07\x1a\x05\x0a\x01a\x12\x00",
            b"\x12\x09\x22\x07\x1a\x05\x1a\x03\x0a\x01a",
        ),
        (Body::AuthRoleGrantPermission, b"\x12\x05\x12\x01k\x1a\x00", b"\x12\x03\x12\x01k"),
    ];
    for (body, sent, expected) in cases {
        assert_eq!(admitted(body, Bytes::from_static(sent)), expected, "{body:?} {sent:x?}");
    }
}

#[test]
fn the_deepest_transaction_is_checked_and_encoded() {
    let around = |request| TxnRequest {
        success: vec![RequestOp { request: Some(request) }],
        failure: vec![RequestOp::default()],
        ..TxnRequest::default()
    };
    let innermost = around(Op::RequestPut(PutRequest::default()));
    let txn = (1..4_999).fold(innermost, |txn, _| around(Op::RequestTxn(txn.into())));
    let raw = Bytes::from(txn.encode_to_vec());
    assert_eq!(admitted(Body::Txn, raw.clone()).as_ptr(), raw.as_ptr());
    assert_eq!(admitted(Body::Txn, [&raw[..], b"\x78\x00"].concat().into()), raw);
}

/// Generates protobuf fields with the numbers that requests use, in any order and with any of their wire types.
fn fields() -> impl Strategy<Value = Vec<u8>> {
    fn field(number: u32, wire_type: u32, padding: u8, value: u64, content: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        for (n, varint) in [u64::from(number << 3 | wire_type), value].into_iter().enumerate() {
            prost::encoding::encode_varint(varint, &mut out);
            if usize::from(padding) == n && varint < 1 << 56 {
                *out.last_mut().unwrap() |= 0x80;
                out.push(0);
            }
        }
        [&out, content].concat()
    }
    let number = || prop_oneof![6 => 1..=3u32, 3 => 4..=13u32, 1 => Just(64)];
    let value = prop::sample::select(vec![0, 1, 1, 2, 300, 1 << 31, 1 << 32, u64::MAX]);
    let scalar = (number(), 0..20u8, value).prop_map(|(number, padding, value)| field(number, 0, padding, value, &[]));
    scalar.prop_recursive(5, 24, 3, move |inner| {
        let nested = (number(), 0..20u8, inner.clone())
            .prop_map(|(number, padding, content)| field(number, 2, padding, content.len() as u64, &content));
        prop::collection::vec(prop_oneof![3 => nested, 1 => inner], 0..4).prop_map(|fields| fields.concat())
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn an_admitted_entry_is_unchanged_by_reencoding(raw in fields()) {
        let raw = Bytes::from(raw);
        for body in Body::ALL.iter().copied() {
            let Ok(request) = Request::read(body, raw.clone()) else { continue };
            let canonical = admitted(body, raw.clone());
            let entry = wrap_request(&RequestHeader::default(), body, &canonical);
            prop_assert_eq!(InternalRaftRequest::decode(entry.clone()).unwrap().encode_to_vec(), entry);
            prop_assert_eq!(Request::read(body, canonical.clone()).unwrap(), request);
            prop_assert_eq!(admitted(body, canonical.clone()).as_ptr(), canonical.as_ptr(), "copied");
        }
    }
}
