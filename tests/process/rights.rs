//! Permission checks outside ordinary requests: open watches, and learner promotion through the peer listener.

use std::time::Duration;

use api::pb::etcdserverpb as pb;
use api::pb::etcdserverpb::watch_request::RequestUnion;
use http2::client::Client;
use http2::{Encoded, MessageReceiver, MessageSender, Metadata};
use prost::Message;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use serde_json::{Value, json};

use crate::auth::{ask, login, message, set_up};
use crate::authority::Authority;
use crate::cluster::Cluster;
use crate::harness::{Plan, connect, exchange};

/// `a1` in base64.
const KEY: &str = "YTE=";

/// A watch of `a1`.
struct Watching {
    answers: MessageReceiver,
    _requests: MessageSender,
}

impl Watching {
    async fn begin(client: &Client, token: Option<&str>) -> Watching {
        let mut metadata = Metadata::new();
        if let Some(token) = token {
            metadata.push("token", token.to_owned());
        }
        let (requests, answers) = client.stream("/etcdserverpb.Watch/Watch", &metadata, None).expect("a stream");
        let create = pb::WatchCreateRequest {
            key: "a1".into(),
            ..Default::default()
        };
        let request = pb::WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        };
        requests.send(Encoded::message(&request)).await.expect("the stream takes it");
        let mut watching = Watching {
            answers,
            _requests: requests,
        };
        let created = watching.next().await;
        assert!(created.created && !created.canceled, "{created:?}");
        watching
    }

    async fn next(&mut self) -> pb::WatchResponse {
        let answer = tokio::time::timeout(Duration::from_secs(60), self.answers.message()).await;
        let answer = answer.expect("an answer in time").expect("no failure").expect("no end");
        pb::WatchResponse::decode(answer).expect("it decodes")
    }
}

/// Makes a call that must succeed.
async fn done(client: &Client, method: &str, request: Value, token: &str) {
    let answer = ask(client, method, &request, Some(token)).await;
    assert!(answer["header"].is_object(), "{method} {request}: {answer}");
}

#[tokio::test]
async fn a_watch_ends_with_its_right() {
    let folder = tempfile::tempdir().expect("a folder");
    let member = Plan::new(folder.path()).with(&["--bcrypt-cost=4"]).start();
    let client = connect(&member.endpoint).await.expect("a connection");
    let mut nobody = Watching::begin(&client, None).await;
    set_up(&client).await;
    let ended = nobody.next().await;
    assert!(ended.canceled, "{ended:?}");
    assert_eq!(ended.cancel_reason, "etcdserver: user name is empty", "authentication went on");

    let root = login(&client).await;
    let mut lasting = Watching::begin(&client, Some(&root)).await;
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
        done(&client, "Auth/RoleAdd", json!({"name": "reader"}), &root).await;
        done(&client, "Auth/RoleGrantPermission", permission.clone(), &root).await;
        done(&client, "Auth/UserAdd", json!({"name": "bob", "password": "pw"}), &root).await;
        done(&client, "Auth/UserGrantRole", json!({"user": "bob", "role": "reader"}), &root).await;
        let token = ask(&client, "Auth/Authenticate", &json!({"name": "bob", "password": "pw"}), None).await;
        let mut watching = Watching::begin(&client, token["token"].as_str()).await;

        // Unrelated auth changes do not cancel the watch.
        done(&client, "Auth/UserAdd", json!({"name": "carol", "password": "pw"}), &root).await;
        done(&client, "Auth/UserDelete", json!({"name": "carol"}), &root).await;
        done(&client, "KV/Put", put.clone(), &root).await;
        assert_eq!(watching.next().await.events.len(), 1, "before {method}");

        done(&client, method, request, &root).await;
        done(&client, "KV/Put", put.clone(), &root).await;
        let ended = watching.next().await;
        assert!(ended.canceled && ended.events.is_empty(), "behind {method}: {ended:?}");
        assert_eq!(ended.cancel_reason, reason, "{method}");
        for _ in 0..2 {
            assert_eq!(lasting.next().await.events.len(), 1, "root goes on watching");
        }
        // Either call may fail, because this round may have deleted the user or the role.
        ask(&client, "Auth/UserDelete", &json!({"name": "bob"}), Some(&root)).await;
        ask(&client, "Auth/RoleDelete", &json!({"role": "reader"}), Some(&root)).await;
    }
}

#[tokio::test]
async fn only_root_promotes_at_the_peer_port() {
    let folder = tempfile::tempdir().expect("a folder");
    let plan = Plan::new(folder.path()).with(&["--bcrypt-cost=4"]);
    let member = plan.start();
    let client = connect(&member.endpoint).await.expect("a connection");
    let learner = json!({"peerURLs": ["http://127.0.0.1:1"], "isLearner": true});
    let added = ask(&client, "Cluster/MemberAdd", &learner, None).await;
    let id = added["member"]["ID"].as_str().unwrap_or_else(|| panic!("{added}")).to_owned();
    set_up(&client).await;
    let root = login(&client).await;
    let peers = format!("127.0.0.1:{}", plan.peer_port);
    let promote = |token: &str| {
        let token = if token.is_empty() {
            String::new()
        } else {
            format!("\r\nAuthorization: {token}")
        };
        let head = format!("POST /members/promote/{id} HTTP/1.1\r\nContent-Length: 0{token}");
        exchange(&peers, &head, "").expect("an answer")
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
async fn a_certificate_promotes_through_any_member() {
    let authority = Authority::new();
    authority.issue_for("member", &["localhost", "127.0.0.1"], vec![ServerAuth, ClientAuth], 1);
    let folder = tempfile::tempdir().expect("a folder");
    let cluster = Cluster::start_with(folder.path(), Some(authority), &[("bcrypt-cost", "4")]);
    let leader = cluster.leader().await;
    let client = cluster.client(leader).await.expect("a connection");
    for (method, request) in [
        ("Auth/UserAdd", json!({"name": "member", "options": {"no_password": true}})),
        ("Auth/UserGrantRole", json!({"user": "member", "role": "root"})),
    ] {
        let answer = ask(&client, method, &request, None).await;
        assert!(answer["header"].is_object(), "{method}: {answer}");
    }
    set_up(&client).await;
    let id = cluster.status(leader).await.leader;
    for place in 0..3 {
        // Only the leader returns this error, and only to an authorized caller.
        let client = cluster.client(place).await.expect("a connection");
        let refused = ask(&client, "Cluster/MemberPromote", &json!({"ID": id.to_string()}), None).await;
        assert_eq!(
            message(&refused),
            "etcdserver: can only promote a learner member",
            "m{place}: {refused}"
        );
    }
}
