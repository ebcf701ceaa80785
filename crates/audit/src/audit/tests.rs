use std::path::{Path, PathBuf};
use std::sync::mpsc;

use api::pb::etcdserverpb as pb;
use api::{Code, Error, METHODS};
use base64::Engine as _;
use member::Body;
use proptest::prelude::*;
use prost::Message;
use serde_json::{Value, json};

use super::*;
use crate::file::{Output, WriteError};
use crate::json::{Fields, MAX_TEXT_BYTES};
use crate::*;

fn policy(prefixes: &[&str], excluded: &[&str]) -> Policy {
    let owned = |list: &[&str]| list.iter().map(|text| (*text).to_owned()).collect();
    Policy {
        level: Level::All,
        excluded_identities: vec!["apiserver".to_owned()],
        prefixes: owned(prefixes),
        excluded_prefixes: owned(excluded),
    }
}

fn parse(text: &str) -> Vec<Value> {
    text.lines().map(|line| serde_json::from_str(line).expect(line)).collect()
}

fn records(run: impl FnOnce(&Audit)) -> Vec<Value> {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("audit.log");
    let audit = Audit::open(path.to_str().unwrap(), Rotation::default(), policy(&[], &[]), MemberId(0xab)).unwrap();
    run(&audit);
    audit.close();
    parse(&std::fs::read_to_string(path).unwrap())
}

fn call(method: Method, message: &Bytes) -> Call<'_> {
    Call {
        identity: Identity::default(),
        entry: METHODS.iter().find(|entry| entry.method == method).unwrap(),
        message,
    }
}

fn put(key: &'static str) -> Bytes {
    let request = pb::PutRequest {
        key: key.into(),
        ..Default::default()
    };
    request.encode_to_vec().into()
}

fn apply_put(audit: &Audit, id: u64, key: &'static str, revision: i64) {
    let header = pb::RequestHeader { id, ..Default::default() };
    audit.applied(&Applied {
        id,
        revision: Some(revision),
        revoked_keys: &[],
        data: &member::wrap_request(&header, Body::Put, &put(key)),
        body: Some(Body::Put),
        result: &Ok(Response::Put(pb::PutResponse::default())),
        work: mvcc::Work::default(),
    });
}

#[test]
fn an_abandoned_write_gets_the_appliers_result_however_late() {
    let (second, cancelled) = (Duration::from_secs(1), Status::new(Code::Canceled, "context canceled"));
    let lines = records(|audit| {
        for (id, key) in [(1, "soon"), (2, "late"), (3, "never"), (4, "rejected")] {
            audit.track(id, call(Method::Put, &put(key)));
            let error = if id == 4 {
                &Error::RequestTooManyRequests.into()
            } else {
                &cancelled
            };
            audit.abandon(id, Method::Put, &put(key), error, second);
        }
        apply_put(audit, 1, "soon", 10);
        apply_put(audit, 9, "another member's", 11);
        audit.tick(second);
        apply_put(audit, 2, "late", 12);
    });
    let summary = lines
        .iter()
        .map(|line| json!([line["seq"], line["key"], line["result"], line["revision"], line["request_id"]]));
    let expected = json!([
        [1, "rejected", "failed", 0, null],
        [2, "soon", "ok", 10, "1"],
        [3, "late", "unknown", 0, "2"],
        [4, "never", "unknown", 0, "3"],
        [5, "late", "ok", 12, "2"],
    ]);
    assert_eq!(Value::from_iter(summary), expected);
}

#[test]
fn a_long_record_takes_several_short_lines_and_names_nested_comparisons() {
    let op = |request| pb::RequestOp { request: Some(request) };
    let put = |n| pb::PutRequest {
        key: format!("{n:0100}").into(),
        ..Default::default()
    };
    let nested = pb::TxnRequest {
        compare: vec![pb::Compare {
            key: "secret".into(),
            ..Default::default()
        }],
        ..Default::default()
    };
    let txn = pb::TxnRequest {
        success: (0..1000).map(|n| op(pb::request_op::Request::RequestPut(put(n)))).collect(),
        failure: vec![op(pb::request_op::Request::RequestTxn(nested.into()))],
        ..Default::default()
    };
    let lines = records(|audit| audit.record(call(Method::Txn, &txn.encode_to_vec().into()), None, None));
    for (n, line) in (1..).zip(&lines) {
        assert!(line.to_string().len() < 16 << 10);
        assert_eq!(json!([line["seq"], line["part"], line["parts"]]), json!([n, n, lines.len()]));
    }
    let ops: Vec<&Value> = lines.iter().flat_map(|line| line["ops"].as_array().unwrap()).collect();
    assert_eq!((ops.len(), &lines[0]["compares"][0]["key"]), (1000, &json!("secret")));
    assert!(policy(&["secret"], &[]).selects_keys(&Request::Txn(txn)));
}

#[test]
fn the_expiry_of_a_lease_with_many_keys_names_each_in_short_lines() {
    let keys: Vec<String> = (0..1000).map(|n| format!("{n:0100}")).collect();
    let header = pb::RequestHeader {
        id: 1,
        ..Default::default()
    };
    let revoke = pb::LeaseRevokeRequest { id: 7 }.encode_to_vec();
    let lines = records(|audit| {
        audit.track_expiry(1);
        audit.applied(&Applied {
            id: 1,
            revision: Some(2),
            revoked_keys: &Vec::from_iter(keys.iter().cloned().map(Bytes::from)),
            data: &member::wrap_request(&header, Body::LeaseRevoke, &revoke),
            body: Some(Body::LeaseRevoke),
            result: &Ok(Response::Done),
            work: mvcc::Work::default(),
        });
    });
    assert!(lines.iter().all(|line| line.to_string().len() < 16 << 10));
    let ops = lines.iter().flat_map(|line| line["ops"].as_array().unwrap());
    assert_eq!(Vec::from_iter(ops.map(|op| op["key"].as_str().unwrap())), keys);
}

#[test]
fn auth_failures_are_denials_and_show_no_password() {
    let login = pb::AuthenticateRequest {
        name: "bob:planted".into(),
        password: "planted".into(),
    };
    let quoting = Status::new(Code::Unknown, "cannot use https://u:planted@a:2380");
    let lines = records(|audit| {
        audit.record(
            call(Method::Authenticate, &login.encode_to_vec().into()),
            Some(&Error::AuthFailed.into()),
            None,
        );
        audit.record(call(Method::Put, &put("k")), Some(&Error::AuthOldRevision.into()), None);
        audit.record(call(Method::MemberAdd, &Bytes::new()), Some(&quoting), None);
    });
    assert_eq!(
        Vec::from_iter(lines.iter().map(|line| &line["result"])),
        ["denied", "denied", "failed"]
    );
    assert!(!Value::from(lines).to_string().contains("planted"));
}

#[test]
fn expiry_of_the_quota_keys_lease_passes_every_filter() {
    let policy = Policy {
        level: Level::Admin,
        ..policy(&["/a/"], &[])
    };
    assert!(
        policy.selects_revoked(&[api::quotas::KEY.into()], true) && !policy.selects_revoked(&["/a/1".into()], true)
    );
}

#[test]
fn a_peer_url_loses_its_credentials() {
    let add = pb::MemberAddRequest {
        peer_ur_ls: vec!["https://u:planted@a:2380".into(), "u:p@planted@b".into()],
        is_learner: true,
    };
    let lines = records(|audit| audit.record(call(Method::MemberAdd, &add.encode_to_vec().into()), None, None));
    assert_eq!(
        [&lines[0]["peer_urls"], &lines[0]["learner"]],
        [&json!("https://a:2380,b"), &json!(true)]
    );
}

#[test]
fn a_range_is_filtered_out_only_if_none_of_its_keys_is_selected() {
    let selects = |policy: &Policy, key: &'static str, end: &'static str| {
        policy.selects_keys(&Request::DeleteRange(pb::DeleteRangeRequest {
            key: key.into(),
            range_end: end.into(),
            prev_kv: false,
        }))
    };
    let policy = policy(&["/a/"], &["/a/x/"]);
    for (key, end) in [("/a/1", ""), ("/", "0"), ("\0", "\0"), ("/a/x/", "/a/y"), ("/a/x/1", "\0")] {
        assert!(selects(&policy, key, end), "{key} {end}");
    }
    for (key, end) in [
        ("/a", ""),
        ("/", "/a/"),
        ("/a0", "\0"),
        ("/a/x/1", ""),
        ("/a/x/", "/a/x0"),
        ("/a/x/1", "/a/x/2"),
    ] {
        assert!(!selects(&policy, key, end), "{key} {end}");
    }
    assert!(policy.selects_identity("bob", "apiserver") && !policy.selects_identity("", "apiserver"));
}

/// Sequence numbers increase, and each gap is the count of a `Ignored` line. Returns the written and dropped records.
fn account(lines: &[Value]) -> (u64, u64) {
    let (mut written, mut dropped) = (0, 0);
    for line in lines {
        match line["dropped"].as_u64() {
            Some(count) => dropped += count,
            None => written += 1,
        }
        assert_eq!(line["seq"], written + dropped);
    }
    (written, dropped)
}

fn wait_until(condition: impl Fn() -> bool) {
    let begun = std::time::Instant::now();
    while !condition() {
        assert!(begun.elapsed().as_secs() < 60);
        std::thread::sleep(Duration::from_millis(1));
    }
}

#[test]
fn a_blocked_output_drops_and_counts_records() {
    let (output, written) = mpsc::sync_channel(0);
    let write = move |lines: &[u8]| {
        output.send(lines.to_vec()).unwrap();
        Ok(())
    };
    let queue = Queue::start(MemberId(1), write).unwrap();
    let record = format!("\"text\":\"{}\"}}\n", "x".repeat(queue::QUEUE_BYTES / 10));
    (0..50).for_each(|_| queue.push(record.as_bytes()));
    let dropped = queue.counts().dropped;
    assert!(dropped >= 30);
    let reader = std::thread::spawn(move || written.iter().flatten().collect::<Vec<u8>>());
    wait_until(|| queue.counts().queued == 0);
    queue.close();
    assert_eq!(
        account(&parse(&String::from_utf8(reader.join().unwrap()).unwrap())),
        (50 - dropped, dropped)
    );
}

#[test]
fn drops_are_reported_once_a_failed_output_works_again() {
    let text = std::sync::Arc::new(Mutex::new(None::<Vec<u8>>));
    let output = text.clone();
    let write = move |lines: &[u8]| match &mut *output.lock() {
        Some(text) => {
            text.extend_from_slice(lines);
            Ok(())
        }
        None => Err(WriteError {
            lines: 0,
            cause: io::ErrorKind::StorageFull.into(),
        }),
    };
    let queue = Queue::start(MemberId(1), write).unwrap();
    for dropped in 1..=3 {
        queue.push(b"\"a\":1}\n");
        wait_until(|| queue.counts().dropped == dropped);
    }
    *text.lock() = Some(Vec::new());
    wait_until(|| text.lock().as_ref().is_some_and(|text| !text.is_empty()));
    queue.push(b"\"a\":1}\n");
    queue.close();
    assert_eq!(account(&parse(std::str::from_utf8(text.lock().as_ref().unwrap()).unwrap())), (1, 3));
}

fn output(path: &Path, rotation: &str) -> Output {
    Output::open(path.to_str().unwrap(), Rotation::parse(rotation).unwrap()).unwrap()
}

#[test]
fn the_file_follows_every_kind_of_logrotate() {
    let directory = tempfile::tempdir().unwrap();
    let (path, old) = (directory.path().join("logs/audit.log"), directory.path().join("logs/audit.log.1"));
    let mut file = output(&path, "{}");
    let rotations: [&dyn Fn() -> io::Result<()>; 5] = [
        &|| std::fs::rename(&path, &old),
        &|| std::fs::rename(&path, &old).and_then(|()| std::fs::write(&path, "")),
        &|| std::fs::write(&path, ""),
        &|| std::fs::remove_file(&path),
        &|| std::fs::remove_dir_all(path.parent().unwrap()),
    ];
    for rotate in rotations {
        file.write(b"before\n").unwrap();
        rotate().unwrap();
        file.write(b"after\n").unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "after\n");
    }
    std::fs::write(&path, "torn by a cra").unwrap();
    output(&path, "{}").write(b"next\n").unwrap();
    assert_eq!(std::fs::read_to_string(&path).unwrap(), "torn by a cra\nnext\n");
}

#[test]
fn one_batch_fills_several_files_with_complete_lines() {
    let directory = tempfile::tempdir().unwrap();
    let batch = format!("{}\n", "x".repeat(99_999)).repeat(35) + &"y".repeat(2 << 20) + "\n";
    output(&directory.path().join("audit.log"), r#"{"maxsize":1}"#)
        .write(batch.as_bytes())
        .unwrap();
    let mut files: Vec<PathBuf> = std::fs::read_dir(directory.path())
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    files.sort();
    let sizes: Vec<u64> = files.iter().map(|file| file.metadata().unwrap().len()).collect();
    assert_eq!(sizes, [1_000_000, 1_000_000, 1_000_000, 500_000, (2 << 20) + 1]);
}

proptest! {
    #[test]
    fn any_key_is_recoverable_from_one_printable_line(
        key in prop_oneof![
            prop::collection::vec(any::<u8>(), 0..40),
            "[\"\\\\\n\r\u{1b}\u{7f}\u{85}\u{2028}\u{202e}\u{fffd}é/a]{0,20}".prop_map(String::into_bytes),
            (4090..4100usize).prop_map(|len| ("a".repeat(len) + "€").into_bytes()),
        ],
    ) {
        let mut fields = Fields::default();
        fields.raw("{").text("key", &key).close("}");
        let line = String::from_utf8(fields.0).unwrap();
        let is_unsafe = |c: char| c.is_control() || ['\u{2028}', '\u{202e}'].contains(&c);
        prop_assert!(!line.contains(is_unsafe));
        let parsed: Value = serde_json::from_str(&line).unwrap();
        let recovered = match parsed["key_base64"].as_str() {
            Some(encoded) => base64::engine::general_purpose::STANDARD.decode(encoded).unwrap(),
            None => parsed["key"].as_str().unwrap().into(),
        };
        prop_assert_eq!(&recovered, &key[..key.len().min(MAX_TEXT_BYTES)]);
        prop_assert_eq!(parsed["key_length"].as_u64(), (key.len() > MAX_TEXT_BYTES).then_some(key.len() as u64));
    }
}
