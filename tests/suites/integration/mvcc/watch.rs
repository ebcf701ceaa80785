//! Replays watch scenarios recorded from etcd 3.7.1. Every watcher must get the same events in the same order, and
//! every request the same response. The batching of events into responses is not part of the contract, but nearly
//! always matches too.

use super::common;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use api::pb::etcdserverpb as pb;
use api::pb::mvccpb::Event;
use common::{Member, gunzip};
use compat::protojson;
use mvcc::{History, HistoryError, KeyRange, Polled, StoreOptions, WatchStream, check};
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

fn receive(history: &dyn History, stream: &WatchStream) -> Vec<pb::WatchResponse> {
    let mut responses = Vec::new();
    while stream.poll(history, &server_header(), &mut responses).unwrap() == Polled::More {}
    let decode = |response: &mvcc::RawWatchResponse| {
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
                    let responses = receive(&member.store, stream.as_ref().unwrap());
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

/// A store that counts the records read from its database.
struct Counting<'s>(&'s mvcc::Store, std::cell::Cell<usize>);

impl History for Counting<'_> {
    fn scan(
        &self,
        from: i64,
        to: i64,
        visit: &mut dyn FnMut(api::Revision, bool, bytes::Bytes) -> std::ops::ControlFlow<()>,
    ) -> Result<(), HistoryError> {
        self.0.scan(from, to, &mut |revision, tombstone, kv| {
            self.1.set(self.1.get() + 1);
            visit(revision, tombstone, kv)
        })
    }

    fn value_before(&self, key: &[u8], main: i64) -> Option<bytes::Bytes> {
        self.0.value_before(key, main)
    }

    fn next_change(&self, ranges: &mut dyn Iterator<Item = KeyRange<'_>>, from: i64) -> Option<i64> {
        self.0.next_change(ranges, from)
    }
}

#[test]
fn a_watcher_of_quiet_keys_gets_their_events_without_reading_the_others() {
    const BUSY_WRITES: usize = 2000;
    let mut member = Member::new();
    // Each event's revision and key. A deletion of the range makes several.
    let mut events: Vec<(i64, String)> = Vec::new();
    let mut live = std::collections::BTreeSet::new();
    for n in 0..BUSY_WRITES {
        let put = |key: &str, bytes| pb::PutRequest {
            key: key.to_owned().into(),
            value: vec![7; bytes].into(),
            ..pb::PutRequest::default()
        };
        member.writer.put(&put("busy", 10_000), &mut member.lessor).unwrap();
        if n % 250 == 249 {
            let all = pb::DeleteRangeRequest {
                key: "quiet/".into(),
                range_end: "quiet0".into(),
                ..pb::DeleteRangeRequest::default()
            };
            member.writer.delete_range(&all, &mut member.lessor).unwrap();
            events.extend(std::mem::take(&mut live).into_iter().map(|key| (member.writer.revision(), key)));
        } else if n % 125 < 2 {
            let key = format!("quiet/{}", n % 3);
            member.writer.put(&put(&key, 1), &mut member.lessor).unwrap();
            events.push((member.writer.revision(), key.clone()));
            live.insert(key);
        }
        member.finish();
        member.store.watch_hub().dispatch();
    }
    // At the first deletion, whose tombstones are all that the compaction leaves of their keys.
    let compacted = events.windows(2).find(|pair| pair[0].0 == pair[1].0).unwrap()[0].0;
    let job = member.writer.compact(compacted).unwrap();
    member.finish();
    member.run_compaction(job);

    let starts = events.iter().flat_map(|(revision, _)| [revision - 30, *revision, revision + 1]);
    for start_revision in starts.filter(|start| *start >= compacted) {
        for (key, range_end) in [("quiet/", "quiet0"), ("quiet/1", ""), ("quiet/2", "\0"), ("none/", "none0")] {
            let stream = member.store.watch_hub().open_stream(Arc::new(|| {}));
            let create = pb::WatchCreateRequest {
                key: key.into(),
                range_end: range_end.into(),
                start_revision,
                ..pb::WatchCreateRequest::default()
            };
            stream.handle(pb::WatchRequest {
                request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)),
            });
            let store = Counting(&member.store, 0.into());
            let received = receive(&store, &stream).into_iter().flat_map(|response| response.events);
            let received = received.map(|event| event.kv.unwrap());
            let received =
                Vec::from_iter(received.map(|kv| (kv.mod_revision, String::from_utf8(kv.key.into()).unwrap())));
            let range = KeyRange::of(key.as_bytes(), range_end.as_bytes());
            let is_expected = |event: &&(i64, String)| event.0 >= start_revision && range.contains(event.1.as_bytes());
            assert_eq!(
                received,
                Vec::from_iter(events.iter().filter(is_expected).cloned()),
                "{key} from {start_revision}"
            );
            assert!(
                store.1.get() < BUSY_WRITES / 4,
                "{key} from {start_revision}: {} records read",
                store.1.get()
            );
        }
    }
}
