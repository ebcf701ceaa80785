//! After a failed write or sync, a file's content is unknown, so the member must exit.

use std::fs;
use std::io::Write;
use std::net::TcpStream;

use api::pb::{etcdserverpb as pb, membershippb, raftpb, walpb};
use prost::Message;
use serde_json::json;
use wal::{Wal, WalBatch};

use super::strace::inject_error;
use super::{DATABASE, FIRST_SEGMENT, post, put, put_large, tempdir, wait_for_commit, with_lagging_member};
use crate::disk::with_failpoints;
use crate::repair::damage_wal;
use testkit::cluster::Cluster;
use testkit::member::{Member, MemberSpec};
use testkit::requests::gofail;
use testkit::wait::{WAIT_TIMEOUT, wait_for_log};

/// Chooses the calls that fail after [`begin_failing`].
fn prepare_failure(spec: &mut MemberSpec, calls: &str) {
    let path = spec.data.join("failing");
    inject_error(spec, calls, &path);
}

/// strace selects calls by the current path of their descriptor, so a rename starts the errors.
fn begin_failing(spec: &MemberSpec, file: &str) {
    let (path, failing) = (spec.data.join(file), spec.data.join("failing"));
    fs::rename(&path, &failing).unwrap();
    std::os::unix::fs::symlink(failing, path).unwrap();
}

/// Returns the fatal line.
fn assert_exits(mut member: Member, message: &str) -> String {
    let (status, log) = (member.wait_for_exit(WAIT_TIMEOUT), member.log_text());
    assert_eq!(status.code(), Some(1), "{log}");
    let fatal = log.lines().find(|line| line.contains(r#""level":"fatal""#));
    assert!(fatal.is_some_and(|line| line.contains(message)), "{log}");
    fatal.unwrap().to_owned()
}

#[test]
#[ignore = "needs strace"]
fn needs_strace_a_wal_error_is_fatal_and_acknowledges_nothing() {
    for (call, message) in [
        ("pwrite64", "failed to save raft entries"),
        ("fdatasync", "failed to sync the write-ahead log"),
    ] {
        let dir = tempdir();
        let mut spec = MemberSpec::new(dir.path());
        prepare_failure(&mut spec, call);
        let member = spec.start();
        begin_failing(&spec, FIRST_SEGMENT);
        assert!(!put(&member, 9), "{call}");
        assert_exits(member, message);
    }
}

#[test]
#[ignore = "needs strace"]
fn needs_strace_a_failed_commit_or_disk_snapshot_is_fatal() {
    for (call, file, message) in [
        ("pwrite64", DATABASE, "failed to commit the database"),
        ("fdatasync", DATABASE, "failed to commit the database"),
        ("fsync", "member/snap", "failed to save a snapshot"),
    ] {
        let dir = tempdir();
        let mut spec = MemberSpec::new(dir.path()).with(&["--snapshot-count=10"]);
        prepare_failure(&mut spec, call);
        let member = spec.start();
        begin_failing(&spec, file);
        for _ in 0..12 {
            put(&member, 9);
        }
        // A later commit would be fatal too, but with another error.
        let fatal = assert_exits(member, message);
        assert!(fatal.to_lowercase().contains("input/output error"), "{fatal}");
    }
}

#[tokio::test]
#[ignore = "needs strace"]
async fn needs_strace_a_failed_defragmentation_is_fatal() {
    for is_automatic in [false, true] {
        let dir = tempdir();
        let mut spec = MemberSpec::new(dir.path()).with(&[&format!("--auto-defrag={is_automatic}")]);
        prepare_failure(&mut spec, "ftruncate");
        let member = spec.start();
        for _ in 0..40 {
            put_large(&member, 300_000, 0).await.unwrap();
        }
        // Otherwise, that commit could fail to extend the file.
        wait_for_commit(&spec, &member).await;
        begin_failing(&spec, DATABASE);
        post(&member, "kv/compaction", &json!({"revision": 41, "physical": true}));
        if !is_automatic {
            post(&member, "maintenance/defragment", &json!({}));
        }
        assert_exits(member, "failed to defragment the database");
    }
}

#[tokio::test]
#[ignore = "needs strace"]
async fn needs_strace_a_failed_directory_sync_for_a_received_image_is_fatal() {
    let dir = tempdir();
    let mut cluster = with_lagging_member(dir.path()).await;
    // Startup syncs the same directory, so the image must arrive later.
    for index in [0, 1] {
        cluster.kill(index);
    }
    prepare_failure(&mut cluster.specs[2], "fsync");
    let member = cluster.specs[2].spawn();
    wait_for_log(&member, "serving peer traffic", 2).await;
    begin_failing(&cluster.specs[2], "member/snap");
    for index in [0, 1] {
        cluster.restart(index);
    }
    assert_exits(member, "failed to save a received snapshot");
}

#[tokio::test]
async fn a_failure_to_record_a_received_snapshot_is_fatal() {
    let dir = tempdir();
    let cluster = with_lagging_member(dir.path()).await;
    // Directories take the names that the `.snap` file can have, also after further elections.
    let status = cluster.status(0).await;
    for term in status.raft_term..status.raft_term + 10 {
        for index in status.raft_index - 1..status.raft_index + 10 {
            fs::create_dir(cluster.specs[2].data.join("member/snap").join(wal::snap::file_name(term, index))).unwrap();
        }
    }
    assert_exits(cluster.specs[2].spawn(), "failed to save a received snapshot");
}

#[tokio::test]
#[ignore = "needs strace"]
async fn needs_strace_a_failure_to_install_a_received_snapshot_is_fatal() {
    let dir = tempdir();
    let mut cluster = with_lagging_member(dir.path()).await;
    let checksums = cluster.specs[2].data.join("member/checksums");
    inject_error(&mut cluster.specs[2], "/^unlink", &checksums);
    assert_exits(cluster.specs[2].spawn(), "failed to apply a received snapshot");
}

#[test]
fn a_failure_to_record_a_disk_snapshot_is_fatal() {
    let dir = tempdir();
    let (spec, failpoints) = with_failpoints(dir.path());
    let member = spec.with(&["--snapshot-count=20"]).start();
    let precedes_snapshot = || post(&member, "maintenance/status", &json!({})).contains(r#""raftIndex":"20""#);
    assert!((0..20).any(|_| put(&member, 9) && precedes_snapshot()));
    // The first sync is that of the put.
    gofail(&failpoints, "PUT", "/walBeforeSync", r#"1*off->return("injected")"#);
    put(&member, 9);
    assert_exits(member, "failed to save a snapshot record");
}

#[test]
#[ignore = "needs strace"]
fn needs_strace_a_failure_to_leave_a_corrupt_segment_is_fatal() {
    let dir = tempdir();
    let mut spec = MemberSpec::new(dir.path()).with(&["--scrub-interval=1s"]);
    prepare_failure(&mut spec, "ftruncate");
    let member = spec.start();
    // With a record after it, the corrupt one cannot pass for a torn write.
    assert!((0..2).all(|_| put(&member, 9)));
    begin_failing(&spec, FIRST_SEGMENT);
    damage_wal(&spec, "xxxxxxxxx");
    assert_exits(member, "failed to start a WAL segment");
}

#[tokio::test]
async fn an_entry_that_cannot_be_applied_is_fatal() {
    let dir = tempdir();
    let spec = MemberSpec::new(dir.path());
    spec.start().terminate();
    let request = pb::InternalRaftRequest {
        cluster_member_attr_set: Some(membershippb::ClusterMemberAttrSetRequest {
            member_id: 1,
            member_attributes: Some(membershippb::Attributes::default()),
        }),
        ..pb::InternalRaftRequest::default()
    };
    let disk: world::DynDisk = std::sync::Arc::new(world::OsDisk::default());
    let mut wal = Wal::open(
        &disk,
        &spec.data.join("member/wal"),
        &walpb::Snapshot::default(),
        wal::Options::default(),
    )
    .unwrap()
    .wal;
    let entry = raftpb::Entry {
        r#type: None,
        term: wal.hard_state().term,
        index: Some(wal.last_index() + 1),
        data: Some(request.encode_to_vec().into()),
    };
    // It stays uncommitted, so that the running member applies it, and not the startup.
    wal.append(&WalBatch {
        entries: &[entry],
        hard_state: None,
    })
    .unwrap();
    wal.close().unwrap();
    let member = spec.spawn();
    wait_for_log(&member, "was never a member", 1).await;
    assert!(!member.log_text().contains("until this member is repaired"));
    assert_exits(member, "failed to apply");
}

#[tokio::test]
async fn a_leader_that_contradicts_a_committed_entry_is_fatal() {
    let dir = tempdir();
    let mut cluster = Cluster::start(dir.path(), None);
    cluster.put(2, "key", "value").await;
    let (from, to) = (cluster.status(0).await.header.unwrap(), cluster.status(2).await.header.unwrap());
    let entry = raftpb::Entry {
        term: Some(100),
        index: Some(2),
        ..raftpb::Entry::default()
    };
    let append = raftpb::Message {
        r#type: Some(raftpb::MessageType::MsgApp as i32),
        from: Some(from.member_id),
        to: Some(to.member_id),
        term: Some(100),
        log_term: Some(1),
        index: Some(1),
        entries: vec![entry],
        ..raftpb::Message::default()
    };
    let head = format!(
        "POST /raft HTTP/1.1\r\nHost: localhost\r\nX-Etcd-Cluster-ID: {:x}\r\nX-Server-Version: {}\r\n\
         X-Min-Cluster-Version: 3.0.0\r\nContent-Length: {}\r\n\r\n",
        to.cluster_id,
        api::SERVER_VERSION,
        append.encoded_len()
    );
    let mut peer = TcpStream::connect(("127.0.0.1", cluster.specs[2].peer_port)).unwrap();
    peer.write_all(&[head.into_bytes(), append.encode_to_vec()].concat()).unwrap();
    assert_exits(cluster.members[2].take().unwrap(), "conflict with committed entry");
}
