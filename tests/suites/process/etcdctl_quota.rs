//! `etcdctl quota`, and the quotas in `top` and `doctor`.

use serde_json::json;

use super::begin;
use super::diagnose::{json, run};
use testkit::member::{Member, MemberSpec};

pub fn check() {
    let dir = tempfile::tempdir().unwrap();
    let member = MemberSpec::new(dir.path()).start();
    let text = |line: &str| run(&member, &line.split(' ').collect::<Vec<_>>());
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
        assert_eq!(text(line).0, Some(status), "{line}");
    }
    for (size, bytes) in [
        ("100MB", 100_000_000),
        ("1Gi", 1 << 30),
        ("1.5 GiB", 3 << 29),
        ("64k", 64_000),
        ("512", 512),
    ] {
        assert_eq!(
            json(&member, &["quota", "set", "/a/", "--bytes", size])["quotas"][0]["maxBytes"],
            bytes
        );
    }
    text("put /a/1 value");
    assert_eq!(
        text("quota set /a/ --keys=1").1,
        "Quota of /a/ set to 1 key (was 512 B); 100% used\n"
    );
    assert!(text("put /a/2 value").1.contains("\"/a/\" is limited to 1 key"));
    let listed = json!({"prefix": "/a/", "bytes": 9, "maxBytes": null, "keys": 1, "maxKeys": 1, "usedPercent": 100, "warn": false});
    assert_eq!(json(&member, &["quota", "list"])["quotas"], json!([listed]));
    let top = json(&member, &["top", "--once", "--interval=100ms"]);
    let row = top["rows"].as_array().unwrap().iter().find(|row| row["name"] == "/a/").unwrap();
    assert_eq!(row["quotaPercent"].as_f64(), Some(100.0));
    assert!(text("doctor").1.contains("/a/ uses 100% of its quota"));

    let concurrent: Vec<_> = (0..8)
        .map(|n| begin(&member, &["quota", "set", &format!("/\x1b{n}"), "--keys=1"]))
        .collect();
    assert!(
        concurrent
            .into_iter()
            .all(|child| child.wait_with_output().unwrap().status.success())
    );
    assert_eq!(text("quota list").1.matches(r"/\x1b").count(), 8);
    assert_eq!(json(&member, &["quota", "list"])["quotas"][0]["prefix"], "/\x1b0");
    for prefix in (0..8).map(|n| format!(r"/\x1b{n}")).chain(["/a/".to_owned()]) {
        assert_eq!(text(&format!("quota remove {prefix}")).0, Some(0));
    }
    assert_eq!(text("get /quorate/ --prefix").1, "");

    the_quota_key_blocks_neither_import_nor_mirroring(dir.path(), &member);

    text("put /quorate/quotas {\"version\":2}");
    assert!(text("quota set /a/ --keys=1").1.contains("format version 2 is not supported"));
}

fn the_quota_key_blocks_neither_import_nor_mirroring(dir: &std::path::Path, source: &Member) {
    let text = |member: &Member, line: &str| run(member, &line.split(' ').collect::<Vec<_>>());
    let file = dir.join("snapshot").display().to_string();
    for line in [
        "put /z/1 a",
        "put /z/2 b",
        "quota set /z/ --keys=1",
        &format!("snapshot save {file}"),
    ] {
        assert_eq!(text(source, line).0, Some(0), "{line}");
    }
    let other = tempfile::tempdir().unwrap();
    let standby = MemberSpec::new(other.path()).start();
    the_first_copy_fits_a_small_transaction_limit(source);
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
    until("the mirror passes the quotas that it would copy", is_copied);
    text(&standby, "quota set /own/ --keys=1");
    text(source, "quota set /z/ --keys=9");
    text(source, "put /last x");
    until("the mirror continues", || !text(&standby, "get /last").1.is_empty());
    mirror.kill().unwrap();
    assert!(
        String::from_utf8(mirror.wait_with_output().unwrap().stderr)
            .unwrap()
            .contains("quotas of its own")
    );
    assert!(text(&standby, "quota list").1.contains("/own/"));
}

fn until(what: &str, condition: impl Fn() -> bool) {
    let started = std::time::Instant::now();
    while !condition() {
        assert!(started.elapsed().as_secs() < 60, "{what}");
    }
}

fn the_first_copy_fits_a_small_transaction_limit(source: &Member) {
    let dir = tempfile::tempdir().unwrap();
    let destination = MemberSpec::new(dir.path()).with(&["--max-txn-ops=1"]).start();
    let mut mirror = begin(source, &["make-mirror", "--prefix=/z/", &destination.endpoint]);
    until("both keys are copied", || {
        run(&destination, &["get", "--prefix", "/z/"]).1 == "/z/1\na\n/z/2\nb\n"
    });
    mirror.kill().unwrap();
    mirror.wait().unwrap();
}
