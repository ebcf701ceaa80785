//! A member whose WAL is slower than the quorum's.

use api::pb::etcdserverpb as pb;

use crate::auto_join::{configured, wait_for_voters};
use crate::client_failover::in_time;
use testkit::cluster::PUT;
use testkit::ports::free_port;
use testkit::requests::gofail;

#[tokio::test]
#[ignore = "long"]
async fn a_follower_acknowledges_a_write_before_its_sync_and_commits_it_only_afterwards() {
    let dir = tempfile::tempdir().unwrap();
    // The lead lasts half an election timeout.
    let flags = [
        ("auto-join", "false"),
        ("heartbeat-interval", "1000"),
        ("election-timeout", "10000"),
    ];
    let mut cluster = configured(dir.path(), &[3; 3], &flags.map(|(name, value)| (name, value.to_owned())));
    let failpoints = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));
    for (index, address) in failpoints.iter().enumerate() {
        cluster.specs[index].environment.push(("GOFAIL_HTTP".into(), address.clone()));
        cluster.restart(index);
    }
    wait_for_voters(&cluster, 3, 0).await;
    let slow = (cluster.leader().await + 1) % 3;
    cluster.put(slow, "key", "synced").await;
    crate::repair::commit_once(&cluster, slow).await;
    gofail(&failpoints[slow], "PUT", "/raftBeforeSave", "sleep(600000)");
    let put = pb::PutRequest {
        key: "key".into(),
        value: "ahead of the WAL".into(),
        ..Default::default()
    };
    cluster.try_call::<pb::PutResponse>(slow, PUT, &put).await.unwrap();
    assert_eq!(cluster.get(slow, "key", true).await.as_deref(), Some("ahead of the WAL"));
    // A hash commits first.
    let hash = in_time(cluster.try_call::<pb::HashResponse>(slow, "/etcdserverpb.Maintenance/Hash", &())).await;
    assert!(hash.as_ref().is_err_and(|error| error.contains("use another member")), "{hash:?}");
    let other = cluster.try_call::<pb::HashResponse>((slow + 1) % 3, "/etcdserverpb.Maintenance/Hash", &());
    other.await.unwrap();
    cluster.members[slow].take().unwrap().terminate();
    assert!(cluster.log(slow).contains("stopping with a stalled WAL"));
    let database = std::fs::read(cluster.specs[slow].data.join("member/snap/db")).unwrap();
    assert!(!database.windows(put.value.len()).any(|bytes| bytes == put.value));
    cluster.restart(slow);
    assert_eq!(cluster.get(slow, "key", false).await.as_deref(), Some("ahead of the WAL"));
}
