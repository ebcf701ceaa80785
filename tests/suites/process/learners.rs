//! Members whose `--max-learners` differ.

use api::pb::etcdserverpb as pb;

use crate::lagging_follower::{BRIEFLY, Lagging};
use crate::peer_identity::add_request;
use testkit::cluster::{Cluster, MEMBER_ADD, MEMBER_LIST};
use testkit::ports::free_port;

async fn add_learner(cluster: &Cluster) -> Result<pb::MemberAddResponse, String> {
    cluster.leader().await;
    add_learner_at(cluster, 0).await
}

async fn add_learner_at(cluster: &Cluster, index: usize) -> Result<pb::MemberAddResponse, String> {
    cluster.try_call(index, MEMBER_ADD, &add_request(free_port(), true)).await
}

fn restart_with(cluster: &mut Cluster, index: usize, flag: &str) {
    drop(cluster.members[index].take());
    cluster.specs[index].arguments.as_mut().unwrap().push(flag.to_owned());
    cluster.restart(index);
}

#[tokio::test]
async fn a_learner_is_added_everywhere_or_nowhere() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start_with(dir.path(), None, &[("max-learners", "3")]);
    cluster.leader().await;
    restart_with(&mut cluster, 0, "--strict-reconfig-check=false");
    restart_with(&mut cluster, 1, "--max-learners=1");
    add_learner(&cluster).await.unwrap();
    assert!(add_learner(&cluster).await.unwrap_err().contains("runs with --max-learners=1"));
    restart_with(&mut cluster, 1, "--max-learners=3");
    add_learner(&cluster).await.unwrap();
    cluster.kill(2);
    assert!(add_learner(&cluster).await.unwrap_err().contains("did not report"));
    restart_with(&mut cluster, 0, "--assume-equal-max-learners");
    add_learner(&cluster).await.unwrap();
    cluster.restart(2);
    for index in 0..3 {
        let list: pb::MemberListResponse = cluster
            .call(index, MEMBER_LIST, &pb::MemberListRequest { linearizable: true })
            .await;
        assert_eq!(list.members.len(), 6);
    }
}

/// A second learner needs every member's limit, which a member that is down cannot report.
#[tokio::test]
async fn a_lagging_follower_counts_every_learner() {
    let dir = tempfile::tempdir().unwrap();
    let mut lagging = Lagging::start(dir.path(), &["--max-learners=2"]).await;
    lagging.cluster.kill((lagging.follower + 1) % 3);
    lagging.lag_behind_new_learner(BRIEFLY).await;
    let refusal = add_learner_at(&lagging.cluster, lagging.follower).await.unwrap_err();
    assert!(refusal.contains("did not report"), "{refusal}");
}

#[tokio::test]
async fn concurrent_additions_of_learners_count_each_other() {
    let dir = tempfile::tempdir().unwrap();
    let Lagging {
        cluster, leader, follower, ..
    } = Lagging::start(dir.path(), &["--max-learners=2"]).await;
    // Each check waits for this member's limit, so that the requests overlap.
    cluster.freeze(follower);
    let results = tokio::join!(add_learner_at(&cluster, leader), add_learner_at(&cluster, leader));
    match results {
        (Ok(_), Err(refusal)) | (Err(refusal), Ok(_)) => assert!(refusal.contains("did not report"), "{refusal}"),
        other => panic!("{other:?}"),
    }
}

/// Older etcd members take `isLearner` from the Raft entry of the update.
#[tokio::test]
async fn a_member_update_entry_keeps_the_learner_flag() {
    let dir = tempfile::tempdir().unwrap();
    let lagging = Lagging::start(dir.path(), &[]).await;
    let id = lagging.lag_behind_new_learner(BRIEFLY).await;
    let Lagging { mut cluster, follower, .. } = lagging;
    let request = pb::MemberUpdateRequest {
        id,
        peer_ur_ls: vec![format!("http://127.0.0.1:{}", free_port())],
    };
    let _: pb::MemberUpdateResponse = cluster.call(follower, "/etcdserverpb.Cluster/MemberUpdate", &request).await;
    cluster.members[follower].take().unwrap().terminate();
    let disk: world::DynDisk = std::sync::Arc::new(world::OsDisk::default());
    let read = wal::read(&disk, &cluster.specs[follower].data.join("member/wal"), &Default::default()).unwrap();
    let mut texts = read.entries.iter().map(|entry| String::from_utf8_lossy(entry.data()));
    assert!(texts.any(|text| text.contains(&request.peer_ur_ls[0]) && text.contains(r#""isLearner":true"#)));
}
