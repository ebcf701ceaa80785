//! What a restart reads, and when it trusts the page cache.

use std::path::PathBuf;
use std::time::Duration;

use api::pb::etcdserverpb as pb;
use lifecycle::{CleanStop, Config, Note};
use member::{Body, CommitPacer, MAX_COMMIT_DELAY};
use world::OpenMode;
use world::sim::{Fault, SimDisk};

use super::node::{Node, TICK};

const EIO: i32 = 5;

fn config() -> Config {
    let mut config = Config::single("m0", PathBuf::from("/data"), "http://127.0.0.1:14002", "http://127.0.0.1:14001");
    config.wal_options.segment_bytes = 16 << 10;
    config.snapshot_count = 20;
    config
}

fn start(disk: &SimDisk, run: u64) -> Node {
    Node::start(&disk.dyn_disk(), &config(), run << 20).expect("starts")
}

fn put(node: &mut Node, count: usize, bytes: usize) {
    for n in 0..count {
        let put = pb::PutRequest {
            key: format!("k{n}").into(),
            value: vec![1; bytes].into(),
            ..Default::default()
        };
        node.request(Body::Put, &put).expect("a put");
    }
}

fn stopped_cleanly(puts: usize) -> SimDisk {
    let disk = SimDisk::new();
    let mut node = start(&disk, 1);
    put(&mut node, puts, 4000);
    node.stop().expect("stops");
    let clean_stop = CleanStop::new(&disk.dyn_disk(), &config().snap_dir(), &config().wal_dir());
    clean_stop.record().expect("recorded");
    disk
}

#[test]
fn a_clean_stop_is_trusted_once() {
    let disk = stopped_cleanly(10);
    assert!(start(&disk, 2).parts.notes.contains(&Note::CleanStop));
    assert!(!start(&disk.kill(), 3).parts.notes.contains(&Note::CleanStop));
}

#[test]
fn until_the_log_is_replayed_the_revision_belongs_to_a_later_index_than_the_applied_one() {
    let disk = SimDisk::new();
    let mut node = start(&disk, 1);
    put(&mut node, 5, 10);
    let member::Position { index: last, revision, .. } = node.parts.progress.position();
    node.stop().expect("stops");
    let node = Node::open(&disk.dyn_disk(), &config(), 2 << 20).expect("opens");
    let member::Position {
        index: applied,
        revision: reopened,
        consistent_index,
        ..
    } = node.parts.progress.position();
    assert_eq!((applied < last, reopened, consistent_index), (true, revision, last));
}

/// As when etcd or a tool runs in between, neither of which removes the clean-stop record.
#[test]
fn a_failed_sync_of_another_process_voids_a_clean_stop() {
    for is_database in [true, false] {
        let disk = stopped_cleanly(10);
        let last = wal::segments(&disk.dyn_disk(), &config().wal_dir()).unwrap().pop().unwrap();
        let path = if is_database {
            config().db_path()
        } else {
            config().wal_dir().join(last.to_string())
        };
        let file = disk.dyn_disk().open(&path, OpenMode::ReadWrite).unwrap();
        file.write_at(&[0xff; 8192], 0).unwrap();
        disk.fault_at(disk.calls() + 1, Fault::Errno(EIO));
        file.sync_data().expect_err("the fault");
        let node = start(&disk, 2);
        assert!(!node.parts.notes.contains(&Note::CleanStop));
        assert_eq!(node.parts.store.revision(), 11, "the cached garbage is gone");
    }
}

#[test]
fn only_the_segments_after_the_disk_snapshot_are_read() {
    let reads_at_start = |disk: &SimDisk| {
        let before = disk.reads();
        assert_eq!(start(disk, 2).parts.store.revision(), 401);
        disk.reads() - before
    };
    let disk = stopped_cleanly(400);
    let segments = wal::segments(&disk.dyn_disk(), &config().wal_dir()).unwrap().len() as u64;
    assert!(segments > 70);
    assert!(reads_at_start(&disk) < 20);

    // A crash between a snapshot's file and its WAL record.
    let disk = stopped_cleanly(400);
    disk.install_file(&config().snap_dir().join(wal::snap::file_name(2, 9999)), b"")
        .unwrap();
    assert!(reads_at_start(&disk) > segments);
}

/// Each segment that startup evicts from the page cache is a mutating call, and must be read from the disk again.
#[test]
fn a_long_wal_is_read_once_and_evicted_only_after_a_crash() {
    let config = Config {
        snapshot_count: 10_000,
        ..config()
    };
    for is_clean in [true, false] {
        let disk = SimDisk::new();
        let mut node = Node::start(&disk.dyn_disk(), &config, 1).expect("starts");
        put(&mut node, 400, 4000);
        node.stop().expect("stops");
        let segments = wal::segments(&disk.dyn_disk(), &config.wal_dir()).unwrap().len() as u64;
        let before = disk.reads();
        wal::valid_snapshots(&disk.dyn_disk(), &config.wal_dir()).unwrap();
        let reads_of_one_pass = disk.reads() - before;
        if is_clean {
            let clean_stop = CleanStop::new(&disk.dyn_disk(), &config.snap_dir(), &config.wal_dir());
            clean_stop.record().expect("recorded");
        }

        let before = (disk.reads(), disk.calls());
        let _node = Node::open(&disk.dyn_disk(), &config, 2 << 20).expect("opens");
        let (reads, calls) = (disk.reads() - before.0, disk.calls() - before.1);
        assert_eq!(reads / reads_of_one_pass, 1, "{reads} reads, {reads_of_one_pass} in a pass");
        assert_eq!(calls / segments, u64::from(!is_clean), "{calls} calls, {segments} segments");
    }
}

#[test]
fn only_frequent_small_writes_wait_a_second_for_their_commit() {
    let disk = SimDisk::new();
    let config = Config::single("m0", PathBuf::from("/data"), "http://127.0.0.1:14002", "http://127.0.0.1:14001");
    let mut node = Node::start(&disk.dyn_disk(), &config, 1).expect("starts");
    let (mut pacer, mut member) = (CommitPacer::default(), node.parts.handles());
    put(&mut node, 1, 100);
    assert!(pacer.is_due(Duration::ZERO, &member), "light writes");
    put(&mut node, 60, 100);
    assert!(!pacer.is_due(TICK, &member));
    put(&mut node, 60, 100);
    assert!(!pacer.is_due(2 * TICK, &member));
    put(&mut node, 60, 100);
    assert!(pacer.is_due(MAX_COMMIT_DELAY, &member));
    assert!(!pacer.is_due(MAX_COMMIT_DELAY + TICK, &member));
    assert!(pacer.is_due(MAX_COMMIT_DELAY + TICK, &member), "at a pause");
    let quota = std::mem::replace(&mut member.quota, member::Quota::new(1000));
    assert!(pacer.is_due(MAX_COMMIT_DELAY + TICK, &member), "near the quota");
    member.quota = quota;
    put(&mut node, 4, 600_000);
    assert!(pacer.is_due(MAX_COMMIT_DELAY + TICK, &member));
}
