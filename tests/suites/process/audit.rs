//! The audit log of real members.

use std::cell::Cell;
use std::io::BufRead as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use api::pb::etcdserverpb as pb;
use api::pb::etcdserverpb::request_op::Request as Op;
use futures_util::future::join_all;
use http2::{Client, Metadata};
use serde_json::{Value, json};
use telemetry::log::Rotation;

use crate::requests::{DELETE, GRANT, TXN, delete, metric, put, send, txn_with_false_compare};
use crate::{auth, tls};
use testkit::cluster::{Cluster, MEMBER_ADD, MOVE_LEADER, PUT, RANGE};
use testkit::member::{Member, MemberSpec};
use testkit::ports::free_port;
use testkit::requests::{call, connect};
use testkit::wait::{ensure, until};

/// Reads the complete lines of a file that may be growing, without the `Start` and `Stop` records.
fn read_records(path: &Path) -> Vec<Value> {
    let text = std::fs::read(path).unwrap_or_default();
    let lines = text.split_inclusive(|byte| *byte == b'\n').filter(|line| line.ends_with(b"\n"));
    let records = lines.map(|line| serde_json::from_slice::<Value>(line).unwrap());
    records.filter(|record| record["op"] != "Start" && record["op"] != "Stop").collect()
}

fn with_audit_log(spec: MemberSpec, path: &Path, flags: &[&str]) -> MemberSpec {
    spec.with(&[&format!("--audit-log={}", path.display()), "--bcrypt-cost=4"])
        .with(flags)
}

/// Some fields of each record, separated by spaces.
fn summary(lines: &[Value], fields: &[&str]) -> Vec<String> {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    lines
        .iter()
        .map(|line| fields.iter().map(|field| text(&line[field])).collect::<Vec<_>>().join(" "))
        .collect()
}

fn range(key: &'static str) -> pb::RangeRequest {
    pb::RangeRequest {
        key: key.into(),
        ..Default::default()
    }
}

/// Opens a stream, and waits for its first response or its failure.
async fn open_stream(client: &Client, token: &str, path: &'static str, request: &impl prost::Message) {
    let mut metadata = Metadata::new();
    if !token.is_empty() {
        metadata.push("token", token.to_owned());
    }
    let (requests, mut responses) = client.stream(path, &metadata, None).unwrap();
    // A denied stream may be closed already.
    let _ = requests.send(http2::Encoded::message(request)).await;
    let _ = responses.message().await;
}

#[tokio::test]
async fn records_name_the_caller_and_hold_no_secret() {
    let (dir, ca) = (tempfile::tempdir().unwrap(), tls::test_ca());
    let path = dir.path().join("audit.log");
    let member = tls::start(&with_audit_log(tls::mtls_spec(dir.path(), &ca), &path, &[]), &ca).await;
    let alice = tls::grpc(&member.endpoint, ca.client(Some("alice"))).await.unwrap();
    tls::post(&member.endpoint, ca.client(Some("alice"))).await.unwrap();
    auth::enable_auth(&alice).await;
    auth::call_json(&alice, "Auth/Authenticate", &json!({"name": "root", "password": "planted"}), None).await;
    let root = auth::login(&alice).await;
    auth::call_json(&alice, "Auth/UserAdd", &json!({"name": "bob", "password": "planted"}), Some(&root)).await;
    auth::call_json(
        &alice,
        "Auth/UserChangePassword",
        &json!({"name": "bob", "password": "planted"}),
        Some(&root),
    )
    .await;
    send(&alice, "planted.1", PUT, &put("a", "planted")).await.unwrap_err();

    send(&alice, "", PUT, &put(b"a\n\"\xff", "planted")).await.unwrap();
    send(&alice, "", PUT, &put("z", "planted")).await.unwrap_err();
    send(&alice, "", RANGE, &range("a")).await.unwrap();
    send(&alice, "", RANGE, &range("z")).await.unwrap_err();
    let watch = pb::WatchRequest {
        request_union: Some(pb::watch_request::RequestUnion::CreateRequest(pb::WatchCreateRequest {
            key: "z".into(),
            ..Default::default()
        })),
    };
    open_stream(&alice, "", "/etcdserverpb.Watch/Watch", &watch).await;
    let nested = txn_with_false_compare(
        vec![Op::RequestPut(put("a-not", "planted"))],
        vec![Op::RequestDeleteRange(delete("a", "a0"))],
    );
    let ran = vec![Op::RequestPut(put("a1", "planted")), Op::RequestTxn(nested.into())];
    send(
        &alice,
        "",
        TXN,
        &txn_with_false_compare(vec![Op::RequestPut(put("a-not", ""))], ran),
    )
    .await
    .unwrap();
    send(&alice, "", DELETE, &delete("a-missing", "")).await.unwrap();
    for token in ["", &root] {
        open_stream(&alice, token, "/etcdserverpb.Maintenance/Snapshot", &pb::SnapshotRequest {}).await;
    }
    let add = pb::MemberAddRequest {
        peer_ur_ls: vec![format!("http://127.0.0.1:{}", free_port())],
        is_learner: true,
    };
    send(&alice, &root, MEMBER_ADD, &add).await.unwrap();
    drop(alice);
    member.terminate();

    let text = std::fs::read_to_string(&path).unwrap();
    assert!(!text.contains("planted") && !text.contains(&root) && !text.contains("$2"), "{text}");
    let mut lines = read_records(&path);
    assert!(
        lines
            .iter()
            .zip(2..)
            .all(|(line, seq)| line["seq"] == seq && line["certificate"] == "alice"),
        "{text}"
    );
    assert!(lines.iter().all(|line| line["address"].as_str().unwrap().starts_with("127.0.0.1:")));
    // Starting the member wrote `k`.
    lines.retain(|line| line["key"] != "k");
    let expected = [
        "Put  foo ok",
        "UserAdd   ok",
        "UserGrantRole   ok",
        "UserAdd   ok",
        "RoleAdd   ok",
        "UserGrantRole   ok",
        "RoleGrantPermission  a ok",
        "AuthEnable   ok",
        "Authenticate root  denied",
        "Authenticate root  ok",
        "UserAdd root  ok",
        "UserChangePassword root  ok",
        "Put  a denied",
        "Put alice a\n\"\u{fffd} ok",
        "Put alice z denied",
        "Range alice z denied",
        "Watch alice z denied",
        "Txn alice a1 ok",
        "DeleteRange alice a-missing ok",
        "Snapshot alice  denied",
        "Snapshot root  ok",
        "MemberAdd root  ok",
    ];
    assert_eq!(summary(&lines, &["op", "user", "key", "result"]), expected);
    let (put, txn) = (&lines[13], &lines[17]);
    assert_eq!(
        [&lines[11]["target_user"], &put["key_base64"], &txn["branch"]],
        ["bob", "YQoi/w==", "failure"]
    );
    assert_eq!(
        [&txn["revision"], &lines[18]["revision"]],
        [put["revision"].as_u64().unwrap() + 1, 0]
    );
    let ops = json!([{"op": "Put", "key": "a1", "range_end": ""}, {"op": "DeleteRange", "key": "a", "range_end": "a0", "deleted": 1}]);
    assert_eq!(txn["ops"], ops);
}

#[tokio::test]
#[ignore = "long"]
async fn levels_and_filters_never_hide_administration() {
    let ca = tls::test_ca();
    let admin = ["Put /quorate/quotas", "Compact "];
    for (flags, others) in [
        (&["--audit-level=admin"][..], &[][..]),
        (&["--audit-level=all", "--audit-exclude-identities=other, alice"], &[]),
        (
            &["--audit-prefixes=/a/", "--audit-exclude-prefixes=/a/x/,"],
            &["Put /a/1", "DeleteRange /"],
        ),
        (
            &["--audit-level=all", "--audit-prefixes=/a/1"],
            &["Put /a/1", "Range /a/1", "DeleteRange /"],
        ),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.log");
        let member = tls::start(&with_audit_log(tls::mtls_spec(dir.path(), &ca), &path, flags), &ca).await;
        let alice = tls::grpc(&member.endpoint, ca.client(Some("alice"))).await.unwrap();
        for key in ["/a/1", "/a/x/1", "/b"] {
            send(&alice, "", PUT, &put(key, "")).await.unwrap();
        }
        send(&alice, "", RANGE, &range("/a/1")).await.unwrap();
        send(&alice, "", DELETE, &delete("/", "0")).await.unwrap();
        send(&alice, "", PUT, &put("/quorate/quotas", "")).await.unwrap();
        let compact = pb::CompactionRequest {
            revision: 2,
            physical: false,
        };
        send(&alice, "", "/etcdserverpb.KV/Compact", &compact).await.unwrap();
        drop(alice);
        member.terminate();
        assert_eq!(
            summary(&read_records(&path), &["op", "key"]),
            [others, &admin].concat(),
            "{flags:?}"
        );
    }
}

/// `QUORATE_AUDIT_WRITES` raises the number of writes.
#[tokio::test]
#[ignore = "long"]
async fn each_revision_is_in_exactly_one_members_log() {
    let writes: u64 = std::env::var("QUORATE_AUDIT_WRITES").map_or(1500, |count| count.parse().unwrap());
    let dir = tempfile::tempdir().unwrap();
    let paths: Vec<PathBuf> = (0..3).map(|index| dir.path().join(format!("audit-{index}.log"))).collect();
    let mut cluster = Cluster::start(dir.path(), None);
    for (index, path) in paths.iter().enumerate() {
        cluster.kill(index);
        let variables = [
            ("ETCD_AUDIT_LOG", path.to_str().unwrap()),
            ("ETCD_AUDIT_LOG_ROTATION_CONFIG_JSON", r#"{"maxsize":9999}"#),
        ];
        cluster.specs[index]
            .environment
            .extend(variables.map(|(name, value)| (name.to_owned(), value.to_owned())));
        cluster.restart(index);
    }
    let mut clients = Vec::new();
    for index in 0..3 {
        cluster.put(index, "ready", "").await;
        clients.push(cluster.client(index).await.unwrap());
    }
    let (sent, transfers) = (Cell::new(0), Cell::new(0));
    let write = async |worker: usize| {
        let client = &clients[worker % 3];
        while sent.get() < writes || transfers.get() < 3 {
            let n = sent.replace(sent.get() + 1);
            let mut request = put(format!("k{}", n % 100), "");
            if n % 25 == 0 {
                let lease =
                    call::<pb::LeaseGrantResponse>(client, GRANT, &pb::LeaseGrantRequest { id: 0, ttl: 1 }).await;
                (request.key, request.lease) = (format!("leased{n}").into(), lease.map_or(0, |lease| lease.id));
            }
            let timeout = Duration::from_millis(if n % 2 == 0 { n % 5 } else { 60_000 });
            let _ = tokio::time::timeout(timeout, send(client, "", PUT, &request)).await;
        }
    };
    let transfer = async {
        loop {
            let leader = cluster.leader().await;
            let target_id = cluster.status((leader + 1) % 3).await.header.unwrap().member_id;
            let moved = send(&clients[leader], "", MOVE_LEADER, &pb::MoveLeaderRequest { target_id }).await;
            transfers.set(transfers.get() + u32::from(moved.is_ok()));
            // Each transfer extends the leases, so some intervals have to outlast them.
            tokio::time::sleep(Duration::from_millis(if transfers.get() % 4 == 3 { 4000 } else { 100 })).await;
        }
    };
    tokio::select! {
        _ = join_all((0..12).map(write)) => {}
        never = transfer => never,
    }
    let expired = async || {
        let leases: pb::LeaseLeasesResponse =
            cluster.call(0, "/etcdserverpb.Lease/LeaseLeases", &pb::LeaseLeasesRequest {}).await;
        ensure(leases.leases.is_empty(), "leases are left")
    };
    until(expired, String::new).await;
    cluster.put(0, "last", "").await;
    let newest = cluster.status(0).await.header.unwrap().revision;
    let complete = async || {
        let lines: Vec<Value> = paths.iter().flat_map(|path| read_records(path)).collect();
        let mut revisions: Vec<i64> = lines
            .iter()
            .filter_map(|line| line["revision"].as_i64().filter(|n| *n > 0))
            .collect();
        revisions.sort_unstable();
        let count = revisions.len();
        revisions
            .into_iter()
            .eq(2..=newest)
            .then_some(lines)
            .ok_or(format!("{count} records for revisions 2 to {newest}"))
    };
    let lines = until(complete, String::new).await;
    let count = |wanted: fn(&Value) -> bool| lines.iter().filter(|line| line["revision"] != 0 && wanted(line)).count();
    let expiries =
        count(|line| line["op"] == "LeaseExpire" && line["ops"][0]["key"].as_str().unwrap().starts_with("leased"));
    let cancelled = count(|line| line["request_id"].is_string());
    println!(
        "{} revisions: {cancelled} of cancelled calls, {expiries} expiries; {} transfers",
        newest - 1,
        transfers.get()
    );
    assert!(expiries > 0);
}

/// Sends `count` puts, which must succeed. Their keys are long, so that each record takes about 4 kB.
async fn put_many(member: &Member, count: u64) {
    let client = connect(&member.endpoint).await.unwrap();
    let worker = async |_| {
        for _ in 0..count / 50 {
            send(&client, "", PUT, &put("k".repeat(4000), "")).await.unwrap();
        }
    };
    join_all((0..50).map(worker)).await;
}

/// Waits until no record is queued, and returns the counters of written and dropped records.
async fn wait_for_counters(member: &Member) -> [u64; 2] {
    let count = |name: &str| metric(&member.endpoint, &format!("quorate_audit_{name}")).unwrap();
    until(
        async || ensure(count("queued_records") == 0, "records are queued"),
        || member.log_text(),
    )
    .await;
    // Leaves out the `Start` record.
    [count("written_records_total") - 1, count("dropped_records_total")]
}

/// Returns the number of put records, and the number of drops that the file reports.
fn count_records(lines: &[Value]) -> [u64; 2] {
    let puts = lines.iter().filter(|line| line["op"] == "Put").count() as u64;
    [puts, lines.iter().filter_map(|line| line["dropped"].as_u64()).sum()]
}

#[tokio::test]
async fn an_unread_pipe_fails_no_write_and_counts_every_drop() {
    const WRITES: u64 = 5000;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("pipe");
    assert!(std::process::Command::new("mkfifo").arg(&path).status().unwrap().success());
    let member = with_audit_log(MemberSpec::new(dir.path()), &path, &[]).start();
    put_many(&member, WRITES).await;
    let pipe = std::io::BufReader::new(std::fs::File::open(&path).unwrap());
    let reader = std::thread::spawn(|| {
        pipe.lines()
            .map(|line| serde_json::from_str(&line.unwrap()).unwrap())
            .collect::<Vec<_>>()
    });
    let [written, dropped] = wait_for_counters(&member).await;
    member.terminate();
    assert!(dropped > 0 && written + dropped == WRITES);
    let lines = reader.join().unwrap();
    assert_eq!(count_records(&lines), [written, dropped]);
    assert_eq!(
        [&lines[0]["op"], &lines[0]["level"], &lines[lines.len() - 1]["op"]],
        ["Start", "writes", "Stop"]
    );
}

#[tokio::test]
async fn a_removed_file_is_created_again() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("audit.log");
    let member = with_audit_log(MemberSpec::new(dir.path()), &path, &[]).start();
    for total in [100, 200] {
        put_many(&member, 100).await;
        assert_eq!(
            (wait_for_counters(&member).await, count_records(&read_records(&path))),
            ([total, 0], [100, 0])
        );
        std::fs::remove_file(&path).unwrap();
    }
}

#[tokio::test]
#[ignore = "needs permission to mount"]
async fn needs_mount_a_full_audit_disk_fails_no_write_and_tears_no_line() {
    let dir = tempfile::tempdir().unwrap();
    let mount = crate::disk::Mount::new(dir.path().join("disk"), "2m");
    let (path, ballast) = (mount.0.join("audit.log"), mount.0.join("ballast"));
    std::fs::write(&ballast, vec![1; 1 << 20]).unwrap();
    let member = with_audit_log(MemberSpec::new(dir.path()), &path, &[]).start();
    put_many(&member, 1000).await;
    let [written, dropped] = wait_for_counters(&member).await;
    assert!(dropped > 0 && written + dropped == 1000);
    std::fs::remove_file(ballast).unwrap();
    put_many(&member, 100).await;
    member.terminate();
    assert_eq!(count_records(&read_records(&path)), [written + 100, dropped]);
}

/// As with a container's `subPath`. If the copy has no room, the file keeps its lines.
#[test]
#[ignore = "needs permission to mount"]
fn needs_mount_a_file_that_is_mounted_alone_is_copied_and_truncated() {
    let dir = tempfile::tempdir().unwrap();
    let disk = crate::disk::Mount::new(dir.path().join("disk"), "64k");
    let (source, path) = (dir.path().join("source"), disk.0.join("audit.log"));
    std::fs::write(&path, "").unwrap();
    std::fs::write(&source, "").unwrap();
    let bound = std::process::Command::new("mount").arg("--bind").args([&source, &path]).status();
    assert!(bound.unwrap().success());
    let _mount = crate::disk::Mount(path.clone());
    let others = || {
        let paths = std::fs::read_dir(&disk.0).unwrap().map(|entry| entry.unwrap().path());
        Vec::from_iter(paths.filter(|other| *other != path).map(|other| std::fs::read(other).unwrap()))
    };

    let too_large = vec![b'x'; 100 << 10];
    std::fs::write(&path, &too_large).unwrap();
    Rotation::default().rotate(&path).unwrap_err();
    assert_eq!((std::fs::read(&source).unwrap(), others()), (too_large, vec![]));

    std::fs::write(&path, "full").unwrap();
    Rotation::default().rotate(&path).unwrap();
    assert_eq!((std::fs::read(&source).unwrap(), others()), (vec![], vec![b"full".to_vec()]));
}
