//! Members whose `--max-learners` differ.

use api::pb::etcdserverpb as pb;

use testkit::cluster::{Cluster, MEMBER_ADD, MEMBER_LIST};
use testkit::ports::free_port;

async fn add_learner(cluster: &Cluster) -> Result<pb::MemberAddResponse, String> {
    cluster.leader().await;
    let request = pb::MemberAddRequest {
        peer_ur_ls: vec![format!("http://127.0.0.1:{}", free_port())],
        is_learner: true,
    };
    cluster.try_call(0, MEMBER_ADD, &request).await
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

/// Older etcd members take `isLearner` from the Raft entry of the update.
#[tokio::test]
#[ignore = "long"]
async fn a_member_update_entry_keeps_the_learner_flag() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(dir.path(), None);
    let added = testkit::wait::until(async || add_learner(&cluster).await, String::new).await;
    let request = pb::MemberUpdateRequest {
        id: added.member.unwrap().id,
        peer_ur_ls: vec![format!("http://127.0.0.1:{}", free_port())],
    };
    let _: pb::MemberUpdateResponse = cluster.call(0, "/etcdserverpb.Cluster/MemberUpdate", &request).await;
    cluster.members[0].take().unwrap().terminate();
    let disk: world::DynDisk = std::sync::Arc::new(world::os::OsDisk::default());
    let read = wal::read(&disk, &cluster.specs[0].data.join("member/wal"), &Default::default()).unwrap();
    let mut texts = read.entries.iter().map(|entry| String::from_utf8_lossy(entry.data()));
    assert!(texts.any(|text| text.contains(&request.peer_ur_ls[0]) && text.contains(r#""isLearner":true"#)));
}
