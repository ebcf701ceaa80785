//! A restore must equal that of etcd 3.7.1 from the same file: the same WAL, the same `.snap` file, and the same
//! database content.

use std::fs;
use std::path::Path;

use api::pb::raftpb::{ConfState, Entry, HardState};
use api::pb::walpb;
use etcdutl::{Status, hashkv, restore, status};
use mvcc::HashKv;

use crate::fixtures::{disk, restore_request, snapshot, unpack};

#[derive(Debug, PartialEq)]
struct Restored {
    /// The cluster ID differs on purpose.
    member: api::MemberId,
    hard_state: HardState,
    entries: Vec<Entry>,
    snapshots: Vec<walpb::Snapshot>,
    membership: Vec<u8>,
    conf_state: ConfState,
    status: Status,
    hash: HashKv,
}

/// etcd 3.7 omits a false `auto_leave`. We write it, because older releases, which must also start on the directory,
/// require it.
fn with_explicit_auto_leave(state: ConfState) -> ConfState {
    ConfState {
        auto_leave: Some(state.auto_leave.unwrap_or(false)),
        ..state
    }
}

fn read(dir: &Path) -> Restored {
    let member = dir.join("member");
    let (wal_dir, database) = (member.join("wal"), member.join("snap/db"));
    let found = wal::read(&disk(), &wal_dir, &walpb::Snapshot::default()).unwrap();
    let mut snapshots = wal::valid_snapshots(&disk(), &wal_dir).unwrap();
    for snapshot in &mut snapshots {
        snapshot.conf_state = snapshot.conf_state.take().map(with_explicit_auto_leave);
    }
    let file = wal::snap::read(&disk(), &member.join("snap/0000000000000001-0000000000000001.snap")).unwrap();
    let mut status = status(&disk(), &database).unwrap();
    // The page layout may differ.
    status.total_size = 0;
    Restored {
        member: etcdutl::data_dir_identity(dir).unwrap().1,
        hard_state: found.hard_state,
        entries: found.entries,
        snapshots,
        membership: file.data.unwrap().to_vec(),
        conf_state: with_explicit_auto_leave(file.metadata.unwrap().conf_state.unwrap()),
        status,
        hash: hashkv(&disk(), &database, 0).unwrap(),
    }
}

fn compare(theirs: &str, bump: u64) {
    let temp = tempfile::tempdir().unwrap();
    let (file, ours) = (temp.path().join("saved.db"), temp.path().join("ours"));
    fs::write(&file, snapshot()).unwrap();
    unpack(theirs, temp.path());
    let mut request = restore_request(&file, &ours);
    (request.bump_revision, request.mark_compacted) = (bump, bump > 0);
    restore(&disk(), &request, etcdutl::log_nowhere).unwrap();
    assert_eq!(read(&ours), read(&temp.path().join(theirs)));
}

/// If the newer meta page is corrupt, the older one must not bring back the old cluster's state.
#[test]
fn both_meta_pages_hold_the_restored_state() {
    let temp = tempfile::tempdir().unwrap();
    let (file, dir) = (temp.path().join("saved.db"), temp.path().join("restored"));
    fs::write(&file, snapshot()).unwrap();
    let mut request = restore_request(&file, &dir);
    (request.bump_revision, request.mark_compacted) = (1_000_000, true);
    restore(&disk(), &request, etcdutl::log_nowhere).unwrap();
    let database = dir.join("member/snap/db");
    let expected = hashkv(&disk(), &database, 0).unwrap();
    let intact = fs::read(&database).unwrap();
    for meta in [0, 4096] {
        let mut corrupt = intact.clone();
        corrupt[meta + 64] ^= 1;
        fs::write(&database, corrupt).unwrap();
        assert_eq!(
            hashkv(&disk(), &database, 0).unwrap(),
            expected,
            "with a corrupt meta page at {meta}"
        );
    }
}

#[test]
fn restore_matches_etcd() {
    compare("3.7.1-restored", 0);
}

#[test]
fn restore_with_a_revision_bump_matches_etcd() {
    compare("3.7.1-restored-bump", 1_000_000_000);
}
