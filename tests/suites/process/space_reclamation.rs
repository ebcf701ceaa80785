//! Automatic defragmentation and NOSPACE recovery: a full database becomes writable without a defragment or disarm
//! command.

use std::os::unix::fs::MetadataExt;

use api::pb::etcdserverpb as pb;
use bytes::Bytes;
use http2::{Encoded, Metadata};
use serde_json::json;

use crate::auth::call_json;
use testkit::cluster::{Cluster, PUT};
use testkit::member::MemberSpec;
use testkit::requests::{call, connect};
use testkit::wait::{ensure, until, wait_for_log};

const QUOTA: i64 = 16 << 20;

fn put(key: usize) -> pb::PutRequest {
    pb::PutRequest {
        key: Bytes::from(format!("{key:05}")),
        value: vec![1; 100_000].into(),
        ..Default::default()
    }
}

#[tokio::test]
#[ignore = "long"]
async fn a_full_cluster_accepts_writes_after_a_compaction() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = Cluster::start_with(dir.path(), None, &[("quota-backend-bytes", &QUOTA.to_string())]);
    // Only the first put retries, until the cluster is ready.
    let _: pb::PutResponse = cluster.call(0, PUT, &put(0)).await;
    let mut count = 1;
    let refused = loop {
        match cluster.try_call::<pb::PutResponse>(0, PUT, &put(count)).await {
            Ok(_) => count += 1,
            Err(refused) => break refused,
        }
    };
    assert!(refused.contains("database space exceeded"), "{refused}");
    let delete = pb::DeleteRangeRequest {
        key: Bytes::from_static(b"0"),
        range_end: put(count * 9 / 10).key,
        ..Default::default()
    };
    let deleted: pb::DeleteRangeResponse = cluster.call(0, "/etcdserverpb.KV/DeleteRange", &delete).await;
    let compact = pb::CompactionRequest {
        revision: deleted.header.expect("a header").revision,
        physical: false,
    };
    let _: pb::CompactionResponse = cluster.call(0, "/etcdserverpb.KV/Compact", &compact).await;
    let write = async || cluster.try_call::<pb::PutResponse>(0, PUT, &put(0)).await;
    until(write, || cluster.log(0)).await;
    for member in 0..3 {
        let check = async || ensure(cluster.status(member).await.db_size < QUOTA / 2, "the file has not shrunk");
        until(check, || cluster.log(member)).await;
    }
}

#[tokio::test]
async fn reclaimed_space_stays_allocated_until_an_operator_defragments() {
    let dir = tempfile::tempdir().expect("a directory");
    let spec = MemberSpec::new(dir.path());
    let member = spec.start();
    let client = connect(&member.endpoint).await.expect("a connection");
    let file = || std::fs::metadata(spec.data.join("member/snap/db")).expect("the database");
    let request = json!({"key": "aw==", "value": "eHh4".repeat(100_000)});
    for _ in 0..40 {
        call_json(&client, "KV/Put", &request, None).await;
    }
    call_json(&client, "KV/Compact", &json!({"revision": 41, "physical": true}), None).await;
    wait_for_log(&member, "finished automatic defragmentation", 1).await;
    assert!(file().len() < 4 << 20, "{}", file().len());
    assert!(file().blocks() * 512 > 10 << 20, "{} blocks", file().blocks());

    call_json(&client, "Maintenance/Defragment", &json!({}), None).await;
    assert!(file().blocks() * 512 < 4 << 20, "{} blocks", file().blocks());
}

#[tokio::test]
async fn a_defragmentation_waits_for_a_snapshot() {
    let dir = tempfile::tempdir().expect("a directory");
    let spec = MemberSpec::new(dir.path()).with(&["--auto-defrag=false"]);
    let member = spec.start();
    let client = connect(&member.endpoint).await.expect("a connection");
    // More than the snapshot's connection buffers.
    for _ in 0..400 {
        let _: pb::PutResponse = call(&client, PUT, &put(0)).await.expect("a put");
    }
    let backup_job = connect(&member.endpoint).await.expect("a connection");
    let path = "/etcdserverpb.Maintenance/Snapshot";
    let (requests, mut chunks) = backup_job.stream(path, &Metadata::new(), None).expect("a stream");
    requests.send(Encoded::message(&pb::SnapshotRequest {})).await.expect("sent");
    drop(requests);
    assert!(chunks.message().await.expect("no stream error").is_some());
    call_json(&client, "KV/Compact", &json!({"revision": 401, "physical": true}), None).await;

    let defragment = async {
        call_json(&client, "Maintenance/Defragment", &json!({}), None).await;
        std::fs::metadata(spec.data.join("member/snap/db")).expect("the database").len()
    };
    let finish_snapshot = async {
        wait_for_log(&member, "still uses some pages", 1).await;
        let _: pb::PutResponse = call(&client, PUT, &put(0)).await.expect("a put meanwhile");
        while chunks.message().await.expect("no stream error").is_some() {}
    };
    let (size, ()) = tokio::join!(defragment, finish_snapshot);
    assert!(size < 4 << 20, "{size}");
}

/// Two of these values share a leaf, so the compaction copies one for each that it deletes.
#[tokio::test]
async fn a_compaction_hardly_grows_the_database() {
    let dir = tempfile::tempdir().expect("a directory");
    let member = MemberSpec::new(dir.path()).with(&["--auto-defrag=false"]).start();
    let client = connect(&member.endpoint).await.expect("a connection");
    for batch in 0..50 {
        let operation = |n: usize| {
            let request = pb::PutRequest {
                // Each transaction overwrites every second key of the one before.
                key: Bytes::from(format!("{}/{n}", batch * (n % 2))),
                value: vec![1; 10_000].into(),
                ..Default::default()
            };
            pb::RequestOp {
                request: Some(pb::request_op::Request::RequestPut(request)),
            }
        };
        let txn = pb::TxnRequest {
            success: (0..100).map(operation).collect(),
            ..Default::default()
        };
        let _: pb::TxnResponse = call(&client, "/etcdserverpb.KV/Txn", &txn).await.expect("a transaction");
    }
    let size_after_compaction = async |revision: u64| {
        call_json(&client, "KV/Compact", &json!({"revision": revision, "physical": true}), None).await;
        let status = call::<pb::StatusResponse>(&client, "/etcdserverpb.Maintenance/Status", &pb::StatusRequest {});
        status.await.expect("a status").db_size
    };
    let before = size_after_compaction(1).await;
    let after = size_after_compaction(51).await;
    assert!(after < before + before / 20, "{before} bytes have grown to {after}");
}

/// `Hash` waits for a commit, as the applier does when it is too far ahead of the database.
#[tokio::test]
async fn a_manual_defragmentation_delays_neither_a_commit_nor_a_stop() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut spec = MemberSpec::new(dir.path()).with(&["--auto-defrag=false"]);
    // Each of about twenty steps pauses here.
    spec.environment = vec![("GOFAIL_FAILPOINTS".into(), "defragBeforeRename=sleep(1500)".into())];
    let member = spec.start();
    let client = connect(&member.endpoint).await.expect("a connection");
    for key in (0..400).chain(0..400) {
        let _: pb::PutResponse = call(&client, PUT, &put(key)).await.expect("a put");
    }
    call_json(&client, "KV/Compact", &json!({"revision": 801, "physical": true}), None).await;

    let request = json!({});
    let hash = async {
        wait_for_log(&member, r#""defragmenting""#, 1).await;
        call_json(&client, "Maintenance/Hash", &request, None).await
    };
    tokio::select! {
        response = call_json(&client, "Maintenance/Defragment", &request, None) => panic!("it ended first: {response}"),
        response = hash => assert!(response["hash"].is_number(), "{response}"),
    }
    drop(client);
    tokio::task::spawn_blocking(|| member.terminate()).await.expect("the member exits");
    assert!(spec.data.join("member/clean-stop").exists());
    let log = std::fs::read_to_string(&spec.log).expect("the log");
    assert!(!log.contains("finished defragmenting"), "{log}");
}

/// Deletes free no pages until they are committed, so a check before the commit underestimates the reclaimable space.
#[tokio::test]
#[ignore = "long"]
async fn space_is_reclaimed_when_a_compaction_commits_late() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = Cluster::start_with(dir.path(), None, &[("backend-batch-interval", "15s")]);
    for key in 0..300 {
        let _: pb::PutResponse = cluster.call(0, PUT, &put(key)).await;
    }
    let full = cluster.status(0).await.db_size;
    // The first compaction is committed before its response, and frees enough to trigger a check. The second waits for
    // the batch interval.
    for (end, physical) in [(100, true), (300, false)] {
        let delete = pb::DeleteRangeRequest {
            key: Bytes::from_static(b"0"),
            range_end: put(end).key,
            ..Default::default()
        };
        let deleted: pb::DeleteRangeResponse = cluster.call(0, "/etcdserverpb.KV/DeleteRange", &delete).await;
        let compact = pb::CompactionRequest {
            revision: deleted.header.expect("a header").revision,
            physical,
        };
        let _: pb::CompactionResponse = cluster.call(0, "/etcdserverpb.KV/Compact", &compact).await;
    }
    let check = async || ensure(cluster.status(0).await.db_size < full / 10, "the file has not shrunk");
    until(check, || cluster.log(0)).await;
}

#[tokio::test]
#[ignore = "long"]
async fn history_that_fills_a_kubernetes_database_is_compacted_in_part() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = Cluster::start_with(dir.path(), None, &[("quota-backend-bytes", &QUOTA.to_string())]);
    cluster.put(0, "compact_rev_key", "0").await;
    let write = async || cluster.try_call::<pb::PutResponse>(0, PUT, &put(0)).await;
    let mut revision = 0;
    // If the full file has many free pages, defragmentation alone clears the first alarm.
    while !(0..3).any(|member| cluster.log(member).contains("compacting the oldest history")) {
        while !write().await.is_err_and(|error| error.contains("database space exceeded")) {}
        revision = until(write, || cluster.log(0)).await.header.expect("a header").revision;
    }
    // Two thirds of the quota's worth of history are still there.
    let past = pb::RangeRequest {
        key: put(0).key,
        revision: revision - QUOTA / 150_000,
        ..Default::default()
    };
    let found: pb::RangeResponse = cluster.try_call(0, testkit::cluster::RANGE, &past).await.expect("recent history");
    assert_eq!(found.count, 1);
}
