//! `etcdctl quota`, and the quotas in `top`, `doctor`, `snapshot import` and `make-mirror`.

use serde_json::json;
use testkit::member::{Member, MemberSpec};

use super::{begin, eventually, json, run};

fn text(member: &Member, line: &str) -> (Option<i32>, String) {
    run(member, &line.split(' ').collect::<Vec<_>>())
}

#[test]
fn invalid_quota_commands_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let member = &MemberSpec::new(dir.path()).start();
    for (line, status) in [
        ("quota set /a/", 128),
        ("quota set  --keys=1", 128),
        ("quota set /a/ --bytes=0", 128),
        ("quota set /a/ --bytes=lots", 128),
        ("quota set /a/ --bytes=-1", 128),
        ("quota set /a/ --bytes= --keys=1", 128),
        ("quota set /a/ --keys=1.5", 128),
        ("quota remove /a/", 1),
        ("quota sett", 128),
    ] {
        assert_eq!(text(member, line).0, Some(status), "{line}");
    }
}

#[test]
fn a_quota_on_the_api_servers_own_keys_gives_a_warning() {
    let dir = tempfile::tempdir().unwrap();
    let member = &MemberSpec::new(dir.path()).start();
    text(member, "put /other/masterleases/10.0.0.1 lease");
    for (prefix, warns) in [("/registry/", true), ("/registry/pods/", false), ("/other/", true)] {
        let output = begin(member, &["quota", "set", prefix, "--keys=50"]).wait_with_output().unwrap();
        let output = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.contains("API servers' own keys"), warns, "{prefix}: {output}");
    }
}

#[test]
fn sizes_take_decimal_and_binary_units() {
    let dir = tempfile::tempdir().unwrap();
    let member = &MemberSpec::new(dir.path()).start();
    for (size, bytes) in [
        ("100MB", 100_000_000),
        ("1Gi", 1 << 30),
        ("1.5 GiB", 3 << 29),
        ("64k", 64_000),
        ("512", 512),
    ] {
        assert_eq!(
            json(member, &["quota", "set", "/a/", "--bytes", size])["quotas"][0]["maxBytes"],
            bytes
        );
    }
}

#[test]
fn a_full_quota_is_enforced_and_reported() {
    let dir = tempfile::tempdir().unwrap();
    let member = &MemberSpec::new(dir.path()).start();
    text(member, "quota set /a/ --bytes=512");
    text(member, "put /a/1 value");
    assert_eq!(
        text(member, "quota set /a/ --keys=1").1,
        "Quota of /a/ set to 1 key (was 512 B); 100% used\n"
    );
    assert!(text(member, "put /a/2 value").1.contains("\"/a/\" is limited to 1 key"));
    let listed = json!({"prefix": "/a/", "id": api::quotas::id(b"/a/"), "bytes": 9, "maxBytes": null, "keys": 1, "maxKeys": 1, "usedPercent": 100, "warn": false});
    assert_eq!(json(member, &["quota", "list"])["quotas"], json!([listed]));
    let top = json(member, &["top", "--once", "--interval=100ms"]);
    let row = top["rows"].as_array().unwrap().iter().find(|row| row["name"] == "/a/").unwrap();
    assert_eq!(row["quotaPercent"].as_f64(), Some(100.0));
    assert!(text(member, "doctor").1.contains("/a/ uses 100% of its quota"));
}

#[test]
fn concurrent_changes_lose_no_quota() {
    let dir = tempfile::tempdir().unwrap();
    let member = &MemberSpec::new(dir.path()).start();
    let concurrent: Vec<_> = (0..8)
        .map(|n| begin(member, &["quota", "set", &format!("/\x1b{n}"), "--keys=1"]))
        .collect();
    assert!(
        concurrent
            .into_iter()
            .all(|child| child.wait_with_output().unwrap().status.success())
    );
    assert_eq!(text(member, "quota list").1.matches(r"/\x1b").count(), 8);
    assert_eq!(json(member, &["quota", "list"])["quotas"][0]["prefix"], "/\x1b0");
    for prefix in (0..8).map(|n| format!(r"/\x1b{n}")) {
        assert_eq!(text(member, &format!("quota remove {prefix}")).0, Some(0));
    }
    assert_eq!(text(member, "get /quorate/ --prefix").1, "");
}

#[test]
fn quotas_in_a_newer_format_are_not_overwritten() {
    let dir = tempfile::tempdir().unwrap();
    let member = &MemberSpec::new(dir.path()).start();
    text(member, "put /quorate/quotas {\"version\":2}");
    assert!(
        text(member, "quota set /a/ --keys=1")
            .1
            .contains("format version 2 is not supported")
    );
}

#[test]
fn the_quota_key_blocks_neither_import_nor_mirroring() {
    let dir = tempfile::tempdir().unwrap();
    let source = &MemberSpec::new(dir.path()).start();
    let file = dir.path().join("snapshot").display().to_string();
    for line in [
        "put /a/1 value",
        "put /z/1 a",
        "put /z/2 b",
        "quota set /z/ --keys=1",
        &format!("snapshot save {file}"),
    ] {
        assert_eq!(text(source, line).0, Some(0), "{line}");
    }
    let other = tempfile::tempdir().unwrap();
    let standby = MemberSpec::new(other.path()).start();
    let is_copied = || text(&standby, "get --prefix /").1 == text(source, "get --prefix /").1;
    assert_eq!(text(&standby, &format!("snapshot import {file} --prefix=/")).0, Some(0));
    assert!(is_copied());
    // A quota that the cluster already has does apply, but only to its own prefix.
    text(&standby, "del /a /b");
    text(&standby, "del --prefix /z/");
    let (status, output) = text(&standby, &format!("snapshot import {file} --prefix=/"));
    assert!(status == Some(1) && output.contains("skip (refused) /z/2"), "{output}");

    text(source, "quota set /z/ --keys=2");
    let mut mirror = begin(source, &["make-mirror", &standby.endpoint]);
    assert!(eventually(is_copied), "the mirror passes the quotas that it would copy");
    text(&standby, "quota set /own/ --keys=1");
    text(source, "quota set /z/ --keys=9");
    text(source, "put /last x");
    assert!(eventually(|| !text(&standby, "get /last").1.is_empty()), "the mirror continues");
    mirror.kill().unwrap();
    assert!(
        String::from_utf8(mirror.wait_with_output().unwrap().stderr)
            .unwrap()
            .contains("quotas of its own")
    );
    assert!(text(&standby, "quota list").1.contains("/own/"));
}
