//! The only member gets its last writes back from the WAL, on top of its previous commit or of a snapshot.

use std::fs;
use std::path::Path;

use api::pb::etcdserverpb as pb;
use prost::Message;
use testkit::cluster::Cluster;
use testkit::member::MemberSpec;

use crate::auto_join::wait_for_line;
use crate::repair::{commit_once, damage, read_setting, setting, stop, wait_for_metric};

/// Returns a stopped member, which has acknowledged the keys `earlier`, `setting` and `later`.
async fn with_corrupt_last_commit(dir: &Path, has_crashed: bool) -> Cluster {
    // A periodic commit would put the value into both commits of the file.
    let spec = MemberSpec::new(dir).with(&["--backend-batch-interval=1h"]);
    let mut cluster = Cluster {
        members: vec![Some(spec.start())],
        specs: vec![spec],
        tls: None,
    };
    cluster.put(0, "earlier", "kept").await;
    commit_once(&cluster, 0).await;
    cluster.put(0, "setting", &setting()).await;
    if has_crashed {
        commit_once(&cluster, 0).await;
        cluster.put(0, "later", "kept").await;
        cluster.kill(0);
    } else {
        cluster.put(0, "later", "kept").await;
        stop(&mut cluster, 0);
    }
    damage(&cluster.specs[0]).await;
    cluster
}

#[tokio::test]
async fn the_only_member_salvages_a_corrupt_value_of_its_last_commit_at_startup() {
    for has_crashed in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let mut cluster = with_corrupt_last_commit(dir.path(), has_crashed).await;
        let member = cluster.specs[0].data.join("member");
        let original = fs::read(member.join("snap/db")).unwrap();
        cluster.restart(0);
        for key in ["earlier", "later"] {
            assert_eq!(cluster.get(0, key, false).await.as_deref(), Some("kept"));
        }
        assert_eq!(read_setting(&cluster, 0).await, Ok(true), "{}", cluster.log(0));
        wait_for_line(&cluster, 0, "rebuilt this member's database from its WAL").await;
        wait_for_metric(&cluster, 0, "quorate_quarantined{evidence=\"database\"} 0").await;
        assert!(!member.join("quarantine").exists());
        assert!(fs::read(member.join("snap/db.broken")).unwrap() == original);
    }
}

#[tokio::test]
async fn without_self_repair_the_only_member_is_quarantined_and_not_salvaged() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = with_corrupt_last_commit(dir.path(), true).await;
    cluster.specs[0].extra.push("--feature-gates=SelfRepair=false".into());
    cluster.restart(0);
    assert_eq!(cluster.get(0, "later", false).await.as_deref(), Some("kept"));
    assert!(read_setting(&cluster, 0).await.unwrap_err().contains("does not match its checksum"));
    wait_for_metric(&cluster, 0, "quorate_quarantined{evidence=\"database\"} 1").await;
    assert!(!cluster.specs[0].data.join("member/snap/db.broken").exists());
}

/// Follows "Add a WAL to a snapshot" in the recovery guide.
#[tokio::test]
async fn a_snapshot_in_place_of_the_database_gets_the_later_writes_from_the_wal() {
    let dir = tempfile::tempdir().unwrap();
    let spec = MemberSpec::new(dir.path());
    let mut cluster = Cluster {
        members: vec![Some(spec.start())],
        specs: vec![spec],
        tls: None,
    };
    cluster.put(0, "earlier", "kept").await;
    let client = cluster.client(0).await.unwrap();
    let (requests, mut chunks) = client.stream(client::path::SNAPSHOT, &http2::Metadata::new(), None).unwrap();
    requests.send(http2::Encoded::message(&pb::SnapshotRequest {})).await.unwrap();
    drop(requests);
    let mut snapshot = Vec::new();
    while let Some(chunk) = chunks.message().await.unwrap() {
        snapshot.extend(pb::SnapshotResponse::decode(chunk).unwrap().blob);
    }
    cluster.put(0, "later", "kept").await;
    commit_once(&cluster, 0).await;
    cluster.kill(0);

    let data = cluster.specs[0].data.clone();
    fs::write(data.join("member/snap/db"), snapshot).unwrap();
    let request = etcdutl::Recover {
        data_dir: data,
        compare: Vec::new(),
        output_dir: None,
        bump_revision: 1000,
    };
    let disk: world::DynDisk = std::sync::Arc::new(world::OsDisk::default());
    let advice = etcdutl::recover(&disk, &request, &Default::default(), etcdutl::log_nowhere)
        .unwrap_err()
        .to_stderr(true);
    assert!(advice.contains("Start the members with these directories as usual"), "{advice}");
    cluster.restart(0);
    for key in ["earlier", "later"] {
        assert_eq!(cluster.get(0, key, false).await.as_deref(), Some("kept"));
    }
}
