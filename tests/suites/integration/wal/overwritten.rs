//! Entries that Raft has overwritten never return, whether Quorate or etcd replays the WAL.

use std::path::Path;

use api::pb::raftpb::{ConfState, Entry};
use api::pb::walpb;
use prost::Message;
use wal::{Records, Wal, kind};

use super::tail::{DIR, Log, read};

fn snapshot(term: u64, index: u64) -> walpb::Snapshot {
    walpb::Snapshot {
        index: Some(index),
        term: Some(term),
        conf_state: Some(ConfState::default()),
    }
}

fn replayed(log: &Log, start: &walpb::Snapshot) -> Vec<u64> {
    let found = wal::read(&log.disk, Path::new(DIR), start).unwrap();
    found.entries.iter().map(Entry::index).collect()
}

/// The entry records above the snapshot in the segments that etcd reads.
fn visible_to_etcd(log: &Log, start: u64) -> Vec<u64> {
    let names = wal::segments(&log.disk, Path::new(DIR)).unwrap();
    let first = names.iter().rposition(|name| name.index <= start).unwrap();
    let mut records = Records::open(&log.disk, Path::new(DIR), &names[first..]).unwrap();
    let entries = std::iter::from_fn(|| records.next().unwrap()).filter(|record| record.kind == kind::ENTRY);
    let indexes = entries.map(|record| Entry::decode(record.data).unwrap().index());
    indexes.filter(|index| *index > start).collect()
}

#[test]
fn an_entry_below_the_snapshot_discards_the_entries_above_it() {
    let mut log = Log::new();
    log.append(2, 1..=10, 3);
    log.append(4, 4..=6, 6);
    assert_eq!(replayed(&log, &snapshot(4, 6)), [0; 0]);
}

#[test]
fn a_leaders_snapshot_discards_the_entries_above_it_in_a_wal_of_etcd() {
    let mut log = Log::new();
    // Their term is above the snapshot's, so the term alone does not mark them as stale.
    log.append(5, 1..=10, 3);
    log.wal.save_snapshot(&snapshot(4, 6)).unwrap();
    assert_eq!(replayed(&log, &snapshot(4, 6)), [0; 0]);
    log.append(6, 7..=8, 6);
    log.wal.save_snapshot(&snapshot(4, 6)).unwrap();
    assert_eq!(replayed(&log, &snapshot(4, 6)), [7, 8]);
}

#[test]
fn a_snapshot_at_the_last_entry_hides_overwritten_entries_from_etcd() {
    for restarts in [false, true] {
        let mut log = Log::new();
        log.append(2, 1..=10, 3);
        log.append(4, 4..=6, 6);
        if restarts {
            let Log { disk, wal } = log;
            wal.close().unwrap();
            let wal = Wal::open(&disk, Path::new(DIR), &walpb::Snapshot::default(), wal::Options::default())
                .unwrap()
                .wal;
            log = Log { disk, wal };
        }
        log.wal.save_snapshot(&snapshot(4, 6)).unwrap();
        assert_eq!(visible_to_etcd(&log, 6), [0; 0]);
        log.append(4, 7..=7, 7);
        assert_eq!(replayed(&log, &walpb::Snapshot::default()), [1, 2, 3, 4, 5, 6, 7]);
        assert_eq!(read(&mut log.tail(5), (7, 4), 1 << 20), [(4, 5), (4, 6), (4, 7)]);
        assert_eq!(read(&mut log.tail(6), (7, 4), 1 << 20), [(4, 6), (4, 7)]);
    }
}

#[test]
fn a_leaders_snapshot_hides_the_entries_above_it_from_etcd() {
    let mut log = Log::new();
    log.append(2, 1..=10, 3);
    log.wal.save_received_snapshot(&snapshot(4, 6)).unwrap();
    assert_eq!(visible_to_etcd(&log, 6), [0; 0]);
    let before = replayed(&log, &walpb::Snapshot::default());
    assert_eq!(
        before.len(),
        10,
        "until a hard state commits the snapshot, a restart needs the entries"
    );
}

#[test]
fn a_snapshot_before_the_last_entry_keeps_the_later_ones() {
    let mut log = Log::new();
    log.append(2, 1..=10, 3);
    log.append(4, 4..=8, 6);
    log.wal.save_snapshot(&snapshot(4, 6)).unwrap();
    assert_eq!(replayed(&log, &snapshot(4, 6)), [7, 8]);
}
