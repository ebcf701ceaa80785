//! Authentication: a replay of requests recorded from etcd 3.7.4, users from client certificates, and JWT.

use std::collections::HashMap;
use std::io::Read;

use compat::protojson;
use http2::client::Client;
use http2::{Encoded, Metadata};
use serde_json::{Value, json};

use crate::harness::{Plan, connect};
use crate::tls;
use crate::wait::until;

/// The requests and responses recorded from etcd, in order.
fn history() -> Vec<Value> {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/data/fixtures/histories/auth.jsonl.gz");
    let mut text = String::new();
    let packed = std::fs::File::open(path).expect("a fixture");
    flate2::read::GzDecoder::new(packed).read_to_string(&mut text).expect("gzip");
    text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

/// Makes one unary call with JSON messages. Returns the response, or the error as `code` and `message`.
pub async fn ask(client: &Client, method: &str, request: &Value, token: Option<&str>) -> Value {
    let path: &'static str = format!("/etcdserverpb.{method}").leak();
    let types = protojson::method(path).expect("a method of etcd");
    let mut metadata = Metadata::new();
    if let Some(token) = token {
        metadata.push("token", token.to_owned());
    }
    let message = Encoded::from(to_bytes(types.request, request));
    match client.unary(path, &metadata, None, message).await {
        Ok(answer) => {
            let mut json = Vec::new();
            protojson::encode(types.answer, &answer, protojson::Escape::Plain, &mut json).expect("an answer");
            serde_json::from_slice(&json).expect("JSON")
        }
        Err(error) => json!({"code": error.status.code.0, "message": error.status.message}),
    }
}

fn to_bytes(kind: protojson::MessageType, json: &Value) -> Vec<u8> {
    let mut values = protojson::Values::new(1 << 20);
    values.push(json.to_string().as_bytes());
    values.end();
    match values.next().expect("JSON") {
        protojson::Next::Value(value) => protojson::decode(kind, value).expect("a message"),
        _ => panic!("no value in {json}"),
    }
}

/// Removes differences between runs: the remaining TTL, the database size and the order of a lease's keys.
fn same_for_all(answer: &mut Value, expected: &Value) {
    for name in ["TTL", "dbSize", "dbSizeInUse"] {
        if !expected[name].is_null() && !answer[name].is_null() {
            answer[name] = expected[name].clone();
        }
    }
    if let Some(keys) = answer.get_mut("keys").and_then(Value::as_array_mut) {
        keys.sort_by_key(Value::to_string);
    }
}

#[tokio::test]
async fn a_recorded_history() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut plan = Plan::new(folder.path());
    let (client, peer) = (
        format!("http://127.0.0.1:{}", plan.client_port),
        format!("http://127.0.0.1:{}", plan.peer_port),
    );
    // IDs derive from the advertised URLs, so these match the recording. No client connects to them.
    plan.arguments = Some(vec![
        "--name=m0".into(),
        format!("--data-dir={}", plan.data.display()),
        format!("--listen-client-urls={client}"),
        "--advertise-client-urls=http://127.0.0.1:14101".into(),
        format!("--listen-peer-urls={peer}"),
        "--initial-advertise-peer-urls=http://127.0.0.1:14102".into(),
        "--initial-cluster=m0=http://127.0.0.1:14102".into(),
        "--initial-cluster-token=fx".into(),
        "--bcrypt-cost=4".into(),
        "--auth-token-ttl=3000".into(),
        "--unsafe-no-fsync".into(),
    ]);
    let member = plan.start();
    let client = connect(&member.endpoint).await.expect("a connection");
    let mut tokens: HashMap<String, String> = HashMap::new();
    for line in history() {
        let method = line["method"].as_str().expect("a method");
        let token = line["token"].as_str().map(|name| tokens.get(name).map_or(name, String::as_str));
        let mut answer = ask(&client, method, &line["request"], token).await;
        let expected = match line.get("error") {
            Some(error) => json!({"code": error["code"], "message": error["message"]}),
            None => line["response"].clone(),
        };
        if let Some(name) = line["token_issued"].as_str() {
            // The recording has placeholders such as `#T1 (16 letters, then .66)`.
            let issued = answer["token"].as_str().expect("a token").to_owned();
            let (letters, index) = issued.split_once('.').expect("two parts");
            assert_eq!(letters.len(), 16, "{issued}");
            answer["token"] = json!(format!("{name} (16 letters, then .{index})"));
            tokens.insert(name.to_owned(), issued);
        }
        same_for_all(&mut answer, &expected);
        assert_eq!(
            answer, expected,
            "line {}: {method} {} as {:?}",
            line["n"], line["request"], line["token"]
        );
    }
}

/// Adds root with a password, and alice with no password and read-write permission on the prefix `a`. Then enables
/// authentication.
pub async fn set_up(client: &Client) {
    for (method, request) in [
        ("Auth/UserAdd", json!({"name": "root", "password": "pw"})),
        ("Auth/UserGrantRole", json!({"user": "root", "role": "root"})),
        ("Auth/UserAdd", json!({"name": "alice", "options": {"no_password": true}})),
        ("Auth/RoleAdd", json!({"name": "writer"})),
        ("Auth/UserGrantRole", json!({"user": "alice", "role": "writer"})),
        // `a` to `b`
        (
            "Auth/RoleGrantPermission",
            json!({"name": "writer", "perm": {"permType": "READWRITE", "key": "YQ==", "range_end": "Yg=="}}),
        ),
        ("Auth/AuthEnable", json!({})),
    ] {
        let answer = ask(client, method, &request, None).await;
        assert!(answer["code"].is_null(), "{method} {request}: {answer}");
    }
}

/// Returns a token for root.
pub async fn login(client: &Client) -> String {
    let answer = ask(client, "Auth/Authenticate", &json!({"name": "root", "password": "pw"}), None).await;
    answer["token"].as_str().unwrap_or_else(|| panic!("{answer}")).to_owned()
}

pub fn message(answer: &Value) -> &str {
    answer["message"].as_str().unwrap_or_default()
}

#[tokio::test]
async fn certificates_name_users() {
    let folder = tempfile::tempdir().expect("a folder");
    let authority = tls::authority();
    let mut plan = tls::asking(folder.path(), &authority);
    plan.extra.push("--bcrypt-cost=4".into());
    let member = tls::start(&plan, &authority).await;
    let alice = tls::grpc(&member.endpoint, authority.client(Some("alice")))
        .await
        .expect("a connection");
    set_up(&alice).await;
    let put = |key: &str| json!({ "key": key });
    assert!(
        ask(&alice, "KV/Put", &put("YTE="), None).await["header"].is_object(),
        "alice may write a1"
    );
    let denied = ask(&alice, "KV/Put", &put("YjE="), None).await;
    assert_eq!(message(&denied), "etcdserver: permission denied", "alice may not write b1");
    let denied = ask(&alice, "Maintenance/Defragment", &json!({}), None).await;
    assert_eq!(message(&denied), "etcdserver: permission denied");
    // A token takes precedence over the certificate.
    let root = login(&alice).await;
    assert!(ask(&alice, "KV/Put", &put("YjE="), Some(&root)).await["header"].is_object());
    // The JSON gateway rejects a certificate with a common name.
    let refused = tls::post(&member.endpoint, authority.client(Some("alice")))
        .await
        .expect("an answer");
    assert!(refused.starts_with("HTTP/1.1 400"), "{refused}");
    assert!(
        refused.contains("CommonName of client sending a request against gateway will be ignored"),
        "{refused}"
    );
    // Authentication stays enabled after a restart.
    assert!(member.terminate().success());
    let member = plan.spawn();
    let connect = async || tls::grpc(&member.endpoint, authority.client(Some("alice"))).await;
    let client = until(connect, || member.log_text()).await;
    let old = ask(&client, "KV/Put", &put("YjE="), Some(&root)).await;
    assert_eq!(
        message(&old),
        "etcdserver: invalid auth token",
        "simple tokens end with the process"
    );
    assert!(ask(&client, "KV/Range", &put("YTE="), None).await["kvs"].is_array());
}

#[tokio::test]
async fn web_tokens_age_with_the_users() {
    let folder = tempfile::tempdir().expect("a folder");
    let key = folder.path().join("secret.key");
    std::fs::write(&key, "a secret for tests").expect("a file");
    let token = format!("--auth-token=jwt,sign-method=HS256,priv-key={},ttl=1h", key.display());
    let plan = Plan::new(folder.path()).with(&["--bcrypt-cost=4", &token]);
    let member = plan.start();
    let client = connect(&member.endpoint).await.expect("a connection");
    set_up(&client).await;
    let root = login(&client).await;
    let range = json!({"key": "YQ=="});
    assert!(ask(&client, "KV/Range", &range, Some(&root)).await["header"].is_object());
    // Unlike a simple token, a JWT is valid after a restart.
    assert!(member.terminate().success());
    let member = plan.start();
    let client = connect(&member.endpoint).await.expect("a connection");
    assert!(ask(&client, "Auth/UserList", &json!({}), Some(&root)).await["users"].is_array());
    let added = ask(&client, "Auth/UserAdd", &json!({"name": "bob", "password": "x"}), Some(&root)).await;
    assert!(added["header"].is_object(), "root's rights do not age: {added}");
    for (method, request) in [("KV/Range", &range), ("KV/Put", &range)] {
        let refused = ask(&client, method, request, Some(&root)).await;
        assert_eq!(message(&refused), "etcdserver: revision of auth store is old", "{method}");
    }
    // A request that needs no permission succeeds with a stale token.
    for keys in [false, true] {
        let request = json!({"ID": "1", "keys": keys});
        let told = ask(&client, "Lease/LeaseTimeToLive", &request, Some(&root)).await;
        assert_eq!(told["TTL"], json!("-1"), "{told}");
    }
}
