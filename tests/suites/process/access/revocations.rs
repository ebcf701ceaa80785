//! Revocations that overtake a request in flight, or that a lagging member has not applied yet.

use std::path::Path;

use api::pb::etcdserverpb as pb;
use http2::MessageReceiver;
use prost::Message;

use super::{BOB, BOB_AS_WRITER, Callers, DENIED, INVALID_TOKEN, KEY, receive, start, start_proxy};
use crate::disk::with_failpoints;
use crate::requests::{put, send};
use testkit::cluster::{Cluster, PUT};
use testkit::files::copy_tree;
use testkit::member::MemberSpec;
use testkit::ports::free_port;
use testkit::requests::{gofail, http};
use testkit::wait::{ensure, until};

const REVOKE_WRITER: &str = r#"{"name":"bob","role":"writer"}"#;
/// Writes `secret` to `a1`.
const SECRET: &str = r#"{"key":"YTE=","value":"c2VjcmV0"}"#;
const WATCH: &str = r#"{"create_request":{"key":"YTE="}}"#;
const HOLD_ONCE: &str = "1*sleep(1000)";

async fn next_response(watch: &mut MessageReceiver) -> pb::WatchResponse {
    pb::WatchResponse::decode(receive(watch).await.unwrap()).unwrap()
}

/// Writes a signing key, and returns the value for `--auth-token`.
fn jwt_options(dir: &Path) -> String {
    let key = dir.join("secret.key");
    std::fs::write(&key, "a secret for tests").unwrap();
    format!("jwt,sign-method=HS256,priv-key={},ttl=1h", key.display())
}

async fn wait_until_held(failpoints: &str, name: &str) {
    let count = || http(failpoints, &format!("GET {name}/count HTTP/1.1")).unwrap();
    until(
        async || ensure(!count().trim_end().ends_with('0'), "the failpoint is not reached"),
        String::new,
    )
    .await;
}

#[tokio::test]
async fn a_queued_read_does_not_see_a_write_after_its_revocation() {
    let dir = tempfile::tempdir().unwrap();
    let (mut spec, failpoints) = with_failpoints(dir.path());
    spec.environment.push(("GOMAXPROCS".into(), "1".into()));
    let (_member, Callers { bob, root, .. }) = start(spec).await;
    // Too large to read in the connection's task.
    send(&root.client, &root.token, PUT, &put("a2", vec![0; mvcc::SHORT_BYTES + 1]))
        .await
        .unwrap();
    for hold_ms in [500, 2000, 8000] {
        root.succeed("KV/Put", KEY).await;
        root.succeed("Auth/UserGrantRole", BOB_AS_WRITER).await;
        // Streams occupy the read threads, so bob's read waits after its permission check.
        gofail(&failpoints, "PUT", "/beforeRangeStreamChunk", &format!("2*sleep({hold_ms})"));
        let _streams = [(); 2].map(|()| root.send("KV/RangeStream", KEY));
        wait_until_held(&failpoints, "/beforeRangeStreamChunk").await;
        let mut read = bob.send("KV/Range", r#"{"key":"YQ==","range_end":"Yg==","serializable":true}"#);
        root.succeed("Auth/UserRevokeRole", REVOKE_WRITER).await;
        root.succeed("KV/Put", SECRET).await;
        match receive(&mut read).await {
            Err(error) => return assert_eq!(error, DENIED),
            // The revocation was slower than the failpoint.
            Ok(response) => assert_eq!(pb::RangeResponse::decode(response).unwrap().kvs[0].value, ""),
        }
    }
    panic!("the read never waited for the revocation");
}

#[tokio::test]
async fn a_slow_watch_does_not_see_a_write_after_its_revocation() {
    let dir = tempfile::tempdir().unwrap();
    let (spec, failpoints) = with_failpoints(dir.path());
    let (_member, Callers { bob, root, .. }) = start(spec.with(&["--unsafe-no-fsync"])).await;
    root.succeed("Auth/UserGrantRole", BOB_AS_WRITER).await;
    gofail(&failpoints, "PUT", "/beforeSendWatchResponse", HOLD_ONCE);
    let mut watch = bob.send("Watch/Watch", WATCH);
    wait_until_held(&failpoints, "/beforeSendWatchResponse").await;
    root.succeed("Auth/UserRevokeRole", REVOKE_WRITER).await;
    root.succeed("KV/Put", SECRET).await;
    for reason in ["", DENIED] {
        let response = next_response(&mut watch).await;
        assert!(response.events.is_empty() && response.cancel_reason == reason, "{response:?}");
    }
}

#[tokio::test]
async fn a_login_does_not_outlive_a_concurrent_password_change() {
    let dir = tempfile::tempdir().unwrap();
    let (spec, failpoints) = with_failpoints(dir.path());
    let (_member, Callers { anonymous, root, .. }) = start(spec).await;
    // The change precedes the login in the Raft log, but is applied only after the old password was verified.
    gofail(&failpoints, "PUT", "/raftBeforeSave", HOLD_ONCE);
    let mut change = root.send("Auth/UserChangePassword", r#"{"name":"bob","password":"other"}"#);
    wait_until_held(&failpoints, "/raftBeforeSave").await;
    let login = anonymous.login(BOB).await;
    receive(&mut change).await.unwrap();
    match login {
        Err(error) => assert_eq!(error, api::Error::AuthFailed.message()),
        Ok(bob) => assert_eq!(bob.call("Maintenance/Status", "{}").await.unwrap_err(), INVALID_TOKEN),
    }
}

#[tokio::test]
async fn a_revocation_cancels_only_its_users_watch_at_the_proxy() {
    let dir = tempfile::tempdir().unwrap();
    let (member, Callers { bob, root, .. }) = start(MemberSpec::new(dir.path())).await;
    root.succeed("Auth/UserGrantRole", BOB_AS_WRITER).await;
    let proxy = start_proxy(dir.path(), &member, &[]);
    let (proxied_root, proxied_bob) = (root.at(&proxy.endpoint).await, bob.at(&proxy.endpoint).await);
    let mut root_watch = proxied_root.send("Watch/Watch", WATCH);
    assert!(next_response(&mut root_watch).await.created);
    let mut bob_watch = proxied_bob.send("Watch/Watch", WATCH);
    assert!(next_response(&mut bob_watch).await.created);
    // Only an event shows that the proxy has created its upstream watch.
    root.succeed("KV/Put", KEY).await;
    for watch in [&mut root_watch, &mut bob_watch] {
        assert_eq!(next_response(watch).await.events.len(), 1);
    }
    root.succeed("Auth/UserRevokeRole", REVOKE_WRITER).await;
    root.succeed("KV/Put", SECRET).await;
    assert_eq!(next_response(&mut root_watch).await.events.len(), 1);
    assert_eq!(next_response(&mut bob_watch).await.cancel_reason, DENIED);
}

/// Two separate members with the same key and history stand in for a leader and its lagging follower.
#[tokio::test]
async fn a_read_rejects_a_jwt_from_an_auth_revision_that_is_not_applied() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let flag = format!("--auth-token={}", jwt_options(dirs[0].path()));
    let [first, second] = dirs.each_ref().map(|dir| MemberSpec::new(dir.path()).with(&[&flag]));
    // A token is valid only in its own cluster.
    assert!(first.start().terminate().success());
    copy_tree(&first.data, &second.data);
    let ((_leader, ahead), (follower, behind)) = (start(first).await, start(second).await);
    for callers in [&ahead, &behind] {
        callers.root.succeed("Auth/UserGrantRole", BOB_AS_WRITER).await;
    }
    let login = async || ahead.anonymous.login(BOB).await.unwrap().at(&follower.endpoint).await;
    login().await.succeed("KV/Range", KEY).await;
    ahead.root.succeed("Auth/UserRevokeRole", REVOKE_WRITER).await;
    let error = login().await.call("KV/Range", KEY).await.unwrap_err();
    assert_eq!(error, api::Error::AuthOldRevision.message());
}

#[tokio::test]
#[ignore = "long"]
async fn a_snapshot_enables_authentication_at_a_lagging_member() {
    const AUTH_STATUS: &str = "/etcdserverpb.Auth/AuthStatus";
    let dir = tempfile::tempdir().unwrap();
    let flags = [
        ("snapshot-count", "10"),
        ("snapshot-catchup-entries", "5"),
        ("bcrypt-cost", "4"),
        ("unsafe-no-fsync", "true"),
    ];
    let mut cluster = Cluster::start_with(dir.path(), None, &flags);
    cluster.put(2, "k", "").await;
    assert!(cluster.members[2].take().unwrap().terminate().success());
    cluster.put(0, "k", "").await;
    crate::auth::enable_auth(&cluster.client(0).await.unwrap()).await;
    // Each of these is a Raft entry, and needs no user.
    for _ in 0..150 {
        let _: pb::AuthStatusResponse = cluster.call(0, AUTH_STATUS, &pb::AuthStatusRequest {}).await;
    }
    cluster.restart(2);
    let status: pb::AuthStatusResponse = cluster.call(2, AUTH_STATUS, &pb::AuthStatusRequest {}).await;
    assert!(cluster.log(2).contains("applying snapshot"), "{}", cluster.log(2));
    assert!(status.enabled);
}

/// A cluster with JWTs, and a follower that can be made to lag.
struct Lagging {
    _cluster: Cluster,
    /// Connected to the leader.
    callers: Callers,
    follower: String,
    failpoints: String,
}

impl Lagging {
    async fn start(dir: &Path) -> Lagging {
        let tokens = jwt_options(dir);
        let flags = [
            ("auth-token", tokens.as_str()),
            ("bcrypt-cost", "4"),
            ("election-timeout", "3000"),
            ("unsafe-no-fsync", "true"),
        ];
        let mut cluster = Cluster::start_with(dir, None, &flags);
        let leader = cluster.leader().await;
        let (follower, failpoints) = ((leader + 1) % 3, format!("127.0.0.1:{}", free_port()));
        assert!(cluster.members[follower].take().unwrap().terminate().success());
        cluster.specs[follower].environment.push(("GOFAIL_HTTP".into(), failpoints.clone()));
        cluster.restart(follower);
        cluster.put(follower, "k", "").await;
        Lagging {
            callers: Callers::enable_auth(cluster.client(leader).await.unwrap()).await,
            follower: format!("127.0.0.1:{}", cluster.specs[follower].client_port),
            failpoints,
            _cluster: cluster,
        }
    }

    /// Logs bob in at the follower, which then applies the next entry late.
    async fn login_and_lag(&self) -> super::Caller {
        let bob = self.callers.anonymous.at(&self.follower).await.login(BOB).await.unwrap();
        gofail(&self.failpoints, "PUT", "/beforeApplyOneEntryNormal", HOLD_ONCE);
        bob
    }
}

#[tokio::test]
#[ignore = "long"]
async fn a_lagging_member_rejects_a_jwt_from_before_a_password_change() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Lagging::start(dir.path()).await;
    let root = &cluster.callers.root;
    root.succeed("Auth/UserGrantRole", r#"{"user":"bob","role":"root"}"#).await;
    let bob = cluster.login_and_lag().await;
    root.succeed("Auth/UserChangePassword", BOB).await;
    let calls = [
        ("Auth/UserList", "{}"),
        ("Cluster/MemberPromote", r#"{"ID":1}"#),
        ("KV/Compact", r#"{"revision":1}"#),
        ("Lease/LeaseKeepAlive", r#"{"ID":1}"#),
        ("Maintenance/Alarm", r#"{"action":"DEACTIVATE"}"#),
        ("Maintenance/Defragment", "{}"),
        ("Maintenance/Snapshot", "{}"),
    ];
    for (method, mut responses) in calls.map(|(method, request)| (method, bob.send(method, request))) {
        let error = receive(&mut responses).await.err();
        assert_eq!(error.as_deref(), Some(api::Error::AuthOldRevision.message()), "{method}");
    }
}

#[tokio::test]
#[ignore = "long"]
async fn a_lagging_member_protects_quotas_that_it_has_not_applied() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Lagging::start(dir.path()).await;
    let root = &cluster.callers.root;
    // From / to 0.
    let everything = r#"{"name":"writer","perm":{"permType":"READWRITE","key":"Lw==","range_end":"MA=="}}"#;
    root.succeed("Auth/RoleGrantPermission", everything).await;
    root.succeed("Auth/UserGrantRole", BOB_AS_WRITER).await;
    let token = crate::auth::login(&root.client).await;
    let bob = cluster.login_and_lag().await;
    let quotas = put("/quorate/quotas", r#"{"version":1,"quotas":[{"prefix":"a","keys":1}]}"#);
    send(&root.client, &token, PUT, &quotas).await.unwrap();
    let error = bob
        .call("KV/DeleteRange", r#"{"key":"Lw==","range_end":"MA=="}"#)
        .await
        .unwrap_err();
    assert!(error.starts_with(DENIED), "{error}");
}
