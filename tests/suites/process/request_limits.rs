//! Requests at and over each limit, malformed input, and overload.

use std::io::{Read, Write};
use std::time::Duration;

use api::pb::etcdserverpb as pb;
use bytes::Bytes;
use http2::{Code, Encoded, Metadata};
use prost::Message;
use world::Rng;

use testkit::member::MemberSpec;
use testkit::ports::free_port;
use testkit::requests::{call, connect, gofail};
use testkit::wait::{ensure, until};

const PUT: &str = "/etcdserverpb.KV/Put";
const TXN: &str = "/etcdserverpb.KV/Txn";
const RANGE: &str = "/etcdserverpb.KV/Range";

fn put(key: &str, value: usize) -> pb::PutRequest {
    pb::PutRequest {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: Bytes::from(vec![b'v'; value]),
        ..Default::default()
    }
}

#[tokio::test]
async fn oversized_requests_are_rejected() {
    let dir = tempfile::tempdir().expect("a directory");
    let member = MemberSpec::new(dir.path()).start();
    let client = connect(&member.endpoint).await.expect("a connection");
    // The limit of 1.5 MiB applies to the proposal: the request plus its header.
    let max_len = (0..100)
        .map(|less| 1_572_864 - less)
        .find(|len| put("k", *len).encoded_len() + 32 <= 1_572_864)
        .expect("some size fits");
    call::<pb::PutResponse>(&client, PUT, &put("k", max_len))
        .await
        .expect("just below the limit");
    let large = call::<pb::PutResponse>(&client, PUT, &put("k", 1_572_864))
        .await
        .expect_err("over the limit");
    assert_eq!((large.code, &*large.message), (Code(3), "etcdserver: request is too large"));
    // The limit of 2 MiB applies to the gRPC message.
    let message = call::<pb::PutResponse>(&client, PUT, &put("k", 2_097_152))
        .await
        .expect_err("over the message limit");
    let len = put("k", 2_097_152).encoded_len();
    assert_eq!(
        (message.code, &*message.message),
        (Code(8), &*format!("grpc: received message larger than max ({len} vs. 2097152)"))
    );
    let read: pb::RangeResponse = call(
        &client,
        RANGE,
        &pb::RangeRequest {
            key: Bytes::from_static(b"k"),
            ..Default::default()
        },
    )
    .await
    .expect("a read");
    assert_eq!(read.kvs[0].value.len(), max_len, "the refused writes changed something");
    assert!(member.terminate().success());
}

#[tokio::test]
async fn a_transaction_is_limited_to_128_operations() {
    let dir = tempfile::tempdir().expect("a directory");
    let member = MemberSpec::new(dir.path()).start();
    let client = connect(&member.endpoint).await.expect("a connection");
    let txn = |count: usize| {
        let op = |n: usize| pb::RequestOp {
            request: Some(pb::request_op::Request::RequestPut(put(&format!("k{n}"), 10))),
        };
        pb::TxnRequest {
            success: (0..count).map(op).collect(),
            ..Default::default()
        }
    };
    let response = call::<pb::TxnResponse>(&client, TXN, &txn(128)).await.expect("128 operations");
    assert_eq!(response.responses.len(), 128);
    let refused = call::<pb::TxnResponse>(&client, TXN, &txn(129)).await.expect_err("129 operations");
    assert_eq!(
        (refused.code, &*refused.message),
        (Code(3), "etcdserver: too many operations in txn request")
    );
    assert!(member.terminate().success());
}

/// Even if `--max-txn-ops` allows more, the depth is limited to what every member can decode from the Raft log.
#[tokio::test]
async fn transaction_nesting_is_limited() {
    let dir = tempfile::tempdir().expect("a directory");
    let member = MemberSpec::new(dir.path()).with(&["--max-txn-ops=1000000"]).start();
    let client = connect(&member.endpoint).await.expect("a connection");
    let wrap = |request| pb::TxnRequest {
        success: vec![pb::RequestOp { request: Some(request) }],
        ..Default::default()
    };
    let nested = |levels| {
        let innermost = wrap(pb::request_op::Request::RequestPut(put("deep", 10)));
        (0..levels).fold(innermost, |txn, _| wrap(pb::request_op::Request::RequestTxn(txn.into())))
    };
    let mut response = call::<pb::TxnResponse>(&client, TXN, &nested(4_998)).await.expect("the deepest");
    let mut levels = 0;
    while let Some(pb::response_op::Response::ResponseTxn(inner)) = response.responses.pop().and_then(|op| op.response)
    {
        response = inner.into_inner();
        levels += 1;
    }
    assert_eq!(levels, 4_998);
    for levels in [4_999, 10_000] {
        let refused = call::<pb::TxnResponse>(&client, TXN, &nested(levels)).await.expect_err("too deep");
        let text = "grpc: error unmarshalling request: proto: exceeded maximum recursion depth";
        assert_eq!((refused.code, &*refused.message), (Code(13), text));
    }
    assert!(member.terminate().success());
}

#[tokio::test]
#[ignore = "long"]
async fn one_stream_serves_ten_thousand_watchers() {
    const WATCHERS: usize = 10_000;
    let dir = tempfile::tempdir().expect("a directory");
    let member = MemberSpec::new(dir.path()).start();
    let client = connect(&member.endpoint).await.expect("a connection");
    let (requests, mut responses) = client
        .stream("/etcdserverpb.Watch/Watch", &Metadata::new(), None)
        .expect("a stream");
    let writer = tokio::spawn(async move {
        for number in 0..WATCHERS {
            let create = pb::WatchCreateRequest {
                key: Bytes::from(format!("k{}", number % 100)),
                ..Default::default()
            };
            let request = pb::WatchRequest {
                request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)),
            };
            requests.send(Encoded::message(&request)).await.expect("the stream is open");
        }
        requests
    });
    let mut ids = std::collections::HashSet::new();
    while ids.len() < WATCHERS {
        let response =
            pb::WatchResponse::decode(responses.message().await.expect("no stream error").expect("the stream is open"))
                .expect("a response");
        assert!(response.created && !response.canceled);
        assert!(ids.insert(response.watch_id), "the id {} was assigned twice", response.watch_id);
    }
    let _requests = writer.await.expect("the writer does not panic");
    let other = connect(&member.endpoint).await.expect("a connection");
    call::<pb::PutResponse>(&other, PUT, &put("k7", 3)).await.expect("a put");
    let mut notified = 0;
    while notified < WATCHERS / 100 {
        let response =
            pb::WatchResponse::decode(responses.message().await.expect("no stream error").expect("the stream is open"))
                .expect("a response");
        assert_eq!(response.events.len(), 1);
        notified += 1;
    }
    assert!(member.terminate().success());
}

/// Bytes that are not HTTP, malformed frames and malformed messages may close the connection, but not stop the member.
#[tokio::test]
async fn malformed_input_does_not_crash_the_member() {
    let dir = tempfile::tempdir().expect("a directory");
    let member = MemberSpec::new(dir.path()).start();
    let endpoint = member.endpoint.clone();
    let sent = tokio::task::spawn_blocking(move || {
        let mut rng = world::SplitMix(7);
        for round in 0..300u64 {
            let mut stream = std::net::TcpStream::connect(&endpoint).expect("the member accepts connections");
            stream.set_read_timeout(Some(Duration::from_millis(20))).expect("a timeout");
            let mut bytes: Vec<u8> = Vec::new();
            if round % 3 != 0 {
                bytes.extend_from_slice(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0");
            }
            for _ in 0..(rng.next_u64() % 40) {
                if round % 3 == 1 {
                    // Well-formed frame headers with random types, flags and stream IDs.
                    let len = (rng.next_u64() % 50) as usize;
                    bytes.extend_from_slice(&[0, 0, len as u8, (rng.next_u64() % 12) as u8, rng.next_u64() as u8]);
                    bytes.extend_from_slice(&((rng.next_u64() % 9) as u32).to_be_bytes());
                    bytes.extend((0..len).map(|_| rng.next_u64() as u8));
                } else {
                    bytes.extend_from_slice(&rng.next_u64().to_le_bytes());
                }
            }
            // The member may have closed already.
            let _ = stream.write_all(&bytes);
            let _ = stream.read(&mut [0; 1024]);
        }
    });
    sent.await.expect("the sender does not panic");
    let client = connect(&member.endpoint).await.expect("a connection");
    let bad = client
        .unary(PUT, &Metadata::new(), None, Encoded::copy_from(b"\xff\xff\xff\xff"))
        .await
        .expect_err("invalid protobuf");
    assert_eq!(bad.status.code, Code(13));
    call::<pb::PutResponse>(&client, PUT, &put("k", 3))
        .await
        .expect("the member still serves");
    assert!(member.terminate().success());
}

/// Puts queue up while apply is stalled, until the member rejects them. With `PriorityRequest`, it still accepts a
/// lease revocation, which reduces the load.
#[tokio::test]
#[ignore = "long"]
async fn an_overloaded_member_accepts_lease_revocations() {
    let dir = tempfile::tempdir().expect("a directory");
    let failpoints = format!("127.0.0.1:{}", free_port());
    let mut spec = MemberSpec::new(dir.path()).with(&["--feature-gates=PriorityRequest=true"]);
    spec.environment = vec![("GOFAIL_HTTP".into(), failpoints.clone())];
    let member = spec.start();
    let client = connect(&member.endpoint).await.expect("a connection");
    let grant = pb::LeaseGrantRequest { ttl: 600, id: 7 };
    call::<pb::LeaseGrantResponse>(&client, "/etcdserverpb.Lease/LeaseGrant", &grant)
        .await
        .expect("a lease");
    // The stall outlasts the test, so the backlog only grows.
    gofail(&failpoints, "PUT", "/beforeWritebackBuf", r#"1*sleep("1h")"#);
    let mut puts = tokio::task::JoinSet::new();
    let is_rejected = async || {
        // Only a put that arrives after the backlog has formed is rejected. Earlier ones time out.
        for _ in 0..6000_usize.saturating_sub(puts.len()).max(1) {
            let client = client.clone();
            puts.spawn(async move { call::<pb::PutResponse>(&client, PUT, &put("k", 1)).await });
        }
        let mut errors = std::iter::from_fn(|| puts.try_join_next()).filter_map(|it| it.expect("no panic").err());
        ensure(
            errors.any(|error| &*error.message == "etcdserver: too many requests"),
            "no put is rejected",
        )
    };
    until(is_rejected, || member.log_text()).await;
    let revoke = pb::LeaseRevokeRequest { id: 7 };
    let revoked = call::<pb::LeaseRevokeResponse>(&client, "/etcdserverpb.Lease/LeaseRevoke", &revoke).await;
    assert_eq!(&*revoked.expect_err("apply is stalled").message, "etcdserver: request timed out");

    // The revocation is in the WAL, behind the puts.
    member.kill();
    let member = spec.start();
    let client = connect(&member.endpoint).await.expect("a connection");
    call::<pb::LeaseGrantResponse>(&client, "/etcdserverpb.Lease/LeaseGrant", &grant)
        .await
        .expect("the lease's ID is free again");
}
