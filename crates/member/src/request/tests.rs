//! Decoding of entries: current, legacy and malformed ones.

use super::*;
use crate::propose::wrap_request;
use api::pb::etcdserverpb::{InternalRaftRequest, PutRequest, RequestHeader};
use prost::Message;

fn header(id: u64) -> RequestHeader {
    RequestHeader {
        id,
        ..RequestHeader::default()
    }
}

#[test]
fn a_put_is_decoded_without_a_copy() {
    let put = PutRequest {
        key: Bytes::from_static(b"key"),
        value: Bytes::from(vec![1; 100]),
        lease: 5,
        ..PutRequest::default()
    };
    let data = wrap_request(&header(77), Body::Put, &put.encode_to_vec());
    let area = data.as_ptr_range();
    let decoded = decode_request(data).unwrap();
    assert_eq!((decoded.id, &decoded.request), (77, &Request::Put(put)));
    let Request::Put(put) = decoded.request else { unreachable!() };
    assert!(area.contains(&put.value.as_ptr()), "the value was copied");
}

/// Every field of `InternalRaftRequest` has a row with the same name and message type.
#[test]
fn the_table_matches_the_proto_file() {
    let proto = include_str!("../../../../proto/raft_internal.proto");
    let (_, fields) = proto.split_once("message InternalRaftRequest {").unwrap();
    let fields = fields.split_once('}').unwrap().0.lines().filter_map(|line| {
        let (declared, number) = line.trim().strip_suffix(';')?.split_once(" = ")?;
        let (message, name) = declared.split_once(' ')?;
        Some((message, name, number.parse::<u32>().ok()?))
    });
    let mut known = 0;
    for (message, name, number) in fields.filter(|(_, name, _)| !matches!(*name, "ID" | "header")) {
        let body = Body::of_field(number).unwrap_or_else(|| panic!("{name} is not in the table"));
        let words = name.split('_').map(|word| word[..1].to_uppercase() + &word[1..]);
        assert_eq!(format!("{body:?}"), words.collect::<String>());
        assert!(super::kinds::message_name(body).ends_with(message), "{body:?} is not a {message}");
        let entry = decode_request(wrap_request(&header(7), body, &[])).unwrap();
        assert_eq!((entry.id, entry.request.body()), (7, Some(body)));
        assert_eq!(Body::ALL[body.index()], body);
        known += 1;
    }
    assert_eq!(known, Body::ALL.len());
}

#[test]
fn a_legacy_id_is_read_from_field_one() {
    let old = InternalRaftRequest {
        id: 9,
        put: Some(PutRequest::default()),
        ..Default::default()
    };
    assert_eq!(decode_request(old.encode_to_vec().into()).unwrap().id, 9);
}

#[test]
fn a_field_given_twice_is_merged() {
    let key = PutRequest {
        key: Bytes::from_static(b"k"),
        ..Default::default()
    };
    let value = PutRequest {
        value: Bytes::from_static(b"v"),
        ..Default::default()
    };
    let mut twice = wrap_request(&header(1), Body::Put, &key.encode_to_vec()).to_vec();
    twice.extend(wrap_request(&header(1), Body::Put, &value.encode_to_vec()));
    let full = InternalRaftRequest::decode(&twice[..]).unwrap();
    assert_eq!(decode_request(twice.into()).unwrap().request, Request::Put(full.put.unwrap()));
}

#[test]
fn v2_requests_of_3_5_are_translated() {
    // {ID: 7, Method: "PUT", Path: "/0/version", Val: "3.5.0", Dir: false}
    let raw = b"\x08\x07\x12\x03PUT\x1a\x0a/0/version\x22\x053.5.0\x28\x00";
    let decoded = decode_request(Bytes::from_static(raw)).unwrap();
    assert_eq!(decoded.id, 7);
    assert!(matches!(decoded.request, Request::ClusterVersionSet(set) if set.ver == "3.5.0"));
    let mut wrapped = vec![0x12, raw.len() as u8];
    wrapped.extend(raw);
    assert!(matches!(
        decode_request(wrapped.into()).unwrap().request,
        Request::ClusterVersionSet(_)
    ));
    let json = br#"{"name":"m0","clientURLs":["http://127.0.0.1:14001"]}"#;
    let mut raw = b"\x08\x08\x12\x03PUT\x1a\x26/0/members/8633bdd0743213ae/attributes\x22".to_vec();
    raw[8] = "/0/members/8633bdd0743213ae/attributes".len() as u8;
    raw.push(json.len() as u8);
    raw.extend(json);
    let decoded = decode_request(raw.into()).unwrap();
    let Request::ClusterMemberAttrSet(set) = decoded.request else {
        panic!("{decoded:?}")
    };
    assert_eq!(
        (set.member_id, set.member_attributes.unwrap().name),
        (0x8633bdd0743213ae, "m0".into())
    );
    let health = Bytes::from_static(b"\x08\x07\x12\x04QGET\x1a\x00");
    assert!(matches!(decode_request(health).unwrap().request, Request::Nothing));
    let delete = b"\x08\x07\x12\x06DELETE\x1a\x02/1";
    assert!(matches!(
        decode_request(Bytes::from_static(delete)),
        Err(DecodeError::UnknownV2 { .. })
    ));
}

proptest::proptest! {
    /// Corruption from before the checksum was computed must not cause a panic.
    #[test]
    fn arbitrary_bytes_cause_no_panic(bytes in proptest::collection::vec(0u8.., 0..200)) {
        let _ = decode_request(bytes.into());
    }

    #[test]
    fn corrupt_requests_cause_no_panic(at in 0usize..60, byte in 0u8..) {
        let put = PutRequest { key: Bytes::from_static(b"key"), value: Bytes::from_static(&[9; 40]),
            ..Default::default() };
        let mut data = wrap_request(&header(7), Body::Put, &put.encode_to_vec()).to_vec();
        let at = at % data.len();
        data[at] = byte;
        let _ = decode_request(data.into());
    }
}

/// As in etcd, a field that a newer member has added next to a known request is ignored.
#[test]
fn an_unknown_field_next_to_a_known_request_is_ignored() {
    let mut data = b"\x62\x00".to_vec();
    data.extend(wrap_request(&header(1), Body::AuthEnable, &[]));
    assert_eq!(decode_request(data.into()).unwrap().request.body(), Some(Body::AuthEnable));
}

#[test]
fn malformed_and_unknown_requests_are_errors() {
    for bad in [&b"\xff"[..], b"\x22\x7f", b"\x22\x02\x0a\x09", b"\xfa\xff\x01\x01"] {
        assert!(decode_request(Bytes::copy_from_slice(bad)).is_err(), "{bad:?}");
    }
    assert_eq!(
        decode_request(Bytes::from_static(b"\x62\x00")),
        Err(DecodeError::UnknownRequest(12))
    );
    assert_eq!(decode_request(Bytes::new()).unwrap().request, Request::Nothing);
}
