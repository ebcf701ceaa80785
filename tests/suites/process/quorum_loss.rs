//! The errors that clients get from a member that has lost its quorum, and how soon they get them.

use std::time::Duration;

use api::pb::etcdserverpb as pb;
use client::{Client, Options};
use pb::watch_request::RequestUnion;

use testkit::cluster::{Cluster, PUT, RANGE};
use testkit::wait::{WAIT_TIMEOUT, until, wait_for_log};

fn client(cluster: &Cluster, index: usize, require_leader: bool) -> Client {
    let endpoint = format!("http://127.0.0.1:{}", cluster.specs[index].client_port);
    Client::new(Options {
        endpoints: vec![endpoint.parse().expect("an endpoint")],
        max_retries: 0,
        require_leader,
        ..Options::default()
    })
}

type Watch = (client::Sender<pb::WatchRequest>, client::Receiver<pb::WatchResponse>);

async fn watch(client: &Client, key: &'static str) -> Watch {
    let (requests, mut responses) = client.watch().await.expect("a stream");
    let create = pb::WatchCreateRequest {
        key: key.into(),
        ..Default::default()
    };
    let request = pb::WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    };
    requests.send(&request).await.expect("the request is sent");
    assert!(responses.message().await.expect("a response").expect("an open stream").created);
    (requests, responses)
}

#[tokio::test]
#[ignore = "long"]
async fn only_require_leader_clients_fail_fast_without_a_leader() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(dir.path(), None);
    cluster.put(0, "before", "1").await;
    let leader = cluster.leader().await;
    let (other, survivor) = ((leader + 1) % 3, (leader + 2) % 3);
    let (leader_required, default_client) = (client(&cluster, survivor, true), client(&cluster, survivor, false));
    let (_requests, mut strict_watch) = watch(&leader_required, "after").await;
    let (_default_requests, mut default_watch) = watch(&default_client, "after").await;
    cluster.wait_for_streams(survivor).await;
    cluster.kill(leader);
    cluster.kill(other);
    let has_no_leader = async || {
        let status = default_client.status(&pb::StatusRequest {}).await.expect("a status");
        if status.leader == 0 {
            Ok(())
        } else {
            Err(format!("{:x} leads", status.leader))
        }
    };
    until(has_no_leader, String::new).await;
    // A stall, as on a busy host: three election timeouts pass, but Raft does not tick.
    cluster.freeze(survivor);
    tokio::time::sleep(Duration::from_secs(3)).await;
    cluster.thaw(survivor);

    let ended = tokio::time::timeout(WAIT_TIMEOUT, strict_watch.message())
        .await
        .expect("the stream ends");
    assert_eq!(ended.expect_err("with an error").message, "etcdserver: no leader");
    let put = pb::PutRequest {
        key: "after".into(),
        ..Default::default()
    };
    // An admitted put would end with a timeout instead.
    assert_eq!(
        leader_required.put(&put).await.expect_err("no leader").message,
        "etcdserver: no leader"
    );
    let get = pb::RangeRequest {
        key: "before".into(),
        ..Default::default()
    };
    let (written, read) = tokio::join!(
        cluster.try_call::<pb::PutResponse>(survivor, PUT, &put),
        cluster.try_call::<pb::RangeResponse>(survivor, RANGE, &get)
    );
    let (written, read) = (written.expect_err("no leader commits it"), read.expect_err("no leader confirms it"));
    assert!(
        written.contains("Code(4)") && written.contains("\"context deadline exceeded\""),
        "{written}"
    );
    assert!(
        read.contains("Code(14)") && read.contains("\"etcdserver: request timed out\""),
        "{read}"
    );

    // A watch without `require_leader` survives the outage.
    cluster.restart(leader);
    cluster.put(survivor, "after", "2").await;
    let event = default_watch.message().await.expect("the stream is open").expect("an event");
    assert_eq!(event.events[0].kv.as_ref().expect("a key").key, "after");

    // The past outage does not end a new watch that requires a leader. This client would not follow a redirection.
    wait_for_log(cluster.members[survivor].as_ref().unwrap(), "this member is fit again", 1).await;
    let (_requests, mut strict_watch) = watch(&leader_required, "after").await;
    cluster.put(survivor, "after", "3").await;
    assert!(strict_watch.message().await.expect("the stream is open").is_some());
}

/// The member cannot tell frozen peers from its own isolation, so it is unfit and would like its clients to leave.
#[tokio::test]
async fn an_unfit_member_keeps_the_errors_of_clients_that_cannot_move() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(dir.path(), None);
    cluster.put(0, "before", "1").await;
    let (leader_required, default_client) = (client(&cluster, 0, true), client(&cluster, 0, false));
    let (_requests, mut strict_watch) = watch(&leader_required, "after").await;
    let (_default_requests, mut default_watch) = watch(&default_client, "after").await;
    cluster.freeze(1);
    cluster.freeze(2);
    let ended = tokio::time::timeout(WAIT_TIMEOUT, strict_watch.message()).await;
    assert_eq!(
        ended.expect("the stream ends").expect_err("with an error").code,
        api::Code::Unavailable
    );
    wait_for_log(cluster.members[0].as_ref().unwrap(), "this member is unfit", 1).await;
    // Until the failover has ended, the member still expects a leader.
    let fails_with_no_leader = async || match leader_required.put(&pb::PutRequest::default()).await {
        Err(error) if error.is(api::Error::NoLeader) => Ok(()),
        other => Err(format!("{other:?}")),
    };
    until(fails_with_no_leader, || cluster.log(0)).await;

    cluster.thaw(1);
    cluster.thaw(2);
    cluster.put(1, "after", "2").await;
    let event = default_watch.message().await.expect("the stream is open").expect("an event");
    assert_eq!(event.events[0].kv.as_ref().expect("a key").key, "after");
}
