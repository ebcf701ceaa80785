//! Permission checks outside ordinary requests: open watches, and learner promotion through the peer listener.

use std::time::Duration;

use api::pb::etcdserverpb as pb;
use api::pb::etcdserverpb::watch_request::RequestUnion;
use http2::{Client, Encoded, MessageReceiver, MessageSender, Metadata};
use prost::Message;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use serde_json::{Value, json};

use crate::auth::{call_json, enable_auth, error_message, login};
use testkit::certificates::TestCa;
use testkit::cluster::Cluster;
use testkit::member::MemberSpec;
use testkit::requests::{connect, exchange};

/// `a1` in base64.
const KEY: &str = "YTE=";

/// A watch of `a1`.
struct WatchStream {
    responses: MessageReceiver,
    _requests: MessageSender,
}

impl WatchStream {
    async fn create(client: &Client, token: Option<&str>) -> WatchStream {
        let mut metadata = Metadata::new();
        if let Some(token) = token {
            metadata.push("token", token.to_owned());
        }
        let (requests, responses) = client.stream("/etcdserverpb.Watch/Watch", &metadata, None).expect("a stream");
        let create = pb::WatchCreateRequest {
            key: "a1".into(),
            ..Default::default()
        };
        let request = pb::WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        };
        requests.send(Encoded::message(&request)).await.expect("the stream is open");
        let mut watch = WatchStream {
            responses,
            _requests: requests,
        };
        let created = watch.next().await;
        assert!(created.created && !created.canceled, "{created:?}");
        watch
    }

    async fn next(&mut self) -> pb::WatchResponse {
        let response = tokio::time::timeout(Duration::from_secs(60), self.responses.message()).await;
        let response = response
            .expect("a response before the timeout")
            .expect("no stream error")
            .expect("the stream is open");
        pb::WatchResponse::decode(response).expect("the response decodes")
    }
}

/// Makes a call that must succeed.
async fn call_ok(client: &Client, method: &str, request: Value, token: &str) {
    let response = call_json(client, method, &request, Some(token)).await;
    assert!(response["header"].is_object(), "{method} {request}: {response}");
}

#[tokio::test]
async fn a_watch_is_cancelled_when_its_permission_is_revoked() {
    let dir = tempfile::tempdir().expect("a directory");
    let member = MemberSpec::new(dir.path()).with(&["--bcrypt-cost=4"]).start();
    let client = connect(&member.endpoint).await.expect("a connection");
    let mut anonymous = WatchStream::create(&client, None).await;
    enable_auth(&client).await;
    let cancelled = anonymous.next().await;
    assert!(cancelled.canceled, "{cancelled:?}");
    assert_eq!(
        cancelled.cancel_reason, "etcdserver: user name is empty",
        "authentication was enabled"
    );

    let root = login(&client).await;
    let mut root_watch = WatchStream::create(&client, Some(&root)).await;
    let put = json!({"key": KEY, "value": "eA=="});
    let permission = json!({"name": "reader", "perm": {"permType": "READ", "key": "YQ==", "range_end": "Yg=="}});
    let (denied, invalid) = ("etcdserver: permission denied", "etcdserver: invalid auth token");
    for (method, request, reason) in [
        ("Auth/UserRevokeRole", json!({"name": "bob", "role": "reader"}), denied),
        (
            "Auth/RoleRevokePermission",
            json!({"role": "reader", "key": "YQ==", "range_end": "Yg=="}),
            denied,
        ),
        ("Auth/RoleDelete", json!({"role": "reader"}), denied),
        ("Auth/UserChangePassword", json!({"name": "bob", "password": "other"}), invalid),
        ("Auth/UserDelete", json!({"name": "bob"}), invalid),
    ] {
        call_ok(&client, "Auth/RoleAdd", json!({"name": "reader"}), &root).await;
        call_ok(&client, "Auth/RoleGrantPermission", permission.clone(), &root).await;
        call_ok(&client, "Auth/UserAdd", json!({"name": "bob", "password": "pw"}), &root).await;
        call_ok(&client, "Auth/UserGrantRole", json!({"user": "bob", "role": "reader"}), &root).await;
        let token = call_json(&client, "Auth/Authenticate", &json!({"name": "bob", "password": "pw"}), None).await;
        let mut watch = WatchStream::create(&client, token["token"].as_str()).await;

        // Unrelated auth changes do not cancel the watch.
        call_ok(&client, "Auth/UserAdd", json!({"name": "carol", "password": "pw"}), &root).await;
        call_ok(&client, "Auth/UserDelete", json!({"name": "carol"}), &root).await;
        call_ok(&client, "KV/Put", put.clone(), &root).await;
        assert_eq!(watch.next().await.events.len(), 1, "before {method}");

        call_ok(&client, method, request, &root).await;
        call_ok(&client, "KV/Put", put.clone(), &root).await;
        let cancelled = watch.next().await;
        assert!(cancelled.canceled && cancelled.events.is_empty(), "after {method}: {cancelled:?}");
        assert_eq!(cancelled.cancel_reason, reason, "{method}");
        for _ in 0..2 {
            assert_eq!(root_watch.next().await.events.len(), 1, "root's watch continues");
        }
        // Either call may fail, because this round may have deleted the user or the role.
        call_json(&client, "Auth/UserDelete", &json!({"name": "bob"}), Some(&root)).await;
        call_json(&client, "Auth/RoleDelete", &json!({"role": "reader"}), Some(&root)).await;
    }
}

#[tokio::test]
async fn only_root_promotes_at_the_peer_port() {
    let dir = tempfile::tempdir().expect("a directory");
    let spec = MemberSpec::new(dir.path()).with(&["--bcrypt-cost=4"]);
    let member = spec.start();
    let client = connect(&member.endpoint).await.expect("a connection");
    let learner = json!({"peerURLs": ["http://127.0.0.1:1"], "isLearner": true});
    let added = call_json(&client, "Cluster/MemberAdd", &learner, None).await;
    let id = added["member"]["ID"].as_str().unwrap_or_else(|| panic!("{added}")).to_owned();
    enable_auth(&client).await;
    let root = login(&client).await;
    let peers = format!("127.0.0.1:{}", spec.peer_port);
    let promote = |token: &str| {
        let token = if token.is_empty() {
            String::new()
        } else {
            format!("\r\nAuthorization: {token}")
        };
        let head = format!("POST /members/promote/{id} HTTP/1.1\r\nContent-Length: 0{token}");
        exchange(&peers, &head, "").expect("a response")
    };
    for token in ["", "made.up", "Bearer made.7"] {
        let refused = promote(token);
        assert!(refused.starts_with("HTTP/1.1 500"), "as {token:?}: {refused}");
    }
    // Root passes the permission check, and fails the next one: the learner is not in sync.
    let refused = promote(&root);
    assert!(refused.starts_with("HTTP/1.1 412"), "{refused}");
    assert!(refused.contains("in sync with leader"), "{refused}");
}

/// A follower cannot present the client's certificate to the leader when it forwards the promotion.
#[tokio::test]
async fn a_certificate_user_can_promote_through_any_member() {
    let ca = TestCa::new();
    ca.issue_with_usages("member", &["localhost", "127.0.0.1"], vec![ServerAuth, ClientAuth], 1);
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = Cluster::start_with(dir.path(), Some(ca), &[("bcrypt-cost", "4")]);
    let leader = cluster.leader().await;
    let client = cluster.client(leader).await.expect("a connection");
    for (method, request) in [
        ("Auth/UserAdd", json!({"name": "member", "options": {"no_password": true}})),
        ("Auth/UserGrantRole", json!({"user": "member", "role": "root"})),
    ] {
        let response = call_json(&client, method, &request, None).await;
        assert!(response["header"].is_object(), "{method}: {response}");
    }
    enable_auth(&client).await;
    let id = cluster.status(leader).await.leader;
    for index in 0..3 {
        // Only the leader returns this error, and only to an authorized caller.
        let client = cluster.client(index).await.expect("a connection");
        let refused = call_json(&client, "Cluster/MemberPromote", &json!({"ID": id.to_string()}), None).await;
        assert_eq!(
            error_message(&refused),
            "etcdserver: can only promote a learner member",
            "m{index}: {refused}"
        );
    }
}
