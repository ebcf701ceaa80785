//! The lifecycle of one member: startup, readiness, shutdown, restart, and a full or stalled disk.

use std::os::unix::net::UnixDatagram;
use std::time::{Duration, Instant};

use api::pb::etcdserverpb as pb;
use bytes::Bytes;

use testkit::member::{MemberSpec, etcd_binary};
use testkit::ports::free_port;
use testkit::requests::{call, connect, gofail, http};

const PUT: &str = "/etcdserverpb.KV/Put";
const RANGE: &str = "/etcdserverpb.KV/Range";

fn put(key: String, value: Vec<u8>) -> pb::PutRequest {
    pb::PutRequest {
        key: Bytes::from(key),
        value: Bytes::from(value),
        ..Default::default()
    }
}

#[test]
fn prints_its_version() {
    let output = std::process::Command::new(etcd_binary())
        .arg("--version")
        .output()
        .expect("etcd runs");
    assert!(output.status.success());
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.starts_with("etcd Version: 3.7.4\n"), "{text}");
    let build = text.lines().last().and_then(|line| line.strip_prefix("Quorate version: "));
    let (version, commit) = build.and_then(|build| build.split_once('+')).expect("Quorate's version");
    assert_eq!(version, env!("CARGO_PKG_VERSION"));

    let dir = tempfile::tempdir().expect("a directory");
    let member = MemberSpec::new(dir.path()).start();
    let metrics = http(&member.endpoint, "GET /metrics HTTP/1.1").expect("metrics");
    assert!(metrics.contains(&format!("quorate_build_info{{commit=\"{commit}\",version=\"{version}\"}} 1")));
    // Cargo builds this test and the binary with the same profile.
    let log = member.log_text();
    assert_eq!(
        log.contains("do not use it for production or benchmarks"),
        cfg!(debug_assertions),
        "{log}"
    );
}

#[tokio::test]
#[ignore = "long"]
async fn a_restart_preserves_all_data() {
    let dir = tempfile::tempdir().expect("a directory");
    let spec = MemberSpec::new(dir.path());
    let mut hashes = Vec::new();
    for round in 0..3 {
        let member = spec.start();
        let client = connect(&member.endpoint).await.expect("a connection");
        let before: pb::HashKvResponse =
            call(&client, "/etcdserverpb.Maintenance/HashKV", &pb::HashKvRequest { revision: 0 })
                .await
                .expect("a hash");
        if let Some(last) = hashes.last() {
            assert_eq!(*last, before.hash, "the restart changed the data");
        }
        for n in 0..50 {
            call::<pb::PutResponse>(&client, PUT, &put(format!("{round}/{n}"), vec![b'v'; 100]))
                .await
                .expect("a put");
        }
        let after: pb::HashKvResponse =
            call(&client, "/etcdserverpb.Maintenance/HashKV", &pb::HashKvRequest { revision: 0 })
                .await
                .expect("a hash");
        hashes.push(after.hash);
        let status: pb::StatusResponse = call(&client, "/etcdserverpb.Maintenance/Status", &pb::StatusRequest {})
            .await
            .expect("a status");
        assert_eq!(status.raft_term, 2 + round, "each start is one election");
        assert_eq!((status.version.as_str(), status.storage_version.as_str()), ("3.7.4", "3.7.0"));
        let metrics = http(&member.endpoint, "GET /metrics HTTP/1.1").expect("metrics");
        assert!(metrics.contains("etcd_cluster_version{cluster_version=\"3.7\"} 1"), "{metrics}");
        assert!(member.terminate().success(), "SIGTERM is no failure");
    }
}

/// While a long WAL is replayed, the member's own proposals must wait rather than be rejected. A rejected one is
/// retried only after its timeout, which delays startup.
#[tokio::test]
async fn replaying_a_long_wal_rejects_no_internal_proposal() {
    let dir = tempfile::tempdir().expect("a directory");
    let spec = MemberSpec::new(dir.path()).with(&["--snapshot-count=100000", "--unsafe-no-fsync"]);
    let member = spec.start();
    let client = connect(&member.endpoint).await.expect("a connection");
    let mut writers = tokio::task::JoinSet::new();
    for writer in 0..50 {
        let client = client.clone();
        writers.spawn(async move {
            for n in 0..140 {
                call::<pb::PutResponse>(&client, PUT, &put(format!("{writer}/{n}"), vec![b'v'; 10]))
                    .await
                    .expect("a put");
            }
        });
    }
    while let Some(writer) = writers.join_next().await {
        writer.expect("no writer panics");
    }
    member.kill();
    let member = spec.start();
    let metrics = http(&member.endpoint, "GET /metrics HTTP/1.1").expect("metrics");
    assert!(
        metrics.contains("\netcd_server_proposals_failed_total 0\n"),
        "an internal proposal was rejected during startup"
    );
    assert!(member.terminate().success());
}

#[test]
fn notifies_systemd_when_ready() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("notify");
    let socket = UnixDatagram::bind(&path).expect("a socket");
    socket.set_read_timeout(Some(Duration::from_secs(60))).expect("a timeout");
    let mut spec = MemberSpec::new(dir.path());
    spec.shell = Some(format!("export NOTIFY_SOCKET='{}'", path.display()));
    let member = spec.spawn();
    let mut message = [0; 256];
    while !message.starts_with(b"READY=1\n") {
        socket.recv(&mut message).expect("a message comes");
    }
    assert!(
        http(&member.endpoint, "GET /readyz HTTP/1.1").is_some_and(|response| response.starts_with("HTTP/1.1 200")),
        "ready, but not serving"
    );
    drop(member);
}

/// When the database or the WAL cannot grow, the process exits without acknowledging the write. It restarts with all
/// acknowledged writes.
#[tokio::test]
#[ignore = "long"]
async fn a_full_disk_is_fatal_and_loses_nothing() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut spec = MemberSpec::new(dir.path());
    // Limits files to 80 MB (160 MB if the shell counts in KiB): enough for a WAL segment, but not for all the puts.
    spec.shell = Some("trap '' XFSZ; ulimit -f 160000".into());
    let mut member = spec.start();
    let client = connect(&member.endpoint).await.expect("a connection");
    let mut acknowledged = Vec::new();
    for n in 0..400 {
        let key = format!("k{n}");
        match call::<pb::PutResponse>(&client, PUT, &put(key.clone(), vec![n as u8; 500_000])).await {
            Ok(_) => acknowledged.push((key, n as u8)),
            Err(_) => break,
        }
    }
    let status = member.wait_for_exit(Duration::from_secs(30));
    assert!(!status.success(), "a full disk is a failure");
    assert!(acknowledged.len() > 20, "only {} puts before the disk was full", acknowledged.len());
    assert!(member.log_text().contains("\"level\":\"fatal\""), "{}", member.log_text());
    spec.shell = None;
    let member = spec.start();
    let client = connect(&member.endpoint).await.expect("a connection");
    for (key, byte) in &acknowledged {
        let request = pb::RangeRequest {
            key: Bytes::copy_from_slice(key.as_bytes()),
            ..Default::default()
        };
        let response: pb::RangeResponse = call(&client, RANGE, &request).await.expect("a read");
        assert_eq!(response.kvs.len(), 1, "{key} was acknowledged and is lost");
        assert!(response.kvs[0].value.iter().all(|b| b == byte), "{key} holds something else");
    }
    call::<pb::PutResponse>(&client, PUT, &put("again".into(), vec![1]))
        .await
        .expect("there is space again");
    assert!(member.terminate().success());
}

/// Runbooks defragment immediately after a compaction. Revisions that are still being deleted must not stay in the
/// file.
#[tokio::test]
async fn a_defragmentation_waits_for_the_compaction() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut spec = MemberSpec::new(dir.path());
    spec.environment = vec![("GOFAIL_FAILPOINTS".into(), "compactBeforeCommitBatch=sleep(300)".into())];
    let member = spec.start();
    let client = connect(&member.endpoint).await.expect("a connection");
    let mut revision = 0;
    for _ in 0..20 {
        let request = put("k".to_owned(), vec![1; 500_000]);
        let response: pb::PutResponse = call(&client, PUT, &request).await.expect("a put");
        revision = response.header.expect("a header").revision;
    }
    let compact = pb::CompactionRequest { revision, physical: false };
    let _: pb::CompactionResponse = call(&client, "/etcdserverpb.KV/Compact", &compact).await.expect("compacted");
    let path = "/etcdserverpb.Maintenance/Defragment";
    let _: pb::DefragmentResponse = call(&client, path, &pb::DefragmentRequest {}).await.expect("defragmented");
    let path = "/etcdserverpb.Maintenance/Status";
    let status: pb::StatusResponse = call(&client, path, &pb::StatusRequest::default()).await.expect("a status");
    assert!(status.db_size < 2_000_000, "the file still has {} bytes", status.db_size);
}

/// A single member serves linearizable reads without the WAL, but cannot write while its disk hangs. So `/health` must
/// wait for the WAL, unless the check is serializable.
#[tokio::test]
async fn the_health_check_waits_for_a_stalled_wal() {
    let dir = tempfile::tempdir().expect("a directory");
    let failpoints = format!("127.0.0.1:{}", free_port());
    let mut spec = MemberSpec::new(dir.path());
    spec.environment = vec![("GOFAIL_HTTP".into(), failpoints.clone())];
    let member = spec.start();
    let client = connect(&member.endpoint).await.expect("a connection");
    // Not syncs: the failpoint can also stall a write of the commit index, which needs none.
    let writes = || {
        let metrics = http(&member.endpoint, "GET /metrics HTTP/1.1").expect("metrics");
        let count = metrics
            .lines()
            .find_map(|line| line.strip_prefix("etcd_disk_wal_write_duration_seconds_count "));
        count.and_then(|count| count.trim().parse::<u64>().ok()).expect("a count")
    };
    let before = writes();
    gofail(&failpoints, "PUT", "/raftBeforeSave", "1*sleep(1000)");
    let held =
        tokio::spawn(async move { call::<pb::PutResponse>(&client, PUT, &put("held".to_owned(), Vec::new())).await });
    while !http(&failpoints, "GET /raftBeforeSave/count HTTP/1.1")
        .is_some_and(|response| response.trim_end().ends_with('1'))
    {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let serializable = http(&member.endpoint, "GET /health?serializable=true HTTP/1.1").expect("a response");
    assert!(serializable.contains("\"health\":\"true\""), "{serializable}");
    assert!(http(&member.endpoint, "GET /health HTTP/1.1").is_some_and(|response| response.contains("true")));
    assert!(writes() > before, "healthy before the stalled write had finished");
    held.await.expect("the task does not panic").expect("a put");
}

/// It logs the PID of the lock's holder, and exits cleanly on SIGTERM.
#[test]
fn a_second_process_waits_for_the_database_lock() {
    let dir = tempfile::tempdir().expect("a directory");
    let first = MemberSpec::new(dir.path()).start();
    let second = MemberSpec::new(dir.path()).spawn();
    let holder = format!("process {} (etcd-failpoints)", first.pid());
    let started = Instant::now();
    while !second.log_text().contains(&holder) {
        assert!(started.elapsed() < Duration::from_secs(60), "{}", second.log_text());
        std::thread::sleep(Duration::from_millis(20));
    }
    assert!(second.terminate().success());
    assert!(first.terminate().success());
}
