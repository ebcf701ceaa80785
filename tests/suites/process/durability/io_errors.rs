//! After a failed write or sync, a file's content is unknown, so the member must exit.

use std::fs;

use serde_json::json;

use super::strace::inject_error;
use super::{DATABASE, FIRST_SEGMENT, post, put, put_large, tempdir, wait_for_commit, with_lagging_member};
use testkit::member::{Member, MemberSpec};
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

fn assert_exits(mut member: Member, message: &str) {
    let (status, log) = (member.wait_for_exit(WAIT_TIMEOUT), member.log_text());
    assert_eq!(status.code(), Some(1), "{log}");
    let fatal = log.lines().find(|line| line.contains(r#""level":"fatal""#));
    assert!(fatal.is_some_and(|line| line.contains(message)), "{log}");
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
        assert_exits(member, message);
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
