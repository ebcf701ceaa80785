//! The requests that need a quorum, and the membership changes that would take it away.

use std::path::Path;

use api::pb::{etcdserverpb as pb, leasepb, quorate};
use futures_util::future::{FutureExt, LocalBoxFuture};
use futures_util::stream::{FuturesUnordered, StreamExt};
use pb::request_op::Request;
use prost::Message;

use crate::lagging_follower::BRIEFLY;
use crate::peer_identity::{Caller, JOIN, add_request, trial, unstarted};
use crate::requests::{GRANT, TXN, send, txn_with_false_compare};
use testkit::cluster::{Cluster, MEMBER_ADD, MEMBER_LIST, MEMBER_PROMOTE, MEMBER_REMOVE, RANGE};
use testkit::ports::free_port;
use testkit::requests::gofail;
use testkit::wait::{ensure, until};

const LEASE: i64 = 7;

/// A request's name, and whether it has succeeded.
type Attempt = LocalBoxFuture<'static, (&'static str, bool)>;

fn grpc(client: &http2::Client, path: &'static str, request: impl Message + 'static) -> Attempt {
    let client = client.clone();
    async move { (path, send(&client, "", path, &request).await.is_ok()) }.boxed_local()
}

fn http(caller: &Caller, route: &'static str, body: &[u8]) -> Attempt {
    let (caller, body) = (caller.clone(), body.to_vec());
    async move { (route, caller.send(route, &body).await.status == 200) }.boxed_local()
}

/// Repairs and joins count a member as working if its status says so.
fn claims_to_be_current(peer: Caller) -> Attempt {
    const ROUTE: &str = "GET /members/status";
    #[derive(Message)]
    struct Status {
        #[prost(bool, tag = "10")]
        is_current: bool,
    }
    async move { (ROUTE, Status::decode(&peer.send(ROUTE, b"").await.body[..]).unwrap().is_current) }.boxed_local()
}

/// The requests that need a quorum without writing an entry. They start when they are first polled.
async fn attempts(cluster: &Cluster, index: usize) -> FuturesUnordered<Attempt> {
    let client = cluster.client(index).await.unwrap();
    let gateway = Caller::new(cluster.specs[index].client_port);
    let peer = Caller::of(cluster, index).await;
    let range = pb::RangeRequest {
        key: "key".into(),
        ..Default::default()
    };
    let txn = txn_with_false_compare(Vec::new(), vec![Request::RequestRange(range.clone())]);
    let renew = pb::LeaseKeepAliveRequest { id: LEASE };
    let time_to_live = pb::LeaseTimeToLiveRequest { id: LEASE, keys: false };
    let forwarded = leasepb::LeaseInternalRequest {
        lease_time_to_live_request: Some(time_to_live),
    };
    FuturesUnordered::from_iter([
        grpc(&client, RANGE, range.clone()),
        grpc(&client, "/etcdserverpb.KV/RangeStream", range),
        grpc(&client, TXN, txn),
        grpc(&client, MEMBER_LIST, pb::MemberListRequest { linearizable: true }),
        grpc(&client, "/etcdserverpb.Lease/LeaseKeepAlive", renew),
        grpc(&client, "/etcdserverpb.Lease/LeaseTimeToLive", time_to_live),
        grpc(&client, "/etcdserverpb.Lease/LeaseLeases", pb::LeaseLeasesRequest {}),
        grpc(
            &client,
            "/quorate.v1.Diagnostics/Quotas",
            quorate::QuotasRequest { linearizable: true },
        ),
        http(
            &gateway,
            "POST /v3/maintenance/downgrade",
            br#"{"action":"VALIDATE","version":"3.6"}"#,
        ),
        http(&gateway, "POST /v3/kv/range", br#"{"key":"a2V5"}"#),
        http(&gateway, "POST /v3/election/leader", br#"{"name":"ZQ=="}"#),
        http(&gateway, "GET /health", b""),
        http(&peer, "POST /leases", &renew.encode_to_vec()),
        http(&peer, "POST /leases/internal", &forwarded.encode_to_vec()),
        http(&peer, "POST /leases/batch", &LEASE.to_be_bytes()),
        http(&peer.with("Quorate-Witness", "1 1"), "POST /leases/batch", &LEASE.to_be_bytes()),
        http(&peer, "GET /downgrade/enabled", b""),
        http(&peer, JOIN, &trial("m1", cluster.specs[1].peer_port).encode_to_vec()),
        claims_to_be_current(peer),
    ])
}

/// Until it steps down, such a leader cannot know whether the others have elected a successor.
#[tokio::test]
async fn a_leader_without_followers_confirms_no_read_and_no_lease() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start_with(dir.path(), None, &[("auto-join", "true"), ("auto-join-insecure", "true")]);
    cluster.put(0, "e/1", "the leader of the election e").await;
    let _: pb::LeaseGrantResponse = cluster.call(0, GRANT, &pb::LeaseGrantRequest { id: LEASE, ttl: 600 }).await;
    let all_succeed = async || {
        let leader = cluster.leader().await;
        let results: Vec<_> = attempts(&cluster, leader).await.collect().await;
        match results.into_iter().find(|(_, has_succeeded)| !has_succeeded) {
            Some((name, _)) => Err(name),
            None => Ok(leader),
        }
    };
    let leader = until(all_succeed, || cluster.log(0)).await;

    let requests = attempts(&cluster, leader).await;
    (1..3).for_each(|offset| cluster.kill((leader + offset) % 3));
    let has_stepped_down = async || ensure(cluster.status(leader).await.leader == 0, "it still leads");
    let results: Vec<_> = requests.take_until(until(has_stepped_down, || cluster.log(leader))).collect().await;
    assert!(results.iter().all(|(_, has_succeeded)| !has_succeeded), "{results:?}");
}

#[tokio::test]
async fn two_voters_of_three_neither_add_a_voter_nor_remove_one_of_themselves() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = unstarted(dir.path(), 3);
    cluster.specs.iter_mut().for_each(|spec| spec.bootstrap_as_etcd());
    (0..2).for_each(|index| cluster.restart(index));
    // Member 0 must know that member 1 has started, or it gives another reason.
    cluster.put(1, "key", "value").await;
    cluster.put(0, "key", "value").await;
    let id = cluster.status(0).await.header.unwrap().member_id;
    let added: Result<pb::MemberAddResponse, _> =
        cluster.try_call(0, MEMBER_ADD, &add_request(free_port(), false)).await;
    assert!(added.unwrap_err().contains("unhealthy cluster"));
    let removed: Result<pb::MemberRemoveResponse, _> =
        cluster.try_call(0, MEMBER_REMOVE, &pb::MemberRemoveRequest { id }).await;
    assert!(removed.unwrap_err().contains("unhealthy cluster"));
}

/// Two voters, and a learner that has caught up and then failed. With one more absent voter, any further one ends the
/// quorum.
struct Fragile {
    cluster: Cluster,
    failpoints: [String; 2],
    leader: usize,
    learner_id: u64,
}

impl Fragile {
    async fn start(dir: &Path) -> Fragile {
        let mut cluster = unstarted(dir, 3);
        let failpoints = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
        let voters = [0, 1].map(|index| format!("m{index}=http://127.0.0.1:{}", cluster.specs[index].peer_port));
        for (index, address) in failpoints.iter().enumerate() {
            cluster.specs[index].environment.push(("GOFAIL_HTTP".into(), address.clone()));
            cluster.add_flags(index, &[&format!("--initial-cluster={}", voters.join(","))]);
            cluster.restart(index);
        }
        let leader = cluster.leader().await;
        // This succeeds once both have been connected for some seconds.
        let request = add_request(cluster.specs[2].peer_port, true);
        let add = async || cluster.try_call(1 - leader, MEMBER_ADD, &request).await;
        let added: pb::MemberAddResponse = until(add, || cluster.log(1 - leader)).await;
        cluster.add_flags(2, &["--initial-cluster-state=existing"]);
        cluster.restart(2);
        // The learner must stay within a tenth of the leader's index.
        for _ in 0..50 {
            cluster.put(leader, "key", "value").await;
        }
        let last = cluster.status(leader).await.raft_index;
        let has_caught_up = async || ensure(cluster.status(2).await.raft_applied_index >= last, "the learner lags");
        until(has_caught_up, || cluster.log(2)).await;
        cluster.kill(2);
        Fragile {
            cluster,
            failpoints,
            leader,
            learner_id: added.member.unwrap().id,
        }
    }

    async fn add_voter(&self, index: usize) -> Result<pb::MemberAddResponse, String> {
        self.cluster.try_call(index, MEMBER_ADD, &add_request(free_port(), false)).await
    }

    /// Returns while this voter does not know the new one yet.
    async fn add_voter_unseen_by(&self, lagging: usize) {
        gofail(&self.failpoints[lagging], "PUT", "/beforeApplyOneConfChange", BRIEFLY);
        until(async || self.add_voter(1 - lagging).await, || self.cluster.log(1 - lagging)).await;
    }
}

#[tokio::test]
#[ignore = "long"]
async fn a_lagging_follower_judges_an_addition_by_the_current_members() {
    let dir = tempfile::tempdir().unwrap();
    let fragile = Fragile::start(dir.path()).await;
    fragile.add_voter_unseen_by(1 - fragile.leader).await;
    let refused = fragile.add_voter(1 - fragile.leader).await.unwrap_err();
    assert!(refused.contains("not enough started members"), "{refused}");
    fragile.cluster.put(fragile.leader, "key", "value").await;
}

#[tokio::test]
#[ignore = "long"]
async fn a_lagging_leader_judges_a_promotion_by_the_current_members() {
    let dir = tempfile::tempdir().unwrap();
    let fragile = Fragile::start(dir.path()).await;
    fragile.add_voter_unseen_by(fragile.leader).await;
    let request = pb::MemberPromoteRequest { id: fragile.learner_id };
    let promoted = fragile
        .cluster
        .try_call::<pb::MemberPromoteResponse>(fragile.leader, MEMBER_PROMOTE, &request);
    let refused = promoted.await.unwrap_err();
    assert!(refused.contains("in sync with leader"), "{refused}");
    fragile.cluster.put(fragile.leader, "key", "value").await;
}
