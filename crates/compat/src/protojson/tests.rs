//! Compares decoding and encoding with Go. For each message type and body, `tests/data/golden/protojson.tsv.gz` holds
//! the result of grpc-gateway 2.29.0 with protojson 1.36.11 (the versions in etcd 3.7.1): `ERR` and the message, or
//! `OK`, the encoded length, the JSON and the HTML-escaped JSON.

use std::io::Read as _;

use super::*;

fn read(name: &str, chunks: &[&[u8]]) -> Result<Option<Vec<u8>>, String> {
    let mut values = Values::new(1 << 26);
    for chunk in chunks {
        if let Next::Value(value) = values.next().map_err(|e| e.to_string())? {
            return decode(message(name).unwrap(), value).map(Some).map_err(|e| e.to_string());
        }
        values.push(chunk);
    }
    values.end();
    match values.next().map_err(|e| e.to_string())? {
        Next::Value(value) => decode(message(name).unwrap(), value).map(Some).map_err(|e| e.to_string()),
        Next::End => Ok(None),
        Next::NeedMore => panic!("the stream has ended"),
    }
}

fn write(name: &str, bytes: &[u8], escape: Escape) -> String {
    let mut out = Vec::new();
    encode(message(name).unwrap(), bytes, escape, &mut out).unwrap();
    String::from_utf8(out).unwrap()
}

fn round_trip(name: &str, chunks: &[&[u8]]) -> String {
    match read(name, chunks) {
        Ok(None) => "EOF".to_owned(),
        Ok(Some(bytes)) => {
            let (plain, html) = (write(name, &bytes, Escape::Plain), write(name, &bytes, Escape::Html));
            format!("OK {} {plain} {html}", bytes.len())
        }
        Err(text) => format!("ERR {text}"),
    }
}

/// Drops the wording of the syntax errors that differ from Go's.
fn without_syntax_wording(result: &str) -> &str {
    let is_syntax_error = result.starts_with("ERR invalid ") || result.starts_with("ERR proto: syntax error");
    if is_syntax_error || result == "ERR proto: unexpected EOF" {
        "ERR syntax"
    } else {
        result
    }
}

#[test]
fn matches_golden_file() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/data/golden/protojson.tsv.gz");
    let mut text = String::new();
    flate2::read::GzDecoder::new(std::fs::File::open(path).unwrap())
        .read_to_string(&mut text)
        .unwrap();
    let mut count = 0;
    for line in text.lines() {
        let parts: Vec<&str> = line.split('\t').collect();
        let body = scalar::base64_decode(parts[1]).unwrap();
        let want = scalar::base64_decode(parts[2]).unwrap();
        let want = String::from_utf8_lossy(&want);
        let shown = String::from_utf8_lossy(&body);
        let want = without_syntax_wording(&want);
        let have = round_trip(parts[0], &[&body]);
        assert_eq!(without_syntax_wording(&have), want, "{}: {shown}", parts[0]);
        // The result must not depend on how the body is split.
        let bytes: Vec<&[u8]> = body.chunks(1).collect();
        let have = round_trip(parts[0], &bytes);
        assert_eq!(without_syntax_wording(&have), want, "{} in bytes: {shown}", parts[0]);
        count += 1;
    }
    assert!(count > 300, "only {count} cases");
}

#[test]
fn decodes_base64_as_go() {
    for text in ["+/8=", "+/8", "-_8=", "-_8", "+/9=", "+/\r\n8=\r\n", "+\r\n/8"] {
        assert_eq!(base64_decode(text), Some(vec![0xfb, 0xff]), "{text:?}");
    }
    for text in ["+_8=", "+/8\n", "+/8=\n", "YQ=", "Y", "Y===", "YQ==YQ==", "Y Q="] {
        assert_eq!(base64_decode(text), None, "{text:?}");
    }
}

#[test]
fn splits_consecutive_values() {
    let mut values = Values::new(100);
    values.push(b" {\"a\":1}{\"b\" : [2]}\n\"x\" 12");
    let mut seen = Vec::new();
    while let Next::Value(value) = values.next().unwrap() {
        seen.push(String::from_utf8_lossy(value.0).into_owned());
    }
    assert_eq!(seen, ["{\"a\":1}", "{\"b\" : [2]}", "\"x\""]);
    assert_eq!(values.next(), Ok(Next::NeedMore), "more digits may follow 12");
    values.push(b"3");
    values.end();
    assert_eq!(values.next(), Ok(Next::Value(Value(b"123"))));
    assert_eq!(values.next(), Ok(Next::End));
}

#[test]
fn rejects_a_malformed_value_before_it_ends() {
    // With the smaller limit, the value is also too large.
    for limit in [8, 100] {
        let mut values = Values::new(limit);
        values.push(b"{}{key:[1,2,3,4");
        assert_eq!(values.next(), Ok(Next::Value(Value(b"{}"))));
        assert!(matches!(values.next(), Err(ScanError::Syntax(_))));
    }
}

#[test]
fn rejects_a_small_value_in_the_chunk_that_makes_it_malformed() {
    let mut values = Values::new(100);
    values.push(br#"{"key":"Zm9v""#);
    assert_eq!(values.next(), Ok(Next::NeedMore));
    values.push(b" x");
    assert!(matches!(values.next(), Err(ScanError::Syntax(_))));
}

#[test]
fn accepts_a_value_that_is_split_anywhere() {
    let body = br#" {"x":[-1.5e+400,true,"}\\\"\ud83d\ude00\\"],"ID":9.223372036854775807E18}"#;
    for at in 0..body.len() {
        let (head, tail) = body.split_at(at);
        let result = round_trip("etcdserverpb.LeaseGrantRequest", &[head, tail]);
        assert!(result.ends_with(r#"{"ID":"9223372036854775807"}"#), "{at}: {result}");
    }
}

#[test]
fn rejects_invalid_strings_in_unknown_fields() {
    for body in [&br#"{"x":["\ud800"]}"#[..], br#"{"x":{"\udc00":1}}"#, b"{\"x\":\"\xff\"}"] {
        let error = read("etcdserverpb.RangeRequest", &[body]).unwrap_err();
        assert!(error.ends_with("invalid UTF-8 in string"), "{error}");
    }
}

#[test]
fn rejects_value_over_the_limit() {
    let mut values = Values::new(8);
    values.push(b"{\"aaaaaaaaaaaaaa");
    assert_eq!(values.next(), Err(ScanError::TooLarge { limit: 8 }));
}

/// Go's maximum depth works on a small stack, and anything deeper is rejected.
#[test]
fn handles_maximum_depth_on_a_small_stack() {
    let nested = |depth: usize| {
        let mut body = String::new();
        for _ in 0..depth / 3 {
            body.push_str("{\"success\":[{\"requestTxn\":");
        }
        body.push_str("null");
        for _ in 0..depth / 3 {
            body.push_str("}]}");
        }
        body
    };
    let small = std::thread::Builder::new().stack_size(512 * 1024);
    let done = small.spawn(move || {
        let bytes = read("etcdserverpb.TxnRequest", &[nested(9_999).as_bytes()]).unwrap().unwrap();
        assert!(bytes.len() > 3_333);
        let mut out = Vec::new();
        encode(message("etcdserverpb.TxnRequest").unwrap(), &bytes, Escape::Plain, &mut out).unwrap();
        assert_eq!(out.iter().filter(|byte| **byte == b'[').count(), 3_333);
        let error = read("etcdserverpb.TxnRequest", &[nested(10_002).as_bytes()]).unwrap_err();
        assert_eq!(error, "exceeded max depth");
        let arrays = "[".repeat(10_001);
        assert_eq!(
            read("etcdserverpb.TxnRequest", &[arrays.as_bytes()]).unwrap_err(),
            "exceeded max depth"
        );
    });
    done.unwrap().join().unwrap();
}

/// Follows protobuf's parsing rules: fields in any order, the last value wins, packed or unpacked, unknown fields
/// skipped.
#[test]
fn encodes_non_canonical_messages() {
    // sort_order 1, key "b", unknown field 99, key "a".
    let bytes = [0x28, 1, 0x0a, 1, b'b', 0x98, 0x06, 7, 0x0a, 1, b'a'];
    assert_eq!(
        write("etcdserverpb.RangeRequest", &bytes, Escape::Plain),
        r#"{"key":"YQ==","sort_order":"ASCEND"}"#
    );
    // `filters`, once packed and once unpacked.
    let bytes = [0x2a, 2, 0, 1, 0x28, 1];
    assert_eq!(
        write("etcdserverpb.WatchCreateRequest", &bytes, Escape::Plain),
        r#"{"filters":["NOPUT","NODELETE","NODELETE"]}"#
    );
    for broken in [&[0x0a, 5, b'a'][..], &[0x08], &[0xff; 11], &[0x00], &[0x0b]] {
        let error = encode(
            message("etcdserverpb.RangeRequest").unwrap(),
            broken,
            Escape::Plain,
            &mut Vec::new(),
        );
        assert!(matches!(error, Err(EncodeError::Wire(_))), "{broken:?}");
    }
    let error = encode(
        message("etcdserverpb.StatusResponse").unwrap(),
        &[0x12, 1, 0xff],
        Escape::Plain,
        &mut Vec::new(),
    );
    assert_eq!(error, Err(EncodeError::Text("version".to_owned())));
}

#[test]
fn methods_have_types() {
    let range = method("/etcdserverpb.KV/Range").unwrap();
    assert_eq!(range.request, message("etcdserverpb.RangeRequest").unwrap());
    assert!(!range.client_streams && !range.server_streams);
    let watch = method("/etcdserverpb.Watch/Watch").unwrap();
    assert!(watch.client_streams && watch.server_streams);
    assert!(method("/etcdserverpb.KV/Nosuch").is_none());
}

/// An enum varint with only its upper 32 bits set is zero, and so is omitted.
#[test]
fn truncates_32_bit_values_before_the_zero_check() {
    // alarm (field 3) as 1 << 32.
    assert_eq!(
        write("etcdserverpb.AlarmRequest", &[0x18, 0x80, 0x80, 0x80, 0x80, 0x10], Escape::Plain),
        "{}"
    );
}

#[test]
fn encodes_structs_as_encoding_json() {
    use api::pb::etcdserverpb::{AlarmMember, ResponseHeader, ResponseOp, TxnResponse, response_op::Response};
    use prost::Message as _;
    let response = TxnResponse {
        header: Some(ResponseHeader {
            cluster_id: u64::MAX,
            revision: -1,
            ..Default::default()
        }),
        succeeded: true,
        responses: vec![ResponseOp {
            response: Some(Response::ResponsePut(Default::default())),
        }],
    };
    let mut out = Vec::new();
    super::encode_struct(
        super::message("etcdserverpb.TxnResponse").unwrap(),
        &response.encode_to_vec(),
        &mut out,
    )
    .unwrap();
    assert_eq!(
        String::from_utf8(out).unwrap(),
        r#"{"header":{"cluster_id":18446744073709551615,"revision":-1},"succeeded":true,"responses":[{"Response":{"response_put":{}}}]}"#
    );
    let alarm = AlarmMember { member_id: 1, alarm: 1 };
    let mut out = Vec::new();
    super::encode_struct(
        super::message("etcdserverpb.AlarmMember").unwrap(),
        &alarm.encode_to_vec(),
        &mut out,
    )
    .unwrap();
    assert_eq!(String::from_utf8(out).unwrap(), r#"{"memberID":1,"alarm":1}"#);
}
