//! Truncated, bit-flipped, zeroed, shuffled and foreign files must produce an error that names the file, or the
//! documented repair. They must never cause a panic or a hang, or yield an entry that was not written.

use super::history;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use api::pb::raftpb::{ConfState, Entry, HardState, Snapshot, SnapshotMetadata};
use api::pb::walpb;
use bytes::Bytes;
use history::{DIR, Model, Run, Step};
use proptest::prelude::*;
use wal::v2store::{self, Member, Membership};
use wal::{SnapError, Wal, WalBatch, WalError, snap};
use world::sim::SimDisk;
use world::{Disk, Rng, SplitMix};

const SEGMENT_BYTES: u64 = 4096;
const SECTOR: usize = 512;

type Files = BTreeMap<String, Vec<u8>>;

/// Returns the files of a WAL with several segments, and its entries.
fn intact_wal() -> (Files, Vec<Entry>) {
    let disk = SimDisk::new();
    let mut run = Run::new(&disk, Model::new(SEGMENT_BYTES));
    run.start().unwrap();
    for round in 0..24u8 {
        let size = [30, 700, 100, 1200][usize::from(round % 4)];
        run.step(&Step::Append {
            entries: 1 + round % 3,
            rewind: 0,
            size,
            zeros: round % 5 == 0,
            state: true,
        })
        .unwrap();
        if round == 10 || round == 17 {
            run.step(&Step::Snapshot).unwrap();
        }
    }
    run.step(&Step::Sync).unwrap();
    let mut entries = Vec::new();
    for record in &run.model.records {
        if let history::WrittenRecord::Entry(entry) = record {
            entries.push(entry.clone());
        }
    }
    let names = wal::segments(&disk.dyn_disk(), Path::new(DIR)).unwrap();
    assert!(names.len() >= 4);
    let content =
        |name: &wal::SegmentName| (name.to_string(), disk.read_file(&Path::new(DIR).join(name.to_string())).unwrap());
    (names.iter().map(content).collect(), entries)
}

struct TestRng(SplitMix);

impl TestRng {
    fn below(&mut self, n: usize) -> usize {
        (self.0.next_u64() % n.max(1) as u64) as usize
    }
}

fn corrupt(files: &mut Files, rng: &mut TestRng) -> String {
    let names: Vec<String> = files.keys().cloned().collect();
    // Favor the last segment, the only one that may be repaired.
    let pick = if rng.below(2) == 0 {
        names.len() - 1
    } else {
        rng.below(names.len())
    };
    let name = names[pick].clone();
    let other = files[&names[rng.below(names.len())]].clone();
    let content = files.get_mut(&name).unwrap();
    let used = content.iter().rposition(|b| *b != 0).unwrap_or(0) + 1;
    let at = rng.below(used);
    let max_len = [4, 64, 600, 2000][rng.below(4)];
    let len = 1 + rng.below(max_len);
    let end = (at + len).min(content.len());
    match rng.below(9) {
        0 => content.truncate(at),
        1 | 2 => {
            for _ in 0..1 + rng.below(3) {
                let at = rng.below(used);
                content[at] ^= 1 << rng.below(8);
            }
        }
        3 => content[at..end].fill(0),
        4 => content[at..end].fill_with(|| rng.0.next_u64() as u8),
        5 => {
            let (from, range_len) = (rng.below(other.len()), end - at);
            let part = &other[from..(from + range_len).min(other.len())];
            content[at..at + part.len()].copy_from_slice(part);
        }
        6 => {
            content.drain(at..end);
        }
        7 => {
            let _ = files.remove(&name);
        }
        _ => {
            let _ = files.insert(name.clone(), other);
        }
    }
    format!("{name} at {at}")
}

fn install(files: &Files) -> SimDisk {
    let disk = SimDisk::new();
    disk.create_dir_all(Path::new(DIR), 0o700).unwrap();
    for (name, content) in files {
        disk.install_file(&Path::new(DIR).join(name), content).unwrap();
    }
    disk
}

fn assert_names_a_file(error: &WalError, at: &str) {
    let text = error.to_string();
    assert!(text.contains(".wal'") || text.contains(DIR), "{at}: {text}");
}

/// The CRC must prevent a replay from returning an entry that was never written.
fn assert_only_written(entries: &[Entry], written: &[Entry], at: &str) {
    for entry in entries {
        assert!(written.contains(entry), "{at}: {entry:?}");
    }
}

/// Returns whether the WAL opened. If so, it must also accept and keep a new entry.
fn check_corrupt_wal(files: &Files, written: &[Entry], at: &str) -> bool {
    let disk = install(files);
    let (dyn_disk, dir) = (disk.dyn_disk(), Path::new(DIR));
    let valid = wal::valid_snapshots(&dyn_disk, dir);
    let start = match &valid {
        Ok(valid) => valid.last().cloned().unwrap_or_default(),
        Err(error) => {
            assert_names_a_file(error, at);
            walpb::Snapshot::default()
        }
    };
    match wal::read(&dyn_disk, dir, &start) {
        Ok(outcome) => assert_only_written(&outcome.entries, written, at),
        Err(error) => assert_names_a_file(&error, at),
    }
    let options = wal::Options {
        segment_bytes: SEGMENT_BYTES,
    };
    let mut opened = match Wal::open(&dyn_disk, dir, &start, options) {
        Ok(opened) => opened,
        Err(error) => {
            assert_names_a_file(&error, at);
            return false;
        }
    };
    assert_only_written(&opened.entries, written, at);
    let entry = Entry {
        r#type: Some(0),
        term: Some(99),
        index: Some(start.index() + opened.entries.len() as u64 + 1),
        data: Some(Bytes::from_static(b"after the damage")),
    };
    let batch = WalBatch {
        entries: std::slice::from_ref(&entry),
        hard_state: None,
    };
    opened.wal.append(&batch).unwrap();
    opened.wal.sync().unwrap();
    drop(opened);
    let reread = wal::read(&disk.crash_losing_all().dyn_disk(), dir, &start).unwrap();
    assert_eq!(reread.end.torn, None, "{at}");
    assert_eq!(reread.entries.last(), Some(&entry), "{at}");
    true
}

#[test]
fn corrupt_wal_is_rejected_or_repaired() {
    let (intact, written) = intact_wal();
    assert!(check_corrupt_wal(&intact, &written, "intact"));
    let (mut opened, mut rejected) = (0, 0);
    for seed in 0..4000 {
        let mut rng = TestRng(SplitMix(seed));
        let mut files = intact.clone();
        let mut at = format!("seed {seed}");
        for _ in 0..1 + rng.below(2) {
            if !files.is_empty() {
                at = format!("{at}, {}", corrupt(&mut files, &mut rng));
            }
        }
        println!("{at}");
        if check_corrupt_wal(&files, &written, &at) {
            opened += 1;
        } else {
            rejected += 1;
        }
    }
    assert!(opened > 500 && rejected > 500, "{opened} opened, {rejected} rejected");
}

/// No CRC covers length fields and record types. Corrupting them must not make valid records look like a torn write, or
/// like records of another type.
#[test]
fn bit_flip_never_loses_data_silently() {
    let disk = SimDisk::new();
    disk.create_dir_all(Path::new("/member"), 0o700).unwrap();
    let (dyn_disk, dir, start) = (disk.dyn_disk(), Path::new(DIR), walpb::Snapshot::default());
    // Every read loads up to 1 MiB of the segment, and there is one read per bit.
    let options = wal::Options { segment_bytes: 16 << 10 };
    let mut writer = Wal::create(&dyn_disk, dir, &[0x08, 0x05, 0x10, 0x06], options).unwrap();
    for index in 1..=40u64 {
        let entry = Entry {
            r#type: Some(0),
            term: Some(1 + index / 20),
            index: Some(index),
            data: (index % 4 > 0).then(|| Bytes::from(vec![b'x'; 8 + index as usize])),
        };
        let state = HardState {
            term: entry.term,
            vote: Some(0x1234_5678_9abc),
            commit: Some(index - 1),
        };
        let batch = WalBatch {
            entries: std::slice::from_ref(&entry),
            hard_state: (index % 3 > 0).then_some(&state),
        };
        writer.append(&batch).unwrap();
    }
    writer.sync().unwrap();
    drop(writer);
    let intact = wal::read(&dyn_disk, dir, &start).unwrap();
    assert_eq!(intact.entries.len(), 40);
    let path = dir.join(&intact.end.file);
    let mut missed = Vec::new();
    for (offset, bit) in (0..intact.end.offset).flat_map(|offset| (0..8).map(move |bit| (offset, bit))) {
        disk.flip_bits(&path, offset, 1 << bit);
        if let Ok(read) = wal::read(&dyn_disk, dir, &start) {
            let is_same = (&read.entries, &read.hard_state, &read.metadata)
                == (&intact.entries, &intact.hard_state, &intact.metadata);
            if !is_same || read.end.torn.is_some() {
                missed.push((offset, bit, read.entries.len(), read.end.torn));
            }
        }
        disk.flip_bits(&path, offset, 1 << bit);
    }
    assert!(missed.is_empty(), "{} of {}: {missed:?}", missed.len(), intact.end.offset * 8);
}

/// A sector that the disk wrote over the WAL by mistake must not be taken for the end of the WAL.
#[test]
fn misdirected_write_never_loses_data_silently() {
    let (files, _) = intact_wal();
    let disk = install(&files);
    let (dyn_disk, dir, start) = (disk.dyn_disk(), Path::new(DIR), walpb::Snapshot::default());
    let intact = wal::read(&dyn_disk, dir, &start).unwrap();
    let path = dir.join(&intact.end.file);
    let mut foreign: Vec<(String, Vec<u8>)> = Vec::new();
    for (name, content) in &files {
        let sectors = content.chunks(SECTOR).enumerate();
        foreign.extend(sectors.map(|(at, sector)| (format!("{name}, {at}"), sector.to_vec())));
    }
    // bbolt pages, which start with their page ID (0 for the first), and text.
    for page in 0..40u8 {
        let head = [page, 0, 0, 0, 0, 0, 0, 0, 2, 0, 9, 0, 0, 0, 0, 0];
        foreign.push((format!("page {page}"), [&head[..], &[page; SECTOR - 16]].concat()));
        foreign.push((format!("nearly empty page {page}"), [&head[..], &[0; SECTOR - 16]].concat()));
    }
    foreign.push(("text".to_owned(), br#"{"name":"m0"},   "#.repeat(SECTOR / 16)[..SECTOR].to_vec()));
    // A zeroed sector is indistinguishable from a torn write.
    foreign.retain(|(_, sector)| sector.len() == SECTOR && sector.iter().any(|byte| *byte != 0));

    let mut missed = Vec::new();
    for at in (0..intact.end.offset).step_by(SECTOR) {
        for (what, sector) in &foreign {
            for (offset, (old, new)) in (at..).zip(files[&intact.end.file][at as usize..].iter().zip(sector)) {
                disk.flip_bits(&path, offset, old ^ new);
            }
            if let Ok(read) = wal::read(&dyn_disk, dir, &start) {
                let is_same = (&read.entries, &read.hard_state, &read.metadata)
                    == (&intact.entries, &intact.hard_state, &intact.metadata);
                if !is_same || read.end.torn.is_some() {
                    missed.push(format!("{at}: {what}: {:?}", read.end));
                }
            }
            for (offset, (old, new)) in (at..).zip(files[&intact.end.file][at as usize..].iter().zip(sector)) {
                disk.flip_bits(&path, offset, old ^ new);
            }
        }
    }
    assert!(missed.is_empty(), "{}: {missed:#?}", missed.len());
}

#[test]
#[ignore = "long"]
fn last_segment_opens_after_any_truncation() {
    let (intact, written) = intact_wal();
    let last = intact.keys().next_back().unwrap().clone();
    for len in 0..intact[&last].len() {
        let mut files = intact.clone();
        files.get_mut(&last).unwrap().truncate(len);
        assert!(
            check_corrupt_wal(&files, &written, &format!("truncated to {len}")),
            "truncated to {len}"
        );
    }
}

#[test]
fn foreign_files_are_rejected_or_ignored() {
    let noise: Vec<u8> = {
        let mut rng = SplitMix(5);
        (0..9000).map(|_| rng.next_u64() as u8).collect()
    };
    let text = b"{\"Root\":{\"Path\":\"/\"}} and more text than one would think".repeat(100);
    for content in [
        noise.clone(),
        text.clone(),
        vec![0xff; 5000],
        vec![1, 0, 0, 0, 0, 0, 0, 0, 8],
        vec![0; 3],
    ] {
        let name = "0000000000000000-0000000000000000.wal".to_owned();
        let disk = install(&Files::from([(name.clone(), content)]));
        let (dyn_disk, dir) = (disk.dyn_disk(), Path::new(DIR));
        match wal::read(&dyn_disk, dir, &walpb::Snapshot::default()) {
            Ok(outcome) => assert!(outcome.entries.is_empty() && outcome.end.torn.is_some() && outcome.end.offset == 0),
            Err(error) => assert_names_a_file(&error, "foreign"),
        }
        let path = Path::new("/x.snap");
        disk.install_file(path, &noise).unwrap();
        let error = snap::read(&dyn_disk, path).unwrap_err();
        assert!(error.to_string().contains("/x.snap"), "{error}");
    }
    // Files without a valid segment name are ignored.
    let (intact, written) = intact_wal();
    let mut files = intact;
    for foreign_name in [
        "zz.txt",
        "5.tmp",
        "0.tmp",
        "1-2.wal",
        "0000000000000000-0000000000000000.wal.broken",
    ] {
        files.insert(foreign_name.to_owned(), noise.clone());
    }
    assert!(check_corrupt_wal(&files, &written, "odd names"));
}

fn membership() -> Membership {
    Membership {
        members: vec![
            Member {
                id: 0x8633_bdd0_7432_13ae,
                peer_urls: vec!["http://127.0.0.1:2380".to_owned()],
                is_learner: false,
                name: "m<0>&\"\\".to_owned(),
                client_urls: vec!["http://127.0.0.1:2379".to_owned(), "unix://x\u{2028}y".to_owned()],
            },
            Member {
                id: 0xab,
                peer_urls: Vec::new(),
                is_learner: true,
                ..Member::default()
            },
        ],
        removed: vec![3, 4],
        cluster_version: Some("3.7.0".to_owned()),
    }
}

fn snapshot(index: u64) -> Snapshot {
    Snapshot {
        data: Some(v2store::encode(&membership()).into()),
        metadata: Some(SnapshotMetadata {
            conf_state: Some(ConfState {
                voters: vec![1, 2],
                ..ConfState::default()
            }),
            index: Some(index),
            term: Some(2),
        }),
    }
}

#[test]
fn corrupt_snapshot_files_are_rejected() {
    let path = PathBuf::from("/member/snap/0000000000000002-0000000000000007.snap");
    let intact = snap::encode(&snapshot(7));
    let decoded = snap::decode(intact.clone().into(), &path).unwrap();
    assert_eq!(decoded.data, snapshot(7).data);
    let assert_rejected = |content: Vec<u8>, at: &str| {
        let error = snap::decode(content.into(), &path).expect_err(at);
        assert!(error.to_string().contains("0000000000000007.snap"), "{at}: {error}");
    };
    for len in 0..intact.len() {
        assert_rejected(intact[..len].to_vec(), &format!("truncated to {len}"));
    }
    for at in 0..intact.len() {
        let mut content = intact.clone();
        content[at] ^= 1 << (at % 8);
        assert_rejected(content, &format!("flipped at {at}"));
    }
    for seed in 0..500 {
        let mut rng = SplitMix(seed);
        let len = rng.next_u64() % 300;
        assert_rejected((0..len).map(|_| rng.next_u64() as u8).collect(), &format!("noise {seed}"));
    }
}

#[test]
fn snapshot_files_are_saved_loaded_and_purged() {
    let disk = SimDisk::new();
    let dir = Path::new("/member/snap");
    disk.create_dir_all(dir, 0o700).unwrap();
    for parent in ["/", "/member"] {
        disk.sync_dir(Path::new(parent)).unwrap();
    }
    let dyn_disk = disk.dyn_disk();
    for index in [0, 7, 9, 20, 300] {
        snap::save(&dyn_disk, dir, &snapshot(index), &mut |_| {}).unwrap();
    }
    let disk = disk.crash_losing_all(); // Saved files must survive a power loss.
    let dyn_disk = disk.dyn_disk();
    assert_eq!(disk.list(dir).unwrap().len(), 4, "index 0 is not written");
    let record = |index| walpb::Snapshot {
        index: Some(index),
        term: Some(2),
        conf_state: None,
    };
    let loaded = snap::load_newest(&dyn_disk, dir, &[record(7), record(20)]).unwrap();
    assert_eq!(loaded.snapshot.metadata.unwrap().index, Some(20));
    for index in [5, 9, 10, 11] {
        disk.install_file(&snap::database_path(dir, index), b"image").unwrap();
    }
    disk.install_file(&dir.join("db"), b"x").unwrap();
    disk.install_file(&dir.join("db.tmp.123"), b"x").unwrap();
    disk.install_file(&dir.join("tmp777"), b"x").unwrap();
    assert_eq!(snap::remove_leftovers(&dyn_disk, dir).unwrap(), ["db.tmp.123", "tmp777"]);
    assert!(snap::find_database(&dyn_disk, dir, 10).is_ok());
    assert!(matches!(snap::find_database(&dyn_disk, dir, 6), Err(SnapError::NoDatabase { .. })));
    assert_eq!(
        snap::remove_databases_below(&dyn_disk, dir, 9).unwrap(),
        ["0000000000000005.snap.db"]
    );
    assert!(snap::purge(&dyn_disk, dir, 0).unwrap().is_empty());
    let removed = snap::purge(&dyn_disk, dir, 2).unwrap();
    assert_eq!(
        removed,
        [snap::file_name(2, 7), snap::file_name(2, 9), "0000000000000009.snap.db".to_owned()]
    );
    assert!(disk.exists(&dir.join("db")).unwrap());
}

#[test]
fn failed_snapshot_save_leaves_no_file() {
    for call in 1..=5 {
        let disk = SimDisk::new();
        disk.create_dir_all(Path::new("/snap"), 0o700).unwrap();
        disk.fault_at(disk.calls() + call, world::sim::Fault::Errno(world::sim::EIO));
        let error = snap::save(&disk.dyn_disk(), Path::new("/snap"), &snapshot(7), &mut |_| {}).unwrap_err();
        assert!(error.to_string().contains("/snap"), "{error}");
        assert!(disk.list(Path::new("/snap")).unwrap().is_empty());
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn v2_store_round_trips_memberships(
        ids in prop::collection::btree_set(any::<u64>(), 0..40),
        removed in prop::collection::btree_set(any::<u64>(), 0..40),
        names in prop::collection::vec(any::<String>(), 3),
        version in prop::option::of("[0-9]\\.[0-9]\\.0"),
    ) {
        let mut by_text: Vec<u64> = ids.into_iter().collect();
        by_text.sort_by_key(|id| format!("{id:x}"));
        let mut removed: Vec<u64> = removed.into_iter().collect();
        removed.sort_by_key(|id| format!("{id:x}"));
        let members = by_text.into_iter().map(|id| Member {
            id,
            peer_urls: names[..(id % 3) as usize].to_vec(),
            is_learner: id % 5 == 0,
            // A member that never published has neither name nor client URLs.
            name: if id % 2 == 0 { names[2].clone() } else { String::new() },
            client_urls: if id % 2 == 0 { names.clone() } else { Vec::new() },
        }).collect();
        let membership = Membership { members, removed, cluster_version: version };
        prop_assert_eq!(v2store::decode(&v2store::encode(&membership)).unwrap(), membership);
    }

    #[test]
    fn corrupt_v2_store_does_not_panic(at in any::<prop::sample::Index>(), byte in any::<u8>(), cut in any::<bool>()) {
        let mut json = v2store::encode(&membership());
        let at = at.index(2600); // The rest is mostly `null` events.
        if cut {
            json.truncate(at);
        } else {
            json[at] = byte;
        }
        let _ = v2store::decode(&json);
    }

    #[test]
    fn random_bytes_yield_no_entries(noise in prop::collection::vec(any::<u8>(), 0..2000)) {
        let name = "0000000000000000-0000000000000000.wal".to_owned();
        check_corrupt_wal(&Files::from([(name, noise)]), &[], "noise");
    }
}

/// The event history is a ring buffer of 1000 writes.
#[test]
fn the_v2_history_wraps_around() {
    let membership = Membership {
        removed: (1..=1003).collect(),
        ..Membership::default()
    };
    let json: serde_json::Value = serde_json::from_slice(&v2store::encode(&membership)).unwrap();
    let history = &json["WatcherHub"]["EventHistory"];
    let events = history["Queue"]["Events"].as_array().unwrap();
    assert_eq!(events.len(), 1000);
    assert_eq!(events[2]["node"]["createdIndex"], 1003);
    assert_eq!(events[3]["node"]["createdIndex"], 4);
    assert_eq!((&history["Queue"]["Front"], &history["Queue"]["Back"]), (&3.into(), &3.into()));
    assert_eq!((&history["StartIndex"], &history["LastIndex"]), (&4.into(), &1003.into()));
}
