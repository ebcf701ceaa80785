//! Replays requests that were recorded with etcd 3.7.1. Every response and error must be equal, including revisions,
//! terms and hashes.

use std::path::PathBuf;

use api::pb::etcdserverpb as pb;
use api::{Error, LeaseId, Status};
use lifecycle::Config;
use member::{Body, Response};
use prost::Message;
use serde_json::{Value, json};
use std::sync::Arc;

use world::OsDisk;

use super::json::{lines, message, value};
use super::node::Node;

fn fresh(dir: &tempfile::TempDir) -> Node {
    let mut config = Config::single(
        "m0",
        PathBuf::from(dir.path()).join("m0.etcd"),
        "http://127.0.0.1:14102",
        "http://127.0.0.1:14101",
    );
    config.initial_cluster_token = "fx".into();
    config.wal_options.segment_bytes = 4 << 20;
    Node::start(&(Arc::new(OsDisk::without_sync()) as world::DynDisk), &config, 1_700_000_000_000).expect("starts")
}

fn header(node: &Node, revision: i64) -> Option<pb::ResponseHeader> {
    Some(pb::ResponseHeader {
        cluster_id: node.parts.cluster_id.0,
        member_id: node.parts.member_id.0,
        revision,
        raft_term: node.parts.progress.term().0,
    })
}

/// Stands in for the gRPC handlers: validates the request, serves reads, and fills in the header.
fn serve(node: &mut Node, method: &str, request: &Value) -> Result<Value, Status> {
    match method {
        "KV/Put" => {
            let put: pb::PutRequest = message("PutRequest", request);
            mvcc::check::put(&put)?;
            propose(node, Body::Put, &put)
        }
        "KV/DeleteRange" => {
            let delete: pb::DeleteRangeRequest = message("DeleteRangeRequest", request);
            mvcc::check::delete(&delete)?;
            propose(node, Body::DeleteRange, &delete)
        }
        "KV/Txn" => {
            let txn: pb::TxnRequest = message("TxnRequest", request);
            mvcc::check::txn(&txn, api::limits::MAX_TXN_OPS as usize)?;
            if mvcc::Store::is_read_only(&txn) {
                let mut response = node.parts.store.txn(&txn).map_err(read_error)?;
                response.header = header(node, response.header.map_or(0, |h| h.revision));
                return Ok(value("TxnResponse", &response));
            }
            propose(node, Body::Txn, &txn)
        }
        "KV/Range" => {
            let range: pb::RangeRequest = message("RangeRequest", request);
            mvcc::check::range(&range)?;
            let mut response = node
                .parts
                .store
                .range(&range)
                .and_then(|found| found.into_message())
                .map_err(read_error)?;
            response.header = header(node, response.header.map_or(0, |h| h.revision));
            Ok(value("RangeResponse", &response))
        }
        "KV/Compact" => {
            let response = propose(
                node,
                Body::Compaction,
                &message::<pb::CompactionRequest>("CompactionRequest", request),
            );
            node.finish_compactions();
            response
        }
        "Lease/LeaseGrant" => propose(
            node,
            Body::LeaseGrant,
            &message::<pb::LeaseGrantRequest>("LeaseGrantRequest", request),
        ),
        "Lease/LeaseRevoke" => propose(
            node,
            Body::LeaseRevoke,
            &message::<pb::LeaseRevokeRequest>("LeaseRevokeRequest", request),
        ),
        "Maintenance/Alarm" => propose(node, Body::Alarm, &message::<pb::AlarmRequest>("AlarmRequest", request)),
        _ => read(node, method, request),
    }
}

fn read(node: &mut Node, method: &str, request: &Value) -> Result<Value, Status> {
    let header = header(node, node.parts.store.revision());
    match method {
        "Lease/LeaseKeepAlive" => {
            let id = message::<pb::LeaseKeepAliveRequest>("LeaseKeepAliveRequest", request).id;
            let ttl = node.parts.lessor.renew(LeaseId(id), node.now).unwrap_or(0);
            Ok(value("LeaseKeepAliveResponse", &pb::LeaseKeepAliveResponse { header, id, ttl }))
        }
        "Lease/LeaseTimeToLive" => {
            let query: pb::LeaseTimeToLiveRequest = message("LeaseTimeToLiveRequest", request);
            let response = match node.parts.lessor.lookup(LeaseId(query.id), node.now, query.keys) {
                Ok(info) => pb::LeaseTimeToLiveResponse {
                    header,
                    id: query.id,
                    ttl: info.remaining,
                    granted_ttl: info.granted_ttl,
                    keys: info.keys,
                },
                Err(_) => pb::LeaseTimeToLiveResponse {
                    header,
                    id: query.id,
                    ttl: -1,
                    ..Default::default()
                },
            };
            Ok(value("LeaseTimeToLiveResponse", &response))
        }
        "Lease/LeaseLeases" => {
            let mut ids: Vec<i64> = node.parts.lessor.leases().into_iter().map(|id| id.0).collect();
            ids.sort_unstable();
            let leases = ids.into_iter().map(|id| pb::LeaseStatus { id }).collect();
            Ok(value("LeaseLeasesResponse", &pb::LeaseLeasesResponse { header, leases }))
        }
        "Maintenance/HashKV" => {
            let query: pb::HashKvRequest = message("HashKVRequest", request);
            let hash = node.parts.store.hash_kv(query.revision).map_err(read_error)?;
            let response = pb::HashKvResponse {
                header,
                hash: hash.hash,
                compact_revision: hash.compact_revision,
                hash_revision: hash.revision,
            };
            Ok(value("HashKVResponse", &response))
        }
        "Cluster/MemberList" => {
            let mut header = header;
            header.as_mut().expect("made above").revision = 0;
            let members = node.parts.cluster.members().iter().map(member::Member::to_pb).collect();
            Ok(value("MemberListResponse", &pb::MemberListResponse { header, members }))
        }
        other => panic!("method {other}"),
    }
}

fn read_error(error: mvcc::MvccError) -> Status {
    error.api().expect("a client error, not a database failure").into()
}

fn propose(node: &mut Node, body: Body, request: &impl Message) -> Result<Value, Status> {
    if request.encoded_len() as u64 > api::limits::MAX_REQUEST_BYTES {
        return Err(Error::RequestTooLarge.into());
    }
    let fill = |mut own: Option<pb::ResponseHeader>, node: &Node| {
        let revision = own.take().map_or(0, |h| h.revision);
        header(node, revision)
    };
    Ok(match node.request(body, request)? {
        Response::Put(mut response) => {
            response.header = fill(response.header, node);
            value("PutResponse", &response)
        }
        Response::DeleteRange(mut response) => {
            response.header = fill(response.header, node);
            value("DeleteRangeResponse", &response)
        }
        Response::Txn(mut response) => {
            response.header = fill(response.header, node);
            value("TxnResponse", &response)
        }
        Response::Compaction(mut response) => {
            response.header = fill(response.header, node);
            value("CompactionResponse", &response)
        }
        Response::LeaseGrant(mut response) => {
            response.header = fill(response.header, node);
            value("LeaseGrantResponse", &response)
        }
        Response::LeaseRevoke(mut response) => {
            response.header = fill(response.header, node);
            value("LeaseRevokeResponse", &response)
        }
        Response::Alarm(mut response) => {
            response.header = fill(response.header, node);
            value("AlarmResponse", &response)
        }
        other => panic!("unexpected response {other:?}"),
    })
}

/// Removes the lease IDs. Quorate returns them with `keys_only`, as etcd does up to 3.6, but 3.7 omits them.
fn without_leases(response: &mut Value) {
    match response {
        Value::Object(fields) => {
            fields.remove("lease");
            fields.values_mut().for_each(without_leases);
        }
        Value::Array(values) => values.iter_mut().for_each(without_leases),
        _ => {}
    }
}

fn run(name: &str) {
    let dir = tempfile::tempdir().expect("a directory");
    let mut node = fresh(&dir);
    for line in lines(&format!("histories/{name}.jsonl.gz")) {
        let method = line["method"].as_str().expect("a method");
        if method.starts_with("Auth/") {
            continue;
        }
        let mut got = match serve(&mut node, method, &line["request"]) {
            Ok(mut response) => {
                if let Some(keys) = response.get_mut("keys").and_then(Value::as_array_mut) {
                    // The golden file has them sorted, because etcd returns them in map order.
                    keys.sort_by_key(Value::to_string);
                }
                if line["response"]["TTL"] == "#remaining" {
                    response["TTL"] = json!("#remaining");
                }
                json!({ "response": response })
            }
            Err(status) => {
                json!({ "error": {"code": status.code as u32, "message": status.message,
                    "name": format!("{:?}", status.code)} })
            }
        };
        let mut expected = match line.get("error") {
            Some(error) => json!({ "error": error }),
            None => json!({ "response": line["response"] }),
        };
        if line["request"].to_string().contains(r#""keys_only":true"#) {
            without_leases(&mut got);
            without_leases(&mut expected);
        }
        assert_eq!(got, expected, "line {} of {name}: {method} {}", line["n"], line["request"]);
        if line["n"].as_u64().expect("a number") % 100 == 0 {
            node.commit().expect("commits");
        }
    }
    node.stop().expect("stops");
}

#[test]
fn kv_responses_match_etcd() {
    run("kv");
}

#[test]
fn lease_responses_match_etcd() {
    run("leases");
}

#[test]
fn alarm_responses_match_etcd() {
    run("alarms");
}
