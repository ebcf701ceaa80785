//! A restore must equal that of etcd 3.7.1 from the same file: the same WAL, the same `.snap` file, and the same
//! database content.

use std::fs;
use std::path::Path;

use api::pb::raftpb::{ConfState, Entry, HardState};
use api::pb::walpb;
use etcdutl::restore::restore;
use etcdutl::status::{Status, status};
use etcdutl::{hashkv::hashkv, log};
use mvcc::HashKv;

use crate::fixtures::{asked, disk, snapshot, unpack};

#[derive(Debug, PartialEq)]
struct Restored {
    metadata: Vec<u8>,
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
fn said_in_full(state: ConfState) -> ConfState {
    ConfState {
        auto_leave: Some(state.auto_leave.unwrap_or(false)),
        ..state
    }
}

fn read(dir: &Path) -> Restored {
    let member = dir.join("member");
    let (log, database) = (member.join("wal"), member.join("snap/db"));
    let found = wal::read(&disk(), &log, &walpb::Snapshot::default()).unwrap();
    let mut snapshots = wal::valid_snapshots(&disk(), &log).unwrap();
    for snapshot in &mut snapshots {
        snapshot.conf_state = snapshot.conf_state.take().map(said_in_full);
    }
    let file = wal::snap::read(&disk(), &member.join("snap/0000000000000001-0000000000000001.snap")).unwrap();
    let mut status = status(&disk(), &database).unwrap();
    // The page layout may differ.
    status.total_size = 0;
    Restored {
        metadata: found.metadata.unwrap().to_vec(),
        hard_state: found.hard_state,
        entries: found.entries,
        snapshots,
        membership: file.data.unwrap().to_vec(),
        conf_state: said_in_full(file.metadata.unwrap().conf_state.unwrap()),
        status,
        hash: hashkv(&disk(), &database, 0).unwrap(),
    }
}

fn compare(theirs: &str, bump: u64) {
    let folder = tempfile::tempdir().unwrap();
    let (file, ours) = (folder.path().join("saved.db"), folder.path().join("ours"));
    fs::write(&file, snapshot()).unwrap();
    unpack(theirs, folder.path());
    let mut asked = asked(&file, &ours);
    (asked.bump_revision, asked.mark_compacted) = (bump, bump > 0);
    restore(&disk(), &asked, log::nowhere).unwrap();
    assert_eq!(read(&ours), read(&folder.path().join(theirs)));
}

/// If the newer meta page is corrupt, the older one must not bring back the old cluster's state.
#[test]
fn either_meta_page_tells_of_what_was_restored() {
    let folder = tempfile::tempdir().unwrap();
    let (file, dir) = (folder.path().join("saved.db"), folder.path().join("restored"));
    fs::write(&file, snapshot()).unwrap();
    let mut asked = asked(&file, &dir);
    (asked.bump_revision, asked.mark_compacted) = (1_000_000, true);
    restore(&disk(), &asked, log::nowhere).unwrap();
    let database = dir.join("member/snap/db");
    let whole = hashkv(&disk(), &database, 0).unwrap();
    let sound = fs::read(&database).unwrap();
    for meta in [0, 4096] {
        let mut rotten = sound.clone();
        rotten[meta + 64] ^= 1;
        fs::write(&database, rotten).unwrap();
        assert_eq!(hashkv(&disk(), &database, 0).unwrap(), whole, "without the meta at {meta}");
    }
}

#[test]
fn as_etcd_restores() {
    compare("3.7.1-restored", 0);
}

#[test]
fn as_etcd_restores_with_a_bump() {
    compare("3.7.1-restored-bump", 1_000_000_000);
}
