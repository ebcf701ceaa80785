//! `etcdctl top --once`, and `etcdutl snapshot usage`.

use std::io::Read as _;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::Value;
use testkit::member::MemberSpec;
use testkit::requests::http_post;

use super::{begin, json, run};

fn etcdutl(arguments: &[&str]) -> String {
    let arguments = Vec::from_iter(arguments.iter().map(Into::into));
    let call = etcdutl::ETCDUTL.call(&arguments).unwrap();
    (call.run)(&call.arguments, &call.flags).unwrap()
}

#[test]
fn top_and_a_snapshot_agree() {
    let dir = tempfile::tempdir().unwrap();
    let member = &MemberSpec::new(dir.path()).start();
    let snapshot = &dir.path().join("snapshot").display().to_string();
    run(member, &["put", "/\x1b[2J/key", "value"]);
    let is_done = AtomicBool::new(false);
    let busiest = |by: &str| json(member, &["top", "--once", "--by", by])["rows"][0]["name"].clone();
    let names = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                // The key is /registry/pods/prod/web.
                http_post(&member.endpoint, "/v3/kv/put", r#"{"key":"L3JlZ2lzdHJ5L3BvZHMvcHJvZC93ZWI="}"#);
            }
        });
        let names = std::panic::catch_unwind(|| ["prefix", "key", "address"].map(busiest));
        is_done.store(true, Ordering::Relaxed);
        names.unwrap()
    });
    assert_eq!(names, ["/registry/pods/", "/registry/pods/prod/web", "127.0.0.1"]);
    let (_, table) = run(member, &["top", "--once", "--interval=100ms"]);
    assert!(table.contains(r"/\x1b[2J/") && !table.contains('\x1b'), "{table}");

    assert_eq!(run(member, &["snapshot", "save", snapshot]).0, Some(0));
    let offline = etcdutl(&["snapshot", "usage", snapshot, "--prefix=/registry/pods/", "-w", "json"]);
    let offline: Value = serde_json::from_str(&offline).unwrap();
    let online = json(member, &["top", "--once", "--interval=100ms", "--prefix=/registry/pods/"]);
    assert_eq!(offline["rows"][0]["name"], "/registry/pods/prod/");
    for field in ["name", "keys", "liveBytes", "historyBytes"] {
        assert_eq!(offline["rows"][0][field], online["rows"][0][field], "{field}");
    }
}

#[test]
fn a_bumped_revision_counts_as_no_key() {
    let dir = tempfile::tempdir().unwrap();
    let member = &MemberSpec::new(dir.path()).start();
    let [snapshot, restored] = ["snapshot", "restored"].map(|name| dir.path().join(name).display().to_string());
    run(member, &["put", "/only/key", "value"]);
    assert_eq!(run(member, &["snapshot", "save", &snapshot]).0, Some(0));
    etcdutl(&[
        "snapshot",
        "restore",
        &snapshot,
        "--data-dir",
        &restored,
        "--bump-revision=1000",
        "--mark-compacted",
    ]);
    let database = format!("{restored}/member/snap/db");
    let usage: Value = serde_json::from_str(&etcdutl(&["snapshot", "usage", &database, "-w", "json"])).unwrap();
    let names = Vec::from_iter(usage["rows"].as_array().unwrap().iter().map(|row| &row["name"]));
    assert_eq!(names, ["/only/"]);
}

#[test]
fn top_counts_errors_watchers_and_lease_grants() {
    let dir = tempfile::tempdir().unwrap();
    let member = &MemberSpec::new(dir.path()).start();
    let mut watch = begin(member, &["watch", "/watched/key", "--rev=1"]);
    run(member, &["put", "/watched/key", "value"]);
    // The first event shows that the watcher exists.
    watch.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    let is_done = AtomicBool::new(false);
    let rows = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                // The key is /failing/key, and the revision is in the future.
                http_post(
                    &member.endpoint,
                    "/v3/kv/range",
                    r#"{"key":"L2ZhaWxpbmcva2V5","revision":1000000000}"#,
                );
                http_post(&member.endpoint, "/v3/lease/grant", r#"{"TTL":60}"#);
            }
        });
        let rows = |by| json(member, &["top", "--once", "--by", by])["rows"].clone();
        let rows = std::panic::catch_unwind(|| ["prefix", "address"].map(rows));
        is_done.store(true, Ordering::Relaxed);
        rows
    });
    watch.kill().unwrap();
    watch.wait().unwrap();
    let [prefixes, addresses] = rows.unwrap();
    let nonzero = |rows: &Value, field: &str| -> Vec<Value> {
        let rows = rows.as_array().unwrap().iter().filter(|row| row[field].as_f64().unwrap() > 0.0);
        rows.map(|row| row["name"].clone()).collect()
    };
    assert_eq!(nonzero(&prefixes, "errorsPerSecond"), ["/failing/"]);
    assert_eq!(nonzero(&prefixes, "watchers"), ["/watched/"]);
    assert!(nonzero(&prefixes, "leaseGrantsPerSecond").is_empty());
    assert_eq!(nonzero(&addresses, "leaseGrantsPerSecond"), ["127.0.0.1"]);
    for (flag, is_wide) in [("--wide=false", false), ("--wide", true)] {
        let (_, table) = run(member, &["top", "--once", "--interval=100ms", flag]);
        assert_eq!(table.contains("WATCHERS"), is_wide, "{table}");
    }
}
