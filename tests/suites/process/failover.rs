//! A leader fails while a follower has a write in flight.

use api::pb::etcdserverpb as pb;

use testkit::cluster::{Cluster, PUT, RANGE};
use testkit::requests::http;
use testkit::wait::{ensure, until, wait_for_log};

/// Long enough that the frozen leader is killed before a follower's election timer fires.
const LONG_ELECTION_TIMEOUT: (&str, &str) = ("election-timeout", "3000");
/// More than a follower otherwise sends, so that its byte counter shows when the put has been forwarded.
const VALUE_BYTES: u64 = 100_000;

/// The sum of the series that begin with this text.
fn metric(cluster: &Cluster, index: usize, series: &str) -> Option<u64> {
    let body = http(&format!("127.0.0.1:{}", cluster.specs[index].client_port), "GET /metrics HTTP/1.1")?;
    let value = |line: &str| Some(line.strip_prefix(series)?.rsplit_once(' ')?.1.parse::<f64>().ok()? as u64);
    Some(body.lines().filter_map(value).sum())
}

/// Sends one put to a follower of a frozen leader, and kills the leader while the put waits.
async fn put_through_failover(cluster: &mut Cluster) -> (usize, Result<pb::PutResponse, String>) {
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    cluster.put(follower, "ready", "").await;
    cluster.freeze(leader);
    let process = cluster.members[leader].take().expect("the member is running");
    let request = pb::PutRequest {
        key: "key".into(),
        value: vec![0; VALUE_BYTES as usize].into(),
        ..pb::PutRequest::default()
    };
    let kill = async {
        let is_sent = || metric(cluster, follower, "etcd_network_peer_sent_bytes_total") > Some(VALUE_BYTES);
        until(
            async || ensure(is_sent(), "the put has not been forwarded"),
            || cluster.log(follower),
        )
        .await;
        process.kill();
    };
    (follower, tokio::join!(cluster.try_call(follower, PUT, &request), kill).0)
}

#[tokio::test]
async fn a_write_that_was_lost_with_its_leader_is_applied_once() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start_with(dir.path(), None, &[LONG_ELECTION_TIMEOUT]);
    let (follower, result) = put_through_failover(&mut cluster).await;
    result.unwrap();
    let request = pb::RangeRequest {
        key: "key".into(),
        ..pb::RangeRequest::default()
    };
    let found: pb::RangeResponse = cluster.call(follower, RANGE, &request).await;
    assert_eq!(found.kvs[0].version, 1);
    assert_eq!(metric(&cluster, follower, "quorate_write_retries_total"), Some(1));
    let elections = r#"quorate_elections_total{cause="leader-disconnected"}"#;
    let counted = cluster
        .running()
        .into_iter()
        .find(|index| metric(&cluster, *index, elections) == Some(1));
    let member = cluster.members[counted.expect("a member counts the election")].as_ref().unwrap();
    wait_for_log(member, r#""cause":"leader-disconnected""#, 1).await;
}

#[tokio::test]
#[ignore = "long"]
async fn a_lost_write_times_out_without_fast_failover() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster =
        Cluster::start_with(dir.path(), None, &[LONG_ELECTION_TIMEOUT, ("feature-gates", "FastFailover=false")]);
    let (follower, result) = put_through_failover(&mut cluster).await;
    assert!(result.unwrap_err().contains("request timed out"));
    assert_eq!(cluster.get(follower, "key", false).await, None);
}
