//! The errors that clients get from a member that has lost its quorum, and how soon they get them.

use std::time::Duration;

use api::pb::etcdserverpb as pb;
use client::{Client, Options};
use pb::watch_request::RequestUnion;

use crate::cluster::{Cluster, PUT, RANGE};
use crate::wait::LIMIT;

fn client(cluster: &Cluster, place: usize, require_leader: bool) -> Client {
    let endpoint = format!("http://127.0.0.1:{}", cluster.plans[place].client_port);
    Client::new(Options {
        endpoints: vec![endpoint.parse().expect("an endpoint")],
        max_retries: 0,
        require_leader,
        ..Options::default()
    })
}

type Watch = (client::Sender<pb::WatchRequest>, client::Receiver<pb::WatchResponse>);

async fn watch(client: &Client, key: &'static str) -> Watch {
    let (requests, mut answers) = client.watch().await.expect("a stream");
    let create = pb::WatchCreateRequest {
        key: key.into(),
        ..Default::default()
    };
    let request = pb::WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    };
    requests.send(&request).await.expect("it is sent");
    assert!(answers.message().await.expect("an answer").expect("one").created);
    (requests, answers)
}

#[tokio::test]
async fn clients_are_told_that_there_is_no_leader() {
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(folder.path(), None);
    cluster.put(0, "before", "1").await;
    let leader = cluster.leader().await;
    let (other, left) = ((leader + 1) % 3, (leader + 2) % 3);
    let (wants_leader, patient) = (client(&cluster, left, true), client(&cluster, left, false));
    let (_requests, mut cut) = watch(&wants_leader, "after").await;
    let (_others, mut kept) = watch(&patient, "after").await;
    cluster.kill(leader);
    cluster.kill(other);

    let ended = tokio::time::timeout(LIMIT, cut.message()).await.expect("the stream ends");
    assert_eq!(ended.expect_err("with an error").message, "etcdserver: no leader");
    let put = pb::PutRequest {
        key: "after".into(),
        ..Default::default()
    };
    let at_once = tokio::time::timeout(Duration::from_secs(4), wants_leader.put(&put)).await;
    assert_eq!(at_once.expect("no wait").expect_err("no leader").message, "etcdserver: no leader");
    let get = pb::RangeRequest {
        key: "before".into(),
        ..Default::default()
    };
    let (written, read) = tokio::join!(
        cluster.try_ask::<pb::PutResponse>(left, PUT, &put),
        cluster.try_ask::<pb::RangeResponse>(left, RANGE, &get)
    );
    let (written, read) = (written.expect_err("nobody orders it"), read.expect_err("nobody confirms it"));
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
    cluster.put(left, "after", "2").await;
    let event = kept.message().await.expect("the stream lives").expect("an event");
    assert_eq!(event.events[0].kv.as_ref().expect("a key").key, "after");
}
