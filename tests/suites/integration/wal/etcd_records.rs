//! WALs that Go etcd wrote: every record must decode as in the golden files, and rewriting the records must reproduce
//! the same bytes.

use super::common;

use std::path::Path;

use api::pb::etcdserverpb;
use api::pb::raftpb::{ConfState, Entry, EntryType, HardState};
use api::pb::walpb;
use common::{Fixture, FixtureCache, GoldenFile, golden_files, hex, num, sha256};
use prost::Message;
use serde_json::Value;
use wal::{Record, Records, Wal, WalBatch, WalError, kind};
use world::sim::SimDisk;
use world::{Disk, DynDisk};

fn ids(value: &Value) -> Vec<u64> {
    value.as_array().map_or_else(Vec::new, |list| list.iter().map(hex).collect())
}

fn conf_state(value: &Value) -> ConfState {
    ConfState {
        voters: ids(&value["voters"]),
        learners: ids(&value["learners"]),
        voters_outgoing: ids(&value["voters_outgoing"]),
        learners_next: ids(&value["learners_next"]),
        auto_leave: value["auto_leave"].as_bool(),
    }
}

fn compare(record: &Record, line: &Value, at: &str) {
    assert_eq!(record.offset, num(&line["offset"]), "{at}");
    assert_eq!(record.len, num(&line["len"]), "{at}");
    assert_eq!(record.pad, num(&line["pad"]), "{at}");
    assert_eq!(record.kind.cast_unsigned(), num(&line["type"]), "{at}");
    assert_eq!(u64::from(record.crc), num(&line["crc"]), "{at}");
    let data = record.data.clone();
    match line["kind"].as_str().unwrap() {
        "crc" => assert!(data.is_empty(), "{at}"),
        "metadata" => {
            let metadata = etcdserverpb::Metadata::decode(data).unwrap();
            assert_eq!(metadata.node_id, Some(hex(&line["node_id"])), "{at}");
            assert_eq!(metadata.cluster_id, Some(hex(&line["cluster_id"])), "{at}");
        }
        "entry" => {
            let entry = Entry::decode(data).unwrap();
            assert_eq!(entry.index, Some(num(&line["index"])), "{at}");
            assert_eq!(entry.term, Some(num(&line["term"])), "{at}");
            let kind = EntryType::try_from(entry.r#type.unwrap_or(0)).unwrap();
            assert_eq!(kind.as_str_name(), line["entry_type"].as_str().unwrap(), "{at}");
            let data = entry.data.unwrap_or_default();
            assert_eq!(data.len() as u64, num(&line["data_len"]), "{at}");
            if let Some(hash) = line["request_long"]["sha256_of_data"].as_str() {
                assert_eq!(sha256(&data), hash, "{at}");
            }
        }
        "hardstate" => {
            let state = HardState::decode(data).unwrap();
            assert_eq!(state.term, Some(num(&line["term"])), "{at}");
            assert_eq!(state.vote, Some(hex(&line["vote"])), "{at}");
            assert_eq!(state.commit, Some(num(&line["commit"])), "{at}");
        }
        "snapshot" => {
            let mut snapshot = walpb::Snapshot::decode(data).unwrap();
            if let Some(conf_state) = &mut snapshot.conf_state {
                conf_state.auto_leave.get_or_insert(false); // 3.7 leaves it out
            }
            assert_eq!(snapshot.index, Some(num(&line["index"])), "{at}");
            assert_eq!(snapshot.term, Some(num(&line["term"])), "{at}");
            let expected = line.get("conf_state").filter(|value| !value.is_null()).map(conf_state);
            assert_eq!(snapshot.conf_state, expected, "{at}");
        }
        other => panic!("{at}: {other}"),
    }
}

/// Compares the fixture's WAL with a golden file, and returns the number of records.
fn check_golden_file(golden: &GoldenFile, fixture: &Fixture) -> usize {
    let disk = &fixture.dyn_disk;
    let dir = golden.member.join("wal");
    let names = wal::segments(disk, &dir).unwrap();
    let mut records = Records::open(disk, &dir, &names).unwrap();
    let mut count = 0;
    for (i, line) in golden.lines.iter().enumerate() {
        let at = format!("{} line {}", golden.label, i + 1);
        if line.get("size").is_some() {
            let file = disk.open(&dir.join(line["file"].as_str().unwrap()), world::OpenMode::Read).unwrap();
            assert_eq!(file.len().unwrap(), num(&line["size"]), "{at}");
        } else if let Some(end) = line.get("end") {
            check_end(&mut records, end.as_str().unwrap(), line, golden, &at);
        } else if line.get("crc_expected").is_some() {
            // The dumper's partial view of a corrupt record. The next line is its `end`.
        } else {
            let record = records.next().unwrap_or_else(|error| panic!("{at}: {error}")).expect(&at);
            assert_eq!(records.file_name(record.file), line["file"].as_str().unwrap(), "{at}");
            compare(&record, line, &at);
            count += 1;
        }
    }
    count
}

fn check_end(records: &mut Records, end: &str, line: &Value, golden: &GoldenFile, at: &str) {
    let (file, offset) = records.position();
    assert_eq!(records.file_name(file), line["file"].as_str().unwrap(), "{at}");
    assert_eq!(offset, num(&line["offset"]), "{at}");
    if golden.name.contains("-wal-length-") && records.in_last_file() {
        // etcd treats this as the end of the WAL, and loses the valid records after it.
        let error = records.next().unwrap_err().to_string();
        let location = format!("at position: {}", line["offset"]);
        assert!(error.contains("a record's length") && error.contains(&location), "{at}: {error}");
        return;
    }
    match end {
        // Reading continues with the first record of the next segment.
        "zero length" | "end of file" if !records.in_last_file() => {}
        "zero length" | "end of file" => assert_eq!(records.next().unwrap(), None, "{at}"),
        "crc mismatch" => match records.next() {
            Err(WalError::CrcMismatch { offset, .. }) if !golden.name.contains("torn") => {
                assert_eq!(offset, num(&line["offset"]), "{at}");
            }
            // The dumper does not check for zeroed sectors.
            Err(WalError::UnexpectedEof { offset, .. }) if golden.name.contains("torn-sector") => {
                assert_eq!(offset, num(&line["offset"]), "{at}");
            }
            other => panic!("{at}: {other:?}"),
        },
        _ => {
            assert!(end.starts_with("torn"), "{at}");
            let error = records.next().unwrap_err();
            assert!(error.is_unexpected_eof(), "{at}: {error}");
            let location = format!("in file '{}' at position: {}", line["file"].as_str().unwrap(), line["offset"]);
            assert!(error.to_string().contains(&location), "{at}: {error}");
        }
    }
}

#[test]
#[ignore = "long"]
fn records_match_the_golden_files() {
    let mut fixtures = FixtureCache::default();
    let check = |golden: &GoldenFile| check_golden_file(golden, fixtures.get(&golden.name));
    let total: usize = golden_files("wal").iter().map(check).sum();
    assert!(total > 40_000, "{total} records");
}

/// Groups the records as Go's `Save` wrote them: entries, then at most one hard state.
fn rewrite(records: &[Record], disk: &DynDisk, dir: &Path) {
    let metadata = &records.iter().find(|record| record.kind == kind::METADATA).unwrap().data;
    let mut writer = Wal::create(disk, dir, metadata, wal::Options::default()).unwrap();
    let mut entries = Vec::new();
    let mut file = 0;
    let mut in_head = true;
    for (i, record) in records.iter().enumerate() {
        // `Wal` writes each segment's header itself: CRC, metadata, and the hard state or the initial snapshot.
        if record.file != file || i == 0 {
            (file, in_head) = (record.file, true);
            // A batch that filled the segment had no hard state.
            writer
                .append(&WalBatch {
                    entries: &std::mem::take(&mut entries),
                    hard_state: None,
                })
                .unwrap();
        }
        match record.kind {
            kind::CRC | kind::METADATA => {}
            kind::SNAPSHOT if i == 2 && in_head => in_head = false,
            kind::HARD_STATE if record.file > 0 && in_head => in_head = false,
            kind::ENTRY => {
                in_head = false;
                entries.push(Entry::decode(record.data.clone()).unwrap());
            }
            kind::HARD_STATE => {
                let state = HardState::decode(record.data.clone()).unwrap();
                writer
                    .append(&WalBatch {
                        entries: &std::mem::take(&mut entries),
                        hard_state: Some(&state),
                    })
                    .unwrap();
            }
            _ => {
                writer
                    .append(&WalBatch {
                        entries: &std::mem::take(&mut entries),
                        hard_state: None,
                    })
                    .unwrap();
                writer
                    .save_snapshot(&walpb::Snapshot::decode(record.data.clone()).unwrap())
                    .unwrap();
            }
        }
    }
    writer
        .append(&WalBatch {
            entries: &entries,
            hard_state: None,
        })
        .unwrap();
    writer.close().unwrap();
}

#[test]
#[ignore = "long"]
fn rewriting_records_reproduces_etcd_segments() {
    let mut fixtures = FixtureCache::default();
    let mut compared = 0;
    for golden in golden_files("wal") {
        // Skip corrupt WALs, and those of 3.7, which omits a zero entry type that `Wal` writes for 3.5 and 3.6. One of
        // the large fixtures is enough.
        if golden.name.contains("-wal-") || golden.name.starts_with("3.7.") || golden.name == "3.5.33-walcut" {
            continue;
        }
        compared += 1;
        let fixture = fixtures.get(&golden.name);
        let dir = golden.member.join("wal");
        let names = wal::segments(&fixture.dyn_disk, &dir).unwrap();
        let mut reader = Records::open(&fixture.dyn_disk, &dir, &names).unwrap();
        let mut records = Vec::new();
        while let Some(record) = reader.next().unwrap() {
            records.push(record);
        }
        let copy = SimDisk::new();
        rewrite(&records, &copy.dyn_disk(), Path::new("/wal"));
        assert_eq!(
            wal::segments(&copy.dyn_disk(), Path::new("/wal")).unwrap(),
            names,
            "{}",
            golden.label
        );
        for line in golden.lines.iter().filter(|line| line.get("size").is_some()) {
            let name = line["file"].as_str().unwrap();
            let file = copy.open(&Path::new("/wal").join(name), world::OpenMode::Read).unwrap();
            assert_eq!(file.len().unwrap(), num(&line["size"]), "{} {name}", golden.label);
            let used = num(&line["nonzero_end"]) as usize;
            let theirs = fixture
                .disk
                .open(&dir.join(name), world::OpenMode::Read)
                .unwrap()
                .map(used)
                .unwrap();
            let ours = file.map(used).unwrap();
            // SAFETY: both files have at least `used` bytes, and nothing writes to them any more.
            #[allow(unsafe_code)]
            let same = unsafe { theirs.slice(0, used) == ours.slice(0, used) };
            assert!(same, "{} {name}", golden.label);
        }
    }
    assert!(compared > 5, "only {compared} WALs were compared");
}
