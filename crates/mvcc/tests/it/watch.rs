//! Replays watch scenarios recorded from etcd 3.7.1. Every watcher must get the same events in the same order, and
//! every request the same response. The batching of events into responses is not part of the contract, but nearly
//! always matches too.

use crate::common;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use api::pb::etcdserverpb as pb;
use api::pb::mvccpb::Event;
use common::{Member, gunzip};
use compat::protojson;
use mvcc::watch::{Polled, WatchStream};
use mvcc::{StoreOptions, check};
use prost::Message;
use serde_json::Value;
use sha2::{Digest, Sha256};

fn from_json<M: Message + Default>(kind: &str, json: &Value) -> M {
    let text = json.to_string();
    let mut values = protojson::Values::new(1 << 26);
    values.push(text.as_bytes());
    let protojson::Next::Value(value) = values.next().unwrap() else {
        panic!("one value")
    };
    let message = protojson::message(&format!("etcdserverpb.{kind}")).unwrap();
    M::decode(&protojson::decode(message, value).unwrap()[..]).unwrap()
}

/// Recorded responses abbreviate long values as `#sha256:<length>:<hex>`. Replaces those with the values that were
/// written.
fn expand_long_values(json: &mut Value, long_values: &HashMap<String, Value>) {
    match json {
        Value::String(text) if text.starts_with("#sha256:") => *json = long_values[text.as_str()].clone(),
        Value::Array(list) => list.iter_mut().for_each(|json| expand_long_values(json, long_values)),
        Value::Object(fields) => fields.values_mut().for_each(|json| expand_long_values(json, long_values)),
        _ => {}
    }
}

fn call(member: &mut Member, method: &str, request: &Value, long_values: &mut HashMap<String, Value>) {
    match method {
        "KV/Put" => {
            let json = request;
            let request: pb::PutRequest = from_json("PutRequest", request);
            if request.value.len() > 2048 {
                let hex: String = Sha256::digest(&request.value).iter().map(|byte| format!("{byte:02x}")).collect();
                long_values.insert(format!("#sha256:{}:{hex}", request.value.len()), json["value"].clone());
            }
            check::put(&request).unwrap();
            member.writer.put(&request, &mut member.lessor).unwrap();
            member.finish();
        }
        "KV/DeleteRange" => {
            let request: pb::DeleteRangeRequest = from_json("DeleteRangeRequest", request);
            member.writer.delete_range(&request, &mut member.lessor).unwrap();
            member.finish();
        }
        "KV/Txn" => {
            let request: pb::TxnRequest = from_json("TxnRequest", request);
            member.writer.txn(&request, &mut member.lessor).unwrap();
            member.finish();
        }
        "KV/Compact" => {
            let request: pb::CompactionRequest = from_json("CompactionRequest", request);
            let job = member.writer.compact(request.revision).unwrap();
            member.finish();
            member.run_compaction(job);
        }
        other => panic!("{other}"),
    }
    member.store.watch_hub().dispatch();
}

/// The header fields that the server supplies.
fn server_header() -> pb::ResponseHeader {
    pb::ResponseHeader {
        cluster_id: 1244642971953999066,
        member_id: 13635243499481091044,
        raft_term: 2,
        revision: 0,
    }
}

fn receive(member: &Member, stream: &WatchStream) -> Vec<pb::WatchResponse> {
    let mut responses = Vec::new();
    while stream.poll(&member.store, &server_header(), &mut responses).unwrap() == Polled::More {}
    let decode = |response: &mvcc::watch::RawWatchResponse| {
        let mut bytes = Vec::new();
        response.encode(&server_header(), &mut bytes);
        pb::WatchResponse::decode(&bytes[..]).unwrap()
    };
    responses.iter().map(decode).collect()
}

/// Responses without their batching: the events per watcher, and the other responses unchanged.
type Normalized = (BTreeMap<i64, Vec<Event>>, Vec<pb::WatchResponse>);

fn normalize(responses: &[pb::WatchResponse]) -> Normalized {
    let mut normalized = Normalized::default();
    for response in responses {
        if response.events.is_empty() {
            normalized.1.push(response.clone());
        } else {
            normalized
                .0
                .entry(response.watch_id)
                .or_default()
                .extend(response.events.iter().cloned());
        }
    }
    // etcd iterates over Go maps, so responses to several watchers at one revision have no defined order.
    normalized
        .1
        .sort_by_key(|response| (response.header.as_ref().map(|header| header.revision), response.watch_id));
    normalized
}

#[test]
fn watch_history_matches_etcd() {
    let disk = world::sim::SimDisk::with_page_size(4096);
    disk.dyn_disk().create_dir_all(std::path::Path::new("/member/snap"), 0o700).unwrap();
    let options = StoreOptions {
        max_request_bytes: 16384,
        ..StoreOptions::default()
    };
    let mut member = Member::open(disk, options);
    let text = String::from_utf8(gunzip("fixtures/histories/watch.jsonl.gz")).unwrap();
    let mut long_values = HashMap::new();
    let (mut scenarios, mut receipts, mut exact) = (0, 0, 0);
    for line in text.lines() {
        let scenario: Value = serde_json::from_str(line).unwrap();
        let mut stream = None;
        scenarios += 1;
        // In two scenarios, etcd's events arrived after their step, or out of order with the control responses.
        let loose = scenario["only_event_order_is_stable"] == true;
        let (mut all, mut all_expected) = (Vec::new(), Vec::new());
        for (at, step) in scenario["steps"].as_array().unwrap().iter().enumerate() {
            let location = format!("scenario {}, step {at}", scenario["scenario"]);
            match step["do"].as_str().unwrap() {
                "call" => {
                    call(&mut member, step["method"].as_str().unwrap(), &step["request"], &mut long_values);
                    let revision = step["response"]["header"]["revision"].as_str().unwrap();
                    assert_eq!(member.store.revision().to_string(), revision, "{location}");
                }
                "open stream" => stream = Some(member.store.watch_hub().open_stream(Arc::new(|| {}))),
                "send" => stream.as_ref().unwrap().handle(from_json("WatchRequest", &step["request"])),
                "receive" => {
                    let mut expected = step["responses"].clone();
                    expand_long_values(&mut expected, &long_values);
                    let expected = expected.as_array().unwrap().iter();
                    let expected: Vec<pb::WatchResponse> = expected.map(|r| from_json("WatchResponse", r)).collect();
                    let responses = receive(&member, stream.as_ref().unwrap());
                    if loose {
                        all.extend(responses.iter().cloned());
                        all_expected.extend(expected.iter().cloned());
                    } else {
                        assert_eq!(normalize(&responses), normalize(&expected), "{location}");
                    }
                    receipts += 1;
                    exact += usize::from(responses == expected);
                }
                "close stream" => stream = None,
                other => panic!("{other}"),
            }
        }
        assert_eq!(normalize(&all).0, normalize(&all_expected).0, "scenario {}", scenario["scenario"]);
    }
    assert_eq!((scenarios, receipts), (100, 501));
    println!("{exact} of {receipts} receive steps match response by response");
    assert!(
        exact >= 490,
        "events are batched differently too often: {exact} of {receipts} the same"
    );
    assert_eq!(member.store.watch_hub().metrics().watchers, 0);
}
