//! What a shadow withholds from its cluster. `tests/suites/shadow` runs one beside etcd.

use std::path::Path;

use api::pb::etcdserverpb as pb;

use testkit::cluster::{MEMBER_ADD, MEMBER_LIST, PUT};
use testkit::member::{Member, MemberSpec};
use testkit::requests::{call, connect, exchange, http};
use testkit::wait::{WAIT_TIMEOUT, ensure, until};

/// A single voter, and the settings of a shadow that it lists.
async fn add_member(dir: &Path, is_learner: bool) -> (Member, MemberSpec) {
    let spec = MemberSpec::new(dir);
    let voter = spec.start();
    let shadow = testkit::cluster::named_spec(dir, 1);
    let [voter_url, shadow_url] = [&spec, &shadow].map(|spec| format!("http://127.0.0.1:{}", spec.peer_port));
    let request = pb::MemberAddRequest {
        peer_ur_ls: vec![shadow_url.clone()],
        is_learner,
    };
    let client = connect(&voter.endpoint).await.unwrap();
    call::<pb::MemberAddResponse>(&client, MEMBER_ADD, &request).await.unwrap();
    let members = format!("--initial-cluster=default={voter_url},shadow={shadow_url}");
    (
        voter,
        shadow.with(&["--shadow", "--name=shadow", "--initial-cluster-state=existing", &members]),
    )
}

#[tokio::test]
async fn a_shadow_withholds_its_hash_its_url_and_its_alarm_until_it_is_promoted() {
    let dir = tempfile::tempdir().unwrap();
    let (voter, spec) = add_member(dir.path(), true).await;
    let peer_port = format!("127.0.0.1:{}", spec.peer_port);
    let shadow = spec.with(&["--quota-backend-bytes=1"]).start();
    let client = connect(&voter.endpoint).await.unwrap();
    let put = pb::PutRequest {
        key: "key".into(),
        ..Default::default()
    };
    for _ in 0..20 {
        call::<pb::PutResponse>(&client, PUT, &put).await.unwrap();
        // This waits until the shadow has applied the write, and fails once an alarm is raised.
        assert!(testkit::requests::is_healthy(&shadow.endpoint));
    }
    let list: pb::MemberListResponse = call(&client, MEMBER_LIST, &pb::MemberListRequest::default()).await.unwrap();
    let listed = list.members.iter().find(|member| member.name == "shadow").unwrap();
    assert_eq!(listed.client_ur_ls, [""; 0]);
    let hash = || exchange(&peer_port, "GET /members/hashkv HTTP/1.1\r\nContent-Length: 2", "{}").unwrap();
    assert!(
        hash().contains("is a shadow") && http(&peer_port, "GET /members HTTP/1.1").unwrap().contains("is a shadow")
    );
    assert!(http(&peer_port, "GET /version HTTP/1.1").unwrap().contains("etcdserver"));

    let promotion = pb::MemberPromoteRequest { id: listed.id };
    let promote =
        async || call::<pb::MemberPromoteResponse>(&client, "/etcdserverpb.Cluster/MemberPromote", &promotion).await;
    until(promote, || voter.log_text()).await;
    until(async || ensure(hash().contains("\"hash\""), "no hash"), || shadow.log_text()).await;
}

#[tokio::test]
async fn a_shadow_does_not_start_as_a_voter() {
    let dir = tempfile::tempdir().unwrap();
    let (_voter, mut spec) = add_member(dir.path(), false).await;
    for (flags, reason) in [
        ("--shadow", "needs a learner"),
        ("--initial-cluster-state=new", "needs --initial-cluster-state=existing"),
        ("--force-new-cluster", "cannot be combined"),
        ("--force-new-cluster=false --auto-join --auto-join-insecure", "cannot be combined"),
    ] {
        spec.extra.extend(flags.split(' ').map(str::to_owned));
        let mut shadow = spec.spawn();
        assert!(!shadow.wait_for_exit(WAIT_TIMEOUT).success());
        assert!(shadow.log_text().contains(reason), "{}", shadow.log_text());
        std::fs::remove_file(&spec.log).unwrap();
    }
    assert!(!spec.data.join("member/wal").exists());
}
