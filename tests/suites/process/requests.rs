//! Helpers that build and send requests, and read metrics.

use api::pb::etcdserverpb as pb;
use api::pb::etcdserverpb::request_op::Request as Op;
use bytes::Bytes;
use http2::{Client, Encoded, Metadata, Status};
use prost::Message;

use testkit::requests::http;

pub(crate) const TXN: &str = "/etcdserverpb.KV/Txn";
pub(crate) const DELETE: &str = "/etcdserverpb.KV/DeleteRange";
pub(crate) const GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
pub(crate) const REVOKE: &str = "/etcdserverpb.Lease/LeaseRevoke";

pub(crate) fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> pb::PutRequest {
    pb::PutRequest {
        key: Bytes::copy_from_slice(key.as_ref()),
        value: Bytes::copy_from_slice(value.as_ref()),
        ..Default::default()
    }
}

pub(crate) fn delete(key: &str, range_end: &str) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest {
        key: key.to_owned().into(),
        range_end: range_end.to_owned().into(),
        prev_kv: false,
    }
}

/// A transaction whose comparison is false, so that it runs `failure`.
pub(crate) fn txn_with_false_compare(success: Vec<Op>, failure: Vec<Op>) -> pb::TxnRequest {
    let ops = |ops: Vec<Op>| ops.into_iter().map(|op| pb::RequestOp { request: Some(op) }).collect();
    pb::TxnRequest {
        compare: vec![pb::Compare {
            key: "absent".into(),
            target_union: Some(pb::compare::TargetUnion::Version(1)),
            ..Default::default()
        }],
        success: ops(success),
        failure: ops(failure),
    }
}

/// Makes a unary call, with `token` unless it is empty.
pub(crate) async fn send(
    client: &Client,
    token: &str,
    path: &'static str,
    request: &impl Message,
) -> Result<Bytes, Status> {
    let mut metadata = Metadata::new();
    if !token.is_empty() {
        metadata.push("token", token.to_owned());
    }
    client
        .unary(path, &metadata, None, Encoded::message(request))
        .await
        .map_err(|error| error.status)
}

/// The value of a series, named with its labels.
pub(crate) fn metric(endpoint: &str, series: &str) -> Option<u64> {
    let body = http(endpoint, "GET /metrics HTTP/1.0")?;
    let value = body.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '))?;
    value.parse::<f64>().ok().map(|value| value as u64)
}

#[tokio::test]
async fn a_range_stream_with_only_a_sort_target_has_the_keys_of_a_range() {
    use crate::client_failover::{client_of, put};
    let dir = tempfile::tempdir().unwrap();
    let member = testkit::member::MemberSpec::new(dir.path()).start();
    let client = client_of(&[&member]);
    for number in 0..40 {
        put(&client, &format!("k{:02}", number * 17 % 40), "").await;
    }
    for limit in [0, 25] {
        let sort_target = pb::range_request::SortTarget::Mod.into();
        let request = pb::RangeRequest {
            key: "k".into(),
            range_end: "l".into(),
            sort_target,
            limit,
            ..Default::default()
        };
        let (mut chunks, mut streamed) = (client.range_stream(&request).await.unwrap(), Vec::new());
        while let Some(chunk) = chunks.message().await.unwrap() {
            streamed.extend(chunk.range_response.unwrap().kvs);
        }
        assert_eq!(streamed, client.range(&request).await.unwrap().kvs);
    }
}
