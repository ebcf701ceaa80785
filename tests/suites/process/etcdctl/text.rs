//! The input and output of `etcdctl`, where the golden file does not cover them.

use std::io::Write as _;
use std::process::Output;

use serde_json::Value;
use testkit::member::{Member, MemberSpec};

use super::{begin, output};

fn with_input(member: &Member, arguments: &[&str], input: &[u8]) -> Output {
    let mut child = begin(member, arguments);
    child.stdin.take().unwrap().write_all(input).unwrap();
    child.wait_with_output().unwrap()
}

#[test]
fn explains_a_mistyped_operator() {
    let dir = tempfile::tempdir().unwrap();
    let member = &MemberSpec::new(dir.path()).start();
    let output = with_input(member, &["txn"], b"value(\"k\") == \"v\"\n\n\n\n");
    assert!(
        output.status.code() == Some(2) && output.stderr.starts_with(b"Error: malformed comparison"),
        "{output:?}"
    );
}

#[test]
fn a_txn_may_have_a_byte_order_mark_and_values_in_any_encoding() {
    let dir = tempfile::tempdir().unwrap();
    let member = &MemberSpec::new(dir.path()).start();
    let txn = with_input(member, &["txn"], b"\xef\xbb\xbfmod(\"k\") = \"0\"\n\nput k caf\xe9\n\n\n");
    assert!(txn.status.success(), "{txn:?}");
    assert_eq!(with_input(member, &["get", "k"], b"").stdout, b"k\ncaf\xe9\n");
}

#[test]
fn spaces_around_a_typed_password_are_dropped() {
    let dir = tempfile::tempdir().unwrap();
    let member = &MemberSpec::new(dir.path()).with(&["--bcrypt-cost=4"]).start();
    with_input(member, &["user", "add", "root"], b" secret \n secret \n");
    output(member, &["user", "grant-role", "root", "root"]);
    assert!(output(member, &["auth", "enable"]).contains("Authentication Enabled"));
    assert_eq!(
        output(member, &["--user=root:secret", "--dial-timeout=20s", "put", "k", "v"]),
        "OK\n"
    );
}

#[test]
fn reads_a_password_from_a_pipe_that_stays_open() {
    let dir = tempfile::tempdir().unwrap();
    let member = &MemberSpec::new(dir.path()).start();
    let mut child = begin(member, &["user", "add", "piped", "--interactive=false"]);
    let mut stdin = child.stdin.take().unwrap();
    stdin.write_all(b"secret\r").unwrap();
    let output = child.wait_with_output().unwrap();
    drop(stdin);
    assert_eq!(output.stdout, b"User piped created\n", "{output:?}");
}

/// The range of all keys starts at a zero byte on the wire. The output must not show that byte.
#[test]
fn prints_a_permission_range_as_typed() {
    let dir = tempfile::tempdir().unwrap();
    let member = &MemberSpec::new(dir.path()).start();
    let stdout_of =
        |arguments: &[&str]| String::from_utf8(begin(member, arguments).wait_with_output().unwrap().stdout).unwrap();
    stdout_of(&["role", "add", "everything"]);
    stdout_of(&["role", "grant-permission", "everything", "--from-key", "read", ""]);
    let revoked = stdout_of(&["role", "revoke-permission", "everything", "--from-key", ""]);
    assert!(
        revoked.starts_with("Permission of range [") && !revoked.contains('\0'),
        "{revoked:?}"
    );
    assert!(revoked.ends_with(" is revoked from role everything\n"), "{revoked:?}");
}

/// The locks of client libraries read a key's lease, without its value, to find its owner.
#[test]
fn keys_only_ranges_include_the_lease() {
    let dir = tempfile::tempdir().unwrap();
    let member = &MemberSpec::new(dir.path()).start();
    let run = |arguments: &[&str]| {
        let output = begin(member, arguments).wait_with_output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let granted = run(&["lease", "grant", "600"]);
    let hex = granted.split(' ').nth(1).expect("lease ID granted with ...");
    let id = i64::from_str_radix(hex, 16).unwrap();
    run(&["put", "leased/1", "value", "--lease", hex]);
    run(&["put", "leased/1", "value"]);
    run(&["put", "leased/2", "value", "--lease", hex]);
    let lease = |pair: &Value| pair["lease"].as_i64().or_else(|| pair["lease"].as_str()?.parse().ok());
    let response: Value =
        serde_json::from_str(&run(&["get", "--prefix", "leased/", "--keys-only", "-w", "json"])).unwrap();
    assert_eq!(
        response["kvs"].as_array().unwrap().iter().map(lease).collect::<Vec<_>>(),
        [None, Some(id)],
        "{response}"
    );
    let range = r#"{"key":"bGVhc2VkLzI=","keys_only":true}"#;
    let txn = format!(r#"{{"success":[{{"request_range":{range}}}]}}"#);
    for (path, body) in [("/v3/kv/range", range), ("/v3/kv/txn", &txn)] {
        let response = testkit::requests::http_post(&member.endpoint, path, body).unwrap();
        assert!(
            response.contains(&format!(r#""lease":"{id}""#)) && !response.contains(r#""value""#),
            "{response}"
        );
    }
}
