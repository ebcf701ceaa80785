//! No request waits for a timer: every method completes at every role while all ticks are stopped.

use api::pb::etcdserverpb as pb;
use prost::Message;

use super::methods::{RULES, call_grpc};
use super::{Caller, Callers};
use crate::auto_join::{configured, wait_for_voters};
use testkit::cluster::Cluster;
use testkit::ports::free_port;
use testkit::requests::gofail;

const LEARNER: usize = 3;

async fn caller_at(cluster: &Cluster, index: usize, caller: &Caller) -> Caller {
    caller.at(&format!("127.0.0.1:{}", cluster.specs[index].client_port)).await
}

async fn add_learner(caller: &Caller, peer_port: u16) -> u64 {
    let request = format!(r#"{{"peerURLs":["http://127.0.0.1:{peer_port}"],"isLearner":true}}"#);
    let added = pb::MemberAddResponse::decode(caller.succeed("Cluster/MemberAdd", &request).await).unwrap();
    added.member.unwrap().id
}

#[tokio::test]
#[ignore = "long"]
async fn every_method_completes_at_every_role_without_a_tick() {
    let dir = tempfile::tempdir().unwrap();
    let flags = [
        ("auto-join", "false"),
        ("backend-batch-interval", "1h"),
        ("bcrypt-cost", "4"),
        ("max-learners", "2"),
        ("strict-reconfig-check", "false"),
    ];
    let mut cluster = configured(dir.path(), &[3, 3, 3, 4], &flags.map(|(name, value)| (name, value.to_owned())));
    let failpoints = [(); 4].map(|()| format!("127.0.0.1:{}", free_port()));
    for (spec, address) in cluster.specs.iter_mut().zip(&failpoints) {
        spec.environment.push(("GOFAIL_HTTP".into(), address.clone()));
    }
    (0..3).for_each(|index| cluster.restart(index));
    wait_for_voters(&cluster, 3, 0).await;
    let anonymous = Caller {
        client: cluster.client(0).await.unwrap(),
        token: String::new(),
    };
    let learner = add_learner(&anonymous, cluster.specs[LEARNER].peer_port).await;
    cluster.add_flags(LEARNER, &["--initial-cluster-state=existing"]);
    cluster.restart(LEARNER);
    cluster.get(LEARNER, "key", true).await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let successor = cluster.status(follower).await.header.unwrap().member_id;
    let root = Callers::enable_auth(anonymous.client.clone()).await.root;
    failpoints
        .iter()
        .for_each(|address| gofail(address, "PUT", "/beforeTick", r#"return("")"#));

    // The last rule disables authentication.
    for (method, _, request, _) in RULES {
        for index in [leader, follower, LEARNER] {
            let _ = root.call("Lease/LeaseGrant", r#"{"ID":1,"TTL":600}"#).await;
            let _ = root.call("KV/Put", r#"{"key":"ZS8x","lease":1}"#).await;
            let result = call_grpc(&caller_at(&cluster, index, &root).await, method, request).await;
            let has_waited = ["timed out", "deadline", "no leader"].iter().any(|text| result.contains(text));
            assert!(!has_waited, "{method} {request} at m{index}: {result}\n{}", cluster.log(index));
        }
    }
    for index in [leader, follower] {
        let caller = caller_at(&cluster, index, &anonymous).await;
        let id = add_learner(&caller, free_port()).await;
        let update = format!(r#"{{"ID":"{id}","peerURLs":["http://127.0.0.1:{}"]}}"#, free_port());
        caller.succeed("Cluster/MemberUpdate", &update).await;
        caller.succeed("Cluster/MemberRemove", &format!(r#"{{"ID":"{id}"}}"#)).await;
        caller.succeed("KV/Put", r#"{"key":"YQ=="}"#).await;
        let revision = cluster.status(index).await.header.unwrap().revision;
        caller
            .succeed("KV/Compact", &format!(r#"{{"revision":{revision},"physical":true}}"#))
            .await;
    }
    let caller = caller_at(&cluster, leader, &anonymous).await;
    caller.succeed("Cluster/MemberPromote", &format!(r#"{{"ID":"{learner}"}}"#)).await;
    // Raft lets no member campaign before it has applied that change.
    cluster.get(follower, "key", false).await;
    caller
        .succeed("Maintenance/MoveLeader", &format!(r#"{{"targetID":"{successor}"}}"#))
        .await;
    caller.succeed("KV/Put", r#"{"key":"YQ=="}"#).await;
}
