//! A member of a running cluster that restarts with its original flags, and an empty or damaged data directory.

use std::fs;

use api::pb::etcdserverpb as pb;
use api::pb::quorate::{ReportRequest, ReportResponse};

use testkit::cluster::{Cluster, MEMBER_ADD, MEMBER_REMOVE};
use testkit::wait::{WAIT_TIMEOUT, until, wait_for_log};

/// Returns the last two lines of the log.
fn refused_start(cluster: &Cluster, index: usize) -> String {
    assert!(!cluster.specs[index].spawn().wait_for_exit(WAIT_TIMEOUT).success());
    let log = cluster.log(index);
    let lines: Vec<&str> = log.lines().filter(|line| line.starts_with('{')).collect();
    lines[lines.len() - 2..].join("\n")
}

#[tokio::test]
async fn an_emptied_member_stays_out_until_it_is_added_again() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(dir.path(), None);
    cluster.put(2, "key", "value").await;
    let id = cluster.status(2).await.header.unwrap().member_id;
    cluster.kill(2);
    fs::remove_dir_all(&cluster.specs[2].data).unwrap();
    let _: pb::MemberRemoveResponse = cluster.call(0, MEMBER_REMOVE, &pb::MemberRemoveRequest { id }).await;
    // After this, both members have applied the removal.
    cluster.put(1, "removed", "").await;
    cluster.specs[2].bootstrap_as_etcd();
    let refusal = refused_start(&cluster, 2);
    assert!(refusal.contains("has been permanently removed"), "{refusal}");
    assert!(!cluster.specs[2].data.join("member/wal").exists());

    let add = pb::MemberAddRequest {
        peer_ur_ls: vec![format!("http://127.0.0.1:{}", cluster.specs[2].peer_port)],
        is_learner: false,
    };
    let added: pb::MemberAddResponse = cluster.call(0, MEMBER_ADD, &add).await;
    cluster.put(1, "added", "").await;
    cluster.restart(2);
    assert_eq!(cluster.get(2, "key", false).await.as_deref(), Some("value"));
    assert_eq!(cluster.status(2).await.header.unwrap().member_id, added.member.unwrap().id);
}

/// A member that has kept only its separate WAL still has its old ID.
#[tokio::test]
async fn a_removed_member_advises_to_move_a_separate_wal_aside_too() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(dir.path(), None);
    cluster.put(2, "key", "value").await;
    let id = cluster.status(2).await.header.unwrap().member_id;
    cluster.kill(2);
    let _: pb::MemberRemoveResponse = cluster.call(0, MEMBER_REMOVE, &pb::MemberRemoveRequest { id }).await;
    // After this, both members have applied the removal.
    cluster.put(1, "removed", "").await;
    cluster.specs[2].spawn().wait_for_exit(WAIT_TIMEOUT);
    let log = cluster.log(2);
    assert!(log.contains("and the files in any --wal-dir aside"), "{log}");
}

#[tokio::test]
async fn an_emptied_member_that_starts_first_does_not_vote() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(dir.path(), None);
    cluster.put(2, "key", "old").await;
    assert_eq!(cluster.get(1, "key", false).await.as_deref(), Some("old"));
    cluster.members[1].take().unwrap().terminate();
    cluster.put(0, "key", "acknowledged").await;
    [0, 2].into_iter().for_each(|index| cluster.kill(index));
    fs::remove_dir_all(&cluster.specs[2].data).unwrap();
    cluster.specs[2].bootstrap_as_etcd();
    let mut emptied = cluster.specs[2].spawn();
    wait_for_log(&emptied, "created a new WAL", 2).await;
    cluster.restart(1);
    assert!(!emptied.wait_for_exit(WAIT_TIMEOUT).success());
    assert!(cluster.log(2).contains("has already been bootstrapped"), "{}", cluster.log(2));
    cluster.restart(0);
    assert_eq!(cluster.get(1, "key", false).await.as_deref(), Some("acknowledged"));
}

#[tokio::test]
async fn a_damaged_member_names_the_next_step() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(dir.path(), None);
    for key in ["first key", "second key"] {
        cluster.put(2, key, "value").await;
    }
    assert!(cluster.members[2].take().unwrap().terminate().code().is_none_or(|code| code == 0));
    let member = cluster.specs[2].data.join("member");
    let assert_advises = |error: &str| {
        let refusal = refused_start(&cluster, 2);
        for text in [error, "etcdctl member replace", "etcdutl recover"] {
            assert!(refusal.contains(text), "{text}: {refusal}");
        }
    };

    let segment = member.join("wal/0000000000000000-0000000000000000.wal");
    let mut bytes = fs::read(&segment).unwrap();
    let at = bytes.windows(9).position(|window| window == b"first key").unwrap();
    bytes[at] ^= 1;
    fs::write(&segment, bytes).unwrap();
    assert_advises("crc mismatch");

    fs::remove_dir_all(member.join("wal")).unwrap();
    assert_advises("there is no WAL");

    let database = fs::File::options().write(true).open(member.join("snap/db")).unwrap();
    database.set_len(3000).unwrap();
    assert_advises("file size too small");
}

/// The doctor reads it from their reports.
#[tokio::test]
async fn a_damaged_member_tells_the_others_its_next_step() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(dir.path(), None);
    cluster.put(2, "key", "value").await;
    cluster.members[2].take().unwrap().terminate();
    fs::remove_dir_all(cluster.specs[2].data.join("member/wal")).unwrap();
    // Each start sends it once, with a short timeout.
    let reported = async || {
        let refusal = refused_start(&cluster, 2);
        let report: ReportResponse = cluster.call(0, "/quorate.v1.Diagnostics/Report", &ReportRequest::default()).await;
        let event = report.events.into_iter().find(|event| event.kind == "peer-failed");
        event.map(|event| (refusal, event.detail)).ok_or("no failed start is reported")
    };
    let (refusal, detail) = until(reported, || cluster.log(2)).await;
    let (_, step) = detail.split_once(" Next step: ").expect(&detail);
    assert!(refusal.contains(&format!(" Next step: {step}\"")), "{step}\n{refusal}");
}
