//! Scenarios that cause log messages in a single member or a proxy.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use api::pb::etcdserverpb as pb;
use api::pb::etcdserverpb::downgrade_request::DowngradeAction;
use api::pb::etcdserverpb::request_op::Request;
use bytes::Bytes;
use http2::client::Client;
use http2::{Encoded, Metadata, Status};
use prost::Message;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};

use crate::authority::Authority;
use crate::harness::{ETCD, Member, Plan, call, connect, free_port, gofail, http};
use crate::wait::{logged, so, until};

const PUT: &str = "/etcdserverpb.KV/Put";

/// Starts a member on a blocking thread, so that other tasks keep running.
async fn running(plan: Plan) -> Member {
    tokio::task::spawn_blocking(move || plan.start()).await.expect("it starts")
}

async fn client(member: &Member) -> Client {
    connect(&member.endpoint).await.expect("a connection")
}

pub fn put(key: &str, bytes: usize) -> pb::PutRequest {
    pb::PutRequest {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: vec![b'v'; bytes].into(),
        ..Default::default()
    }
}

async fn tried<A: Message + Default>(client: &Client, path: &'static str, request: &impl Message) -> Result<A, Status> {
    call(client, path, request).await
}

pub async fn start(folder: &Path) {
    let plan = Plan::new(folder).with(&[
        "--snapshot-catchup-entries=1000",
        "--max-snapshots=4",
        "--v2-deprecation=write-only",
        "--bootstrap-defrag-threshold-megabytes=100",
    ]);
    assert!(running(plan).await.terminate().success());
}

/// Passes invalid flags, which are rejected before the member starts.
pub async fn misspell(folder: &Path) {
    let metrics = format!("--listen-metrics-urls=https://127.0.0.1:{}", free_port());
    for (number, flag) in ["--v2-deprecation=not-yet", &metrics].into_iter().enumerate() {
        let output = Command::new(ETCD).arg(flag).current_dir(folder).output().expect("etcd runs");
        assert!(!output.status.success());
        std::fs::write(folder.join(format!("{number}.log")), output.stderr).expect("a log");
    }
}

/// Sends requests to a member whose warning thresholds make every request slow.
pub async fn ask(folder: &Path) {
    let plan = Plan::new(folder).with(&["--warning-apply-duration=1ns", "--warning-unary-request-duration=1ns"]);
    let member = running(plan).await;
    let client = client(&member).await;
    for _ in 0..2 {
        let _: pb::PutResponse = tried(&client, PUT, &put("k", 1)).await.expect("a put");
    }
    let range = |revision| pb::RangeRequest {
        key: "k".into(),
        revision,
        ..Default::default()
    };
    let _: pb::RangeResponse = tried(&client, "/etcdserverpb.KV/Range", &range(0)).await.expect("a read");
    let future = tried::<pb::RangeResponse>(&client, "/etcdserverpb.KV/Range", &range(100)).await;
    future.expect_err("of the future");
    let reads = pb::TxnRequest {
        success: vec![pb::RequestOp {
            request: Some(Request::RequestRange(range(0))),
        }],
        ..Default::default()
    };
    let _: pb::TxnResponse = tried(&client, "/etcdserverpb.KV/Txn", &reads).await.expect("a transaction");
    let unknown = pb::LeaseRevokeRequest { id: 255 };
    let revoked = tried::<pb::LeaseRevokeResponse>(&client, "/etcdserverpb.Lease/LeaseRevoke", &unknown).await;
    revoked.expect_err("there is none");
    let compaction = pb::CompactionRequest {
        revision: 3,
        physical: true,
    };
    let _: pb::CompactionResponse = tried(&client, "/etcdserverpb.KV/Compact", &compaction).await.expect("compacted");
    let defragment = pb::DefragmentRequest::default();
    let _: pb::DefragmentResponse = tried(&client, "/etcdserverpb.Maintenance/Defragment", &defragment)
        .await
        .expect("smaller");
    let (snapshot, mut pieces) = client
        .stream("/etcdserverpb.Maintenance/Snapshot", &Metadata::new(), None)
        .expect("a stream");
    snapshot.send(Encoded::message(&pb::SnapshotRequest {})).await.expect("open");
    drop(snapshot);
    while pieces.message().await.expect("goes on").is_some() {}
}

/// Slows the WAL and the database, so that a client times out.
pub async fn give_up(folder: &Path) {
    let mut plan = Plan::new(folder).with(&["--warning-unary-request-duration=100ms"]);
    let pages = format!("127.0.0.1:{}", free_port());
    plan.environment = vec![("GOFAIL_HTTP".into(), pages.clone())];
    let member = running(plan).await;
    let client = client(&member).await;
    let hanging = ["walBeforeSync", "afterCommit"];
    hanging
        .iter()
        .for_each(|place| gofail(&pages, "PUT", &format!("/{place}"), "sleep(1500)"));
    let request = put("given up", 1);
    let given_up =
        tokio::time::timeout(Duration::from_millis(300), tried::<pb::PutResponse>(&client, PUT, &request)).await;
    given_up.expect_err("the disk hangs");
    let _: pb::PutResponse = tried(&client, PUT, &put("waited for", 1)).await.expect("a put");
    let hash = tried::<pb::HashResponse>(&client, "/etcdserverpb.Maintenance/Hash", &pb::HashRequest {}).await;
    hash.expect("the database is written");
}

pub async fn fill(folder: &Path) {
    let member = running(Plan::new(folder).with(&["--quota-backend-bytes=300000"])).await;
    let client = client(&member).await;
    while tried::<pb::PutResponse>(&client, PUT, &put("k", 100_000)).await.is_ok() {}
}

pub async fn downgrade(folder: &Path) {
    let member = running(Plan::new(folder)).await;
    let client = client(&member).await;
    let version = || http(&member.endpoint, "GET /version HTTP/1.1").unwrap_or_default();
    let look = async || so(version().contains("\"storage\":\"3.7.0\""), "no version is agreed on");
    until(look, || member.log_text()).await;
    let request = pb::DowngradeRequest {
        action: DowngradeAction::Enable as i32,
        version: "3.6".to_owned(),
    };
    let _: pb::DowngradeResponse = tried(&client, "/etcdserverpb.Maintenance/Downgrade", &request)
        .await
        .expect("enabled");
    logged(&member, "updated cluster version", 1).await;
}

/// Sends plaintext to TLS listeners.
pub async fn break_off(folder: &Path) {
    let authority = Authority::new();
    authority.issue_for("member", &["127.0.0.1"], vec![ServerAuth, ClientAuth], 1);
    let mut plan = Plan::new(folder);
    let peer = format!("127.0.0.1:{}", plan.peer_port);
    let mut arguments = vec![
        format!("--data-dir={}", plan.data.display()),
        format!("--listen-client-urls=https://127.0.0.1:{}", plan.client_port),
        format!("--advertise-client-urls=https://127.0.0.1:{}", plan.client_port),
        format!("--listen-peer-urls=https://{peer}"),
        format!("--initial-advertise-peer-urls=https://{peer}"),
        format!("--initial-cluster=default=https://{peer}"),
    ];
    for (flag, name) in [("cert-file", "member.pem"), ("key-file", "member.key")] {
        arguments.push(format!("--{flag}={}", authority.path(name)));
        arguments.push(format!("--peer-{flag}={}", authority.path(name)));
    }
    plan.arguments = Some(arguments);
    let member = plan.spawn();
    logged(&member, "serving client traffic", 1).await;
    for address in [&member.endpoint, &peer] {
        http(address, "GET /health HTTP/1.1");
    }
    logged(&member, "rejected connection on", 2).await;
}

/// Starts the gateway and the gRPC proxy. Then starts a proxy whose certificate has a common name, which is rejected
/// because every client would act as that user.
pub async fn proxy(folder: &Path) {
    let authority = Authority::new();
    authority.issue("named", &["127.0.0.1"], ClientAuth, 1);
    let member = running(Plan::new(folder)).await;
    let certificate =
        [("cert", "named.pem"), ("key", "named.key")].map(|(flag, name)| format!("--{flag}={}", authority.path(name)));
    for (number, (kind, more, line)) in [
        ("gateway", &[][..], "ready to proxy"),
        ("grpc-proxy", &[], "started gRPC proxy"),
        ("grpc-proxy", &certificate, "Common Name"),
    ]
    .into_iter()
    .enumerate()
    {
        let mut plan = Plan::new(folder);
        plan.log = folder.join(format!("{number}.log"));
        let mut arguments = vec![kind.to_owned(), "start".to_owned()];
        arguments.push(format!("--listen-addr=127.0.0.1:{}", plan.client_port));
        arguments.push(format!("--endpoints={}", member.endpoint));
        arguments.extend_from_slice(more);
        plan.arguments = Some(arguments);
        let mut proxy = plan.spawn();
        let log = plan.log.clone();
        let look = async || so(!proxy.runs() || proxy.log_text().contains(line), line);
        until(look, || std::fs::read_to_string(&log).unwrap_or_default()).await;
    }
}
