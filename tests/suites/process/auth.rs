//! Authentication: a replay of requests recorded from etcd 3.7.4, users from client certificates, and JWT.

use std::collections::HashMap;
use std::io::Read;

use compat::protojson;
use http2::{Client, Encoded, Metadata};
use serde_json::{Value, json};

use crate::tls;
use testkit::member::MemberSpec;
use testkit::requests::connect;
use testkit::wait::until;

/// The requests and responses recorded from etcd, in order.
fn recorded_history() -> Vec<Value> {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/data/fixtures/histories/auth.jsonl.gz");
    let mut text = String::new();
    let compressed = std::fs::File::open(path).expect("a fixture");
    flate2::read::GzDecoder::new(compressed).read_to_string(&mut text).expect("gzip");
    text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

/// Makes one unary call with JSON messages. Returns the response, or the error as `code` and `message`.
pub(crate) async fn call_json(client: &Client, method: &str, request: &Value, token: Option<&str>) -> Value {
    let path: &'static str = format!("/etcdserverpb.{method}").leak();
    let types = protojson::method(path).expect("a method of etcd");
    let mut metadata = Metadata::new();
    if let Some(token) = token {
        metadata.push("token", token.to_owned());
    }
    let message = Encoded::from(json_to_protobuf(types.request, request));
    match client.unary(path, &metadata, None, message).await {
        Ok(response) => {
            let mut json = Vec::new();
            protojson::encode(types.answer, &response, protojson::Escape::Plain, &mut json).expect("a response");
            serde_json::from_slice(&json).expect("JSON")
        }
        Err(error) => json!({"code": error.status.code.0, "message": error.status.message}),
    }
}

pub(crate) fn json_to_protobuf(kind: protojson::MessageType, json: &Value) -> Vec<u8> {
    let mut values = protojson::Values::new(1 << 20);
    values.push(json.to_string().as_bytes());
    values.end();
    match values.next().expect("JSON") {
        protojson::Next::Value(value) => protojson::decode(kind, value).expect("a message"),
        _ => panic!("no value in {json}"),
    }
}

/// Removes differences between runs: the remaining TTL, the database size and the order of a lease's keys.
fn normalize(response: &mut Value, expected: &Value) {
    for name in ["TTL", "dbSize", "dbSizeInUse"] {
        if !expected[name].is_null() && !response[name].is_null() {
            response[name] = expected[name].clone();
        }
    }
    if let Some(keys) = response.get_mut("keys").and_then(Value::as_array_mut) {
        keys.sort_by_key(Value::to_string);
    }
}

#[tokio::test]
#[ignore = "long"]
async fn responses_match_those_recorded_from_etcd() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut spec = MemberSpec::new(dir.path());
    let (client, peer) = (
        format!("http://127.0.0.1:{}", spec.client_port),
        format!("http://127.0.0.1:{}", spec.peer_port),
    );
    // IDs derive from the advertised URLs, so these match the recording. No client connects to them.
    spec.arguments = Some(vec![
        "--name=m0".into(),
        format!("--data-dir={}", spec.data.display()),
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
    let member = spec.start();
    let client = connect(&member.endpoint).await.expect("a connection");
    let mut tokens: HashMap<String, String> = HashMap::new();
    for line in recorded_history() {
        let method = line["method"].as_str().expect("a method");
        let token = line["token"].as_str().map(|name| tokens.get(name).map_or(name, String::as_str));
        let mut response = call_json(&client, method, &line["request"], token).await;
        let expected = match line.get("error") {
            Some(error) => json!({"code": error["code"], "message": error["message"]}),
            None => line["response"].clone(),
        };
        if let Some(name) = line["token_issued"].as_str() {
            // The recording has placeholders such as `#T1 (16 letters, then .66)`.
            let issued = response["token"].as_str().expect("a token").to_owned();
            let (letters, index) = issued.split_once('.').expect("two parts");
            assert_eq!(letters.len(), 16, "{issued}");
            response["token"] = json!(format!("{name} (16 letters, then .{index})"));
            tokens.insert(name.to_owned(), issued);
        }
        normalize(&mut response, &expected);
        assert_eq!(
            response, expected,
            "line {}: {method} {} as {:?}",
            line["n"], line["request"], line["token"]
        );
    }
}

/// Adds root with a password, and alice with no password and read-write permission on the prefix `a`. Then enables
/// authentication.
pub(crate) async fn enable_auth(client: &Client) {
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
        let response = call_json(client, method, &request, None).await;
        assert!(response["code"].is_null(), "{method} {request}: {response}");
    }
}

/// Returns a token for root.
pub(crate) async fn login(client: &Client) -> String {
    let response = call_json(client, "Auth/Authenticate", &json!({"name": "root", "password": "pw"}), None).await;
    response["token"].as_str().unwrap_or_else(|| panic!("{response}")).to_owned()
}

pub(crate) fn error_message(response: &Value) -> &str {
    response["message"].as_str().unwrap_or_default()
}

#[tokio::test]
async fn a_client_certificate_identifies_its_user() {
    let dir = tempfile::tempdir().expect("a directory");
    let ca = tls::test_ca();
    let mut spec = tls::mtls_spec(dir.path(), &ca);
    spec.extra.push("--bcrypt-cost=4".into());
    let member = tls::start(&spec, &ca).await;
    let alice = tls::grpc(&member.endpoint, ca.client(Some("alice"))).await.expect("a connection");
    enable_auth(&alice).await;
    let put = |key: &str| json!({ "key": key });
    assert!(
        call_json(&alice, "KV/Put", &put("YTE="), None).await["header"].is_object(),
        "alice may write a1"
    );
    let denied = call_json(&alice, "KV/Put", &put("YjE="), None).await;
    assert_eq!(error_message(&denied), "etcdserver: permission denied", "alice may not write b1");
    let denied = call_json(&alice, "Maintenance/Defragment", &json!({}), None).await;
    assert_eq!(error_message(&denied), "etcdserver: permission denied");
    // A token takes precedence over the certificate.
    let root = login(&alice).await;
    assert!(call_json(&alice, "KV/Put", &put("YjE="), Some(&root)).await["header"].is_object());
    // The JSON gateway rejects a certificate with a common name.
    let refused = tls::post(&member.endpoint, ca.client(Some("alice"))).await.expect("a response");
    assert!(refused.starts_with("HTTP/1.1 400"), "{refused}");
    assert!(
        refused.contains("CommonName of client sending a request against gateway will be ignored"),
        "{refused}"
    );
    // Authentication stays enabled after a restart.
    assert!(member.terminate().success());
    let member = spec.spawn();
    let connect = async || tls::grpc(&member.endpoint, ca.client(Some("alice"))).await;
    let client = until(connect, || member.log_text()).await;
    let old = call_json(&client, "KV/Put", &put("YjE="), Some(&root)).await;
    assert_eq!(
        error_message(&old),
        "etcdserver: invalid auth token",
        "simple tokens do not survive a restart"
    );
    assert!(call_json(&client, "KV/Range", &put("YTE="), None).await["kvs"].is_array());
}

#[tokio::test]
async fn a_jwt_survives_a_restart_but_not_a_new_auth_revision() {
    let dir = tempfile::tempdir().expect("a directory");
    let key = dir.path().join("secret.key");
    std::fs::write(&key, "a secret for tests").expect("a file");
    let token = format!("--auth-token=jwt,sign-method=HS256,priv-key={},ttl=1h", key.display());
    let spec = MemberSpec::new(dir.path()).with(&["--bcrypt-cost=4", &token]);
    let member = spec.start();
    let client = connect(&member.endpoint).await.expect("a connection");
    enable_auth(&client).await;
    let root = login(&client).await;
    let range = json!({"key": "YQ=="});
    assert!(call_json(&client, "KV/Range", &range, Some(&root)).await["header"].is_object());
    // Unlike a simple token, a JWT is valid after a restart.
    assert!(member.terminate().success());
    let member = spec.start();
    let client = connect(&member.endpoint).await.expect("a connection");
    assert!(call_json(&client, "Auth/UserList", &json!({}), Some(&root)).await["users"].is_array());
    let added = call_json(&client, "Auth/UserAdd", &json!({"name": "bob", "password": "x"}), Some(&root)).await;
    assert!(added["header"].is_object(), "admin requests ignore the auth revision: {added}");
    for (method, request) in [("KV/Range", &range), ("KV/Put", &range)] {
        let refused = call_json(&client, method, request, Some(&root)).await;
        assert_eq!(error_message(&refused), "etcdserver: revision of auth store is old", "{method}");
    }
    // A request that needs no permission succeeds with a stale token.
    for keys in [false, true] {
        let request = json!({"ID": "1", "keys": keys});
        let response = call_json(&client, "Lease/LeaseTimeToLive", &request, Some(&root)).await;
        assert_eq!(response["TTL"], json!("-1"), "{response}");
    }
}
