//! Tailing a WAL during appends returns exactly the committed entries, even if Raft overwrites others.

use std::path::Path;

use api::pb::raftpb::{Entry, HardState};
use api::pb::walpb;
use bytes::Bytes;
use wal::{Options, Tail, Wal, WalBatch, WalError};
use world::DynDisk;
use world::sim::SimDisk;

const OPTIONS: Options = Options { segment_bytes: 20_000 };
pub(crate) const DIR: &str = "/wal";

pub(crate) struct Log {
    pub disk: DynDisk,
    pub wal: Wal,
}

impl Log {
    pub(crate) fn new() -> Log {
        let disk = SimDisk::new().dyn_disk();
        let wal = Wal::create(&disk, Path::new(DIR), b"metadata", OPTIONS).unwrap();
        Log { disk, wal }
    }

    /// Appends entries, and a hard state with this commit index.
    pub(crate) fn append(&mut self, term: u64, indexes: std::ops::RangeInclusive<u64>, commit: u64) {
        let entries: Vec<Entry> = indexes.map(|index| entry(term, index)).collect();
        let state = HardState {
            term: Some(term),
            vote: Some(1),
            commit: Some(commit),
        };
        let batch = WalBatch {
            entries: &entries,
            hard_state: Some(&state),
        };
        self.wal.append(&batch).unwrap();
    }

    pub(crate) fn tail(&self, next: u64) -> Tail {
        Tail::new(&self.disk, Path::new(DIR), next)
    }
}

fn entry(term: u64, index: u64) -> Entry {
    Entry {
        r#type: Some(0),
        term: Some(term),
        index: Some(index),
        data: Some(Bytes::from(vec![term as u8; 500])),
    }
}

/// Term and index of each entry read.
pub(crate) fn read(tail: &mut Tail, applied: (u64, u64), max_bytes: usize) -> Vec<(u64, u64)> {
    let entries = tail.read(applied, max_bytes).unwrap();
    entries.iter().map(|entry| (entry.term.unwrap(), entry.index.unwrap())).collect()
}

#[test]
fn returns_each_committed_entry_once() {
    let mut log = Log::new();
    let mut tail = log.tail(1);
    assert!(read(&mut tail, (0, 0), 1 << 20).is_empty());
    log.append(1, 1..=5, 3);
    assert_eq!(read(&mut tail, (3, 1), 1 << 20), [(1, 1), (1, 2), (1, 3)]);
    assert!(read(&mut tail, (3, 1), 1 << 20).is_empty());
    // No hard state commits these, but the member has applied them.
    assert_eq!(read(&mut tail, (5, 1), 1 << 20), [(1, 4), (1, 5)]);
}

#[test]
fn never_returns_overwritten_entries() {
    let mut log = Log::new();
    log.append(1, 1..=8, 4);
    let mut early = log.tail(1);
    assert_eq!(read(&mut early, (4, 1), 1 << 20).len(), 4);
    // A new leader overwrites the entries from index 5 on.
    log.append(3, 5..=7, 4);
    let expected = [(3, 5), (3, 6), (3, 7)];
    assert_eq!(read(&mut early, (7, 3), 1 << 20), expected);
    // The result is the same with one entry per read.
    let mut slow = log.tail(1);
    let all: Vec<_> = std::iter::from_fn(|| Some(read(&mut slow, (7, 3), 1)).filter(|read| !read.is_empty()))
        .flatten()
        .collect();
    assert_eq!(all[..4], [(1, 1), (1, 2), (1, 3), (1, 4)]);
    assert_eq!(all[4..], expected);
}

#[test]
fn reads_the_entry_that_a_segment_repeats_after_its_hard_state() {
    let mut log = Log::new();
    log.append(1, 1..=8, 4);
    log.append(2, 5..=5, 5);
    let snapshot = walpb::Snapshot {
        index: Some(5),
        term: Some(2),
        conf_state: Some(api::pb::raftpb::ConfState::default()),
    };
    log.wal.save_snapshot(&snapshot).unwrap();
    assert_eq!(read(&mut log.tail(5), (5, 2), 1 << 20), [(2, 5)]);
}

#[test]
fn reads_across_segments_until_they_are_purged() {
    let mut log = Log::new();
    let mut tail = log.tail(1);
    let mut seen = 0;
    for index in 1..=200 {
        log.append(1, index..=index, index - 1);
        if index % 7 == 0 {
            seen += read(&mut tail, (index, 1), 2000).len();
        }
    }
    while tail.next_index() <= 200 {
        seen += read(&mut tail, (200, 1), 2000).len();
    }
    assert_eq!(seen, 200);
    let snapshot = walpb::Snapshot {
        index: Some(150),
        term: Some(1),
        conf_state: Some(api::pb::raftpb::ConfState::default()),
    };
    log.wal.save_snapshot(&snapshot).unwrap();
    log.wal.release_locks_to(150);
    assert!(!wal::purge(&log.disk, Path::new(DIR), 1).unwrap().is_empty());
    assert!(matches!(log.tail(2).read((200, 1), 1), Err(WalError::FileNotFound { .. })));
    assert_eq!(read(&mut log.tail(190), (200, 1), 1 << 20).len(), 11);
}

#[test]
fn a_leaders_snapshot_does_not_commit_the_entries_that_it_replaces() {
    for index in [8, 50] {
        let mut log = Log::new();
        log.append(1, 1..=10, 5);
        let snapshot = walpb::Snapshot {
            index: Some(index),
            term: Some(2),
            conf_state: Some(api::pb::raftpb::ConfState::default()),
        };
        log.wal.save_snapshot(&snapshot).unwrap();
        log.append(2, index + 1..=index, index);
        assert_eq!(read(&mut log.tail(4), (index, 2), 1 << 20), [(1, 4), (1, 5)]);
        log.append(2, index + 1..=index + 1, index + 1);
        assert!(matches!(log.tail(6).read((index + 1, 2), 1 << 20), Err(WalError::Gap { .. })));
    }
}

#[test]
fn a_corrupt_applied_entry_in_the_last_segment_is_an_error() {
    let mut log = Log::new();
    log.append(1, 1..=5, 5);
    let name = wal::segments(&log.disk, Path::new(DIR)).unwrap()[0].to_string();
    let file = log.disk.open(&Path::new(DIR).join(name), world::OpenMode::ReadWrite).unwrap();
    file.write_at(&[9], 1_400).unwrap();
    let mut tail = log.tail(3);
    assert_eq!(read(&mut tail, (2, 1), 1 << 20), [], "it may be a write in progress");
    assert!(tail.read((5, 1), 1 << 20).is_err());
    assert!(
        log.tail(1).read((5, 1), 1 << 20).is_err(),
        "the entries before it are not known to be committed"
    );
}
