//! Keep-alives in bulk, without a quorum, and with a token that the server has forgotten.

use api::Code;
use api::pb::etcdserverpb as pb;
use client::{Client, Options, Watch};

use testkit::cluster::Cluster;
use testkit::member::MemberSpec;
use testkit::requests::{gofail, http};
use testkit::wait::{ensure, until};

fn client(spec: &MemberSpec) -> Client {
    Client::new(Options {
        endpoints: vec![format!("http://127.0.0.1:{}", spec.client_port).parse().unwrap()],
        ..Options::default()
    })
}

async fn add_user(client: &Client, name: &str) {
    let request = pb::AuthUserAddRequest {
        name: name.into(),
        password: "word".into(),
        ..Default::default()
    };
    client.user_add(&request).await.unwrap();
}

/// Leaves the client logged in as root.
async fn enable_auth(client: &Client) {
    add_user(client, "root").await;
    let grant = pb::AuthUserGrantRoleRequest {
        user: "root".into(),
        role: "root".into(),
    };
    client.user_grant_role(&grant).await.unwrap();
    client.auth_enable(&pb::AuthEnableRequest {}).await.unwrap();
    client.login("root", "word").await.unwrap();
}

fn raft_bytes_sent(spec: &MemberSpec) -> f64 {
    let metrics = http(&format!("127.0.0.1:{}", spec.client_port), "GET /metrics HTTP/1.0").unwrap();
    let lines = metrics
        .lines()
        .filter(|line| line.starts_with("etcd_network_peer_sent_bytes_total"));
    lines.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum()
}

#[tokio::test]
#[ignore = "long"]
async fn renewals_of_one_stream_share_confirmations_and_fail_as_unavailable() {
    const RENEWALS: i64 = 5000;
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(dir.path(), None);
    let leader = cluster.leader().await;
    let at_leader = client(&cluster.specs[leader]);
    at_leader.lease_grant(&pb::LeaseGrantRequest { id: 1, ttl: 600 }).await.unwrap();
    for spec in &cluster.specs {
        let before = raft_bytes_sent(&cluster.specs[leader]);
        let (sender, mut responses) = client(spec).lease_keep_alive().await.unwrap();
        for n in 0..RENEWALS {
            sender.send(&pb::LeaseKeepAliveRequest { id: n % 2 }).await.unwrap();
        }
        drop(sender);
        for n in 0..RENEWALS {
            let response = responses.message().await.unwrap().unwrap();
            assert_eq!((response.id, response.ttl), (n % 2, n % 2 * 600));
        }
        assert_eq!(responses.message().await, Ok(None));
        // A confirmation is two heartbeats of about 40 bytes.
        let each = (raft_bytes_sent(&cluster.specs[leader]) - before) / RENEWALS as f64;
        assert!(each > 0.0 && each < 20.0, "{each} bytes per renewal");
    }
    [1, 2].into_iter().for_each(|offset| cluster.kill((leader + offset) % 3));
    assert_eq!(at_leader.lease_keep_alive_once(1).await.unwrap_err().code, Code::Unavailable);
}

#[tokio::test]
async fn every_kind_of_stream_reauthenticates() {
    let dir = tempfile::tempdir().unwrap();
    let spec = MemberSpec::new(dir.path()).with(&["--bcrypt-cost=4"]);
    let (_member, client) = (spec.start(), client(&spec));
    client.lease_grant(&pb::LeaseGrantRequest { id: 1, ttl: 600 }).await.unwrap();
    client
        .put(&pb::PutRequest {
            key: "k".into(),
            ..Default::default()
        })
        .await
        .unwrap();
    enable_auth(&client).await;
    let stale = || {
        client.set_token(Some("forgotten.1"));
        &client
    };
    assert_eq!(stale().lease_keep_alive_once(1).await.unwrap().ttl, 600);
    assert!(stale().snapshot().await.unwrap().message().await.unwrap().is_some());
    let range = pb::RangeRequest {
        key: "k".into(),
        ..Default::default()
    };
    assert!(stale().range_stream(&range).await.unwrap().message().await.unwrap().is_some());
    let watch = pb::WatchCreateRequest {
        key: "k".into(),
        start_revision: 1,
        ..Default::default()
    };
    assert_eq!(Watch::new(stale(), watch).next().await.unwrap().events.len(), 1);
}

#[tokio::test]
async fn time_to_live_hides_a_key_that_is_attached_after_the_permission_check() {
    const FAILPOINT: &str = "/beforeLookupWhenLeaseTimeToLive";
    let dir = tempfile::tempdir().unwrap();
    let (spec, failpoints) = crate::disk::with_failpoints(dir.path());
    let spec = spec.with(&["--bcrypt-cost=4"]);
    let (member, root, reader) = (spec.start(), client(&spec), client(&spec));
    root.lease_grant(&pb::LeaseGrantRequest { id: 1, ttl: 600 }).await.unwrap();
    enable_auth(&root).await;
    add_user(&root, "reader").await;
    reader.login("reader", "word").await.unwrap();

    gofail(&failpoints, "PUT", FAILPOINT, "1*sleep(1000)");
    let attach = async {
        let count = || http(&failpoints, &format!("GET {FAILPOINT}/count HTTP/1.1")).unwrap();
        let is_reached = async || ensure(count().trim_end().ends_with('1'), "the failpoint is not reached");
        until(is_reached, || member.log_text()).await;
        let put = pb::PutRequest {
            key: "secret".into(),
            lease: 1,
            ..Default::default()
        };
        root.put(&put).await.unwrap();
    };
    let request = pb::LeaseTimeToLiveRequest { id: 1, keys: true };
    match tokio::join!(reader.lease_time_to_live(&request), attach).0 {
        // The put was slower than the failpoint.
        Ok(response) => assert!(response.keys.is_empty(), "{response:?}"),
        Err(status) => assert_eq!(status.code, Code::PermissionDenied),
    }
}
