//! What the proxies hide when members fail.

use api::pb::v3electionpb::{LeaderRequest, LeaderResponse};

use super::*;
use crate::client_failover::{client_of, compact, in_time, put, responder, two_members};

#[tokio::test]
async fn the_gateway_tries_inactive_members_before_it_refuses() {
    let dir = tempfile::tempdir().unwrap();
    let spec = MemberSpec::new(dir.path());
    let member = spec.start();
    let gateway = proxy_spec(dir.path(), &member, "gateway", &["--retry-delay=1h"]).start();
    member.kill();
    assert!(!testkit::requests::is_healthy(&gateway.endpoint));
    let _member = spec.start();
    put(&client_of(&[&gateway]), "k", "v").await;
}

#[tokio::test]
async fn an_outage_ends_no_stream() {
    let dir = tempfile::tempdir().unwrap();
    let spec = MemberSpec::new(dir.path());
    let member = spec.start();
    let proxy = proxy_spec(dir.path(), &member, "grpc-proxy", &[]).start();
    let (client, connection) = (client_of(&[&proxy]), connect(&proxy.endpoint).await.unwrap());
    let (mut quiet, mut late) = (WatchStream::open(&connection), WatchStream::open(&connection));
    quiet.watch("e/1", 0).await;
    put(&client, "e/1", "before").await;
    quiet.next().await;
    put(&client, "other", "").await;
    compact(&client, put(&client, "other", "").await).await;
    quiet.progress().await;
    let request = Encoded::message(&LeaderRequest { name: "e".into() });
    let mut leaders = client
        .server_stream::<LeaderResponse>("/v3electionpb.Election/Observe", request)
        .await
        .unwrap();
    let mut next_leader = async || in_time(leaders.message()).await.unwrap().unwrap().kv.unwrap().value;
    assert_eq!(next_leader().await, "before");
    client.lease_grant(&pb::LeaseGrantRequest { id: 7, ttl: 600 }).await.unwrap();
    let (renewals, mut renewed) = client.lease_keep_alive().await.unwrap();
    let mut renew = async || {
        renewals.send(&pb::LeaseKeepAliveRequest { id: 7 }).await.unwrap();
        assert_eq!(in_time(renewed.message()).await.unwrap().unwrap().ttl, 600);
    };
    renew().await;

    member.kill();
    let restart = async {
        wait_for_log(&proxy, "no endpoint is reachable", 1).await;
        spec.spawn()
    };
    let (created, (), member) = tokio::join!(late.watch("e/1", 0), renew(), restart);
    assert!(!created.canceled, "{created:?}");
    // The second one is the observer's.
    wait_for_watchers(&member, 2.0).await;
    put(&client, "e/1", "after").await;
    for stream in [&mut quiet, &mut late] {
        assert_eq!(stream.values().await, (0, vec!["after".into()]));
    }
    assert_eq!(next_leader().await, "after");
}

#[tokio::test]
async fn a_token_that_a_restart_has_lost_makes_the_client_reopen_its_watches() {
    let dir = tempfile::tempdir().unwrap();
    let spec = MemberSpec::new(dir.path()).with(&["--bcrypt-cost=4"]);
    let member = spec.start();
    let proxy = proxy_spec(dir.path(), &member, "grpc-proxy", &[]).start();
    let connection = connect(&proxy.endpoint).await.unwrap();
    enable_auth(&connection).await;
    let mut metadata = Metadata::new();
    metadata.push("token", login(&connection).await);
    let mut stream = WatchStream::open_as(&connection, &metadata);
    stream.watch("k", 0).await;
    assert!(member.terminate().success());
    let _member = spec.start();
    assert_eq!(in_time(stream.receiver.message()).await.unwrap_err().code, http2::Code::UNAVAILABLE);
}

#[tokio::test]
async fn proxies_spread_and_an_idle_one_leaves_a_frozen_member() {
    let dir = tempfile::tempdir().unwrap();
    let [first, second] = two_members(dir.path()).await;
    let spec = proxy_spec(dir.path(), &first, "grpc-proxy", &[&format!("--endpoints={}", second.endpoint)]);
    let at_second = async || {
        let proxy = spec.start();
        ensure(
            responder(&client_of(&[&proxy])).await == "second",
            "every proxy uses the first member",
        )
        .map(|()| proxy)
    };
    let proxy = until(at_second, String::new).await;
    second.freeze();
    wait_for_log(&proxy, "left an endpoint that does not serve", 1).await;
    put(&client_of(&[&proxy]), "k", "v").await;
}

#[tokio::test]
async fn a_write_with_an_unknown_outcome_cannot_change_a_leased_key_later() {
    let dir = tempfile::tempdir().unwrap();
    let member = MemberSpec::new(dir.path()).start();
    let proxy = proxy_spec(dir.path(), &member, "grpc-proxy", &["--experimental-leasing-prefix=own/"]).start();
    let (connection, direct) = (connect(&proxy.endpoint).await.unwrap(), connect(&member.endpoint).await.unwrap());
    let is_owned = async || {
        get(&connection, "k", false).await;
        ensure(get(&direct, "own/k", false).await.len() == 1, "the proxy has no lease yet")
    };
    until(is_owned, || proxy.log_text()).await;
    let owner = pb::RangeRequest {
        key: "own/k".into(),
        ..Default::default()
    };
    let owned_since = client_of(&[&member]).range(&owner).await.unwrap().kvs[0].create_revision;
    member.freeze();
    let impatient = client_of(&[&proxy]).with_timeout(Some(std::time::Duration::from_secs(2)));
    impatient.put(&super::put("k", "late")).await.unwrap_err();
    member.signal(testkit::member::Signal::CONT);
    // The proxy may still be waiting for that write, and caches nothing until it has given up.
    let is_owned_again = async || {
        get(&connection, "k", false).await;
        let owners = client_of(&[&member]).range(&owner).await.unwrap().kvs;
        ensure(
            owners.iter().any(|it| it.create_revision > owned_since),
            "the first ownership lasts",
        )
    };
    until(is_owned_again, || proxy.log_text()).await;
    let cached = get(&connection, "k", false).await;
    // This stands for that write, which the proxy does not see being applied.
    let late = pb::TxnRequest {
        compare: vec![pb::Compare {
            result: pb::compare::CompareResult::Less as i32,
            target: pb::compare::CompareTarget::Create as i32,
            key: "own/k".into(),
            target_union: Some(pb::compare::TargetUnion::CreateRevision(owned_since + 1)),
            ..Default::default()
        }],
        success: vec![pb::RequestOp {
            request: Some(pb::request_op::Request::RequestPut(super::put("k", "later"))),
        }],
        failure: Vec::new(),
    };
    let response: pb::TxnResponse = call(&direct, TXN, &late).await.unwrap();
    assert!(!response.succeeded, "a late write has changed a cached key");
    member.freeze();
    assert_eq!(in_time(get(&connection, "k", false)).await, cached, "the key is cached again");
}
