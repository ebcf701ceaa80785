//! How a quarantine ends without a repair, and what a quarantined member does for its cluster until then.

use std::fs;
use std::process::Command;

use api::pb::etcdserverpb as pb;
use testkit::cluster::Cluster;
use testkit::ports::free_port;
use testkit::requests::http;
use testkit::wait::{ensure, until};

use crate::auto_join::wait_for_line;
use crate::repair::{commit_once, damage, lone_member, read_setting, stop, wait_for_metric, write_setting};

const ENDED: &str = "ended this member's quarantine";

fn last_command(text: &str) -> &str {
    text.rsplit('`').nth(1).unwrap_or_else(|| panic!("no command in {text}"))
}

async fn compact_as_advised(cluster: &Cluster, refusal: &str) {
    let revision = last_command(refusal)
        .strip_prefix("etcdctl compaction --physical ")
        .unwrap()
        .parse()
        .unwrap();
    let compaction = pb::CompactionRequest { revision, physical: true };
    let _: pb::CompactionResponse = cluster.call(0, "/etcdserverpb.KV/Compact", &compaction).await;
}

async fn add_voter(cluster: &Cluster, index: usize) -> Result<pb::MemberAddResponse, String> {
    let request = pb::MemberAddRequest {
        peer_ur_ls: vec![format!("http://127.0.0.1:{}", free_port())],
        is_learner: false,
    };
    cluster.try_call(index, "/etcdserverpb.Cluster/MemberAdd", &request).await
}

async fn commit(cluster: &Cluster) {
    let defragment = pb::DefragmentRequest::default();
    let _: pb::DefragmentResponse = cluster.call(0, "/etcdserverpb.Maintenance/Defragment", &defragment).await;
}

#[tokio::test]
async fn a_lone_member_adds_no_member_until_its_corrupt_history_is_compacted() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = lone_member(dir.path());
    write_setting(&cluster).await;
    cluster.put(0, "setting", "overwritten").await;
    commit(&cluster).await;
    damage(&cluster.specs[0]).await;
    let refusal = add_voter(&cluster, 0).await.unwrap_err();
    cluster.put(0, "other", "later").await;
    compact_as_advised(&cluster, &refusal).await;
    wait_for_line(&cluster, 0, ENDED).await;
    wait_for_metric(&cluster, 0, "quorate_quarantined{evidence=\"database\"} 0").await;
    assert!(!cluster.specs[0].data.join("member/quarantine").exists());
    add_voter(&cluster, 0).await.unwrap();
}

#[tokio::test]
async fn a_corrupt_key_in_a_superseded_revision_stops_neither_startup_nor_compaction() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = lone_member(dir.path());
    cluster.put(0, "replicas=3", &" ".repeat(9000)).await;
    commit(&cluster).await;
    damage(&cluster.specs[0]).await;
    cluster.put(0, "replicas=3", "overwritten").await;
    for _ in 0..2 {
        stop(&mut cluster, 0);
        cluster.restart(0);
        assert_eq!(cluster.get(0, "replicas=3", false).await.as_deref(), Some("overwritten"));
        assert_eq!(cluster.get(0, "replicas=7", false).await, None);
    }
    compact_as_advised(&cluster, &add_voter(&cluster, 0).await.unwrap_err()).await;
    wait_for_line(&cluster, 0, ENDED).await;
}

#[tokio::test]
async fn a_lone_member_that_refuses_every_key_is_unready_until_its_data_is_accepted() {
    let dir = tempfile::Builder::new().prefix("with space").tempdir().unwrap();
    let mut cluster = lone_member(dir.path());
    write_setting(&cluster).await;
    damage(&cluster.specs[0]).await;
    assert!(read_setting(&cluster, 0).await.is_err());
    wait_for_line(&cluster, 0, "this member cannot repair itself").await;
    stop(&mut cluster, 0);
    fs::remove_file(cluster.specs[0].data.join("member/checksums")).unwrap();
    cluster.restart(0);
    wait_for_metric(&cluster, 0, "quorate_state{state=\"distrusted\"} 1").await;
    let address = format!("127.0.0.1:{}", cluster.specs[0].client_port);
    let passes = |path| {
        http(&address, &format!("GET {path} HTTP/1.1"))
            .unwrap_or_default()
            .contains("200 OK")
    };
    assert_eq!(["/readyz", "/health", "/livez"].map(passes), [false, false, true]);
    stop(&mut cluster, 0);
    let log = cluster.log(0);
    let accept = log.split('`').find(|command| command.starts_with("rm ")).unwrap();
    let accepted = Command::new("sh").args(["-c", accept]).status();
    assert!(accepted.unwrap().success());
    cluster.restart(0);
    until(async || ensure(passes("/readyz"), "unready"), || cluster.log(0)).await;
    assert_eq!(read_setting(&cluster, 0).await, Ok(false));
}

#[tokio::test]
#[ignore = "long"]
async fn a_quarantined_leader_restores_its_quorum_from_its_wal() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster =
        Cluster::start_with(dir.path(), None, &[("snapshot-count", "10"), ("snapshot-catchup-entries", "2")]);
    write_setting(&cluster).await;
    stop(&mut cluster, 2);
    for number in 0..50 {
        cluster.put(0, "missed", &number.to_string()).await;
    }
    (0..2).for_each(|index| stop(&mut cluster, index));
    damage(&cluster.specs[0]).await;
    cluster.restart(0);
    cluster.restart(2);
    cluster.put(2, "later", "written").await;
    assert_eq!(cluster.get(2, "missed", false).await.as_deref(), Some("49"));
    assert!(cluster.log(0).contains("gets its entries from the WAL"));
}

#[tokio::test]
#[ignore = "long"]
async fn a_follower_catches_up_although_the_leaders_snapshot_would_be_corrupt() {
    let dir = tempfile::tempdir().unwrap();
    // Without the scrubber, only the snapshot reads the corrupt value.
    let flags = [("snapshot-count", "5"), ("snapshot-catchup-entries", "2"), ("scrub-interval", "0")];
    let mut cluster = Cluster::start_with(dir.path(), None, &flags);
    write_setting(&cluster).await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    cluster.kill(follower);
    for number in 0..20 {
        cluster.put(leader, "missed", &number.to_string()).await;
    }
    commit_once(&cluster, leader).await;
    damage(&cluster.specs[leader]).await;
    cluster.restart(follower);
    assert_eq!(cluster.get(follower, "missed", false).await.as_deref(), Some("19"));
    assert_eq!(read_setting(&cluster, follower).await, Ok(true));
}

/// Only the leader sends snapshots.
#[tokio::test]
#[ignore = "long"]
async fn a_quarantined_follower_adds_a_member() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start_with(dir.path(), None, &[("feature-gates", "SelfRepair=false")]);
    write_setting(&cluster).await;
    let follower = (cluster.leader().await + 1) % 3;
    damage(&cluster.specs[follower]).await;
    assert!(read_setting(&cluster, follower).await.is_err());
    wait_for_metric(&cluster, follower, "quorate_quarantined{evidence=\"database\"} 1").await;
    // A member refuses until it has been connected to its peers for five seconds.
    let add = async || {
        let result = add_voter(&cluster, follower).await;
        result.inspect_err(|refusal| assert!(!refusal.contains("cannot send a snapshot"), "{refusal}"))
    };
    assert_eq!(until(add, || cluster.log(follower)).await.members.len(), 4);
}
