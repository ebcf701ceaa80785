//! Fuzzes the JSON gateway's conversions between JSON and protobuf.

use compat::protojson::{self, Escape, MessageType, Next, Values};
use std::io::Read;

use super::Iteration;
use crate::corpus;

/// The message types with the most complex structure.
const MESSAGES: [&str; 12] = [
    "etcdserverpb.RangeRequest",
    "etcdserverpb.PutRequest",
    "etcdserverpb.TxnRequest",
    "etcdserverpb.TxnResponse",
    "etcdserverpb.WatchRequest",
    "etcdserverpb.WatchResponse",
    "etcdserverpb.LeaseGrantRequest",
    "etcdserverpb.AlarmRequest",
    "etcdserverpb.MemberListResponse",
    "etcdserverpb.StatusResponse",
    "etcdserverpb.AuthRoleGetResponse",
    "etcdserverpb.AuthUserAddRequest",
];

const DICTIONARY: [&[u8]; 26] = [
    b"{",
    b"}",
    b"[",
    b"]",
    b":",
    b",",
    b"\"",
    b"null",
    b"true",
    b"\"key\":",
    b"\"success\":[{",
    b"\"request_range\":{",
    b"\"request_put\":{",
    b"\"request_txn\":{",
    b"\"compare\":[",
    b"\"createRequest\":{",
    b"\"Zm9v\"",
    b"\"Zm9v-_==\"",
    b"-1",
    b"1e400",
    b"\"9223372036854775808\"",
    b"\"\\ud83d\"",
    b"\"\\u0000\"",
    b"\"NaN\"",
    b"\xff",
    b"\"MOD\"",
];

fn kinds() -> Vec<MessageType> {
    MESSAGES
        .iter()
        .map(|name| protojson::message(name).expect("an etcd message type"))
        .collect()
}

/// All JSON objects, including nested ones, from the start of the recorded histories.
fn recorded() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for name in ["kv", "leases", "watch"] {
        let compressed = std::fs::File::open(corpus::data(&format!("fixtures/histories/{name}.jsonl.gz")))
            .expect("a recorded history");
        let mut text = String::new();
        flate2::read::GzDecoder::new(compressed).read_to_string(&mut text).expect("gzip");
        let lines = text.lines().map(|line| serde_json::from_str(line).expect("JSON"));
        collect(&lines.take(400).collect::<Vec<serde_json::Value>>(), &mut seeds);
    }
    assert!(seeds.len() > 100);
    seeds
}

fn collect(values: &[serde_json::Value], seeds: &mut Vec<Vec<u8>>) {
    for value in values {
        if let Some(object) = value.as_object() {
            let inner: Vec<serde_json::Value> = object.values().cloned().collect();
            seeds.push(value.to_string().into_bytes());
            collect(&inner, seeds);
        }
    }
}

/// Checks that a message's JSON is well-formed, and stays the same when it is decoded and encoded again.
fn round_trip(kind: MessageType, bytes: &[u8]) {
    let mut json = Vec::new();
    if protojson::encode(kind, bytes, Escape::Plain, &mut json).is_err() {
        return;
    }
    let mut values = Values::new(1 << 24);
    values.push(&json);
    values.end();
    let Ok(Next::Value(value)) = values.next() else {
        panic!("the encoder produced invalid JSON: {}", String::from_utf8_lossy(&json));
    };
    let decoded = match protojson::decode(kind, value) {
        Ok(decoded) => decoded,
        // Enum numbers without a name, and strings that are not UTF-8, can be encoded but not decoded.
        Err(_) => return,
    };
    let mut second_json = Vec::new();
    protojson::encode(kind, &decoded, Escape::Plain, &mut second_json).expect("the message was encoded before");
    assert_eq!(
        String::from_utf8_lossy(&second_json),
        String::from_utf8_lossy(&json),
        "the JSON changed in a round trip"
    );
}

pub(crate) fn decode() -> Iteration {
    let (kinds, seeds) = (kinds(), recorded());
    Box::new(move |rng| {
        let bytes = rng.mutated(&seeds, &DICTIONARY);
        let kind = *rng.pick(&kinds);
        let mut values = Values::new(1 << *rng.pick(&[4, 10, 24]));
        // Feed the input in chunks, as a connection delivers it.
        let chunk = 1 + rng.below(bytes.len() + 1);
        let mut chunks = bytes.chunks(chunk);
        loop {
            match values.next() {
                Ok(Next::Value(value)) => {
                    if let Ok(message) = protojson::decode(kind, value) {
                        round_trip(kind, &message);
                    }
                }
                Ok(Next::NeedMore) => match chunks.next() {
                    Some(chunk) => values.push(chunk),
                    None => values.end(),
                },
                Ok(Next::End) => return,
                Err(error) => return assert!(!error.to_string().is_empty()),
            }
        }
    })
}

pub(crate) fn encode() -> Iteration {
    let kinds = kinds();
    let mut seeds = Vec::new();
    for text in recorded() {
        for kind in &kinds {
            let mut values = Values::new(1 << 24);
            values.push(&text);
            values.end();
            if let Ok(Next::Value(value)) = values.next()
                && let Ok(message) = protojson::decode(*kind, value)
                && message.len() > 4
            {
                seeds.push(message);
            }
        }
    }
    assert!(seeds.len() > 100);
    Box::new(move |rng| {
        let bytes = rng.mutated(&seeds, &[&[0x0a, 0x00], &[0xff; 10], &[0x0b], &[0x0c]]);
        round_trip(*rng.pick(&kinds), &bytes);
    })
}
