//! Scenarios that cause log messages in a single member or a proxy.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use api::pb::etcdserverpb as pb;
use api::pb::etcdserverpb::downgrade_request::DowngradeAction;
use api::pb::etcdserverpb::request_op::Request;
use bytes::Bytes;
use http2::{Client, Encoded, Metadata, Status};
use prost::Message;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};

use testkit::certificates::TestCa;
use testkit::member::{Member, MemberSpec, etcd_binary};
use testkit::ports::free_port;
use testkit::requests::{call, connect, gofail, http};
use testkit::wait::{ensure, until, wait_for_log};

const PUT: &str = "/etcdserverpb.KV/Put";

/// Starts a member on a blocking thread, so that other tasks keep running.
async fn start_member(spec: MemberSpec) -> Member {
    tokio::task::spawn_blocking(move || spec.start()).await.expect("the member starts")
}

async fn client(member: &Member) -> Client {
    connect(&member.endpoint).await.expect("a connection")
}

pub(crate) fn put(key: &str, bytes: usize) -> pb::PutRequest {
    pb::PutRequest {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: vec![b'v'; bytes].into(),
        ..Default::default()
    }
}

async fn try_call<A: Message + Default>(
    client: &Client,
    path: &'static str,
    request: &impl Message,
) -> Result<A, Status> {
    call(client, path, request).await
}

pub(crate) async fn startup(dir: &Path) {
    let spec = MemberSpec::new(dir).with(&[
        "--snapshot-catchup-entries=1000",
        "--max-snapshots=4",
        "--v2-deprecation=write-only",
        "--bootstrap-defrag-threshold-megabytes=100",
    ]);
    assert!(start_member(spec).await.terminate().success());
}

/// Passes invalid flags, which are rejected before the member starts.
pub(crate) async fn invalid_flags(dir: &Path) {
    let metrics = format!("--listen-metrics-urls=https://127.0.0.1:{}", free_port());
    for (number, flag) in ["--v2-deprecation=not-yet", &metrics].into_iter().enumerate() {
        let output = Command::new(etcd_binary()).arg(flag).current_dir(dir).output().expect("etcd runs");
        assert!(!output.status.success());
        std::fs::write(dir.join(format!("{number}.log")), output.stderr).expect("a log");
    }
}

/// Sends requests to a member whose warning thresholds make every request slow.
pub(crate) async fn slow_requests(dir: &Path) {
    let spec = MemberSpec::new(dir).with(&["--warning-apply-duration=1ns", "--warning-unary-request-duration=1ns"]);
    let member = start_member(spec).await;
    let client = client(&member).await;
    for _ in 0..2 {
        let _: pb::PutResponse = try_call(&client, PUT, &put("k", 1)).await.expect("a put");
    }
    let range = |revision| pb::RangeRequest {
        key: "k".into(),
        revision,
        ..Default::default()
    };
    let _: pb::RangeResponse = try_call(&client, "/etcdserverpb.KV/Range", &range(0)).await.expect("a read");
    let future = try_call::<pb::RangeResponse>(&client, "/etcdserverpb.KV/Range", &range(100)).await;
    future.expect_err("a future revision");
    let reads = pb::TxnRequest {
        success: vec![pb::RequestOp {
            request: Some(Request::RequestRange(range(0))),
        }],
        ..Default::default()
    };
    let _: pb::TxnResponse = try_call(&client, "/etcdserverpb.KV/Txn", &reads).await.expect("a transaction");
    let unknown = pb::LeaseRevokeRequest { id: 255 };
    let revoked = try_call::<pb::LeaseRevokeResponse>(&client, "/etcdserverpb.Lease/LeaseRevoke", &unknown).await;
    revoked.expect_err("the lease does not exist");
    let compaction = pb::CompactionRequest {
        revision: 3,
        physical: true,
    };
    let _: pb::CompactionResponse =
        try_call(&client, "/etcdserverpb.KV/Compact", &compaction).await.expect("compacted");
    let defragment = pb::DefragmentRequest::default();
    let _: pb::DefragmentResponse = try_call(&client, "/etcdserverpb.Maintenance/Defragment", &defragment)
        .await
        .expect("defragmented");
    let (snapshot, mut chunks) = client
        .stream("/etcdserverpb.Maintenance/Snapshot", &Metadata::new(), None)
        .expect("a stream");
    snapshot
        .send(Encoded::message(&pb::SnapshotRequest {}))
        .await
        .expect("the stream is open");
    drop(snapshot);
    while chunks.message().await.expect("no stream error").is_some() {}
}

/// Slows the WAL and the database, so that a client times out.
pub(crate) async fn slow_disk(dir: &Path) {
    let mut spec = MemberSpec::new(dir).with(&["--warning-unary-request-duration=100ms"]);
    let failpoints = format!("127.0.0.1:{}", free_port());
    spec.environment = vec![("GOFAIL_HTTP".into(), failpoints.clone())];
    let member = start_member(spec).await;
    let client = client(&member).await;
    let slow_points = ["walBeforeSync", "afterCommit"];
    slow_points
        .iter()
        .for_each(|name| gofail(&failpoints, "PUT", &format!("/{name}"), "sleep(1500)"));
    let request = put("given up", 1);
    let timed_out =
        tokio::time::timeout(Duration::from_millis(300), try_call::<pb::PutResponse>(&client, PUT, &request)).await;
    timed_out.expect_err("the disk hangs");
    let _: pb::PutResponse = try_call(&client, PUT, &put("waited for", 1)).await.expect("a put");
    let hash = try_call::<pb::HashResponse>(&client, "/etcdserverpb.Maintenance/Hash", &pb::HashRequest {}).await;
    hash.expect("the database is written");
}

pub(crate) async fn quota_exceeded(dir: &Path) {
    let member = start_member(MemberSpec::new(dir).with(&["--quota-backend-bytes=300000"])).await;
    let client = client(&member).await;
    while try_call::<pb::PutResponse>(&client, PUT, &put("k", 100_000)).await.is_ok() {}
}

pub(crate) async fn downgrade(dir: &Path) {
    let member = start_member(MemberSpec::new(dir)).await;
    let client = client(&member).await;
    let version = || http(&member.endpoint, "GET /version HTTP/1.1").unwrap_or_default();
    let check = async || ensure(version().contains("\"storage\":\"3.7.0\""), "no version is agreed on");
    until(check, || member.log_text()).await;
    let request = pb::DowngradeRequest {
        action: DowngradeAction::Enable as i32,
        version: "3.6".to_owned(),
    };
    let _: pb::DowngradeResponse = try_call(&client, "/etcdserverpb.Maintenance/Downgrade", &request)
        .await
        .expect("enabled");
    wait_for_log(&member, "updated cluster version", 1).await;
}

/// Sends plaintext to TLS listeners.
pub(crate) async fn failed_handshakes(dir: &Path) {
    let ca = TestCa::new();
    ca.issue_with_usages("member", &["127.0.0.1"], vec![ServerAuth, ClientAuth], 1);
    let mut spec = MemberSpec::new(dir);
    let peer = format!("127.0.0.1:{}", spec.peer_port);
    let mut arguments = vec![
        format!("--data-dir={}", spec.data.display()),
        format!("--listen-client-urls=https://127.0.0.1:{}", spec.client_port),
        format!("--advertise-client-urls=https://127.0.0.1:{}", spec.client_port),
        format!("--listen-peer-urls=https://{peer}"),
        format!("--initial-advertise-peer-urls=https://{peer}"),
        format!("--initial-cluster=default=https://{peer}"),
    ];
    for (flag, name) in [("cert-file", "member.pem"), ("key-file", "member.key")] {
        arguments.push(format!("--{flag}={}", ca.path(name)));
        arguments.push(format!("--peer-{flag}={}", ca.path(name)));
    }
    spec.arguments = Some(arguments);
    let member = spec.spawn();
    wait_for_log(&member, "serving client traffic", 1).await;
    for address in [&member.endpoint, &peer] {
        http(address, "GET /health HTTP/1.1");
    }
    wait_for_log(&member, "rejected connection on", 2).await;
}

/// Starts the gateway and the gRPC proxy. Then starts a proxy whose certificate has a common name, which is rejected
/// because every client would act as that user.
pub(crate) async fn proxy(dir: &Path) {
    let ca = TestCa::new();
    ca.issue("named", &["127.0.0.1"], ClientAuth, 1);
    let member = start_member(MemberSpec::new(dir)).await;
    let certificate =
        [("cert", "named.pem"), ("key", "named.key")].map(|(flag, name)| format!("--{flag}={}", ca.path(name)));
    for (number, (kind, extra_flags, line)) in [
        ("gateway", &[][..], "ready to proxy"),
        ("grpc-proxy", &[], "started gRPC proxy"),
        ("grpc-proxy", &certificate, "Common Name"),
    ]
    .into_iter()
    .enumerate()
    {
        let mut spec = MemberSpec::new(dir);
        spec.log = dir.join(format!("{number}.log"));
        let mut arguments = vec![kind.to_owned(), "start".to_owned()];
        arguments.push(format!("--listen-addr=127.0.0.1:{}", spec.client_port));
        arguments.push(format!("--endpoints={}", member.endpoint));
        arguments.extend_from_slice(extra_flags);
        spec.arguments = Some(arguments);
        let mut proxy = spec.spawn();
        let log = spec.log.clone();
        let check = async || ensure(!proxy.is_running() || proxy.log_text().contains(line), line);
        until(check, || std::fs::read_to_string(&log).unwrap_or_default()).await;
    }
}
