//! Opens WAL directories and snapshot files that Go etcd wrote, and checks which are accepted, repaired or rejected.

use super::common;

use std::collections::BTreeMap;
use std::path::Path;

use api::pb::raftpb::{ConfState, Entry, HardState};
use api::pb::walpb;
use bytes::Bytes;
use common::{Fixture, FixtureCache, expectations, golden_files, hex, num, sha256, unpack};
use serde_json::Value;
use wal::v2store::{self, Membership};
use wal::{SnapError, Wal, WalBatch, WalError, snap};
use world::Disk;

const DIR: &str = "/member/wal";

fn start_snapshot(fixture: &Fixture) -> walpb::Snapshot {
    let valid = wal::valid_snapshots(&fixture.dyn_disk, Path::new(DIR)).unwrap();
    valid.last().cloned().unwrap_or_default()
}

/// Reopens the WAL, appends an entry, and reads it back.
fn check_append(fixture: &Fixture, start: &walpb::Snapshot, last_index: u64, term: u64, at: &str) {
    let opened = Wal::open(&fixture.dyn_disk, Path::new(DIR), start, wal::Options::default()).unwrap();
    assert_eq!(opened.repaired, None, "{at}: needs no second repair");
    let mut writer = opened.wal;
    assert_eq!(writer.last_index(), last_index, "{at}");
    let entry = Entry {
        r#type: Some(0),
        term: Some(term),
        index: Some(last_index + 1),
        data: Some(Bytes::from_static(b"ours")),
    };
    let state = HardState {
        commit: Some(last_index + 1),
        ..opened.hard_state
    };
    let batch = WalBatch {
        entries: std::slice::from_ref(&entry),
        hard_state: Some(&state),
    };
    writer.append(&batch).unwrap();
    writer.sync().unwrap();
    drop(writer);
    // The entry must survive a power loss.
    let after = fixture.disk.crash_losing_all();
    let outcome = wal::read(&after.dyn_disk(), Path::new(DIR), start).unwrap();
    assert_eq!(outcome.end.torn, None, "{at}");
    assert_eq!(outcome.entries.last(), Some(&entry), "{at}");
    assert_eq!(outcome.hard_state, state, "{at}");
    assert_eq!(outcome.entries.len(), opened.entries.len() + 1, "{at}");
}

fn check_dir(name: &str, expected: &Value) {
    let fixture = unpack(name);
    let (disk, dir) = (&fixture.dyn_disk, Path::new(DIR));
    let wal = &expected["wal"];
    if name.ends_with("wal-file-missing") {
        assert!(!wal::exists(disk, dir).unwrap());
        return;
    }
    if name.contains("-wal-crc-") || name.contains("-wal-length-") || name.ends_with("middle-segment-missing") {
        return check_rejected(&fixture, name, expected);
    }
    let start = start_snapshot(&fixture);
    let read = wal::read(disk, dir, &start).unwrap();
    assert!(read.start_found, "{name}");
    let torn = ["wal-torn", "last-body-zero"].iter().any(|fault| name.contains(fault));
    assert_eq!(read.end.torn.is_some(), torn, "{name}: {:?}", read.end);
    let opened = Wal::open(disk, dir, &start, wal::Options::default()).unwrap();
    assert_eq!(opened.repaired.is_some(), torn, "{name}");
    assert_eq!((&opened.entries, &opened.hard_state), (&read.entries, &read.hard_state), "{name}");
    assert!(opened.start_found && read.metadata.as_ref() == Some(&opened.metadata), "{name}");

    let state = &wal["last_hard_state"];
    let (term, vote, commit) = (num(&state["term"]), hex(&state["vote"]), num(&state["commit"]));
    assert_eq!(
        (opened.hard_state.term, opened.hard_state.vote, opened.hard_state.commit),
        (Some(term), Some(vote), Some(commit)),
        "{name}"
    );
    // The dumper's last index includes the torn entry.
    let last_index = num(&wal["last_entry_in_file_order"]["index"]) - u64::from(name.contains("torn-sector"));
    assert_eq!(opened.wal.last_index(), last_index, "{name}");
    if let Some(offset) = wal["reading_ended"].get("offset") {
        assert_eq!(read.end.offset, num(offset), "{name}");
    }
    if let Some(repair) = &opened.repaired {
        assert_eq!(repair.offset, read.end.offset, "{name}");
        assert!(repair.broken.to_str().unwrap().ends_with(".wal.broken") && disk.exists(&repair.broken).unwrap());
        assert!(repair.lost_bytes <= 10_000, "{name}: {repair:?}");
    }
    drop(opened);
    check_append(&fixture, &start, last_index, term, name);
}

fn check_rejected(fixture: &Fixture, name: &str, expected: &Value) {
    let (disk, dir) = (&fixture.dyn_disk, Path::new(DIR));
    let wal = &expected["wal"];
    let before = fixture.disk.calls();
    let errors = [
        wal::valid_snapshots(disk, dir).unwrap_err(),
        wal::read(disk, dir, &walpb::Snapshot::default()).unwrap_err(),
        Wal::open(disk, dir, &walpb::Snapshot::default(), wal::Options::default())
            .err()
            .unwrap(),
    ];
    let location = format!(
        "in file '{}' at position: {}",
        wal["reading_ended"]["file"].as_str().unwrap(),
        wal["reading_ended"]["offset"]
    );
    for error in errors {
        let text = error.to_string();
        let prefix = if name.contains("-wal-length-") {
            // etcd accepts this WAL, and loses the records after the corrupt length.
            "wal: a record's length cannot be decoded"
        } else {
            assert!(matches!(error, WalError::CrcMismatch { .. }), "{name}: {error}");
            expected["error"].as_str().unwrap()
        };
        assert!(text.starts_with(prefix) && text.contains(&location), "{name}: {text}");
    }
    // The only counted calls are two directory syncs, and one `settle` per segment for each of the three readers.
    let segments = disk.list(dir).unwrap().len() as u64;
    assert!(fixture.disk.calls() - before <= 2 + 3 * segments, "a rejected WAL was modified");
}

#[test]
#[ignore = "long"]
fn wal_directories_open_as_in_etcd() {
    let expectations = expectations();
    assert!(expectations.len() > 50);
    for (name, expected) in &expectations {
        check_dir(name, expected);
    }
}

fn conf_state(value: &Value) -> ConfState {
    let ids = |value: &Value| value.as_array().map_or_else(Vec::new, |list| list.iter().map(hex).collect());
    ConfState {
        voters: ids(&value["voters"]),
        learners: ids(&value["learners"]),
        voters_outgoing: ids(&value["voters_outgoing"]),
        learners_next: ids(&value["learners_next"]),
        auto_leave: value["auto_leave"].as_bool(),
    }
}

/// Sorts members in the order in which etcd wrote them, by `CreatedIndex`.
fn in_write_order(mut membership: Membership, store: &Value) -> Membership {
    let index = |dir: &str, id: u64| {
        num(&store["Root"]["Children"]["0"]["Children"][dir]["Children"][format!("{id:x}")]["CreatedIndex"])
    };
    membership.members.sort_by_key(|member| index("members", member.id));
    membership.removed.sort_by_key(|id| index("removed_members", *id));
    membership
}

/// The parsed `raftAttributes` and `attributes`, by member ID.
type Members = BTreeMap<u64, (Value, Value)>;

fn expected_membership(store: &Value) -> (Members, Vec<u64>, Option<String>) {
    let cluster = &store["Root"]["Children"]["0"]["Children"];
    let parsed = |node: &Value| {
        node["Value"]
            .as_str()
            .map_or(Value::Null, |text| serde_json::from_str(text).unwrap())
    };
    let ids = |dir: &Value| -> Vec<u64> {
        let children = dir["Children"].as_object();
        children.map_or_else(Vec::new, |map| map.keys().map(|id| u64::from_str_radix(id, 16).unwrap()).collect())
    };
    let member = |id: u64| {
        let node = &cluster["members"]["Children"][format!("{id:x}")]["Children"];
        (id, (parsed(&node["raftAttributes"]), parsed(&node["attributes"])))
    };
    let members = ids(&cluster["members"]).into_iter().map(member).collect();
    let version = cluster["version"]["Value"].as_str().map(str::to_owned);
    (members, ids(&cluster["removed_members"]), version)
}

#[test]
#[ignore = "long"]
fn snapshot_files_match_etcd() {
    let mut files = 0;
    let mut fixtures = FixtureCache::default();
    for golden in golden_files("snap") {
        let fixture = fixtures.get(&golden.name);
        for line in &golden.lines {
            let at = format!("{} {}", golden.label, line["file"]);
            let name = line["file"].as_str().unwrap();
            let path = golden.member.join("snap").join(name);
            let content = fixture.disk.read_file(&path).unwrap();
            assert_eq!(content.len() as u64, num(&line["size"]), "{at}");
            let snapshot = snap::read(&fixture.dyn_disk, &path).unwrap_or_else(|error| panic!("{at}: {error}"));
            let metadata = snapshot.metadata.clone().unwrap();
            let (term, index) = (num(&line["term"]), num(&line["index"]));
            assert_eq!((metadata.term, metadata.index), (Some(term), Some(index)), "{at}");
            assert_eq!(snap::parse_name(name), Some((term, index)), "{at}");
            assert_eq!(snap::file_name(term, index), name, "{at}");
            let mut found = metadata.conf_state.unwrap();
            found.auto_leave.get_or_insert(false);
            assert_eq!(found, conf_state(&line["conf_state"]), "{at}");
            let data = snapshot.data.clone().unwrap();
            assert_eq!(data.len() as u64, num(&line["data_len"]), "{at}");
            assert_eq!(sha256(&data), line["data_sha256"].as_str().unwrap(), "{at}");
            if !golden.name.starts_with("3.7.") {
                assert!(snap::encode(&snapshot) == content, "{at}: encoded differently");
            }
            check_v2_store(&data, &line["v2_store"], &golden.name, &at);
            files += 1;
        }
    }
    assert!(files > 150, "{files} files");
}

fn check_v2_store(data: &[u8], store: &Value, name: &str, at: &str) {
    let membership = v2store::decode(data).unwrap_or_else(|error| panic!("{at}: {error}"));
    let (members, removed, version) = expected_membership(store);
    assert_eq!(membership.cluster_version, version, "{at}");
    assert_eq!(membership.removed, removed, "{at}");
    assert_eq!(membership.members.len(), members.len(), "{at}");
    for member in &membership.members {
        let (raft, attributes) = &members[&member.id];
        assert_eq!(serde_json::to_value(&member.peer_urls).unwrap(), raft["peerURLs"], "{at}");
        assert_eq!(member.is_learner, raft["isLearner"].as_bool().unwrap_or(false), "{at}");
        assert_eq!(member.name, attributes["name"].as_str().unwrap_or(""), "{at}");
        assert_eq!(
            member.client_urls.len(),
            attributes["clientURLs"].as_array().map_or(0, Vec::len),
            "{at}"
        );
    }
    // etcd 3.5 saves its long-lived store. 3.6 and 3.7 build a fresh one, as `encode` does.
    let encoded = v2store::encode(&in_write_order(membership.clone(), store));
    if !name.starts_with("3.5.") && !name.ends_with("downgrade-finished") {
        assert!(
            encoded == data,
            "{at}:\n{}\n{}",
            String::from_utf8_lossy(&encoded),
            String::from_utf8_lossy(data)
        );
    }
    assert_eq!(v2store::decode(&encoded).unwrap(), membership, "{at}");
}

#[test]
fn the_newest_usable_snapshot_is_loaded() {
    for (name, index, broken) in [
        ("3.6.14-snaps", 357, 0),
        ("3.7.1-snap-newest-missing", 306, 0),
        ("3.5.33-snap-newest-corrupt", 306, 1),
        ("3.6.14-snap-newest-corrupt", 306, 1),
    ] {
        let fixture = unpack(name);
        let valid = wal::valid_snapshots(&fixture.dyn_disk, Path::new(DIR)).unwrap();
        let dir = Path::new("/member/snap");
        let loaded = snap::load_newest(&fixture.dyn_disk, dir, &valid).unwrap();
        assert_eq!(loaded.snapshot.metadata.unwrap().index, Some(index), "{name}");
        assert_eq!(loaded.broken.len(), broken, "{name}");
        for (path, reason) in loaded.broken {
            assert!(path.to_str().unwrap().ends_with("0000000000000165.snap.broken"), "{name}");
            assert!(reason.contains("crc mismatch") && reason.contains(".snap"), "{name}: {reason}");
            assert!(fixture.disk.exists(&path).unwrap());
        }
        // A newer file without a WAL record is ignored.
        let older = &valid[..3];
        let loaded = snap::load_newest(&fixture.dyn_disk, dir, older).unwrap();
        assert_eq!(loaded.snapshot.metadata.unwrap().index, older[2].index, "{name}");
    }
    let fixture = unpack("3.7.1-snap-all-missing");
    fixture.disk.create_dir_all(Path::new("/member/snap"), 0o700).unwrap();
    let valid = wal::valid_snapshots(&fixture.dyn_disk, Path::new(DIR)).unwrap();
    let error = snap::load_newest(&fixture.dyn_disk, Path::new("/member/snap"), &valid).unwrap_err();
    assert!(matches!(error, SnapError::NoSnapshot { .. }), "{error}");
}
