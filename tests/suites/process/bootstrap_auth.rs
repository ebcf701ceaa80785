//! `--bootstrap-auth-dir`: no client is served before authentication is on.

use std::fs;

use serde_json::{Value, json};
use testkit::cluster::Cluster;
use testkit::member::MemberSpec;
use testkit::requests::exchange;
use testkit::wait::{WAIT_TIMEOUT, until};

/// The first response that the member gives.
async fn post(spec: &MemberSpec, path: &str, token: &Value, body: Value) -> Value {
    let (endpoint, body) = (format!("127.0.0.1:{}", spec.client_port), body.to_string());
    let mut head = format!("POST /v3/{path} HTTP/1.1\r\nContent-Length: {}", body.len());
    head.extend(token.as_str().map(|token| format!("\r\nAuthorization: {token}")));
    let attempt = async || {
        let response = exchange(&endpoint, &head, &body).ok_or("no response")?;
        serde_json::from_str(&response[response.find('{').ok_or("no body")?..]).map_err(|_| "no JSON")
    };
    until(attempt, || fs::read_to_string(&spec.log).unwrap()).await
}

async fn log_in(spec: &MemberSpec, password: &str) -> Value {
    post(
        spec,
        "auth/authenticate",
        &Value::Null,
        json!({"name": "root", "password": password}),
    )
    .await["token"]
        .take()
}

async fn assert_closed(spec: &MemberSpec) {
    let response = post(spec, "kv/put", &Value::Null, json!({"key": "YQ=="})).await;
    assert_eq!(response["message"], "etcdserver: user name is empty");
}

#[tokio::test]
async fn members_enable_authentication_first_and_keep_existing_passwords() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("root-password"), "\u{feff}first\r\n").unwrap();
    fs::write(
        dir.path().join("clients.json"),
        r#"[{"name": "app", "prefix": "a", "permission": "write"}]"#,
    )
    .unwrap();
    let mut cluster = Cluster::start_with(dir.path(), None, &[("bootstrap-auth-dir", dir.path().to_str().unwrap())]);
    for spec in &cluster.specs {
        assert_closed(spec).await;
    }
    let token = log_in(&cluster.specs[0], "first").await;
    let role = post(&cluster.specs[0], "auth/role/get", &token, json!({"role": "app"})).await;
    assert_eq!(role["perm"], json!([{"permType": "WRITE", "key": "YQ==", "range_end": "Yg=="}]));

    assert!(post(&cluster.specs[0], "auth/disable", &token, json!({})).await["header"].is_object());
    fs::write(dir.path().join("root-password"), "second").unwrap();
    cluster.kill(0);
    cluster.restart(0);
    assert_closed(&cluster.specs[0]).await;
    assert!(log_in(&cluster.specs[0], "second").await.is_null());
    assert!(log_in(&cluster.specs[0], "first").await.is_string());
}

#[test]
fn files_that_would_lock_root_out_fail_the_start() {
    let dir = tempfile::tempdir().unwrap();
    let spec = MemberSpec::new(dir.path()).with(&["--bootstrap-auth-dir", dir.path().to_str().unwrap()]);
    for reason in ["root could not log in", "root-password must have"] {
        assert!(!spec.spawn().wait_for_exit(WAIT_TIMEOUT).success());
        assert!(fs::read_to_string(&spec.log).unwrap().contains(reason));
        fs::write(dir.path().join("root-password"), "").unwrap();
    }
}

#[tokio::test]
async fn a_password_with_a_blank_at_its_end_needs_the_other_file() {
    let dir = tempfile::tempdir().unwrap();
    let spec = MemberSpec::new(dir.path()).with(&["--bootstrap-auth-dir", dir.path().to_str().unwrap()]);
    fs::write(dir.path().join("root_password"), "secret \n").unwrap();
    assert!(!spec.spawn().wait_for_exit(WAIT_TIMEOUT).success());
    assert!(fs::read_to_string(&spec.log).unwrap().contains("name it root-password"));

    fs::rename(dir.path().join("root_password"), dir.path().join("root-password")).unwrap();
    testkit::wait::wait_for_log(&spec.spawn(), "name the file root-password-verbatim", 1).await;
    fs::rename(dir.path().join("root-password"), dir.path().join("root-password-verbatim")).unwrap();
    let _member = spec.spawn();
    assert!(log_in(&spec, "secret \n").await.is_string());
}
