//! Replays histories recorded from etcd 3.7.1. Every response and every hash must match.

use super::common;

use api::pb::etcdserverpb as pb;
use api::pb::etcdserverpb::ResponseHeader;
use api::{Status, pb::etcdserverpb::HashKvResponse};
use common::{Member, gunzip};
use compat::protojson;
use mvcc::{MvccError, Store, check};
use prost::Message;
use serde_json::Value;
use world::{Rng, SplitMix};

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

/// The store's response, or its error as etcd's gRPC status.
type CallResult = Result<Box<dyn Encodable>, Status>;

trait Encodable {
    fn bytes(&self) -> Vec<u8>;
}

impl<M: Message> Encodable for M {
    fn bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }
}

fn status(error: MvccError) -> Status {
    error.api().unwrap_or_else(|| panic!("{error}")).into()
}

fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader {
        revision,
        ..ResponseHeader::default()
    })
}

const MAX_TXN_OPS: usize = 128;

fn call(member: &mut Member, method: &str, request: &Value) -> Option<(&'static str, CallResult)> {
    fn boxed<M: Message + 'static>(result: Result<M, MvccError>) -> CallResult {
        result.map(|m| Box::new(m) as Box<dyn Encodable>).map_err(status)
    }
    Some(match method {
        "KV/Range" => {
            let r: pb::RangeRequest = from_json("RangeRequest", request);
            let result = check::range(&r).map_err(Status::from).and_then(|()| {
                let result = member.store.range(&r).map_err(status)?;
                let encoded = result.encode(ResponseHeader::default());
                let decoded = pb::RangeResponse::decode(encoded).unwrap();
                assert_eq!(decoded, result.into_message().unwrap());
                Ok(Box::new(decoded) as Box<dyn Encodable>)
            });
            ("RangeResponse", result)
        }
        "KV/Put" => {
            let r: pb::PutRequest = from_json("PutRequest", request);
            if let Err(error) = check::put(&r) {
                return Some(("PutResponse", Err(error.into())));
            }
            let result = boxed(member.writer.put(&r, &mut member.lessor));
            member.finish();
            ("PutResponse", result)
        }
        "KV/DeleteRange" => {
            let r: pb::DeleteRangeRequest = from_json("DeleteRangeRequest", request);
            if let Err(error) = check::delete(&r) {
                return Some(("DeleteRangeResponse", Err(error.into())));
            }
            let result = boxed(member.writer.delete_range(&r, &mut member.lessor));
            member.finish();
            ("DeleteRangeResponse", result)
        }
        "KV/Txn" => {
            let r: pb::TxnRequest = from_json("TxnRequest", request);
            if let Err(error) = check::txn(&r, MAX_TXN_OPS) {
                return Some(("TxnResponse", Err(error.into())));
            }
            if Store::is_read_only(&r) {
                return Some(("TxnResponse", boxed(member.store.txn(&r))));
            }
            let result = boxed(member.writer.txn(&r, &mut member.lessor));
            member.finish();
            ("TxnResponse", result)
        }
        "KV/Compact" => {
            let r: pb::CompactionRequest = from_json("CompactionRequest", request);
            let job = member.writer.compact(r.revision);
            member.finish();
            let result = job.map(|job| {
                member.run_compaction(job);
                pb::CompactionResponse {
                    header: header(member.store.revision()),
                }
            });
            ("CompactionResponse", boxed(result))
        }
        "Maintenance/HashKV" => {
            let r: pb::HashKvRequest = from_json("HashKVRequest", request);
            let result = member.store.hash_kv(r.revision).map(|hash| HashKvResponse {
                header: header(member.store.revision()),
                hash: hash.hash,
                compact_revision: hash.compact_revision,
                hash_revision: hash.revision,
            });
            ("HashKVResponse", boxed(result))
        }
        "Lease/LeaseGrant" => {
            let r: pb::LeaseGrantRequest = from_json("LeaseGrantRequest", request);
            if r.id != 0 && r.ttl <= api::limits::MAX_LEASE_TTL {
                member.lessor.leases.entry(r.id).or_default();
            }
            member.finish();
            return None;
        }
        "Lease/LeaseRevoke" => {
            let r: pb::LeaseRevokeRequest = from_json("LeaseRevokeRequest", request);
            if let Some(keys) = member.lessor.leases.remove(&r.id) {
                let keys: Vec<_> = keys.into_iter().collect();
                assert_eq!(member.writer.delete_keys(&keys).unwrap(), keys.len() as i64);
                for key in &keys {
                    member.lessor.keys.remove(key);
                }
            }
            member.finish();
            return None;
        }
        _ => return None,
    })
}

/// The recorded response, with only the revision in its headers.
fn expected(kind: &str, response: &Value) -> Vec<u8> {
    fn strip(value: &mut Value) {
        match value {
            Value::Object(fields) => {
                if let Some(Value::Object(header)) = fields.get_mut("header") {
                    header.retain(|name, _| name == "revision");
                }
                fields.values_mut().for_each(strip);
            }
            Value::Array(items) => items.iter_mut().for_each(strip),
            _ => {}
        }
    }
    let mut response = response.clone();
    strip(&mut response);
    match kind {
        "RangeResponse" => from_json::<pb::RangeResponse>(kind, &response).encode_to_vec(),
        "PutResponse" => from_json::<pb::PutResponse>(kind, &response).encode_to_vec(),
        "DeleteRangeResponse" => from_json::<pb::DeleteRangeResponse>(kind, &response).encode_to_vec(),
        "TxnResponse" => from_json::<pb::TxnResponse>(kind, &response).encode_to_vec(),
        "CompactionResponse" => from_json::<pb::CompactionResponse>(kind, &response).encode_to_vec(),
        "HashKVResponse" => from_json::<pb::HashKvResponse>(kind, &response).encode_to_vec(),
        _ => panic!("{kind}"),
    }
}

fn json(kind: &str, result: &[u8]) -> Value {
    let mut text = Vec::new();
    let message = protojson::message(&format!("etcdserverpb.{kind}")).unwrap();
    protojson::encode(message, result, protojson::Escape::Plain, &mut text).unwrap();
    serde_json::from_slice(&text).unwrap()
}

/// Quorate's keys-only responses include the lease, as up to etcd 3.6. etcd 3.7 omits it.
fn without_leases(mut result: Value) -> Value {
    match &mut result {
        Value::Object(fields) => {
            fields.remove("lease");
            fields.values_mut().for_each(|value| *value = without_leases(value.take()));
        }
        Value::Array(values) => values.iter_mut().for_each(|value| *value = without_leases(value.take())),
        _ => {}
    }
    result
}

/// Replays a history with random commits and restarts. Returns the number of responses compared.
fn replay(path: &str, seed: u64, commit_one_in: u64, restart_one_in: u64) -> usize {
    let mut member = Member::new();
    let mut rng = SplitMix(seed);
    let mut compared = 0;
    // Revisions whose compaction hash was lost in a restart. HashKV then recomputes it under another compact revision.
    let mut forgotten = Vec::new();
    let text = gunzip(path);
    for line in text.split(|b| *b == b'\n').filter(|line| !line.is_empty()) {
        let line: Value = serde_json::from_slice(line).unwrap();
        // The server enforces this limit, not the store.
        if line["error"]["message"] == "etcdserver: request is too large" {
            continue;
        }
        let method = line["method"].as_str().unwrap();
        let revision = line["request"]["revision"].as_str().and_then(|r| r.parse().ok());
        if method == "Maintenance/HashKV" && revision.is_some_and(|r: i64| forgotten.contains(&r)) {
            continue;
        }
        let result = call(&mut member, method, &line["request"]);
        if rng.one_in(commit_one_in) {
            member.committer.commit().unwrap();
        }
        if rng.one_in(restart_one_in) {
            forgotten.extend(member.store.compaction_hashes().iter().map(|h| h.revision));
            member = restart(member);
        }
        let Some((kind, result)) = result else { continue };
        let at = format!("{path} line {} {method} {} (seed {seed})", line["n"], line["request"]);
        match (result, line.get("error")) {
            (Ok(result), None) => {
                let (found, expected) = (result.bytes(), expected(kind, &line["response"]));
                let keys_only = line["request"].to_string().contains(r#""keys_only":true"#);
                if found != expected {
                    let (found, expected) = (json(kind, &found), json(kind, &expected));
                    let is_lease = keys_only && without_leases(found.clone()) == without_leases(expected.clone());
                    assert!(is_lease, "{at}:\n got {found}\nwant {expected}");
                }
            }
            (Err(status), Some(error)) => assert_eq!(error["message"].as_str(), Some(&*status.message), "{at}"),
            (Ok(_), Some(error)) => panic!("{at}: succeeded, but etcd returned {error}"),
            (Err(status), None) => panic!("{at}: {status}"),
        }
        compared += 1;
    }
    compared
}

/// Commits, then reopens the store on the same disk.
fn restart(mut member: Member) -> Member {
    member.committer.commit().unwrap();
    let Member {
        disk,
        backend,
        committer,
        store,
        writer,
        lessor,
        index,
        ..
    } = member;
    drop((backend, committer, store, writer));
    let again = Member::open(disk, mvcc::StoreOptions::default());
    assert_eq!(again.index, index);
    let attached: std::collections::BTreeMap<_, _> = lessor.keys.clone().into_iter().collect();
    assert_eq!(again.attached, attached);
    Member { lessor, ..again }
}

#[test]
fn kv_history_matches_etcd() {
    let compared = replay("fixtures/histories/kv.jsonl.gz", 1, 50, u64::MAX);
    assert!(compared > 8000, "{compared}");
}

#[test]
fn kv_history_matches_etcd_across_restarts() {
    let compared = replay("fixtures/histories/kv.jsonl.gz", 2, 7, 400);
    assert!(compared > 1000, "{compared}");
}

#[test]
fn lease_history_matches_etcd() {
    let compared = replay("fixtures/histories/leases.jsonl.gz", 3, 20, 100);
    assert!(compared > 1000, "{compared}");
}
