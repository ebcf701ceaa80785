//! The lock and election services: waiters are served in order of arrival, and a cancelled waiter leaves no key.

use std::time::Duration;

use api::pb::etcdserverpb as pb;
use api::pb::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderRequest, LeaderResponse, ResignRequest, ResignResponse,
};
use api::pb::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use bytes::Bytes;
use http2::{Client, Encoded, Metadata};
use prost::Message;

use testkit::member::MemberSpec;
use testkit::requests::{call, connect, gofail};
use testkit::wait::until;

const LOCK: &str = "/v3lockpb.Lock/Lock";
const UNLOCK: &str = "/v3lockpb.Lock/Unlock";
const CAMPAIGN: &str = "/v3electionpb.Election/Campaign";
const LEADER: &str = "/v3electionpb.Election/Leader";
const RESIGN: &str = "/v3electionpb.Election/Resign";

async fn grant_leases(client: &Client, ids: &[i64]) {
    for id in ids {
        let grant = pb::LeaseGrantRequest { ttl: 600, id: *id };
        let _: pb::LeaseGrantResponse = call(client, "/etcdserverpb.Lease/LeaseGrant", &grant).await.expect("a lease");
    }
}

/// The keys under `name`, by create revision.
async fn queue(client: &Client, name: &str) -> Vec<String> {
    let range = pb::RangeRequest {
        key: Bytes::from(format!("{name}/")),
        range_end: Bytes::from(format!("{name}0")),
        sort_target: pb::range_request::SortTarget::Create as i32,
        sort_order: pb::range_request::SortOrder::Ascend as i32,
        ..Default::default()
    };
    let found: pb::RangeResponse = call(client, "/etcdserverpb.KV/Range", &range).await.expect("a range");
    found.kvs.iter().map(|kv| String::from_utf8_lossy(&kv.key).into_owned()).collect()
}

async fn wait_for_queue(client: &Client, name: &str, wanted: &[&str]) {
    let check = async || {
        let found = queue(client, name).await;
        if found == wanted {
            Ok(())
        } else {
            Err(format!("below {name}: {found:?}, not {wanted:?}"))
        }
    };
    until(check, String::new).await;
}

fn lock_request(lease: i64) -> LockRequest {
    LockRequest {
        name: Bytes::from_static(b"m"),
        lease,
    }
}

#[tokio::test]
async fn a_lock_passes_to_the_next_live_waiter() {
    let dir = tempfile::tempdir().expect("a directory");
    let member = MemberSpec::new(dir.path()).start();
    let client = connect(&member.endpoint).await.expect("a connection");
    grant_leases(&client, &[0x21, 0x22, 0x23]).await;
    let held: LockResponse = call(&client, LOCK, &lock_request(0x21)).await.expect("the lock is free");
    assert_eq!(&held.key[..], b"m/21");
    // A waiter that times out must not leave a key, which would block the next one.
    let impatient = client.clone();
    let waiting = tokio::spawn(async move {
        let limit = Some(Duration::from_millis(300));
        impatient
            .unary(LOCK, &Metadata::new(), limit, Encoded::message(&lock_request(0x22)))
            .await
    });
    wait_for_queue(&client, "m", &["m/21", "m/22"]).await;
    let patient = client.clone();
    let next = tokio::spawn(async move { call::<LockResponse>(&patient, LOCK, &lock_request(0x23)).await });
    assert!(
        waiting.await.expect("the task does not panic").is_err(),
        "another client holds the lock"
    );
    wait_for_queue(&client, "m", &["m/21", "m/23"]).await;
    assert!(!next.is_finished());
    let _: UnlockResponse = call(&client, UNLOCK, &UnlockRequest { key: held.key }).await.expect("an unlock");
    let held = next.await.expect("the task does not panic").expect("it is the next one's turn");
    assert_eq!(&held.key[..], b"m/23");
    assert_eq!(queue(&client, "m").await, ["m/23"]);
    assert!(member.terminate().success());
}

#[tokio::test]
async fn a_lock_call_that_times_out_does_not_release_the_lock_of_its_retry() {
    let dir = tempfile::tempdir().expect("a directory");
    let (spec, failpoints) = crate::disk::with_failpoints(dir.path());
    let member = spec.start();
    let client = connect(&member.endpoint).await.expect("a connection");
    grant_leases(&client, &[0x21]).await;
    // Each call expires before its transaction is committed. The first creates the key, and the others find it.
    gofail(&failpoints, "PUT", "/walBeforeSync", "sleep(40)");
    for _ in 0..20 {
        let (timeout, request) = (Some(Duration::from_millis(10)), Encoded::message(&lock_request(0x21)));
        let result = client.unary(LOCK, &Metadata::new(), timeout, request).await;
        assert!(result.is_err());
    }
    let _: LockResponse = call(&client, LOCK, &lock_request(0x21)).await.expect("the lock is free");
    // These commit after the calls above, and after any deletion that those cause.
    grant_leases(&client, &[0x22, 0x23]).await;
    let range = pb::RangeRequest {
        key: "m/21".into(),
        ..Default::default()
    };
    let found: pb::RangeResponse = call(&client, "/etcdserverpb.KV/Range", &range).await.expect("a range");
    assert_eq!(found.kvs.first().map(|kv| kv.create_revision), Some(2));
}

/// The lease is revoked while its owner waits for the lock.
#[tokio::test]
async fn a_waiter_whose_lease_is_revoked_gets_no_lock() {
    let dir = tempfile::tempdir().expect("a directory");
    let member = MemberSpec::new(dir.path()).start();
    let client = connect(&member.endpoint).await.expect("a connection");
    grant_leases(&client, &[0x21, 0x22]).await;
    let held: LockResponse = call(&client, LOCK, &lock_request(0x21)).await.expect("the lock is free");
    let other = client.clone();
    let waiting = tokio::spawn(async move { call::<LockResponse>(&other, LOCK, &lock_request(0x22)).await });
    wait_for_queue(&client, "m", &["m/21", "m/22"]).await;
    let revoke = pb::LeaseRevokeRequest { id: 0x22 };
    let _: pb::LeaseRevokeResponse = call(&client, "/etcdserverpb.Lease/LeaseRevoke", &revoke).await.expect("a revoke");
    let _: UnlockResponse = call(&client, UNLOCK, &UnlockRequest { key: held.key }).await.expect("an unlock");
    let refused = waiting.await.expect("the task does not panic").expect_err("its lease is revoked");
    assert_eq!(&*refused.message, "mutex: session is expired");
    assert!(member.terminate().success());
}

#[tokio::test]
async fn an_observer_sees_each_elected_leader() {
    let dir = tempfile::tempdir().expect("a directory");
    let member = MemberSpec::new(dir.path()).start();
    let client = connect(&member.endpoint).await.expect("a connection");
    grant_leases(&client, &[0x21, 0x22]).await;
    let name = Bytes::from_static(b"e");
    let (requests, mut responses) = client
        .stream("/v3electionpb.Election/Observe", &Metadata::new(), None)
        .expect("a stream");
    let observe = LeaderRequest { name: name.clone() };
    requests.send(Encoded::message(&observe)).await.expect("the stream is open");
    let campaign = |lease, value: &'static str| CampaignRequest {
        name: name.clone(),
        lease,
        value: Bytes::from_static(value.as_bytes()),
    };
    let first: CampaignResponse = call(&client, CAMPAIGN, &campaign(0x21, "one"))
        .await
        .expect("the first candidate wins");
    let other = client.clone();
    let second = campaign(0x22, "two");
    let second = tokio::spawn(async move { call::<CampaignResponse>(&other, CAMPAIGN, &second).await });
    wait_for_queue(&client, "e", &["e/21", "e/22"]).await;
    let resign = ResignRequest { leader: first.leader };
    let _: ResignResponse = call(&client, RESIGN, &resign).await.expect("the leader resigns");
    second.await.expect("the task does not panic").expect("the second leads now");
    let leader: LeaderResponse = call(&client, LEADER, &observe).await.expect("there is a leader");
    assert_eq!(leader.kv.map(|kv| kv.value), Some(Bytes::from_static(b"two")));
    for value in ["one", "two"] {
        let observed = responses.message().await.expect("no stream error").expect("the stream is open");
        let observed = LeaderResponse::decode(observed).expect("a response");
        assert_eq!(observed.kv.map(|kv| kv.value), Some(Bytes::from(value)));
    }
    // An open stream would delay the shutdown.
    drop((requests, responses));
    assert!(member.terminate().success());
}

#[tokio::test]
async fn a_candidate_whose_key_was_deleted_is_not_elected() {
    let dir = tempfile::tempdir().expect("a directory");
    let member = MemberSpec::new(dir.path()).start();
    let client = connect(&member.endpoint).await.expect("a connection");
    let direct = crate::client_failover::client_of(&[&member]);
    grant_leases(&client, &[-1, 2]).await;
    let campaign = async |lease| {
        let request = CampaignRequest {
            name: "e".into(),
            lease,
            ..Default::default()
        };
        call::<CampaignResponse>(&client, CAMPAIGN, &request).await
    };
    let delete = async |key: &'static str| {
        direct
            .delete_range(&pb::DeleteRangeRequest {
                key: key.into(),
                ..Default::default()
            })
            .await
            .unwrap()
    };
    for is_created_again in [false, true] {
        campaign(-1).await.unwrap();
        let (result, _) = tokio::join!(campaign(2), async {
            wait_for_queue(&client, "e", &["e/-1", "e/2"]).await;
            delete("e/2").await;
            if is_created_again {
                crate::client_failover::put(&direct, "e/2", "").await;
            }
            delete("e/-1").await
        });
        assert!(format!("{:?}", result.unwrap_err()).contains("election: session is expired"));
    }
}
