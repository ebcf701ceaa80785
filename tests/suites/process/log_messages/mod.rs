//! The log messages that tools and operators search for. Each test runs a scenario, then looks for its messages with
//! their levels and fields.

mod cluster_scenarios;
mod member_scenarios;

use std::path::Path;
use std::time::Instant;

use serde_json::Value;

use cluster_scenarios::{
    crash_during_snapshot_install, disallowed_peer_hostname, leader_failures, membership_changes, rolled_back_database,
    snapshot_catch_up, wrong_certificate_address,
};
use member_scenarios::{
    downgrade, failed_handshakes, invalid_flags, proxy, quota_exceeded, slow_disk, slow_requests, startup,
};
use testkit::wait::WAIT_TIMEOUT;

/// An expected log line: level, message and fields. A field is `name` or `name=value`, and `*` matches any text. An
/// empty level means a plain-text line instead of JSON.
type Line = (&'static str, &'static str, &'static [&'static str]);

/// Which `*.log` files in a scenario's directory must have the lines.
#[derive(Clone, Copy)]
enum LogFiles {
    /// Every file whose name has this prefix.
    Each(&'static str),
    /// At least one file.
    Any,
}
use LogFiles::{Any, Each};

const DB_SIZES: [&str; 4] = [
    "current-db-size-bytes",
    "current-db-size",
    "current-db-size-in-use-bytes",
    "current-db-size-in-use",
];

// Defines one test per scenario function, under the same name.
macro_rules! scenarios {
    ($($scenario:ident in $location:expr => [$($line:expr,)*])*) => {
        mod scenario {
            use super::{Any, DB_SIZES, Each, Line, missing};

            $(#[tokio::test(flavor = "multi_thread")]
            async fn $scenario() {
                let dir = tempfile::tempdir().expect("a directory");
                super::$scenario(dir.path()).await;
                let lines: &[Line] = &[$($line),*];
                let missing = missing(dir.path(), $location, lines).await;
                assert!(missing.is_none(), "{}", missing.unwrap_or_default());
            })*
        }
    };
}

// Not covered:
// - "the cluster has been downgraded", which members of the lower version log when a downgrade completes;
// - "http2: decoded hpack field", a debugging aid of Go's HTTP/2 (`GODEBUG`);
// - "setting up serving from embedded etcd failed.", an error that etcd logs at shutdown and Quorate does not.
scenarios! {
    startup in Each("data.log") => [
        ("warn", "--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8*", &[]),
        (
            "warn",
            "--v2-deprecation is deprecated and scheduled for removal in v3.8. The default value is enforced, \
             ignoring user input*",
            &[],
        ),
        ("info", "starting an etcd server", &["snapshot-catchup-entries=1000", "v2-deprecation=write-only"]),
        ("info", "Skipping defragmentation", &[]),
        ("info", "added member", &[
            "cluster-id", "local-member-id", "added-peer-id", "added-peer-peer-urls", "added-peer-is-learner=false",
        ]),
        ("info", "raft.node: * elected leader * at term 2", &["logger=raft"]),
        ("info", "published local member to cluster through raft", &[
            "local-member-id", "local-member-attributes", "cluster-id", "publish-timeout",
        ]),
        ("info", "set initial cluster version", &["cluster-id", "local-member-id", "cluster-version=3.7"]),
        ("info", "ready to serve client requests", &[]),
        ("info", "serving client traffic*", &["traffic", "address"]),
    ]
    invalid_flags in Any => [
        ("", "invalid value \"not-yet\" for flag -v2-deprecation: invalid value \"not-yet\"*", &[]),
        ("", "*client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url*", &[]),
    ]
    slow_requests in Each("data.log") => [
        ("warn", "apply request took too long", &[
            "took", "expected-duration=1ns", "prefix=", "request=header:<ID:*> put:<key:\"k\" value_size:1 >",
            "response=size:*",
        ]),
        ("warn", "apply request took too long", &[
            "prefix=read-only range ", "request=key:\"k\"", "response=range_response_count:1 size:*",
        ]),
        ("warn", "apply request took too long", &[
            "prefix=read-only txn ", "request=compare:<*", "response=responses:<range_response_count:1> size:*",
        ]),
        ("warn", "apply request took too long", &[
            "prefix=read-only range ", "error=mvcc: required revision is a future revision",
        ]),
        ("warn", "failed to apply request", &[
            "took", "request=header:<ID:*> lease_revoke:<id:00000000000000ff>", "response=",
            "error=*lease not found",
        ]),
        ("warn", "request stats", &[
            "start time", "time spent", "remote=127.0.0.1:*", "response type=/etcdserverpb.KV/Put",
            "request count=1", "request size=6", "response count=0", "response size",
            "request content=key:\"k\" value_size:1 ",
        ]),
        ("info", "finished scheduled compaction", &[
            "compact-revision=3", "took", "number-of-keys-compacted=1", "hash",
        ]),
        ("info", "finished scheduled compaction", &DB_SIZES),
        ("info", "defragmenting", &DB_SIZES),
        ("info", "finished defragmenting directory", &[
            "path", "current-db-size-bytes-diff", "current-db-size-in-use-bytes-diff", "took",
        ]),
        ("info", "sending database snapshot to client", &["total-bytes", "size", "storage-version=3.7.0"]),
        ("info", "successfully sent database snapshot to client", &[
            "total-bytes", "size", "took", "storage-version=3.7.0",
        ]),
    ]
    slow_disk in Each("data.log") => [
        ("warn", "request stats", &[
            "response type=/etcdserverpb.KV/Put", "request content=key:\"given up\" value_size:1 ",
        ]),
        ("warn", "waiting for slow fdatasync; overloaded likely from slow disk", &[
            "took-so-far=1s", "is-leader=true",
        ]),
        ("warn", "slow fdatasync", &["took", "expected-duration=1s"]),
        ("warn", "slow fdatasync", &["took", "expected-duration=1s", "path=*/member/snap/db"]),
    ]
    quota_exceeded in Each("data.log") => [
        ("warn", "message exceeded backend quota; raising alarm", &[
            "quota-size-bytes=300000", "quota-size=300 kB", "error",
        ]),
        ("warn", "alarm raised", &["alarm=NOSPACE", "member-id"]),
    ]
    downgrade in Each("data.log") => [
        ("info", "updated cluster version", &["cluster-id", "local-member-id", "from=3.7", "to=3.6"]),
    ]
    failed_handshakes in Each("data.log") => [
        ("warn", "rejected connection on client endpoint", &["remote-addr=127.0.0.1:*", "server-name", "error"]),
        ("warn", "rejected connection on peer endpoint", &["remote-addr=127.0.0.1:*", "server-name", "error"]),
    ]
    proxy in Any => [
        ("info", "ready to proxy client requests", &["endpoints"]),
        ("info", "started gRPC proxy", &["address"]),
        ("", "*cert has non empty Common Name*", &[]),
    ]
    membership_changes in Each("m") => [
        ("info", "added member", &["added-peer-peer-urls", "added-peer-is-learner=true"]),
        ("info", "promote member", &["cluster-id", "local-member-id", "promoted-member-id"]),
        ("info", "updated member", &[
            "updated-remote-peer-id", "updated-remote-peer-urls", "updated-remote-peer-is-learner=false",
        ]),
        ("info", "removed member", &[
            "removed-remote-peer-id", "removed-remote-peer-urls", "removed-remote-peer-is-learner=false",
        ]),
        ("info", "raft.node: * elected leader * at term *", &["logger=raft"]),
    ]
    leader_failures in Any => [
        (
            "warn",
            "leader failed to send out heartbeat on time; took too long, leader is overloaded likely from slow disk",
            &[
                "to", "heartbeat-interval=100ms", "expected-duration=200ms", "exceeded-duration",
            ],
        ),
        ("info", "raft.node: * lost leader * at term *", &["logger=raft"]),
        ("info", "leadership transfer finished", &["old-leader-member-id", "new-leader-member-id", "took"]),
        ("info", "finished compaction hash check", &["number-of-hashes-checked"]),
        ("warn", "waiting for ReadIndex response took too long, retrying", &["retry-timeout=500ms"]),
        ("warn", "timed out waiting for read index response (local node might have slow network)", &["timeout=7s"]),
    ]
    snapshot_catch_up in Any => [
        ("info", "saved snapshot to disk", &["snapshot-index"]),
        ("info", "sending database snapshot", &["snapshot-index", "remote-peer-id", "bytes"]),
        ("info", "sent database snapshot", &["snapshot-index", "remote-peer-id", "bytes"]),
        ("info", "applying snapshot", &[
            "current-snapshot-index", "current-applied-index", "incoming-leader-snapshot-index",
            "incoming-leader-snapshot-term",
        ]),
        ("info", "applySnapshot: opened snapshot backend", &[]),
        ("info", "applied snapshot", &["current-snapshot-index", "incoming-leader-snapshot-index"]),
    ]
    crash_during_snapshot_install in Any => [
        ("info", "Recovering from snapshot backend*", &[]),
    ]
    rolled_back_database in Any => [
        ("fatal", "*", &["error=*failed to find database snapshot file (snap: snapshot file doesn't exist)*"]),
    ]
    wrong_certificate_address in Any => [
        ("warn", "*", &["error=*x509: certificate is valid for 127.0.0.2, not 127.0.0.1"]),
    ]
    disallowed_peer_hostname in Any => [
        ("warn", "*", &["error=client certificate authentication failed"]),
        ("warn", "*", &["error=*remote error: tls: bad certificate"]),
    ]
}

/// Waits for `lines`. If some are still missing at the timeout, returns a failure message that includes the logs.
async fn missing(dir: &Path, scope: LogFiles, lines: &[Line]) -> Option<String> {
    let started = Instant::now();
    loop {
        let logs = read_logs(dir, scope);
        let absent = |line: &&Line| match scope {
            Any => !logs.iter().any(|(_, log)| has_line(log, line)),
            Each(_) => logs.is_empty() || !logs.iter().all(|(_, log)| has_line(log, line)),
        };
        let absent: Vec<&Line> = lines.iter().filter(absent).collect();
        // Most lines are already there, but those from background work may take a moment.
        if absent.is_empty() {
            return None;
        }
        if started.elapsed() > WAIT_TIMEOUT / 6 {
            let texts: Vec<String> = logs.iter().map(|(name, log)| format!("--- {name}\n{log}")).collect();
            return Some(format!("missing {absent:#?} in\n{}", texts.join("\n")));
        }
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
}

fn read_logs(dir: &Path, scope: LogFiles) -> Vec<(String, String)> {
    let files = std::fs::read_dir(dir).expect("the directory exists");
    let names = files.map(|file| file.expect("a file").file_name().to_string_lossy().into_owned());
    let prefix = match scope {
        Any => "",
        Each(prefix) => prefix,
    };
    let wanted = names.filter(|name| name.starts_with(prefix) && name.ends_with(".log"));
    let read = |name: String| std::fs::read_to_string(dir.join(&name)).map(|log| (name, log));
    wanted.filter_map(|name| read(name).ok()).collect()
}

fn has_line(log: &str, (level, text, fields): &Line) -> bool {
    log.lines().any(|line| match serde_json::from_str::<Value>(line) {
        Ok(line) if !level.is_empty() => {
            line["level"] == *level
                && matches_glob(line["msg"].as_str().unwrap_or_default(), text)
                && fields.iter().all(|field| has_field(&line, field))
        }
        _ => level.is_empty() && matches_glob(line, text),
    })
}

fn has_field(line: &Value, field: &str) -> bool {
    match field.split_once('=') {
        None => line.get(field).is_some(),
        Some((name, wanted)) => match &line[name] {
            Value::Null => false,
            Value::String(text) => matches_glob(text, wanted),
            other => matches_glob(&other.to_string(), wanted),
        },
    }
}

/// Whether `text` matches `pattern`, in which `*` matches any text.
fn matches_glob(text: &str, pattern: &str) -> bool {
    let Some((prefix, rest)) = pattern.split_once('*') else {
        return text == pattern;
    };
    text.strip_prefix(prefix).is_some_and(|text| {
        text.char_indices().any(|(at, _)| matches_glob(&text[at..], rest)) || matches_glob("", rest)
    })
}
