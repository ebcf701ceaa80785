//! `--wal-dir`: it may be an existing directory with unrelated files, but never one that holds a member's data.

use std::path::{Path, PathBuf};

use api::pb::{etcdserverpb as pb, raftpb};
use bytes::Bytes;
use lifecycle::Config;
use member::{Body, Incoming, Outgoing};
use world::sim::SimDisk;
use world::{Disk, DynDisk};

use super::node::Node;

/// A member on a host that other members may share.
fn member(name: &str, wal_dir: Option<&str>) -> Config {
    let url = format!("http://{name}:2380");
    let mut config = Config::single(name, PathBuf::from("/").join(name), &url, "http://127.0.0.1:2379");
    config.wal_dir = wal_dir.map(PathBuf::from);
    config.wal_options.segment_bytes = 1 << 20;
    config
}

fn put(node: &mut Node, key: &'static str) {
    let put = pb::PutRequest {
        key: Bytes::from_static(key.as_bytes()),
        ..Default::default()
    };
    node.request(Body::Put, &put).expect("a put");
}

fn holds(node: &Node, key: &'static str) -> bool {
    let get = pb::RangeRequest {
        key: Bytes::from_static(key.as_bytes()),
        ..Default::default()
    };
    node.parts.store.range(&get).expect("a range").count == 1
}

fn refusal(disk: &DynDisk, config: &Config) -> String {
    Node::start(disk, config, 2).err().expect("is refused")
}

#[test]
fn a_new_wal_preserves_unrelated_files() {
    let disk = SimDisk::new();
    let config = member("m1", Some("/mount"));
    let theirs = [
        "/mount/notes",
        "/mount/lost+found/f",
        "/mount/db",
        "/mount.tmp/notes",
        "/m1/lost+found/f",
    ]
    .map(Path::new);
    for path in theirs {
        disk.install_file(path, b"theirs").expect("a file");
    }
    let mut node = Node::start(&disk.dyn_disk(), &config, 1).expect("starts");
    put(&mut node, "k");
    node.stop().expect("stops");
    // Also after a power loss that discards all unsynced changes.
    for disk in [disk.clone(), disk.crash_losing_all()] {
        for path in theirs {
            assert_eq!(disk.read_file(path).expect("still there"), b"theirs", "{}", path.display());
        }
        assert!(holds(&Node::start(&disk.dyn_disk(), &config, 2).expect("starts again"), "k"));
    }
}

/// The WAL uses such names for its next segments.
#[test]
fn a_file_named_like_a_temporary_segment_is_not_overwritten() {
    let disk = SimDisk::new();
    disk.install_file(Path::new("/mount/1.tmp"), b"theirs").expect("a file");
    let config = member("m1", Some("/mount"));
    let text = refusal(&disk.dyn_disk(), &config);
    assert!(text.contains("/mount/1.tmp") && text.contains("move it"), "{text}");
    assert_eq!(disk.read_file(Path::new("/mount/1.tmp")).expect("still there"), b"theirs");
    // A zero-filled file is a leftover of an earlier WAL, and is accepted.
    disk.install_file(Path::new("/other/1.tmp"), &[0; 5000]).expect("a file");
    Node::start(&disk.dyn_disk(), &member("m1", Some("/other")), 1).expect("starts");
}

#[test]
fn a_directory_with_a_members_data_is_refused() {
    for dir in ["/m1", "/m1/", "/m1/member", "/m1/member/snap", "/m2", "/m2/member"] {
        let disk = SimDisk::new();
        Node::start(&disk.dyn_disk(), &member("m2", None), 1)
            .and_then(|node| node.stop().map_err(|stopped| stopped.0))
            .expect("a neighbour");
        let text = refusal(&disk.dyn_disk(), &member("m1", Some(dir)));
        assert!(text.contains(dir) && text.contains("a dedicated directory"), "{text}");
        assert!(disk.exists(Path::new("/m2/member/snap/db")).expect("checks"));
        Node::start(&disk.dyn_disk(), &member("m1", None), 1).expect("starts without the flag");
        Node::start(&disk.dyn_disk(), &member("m2", None), 1).expect("the neighbour, too");
    }
}

#[test]
fn two_members_never_share_a_wal() {
    let disk = SimDisk::new().dyn_disk();
    let (first, second) = (member("m1", Some("/log")), member("m2", Some("/log")));
    let mut node = Node::start(&disk, &first, 1).expect("starts");
    put(&mut node, "k");
    let text = refusal(&disk, &second);
    assert!(text.contains("already locked"), "{text}");
    node.stop().expect("stops");
    for _ in 0..2 {
        let text = refusal(&disk, &second);
        assert!(text.contains("the WAL of member") && text.contains("\"m1\""), "{text}");
    }
    assert!(holds(&Node::start(&disk, &first, 2).expect("starts again"), "k"));
}

/// A member that has lost its database recovers from the WAL alone, even outside the data directory.
#[test]
fn a_member_recovers_from_its_wal_alone() {
    let disk = SimDisk::new().dyn_disk();
    let config = member("m1", Some("/log"));
    let mut node = Node::start(&disk, &config, 1).expect("starts");
    put(&mut node, "k");
    node.stop().expect("stops");
    disk.remove_dir_all(&config.data_dir).expect("the data disk is lost");
    assert!(holds(&Node::start(&disk, &config, 2).expect("starts again"), "k"));
}

#[test]
fn startup_fails_if_the_wal_is_in_another_directory() {
    let disk = SimDisk::new().dyn_disk();
    let (inside, outside) = (member("m1", None), member("m1", Some("/log")));
    let mut node = Node::start(&disk, &inside, 1).expect("starts");
    put(&mut node, "k");
    node.stop().expect("stops");
    let text = refusal(&disk, &outside);
    assert!(text.contains("has one in /m1/member/wal"), "{text}");
    assert!(!disk.exists(Path::new("/log")).expect("checks"), "no WAL is created there");
    disk.rename(Path::new("/m1/member/wal"), Path::new("/log")).expect("moves");
    assert!(holds(&Node::start(&disk, &outside, 2).expect("starts there"), "k"));
    let text = refusal(&disk, &inside);
    assert!(
        text.contains("there is no WAL in /m1/member/wal") && text.contains("--wal-dir"),
        "{text}"
    );
}

/// Runs a member for one write, and returns a disk snapshot of the state in which it has stopped.
fn run(disk: &SimDisk, config: &Config, key: &'static str) -> raftpb::Snapshot {
    let mut node = Node::start(&disk.dyn_disk(), config, 1).expect("starts");
    put(&mut node, key);
    node.commit().expect("commits");
    let snapshot = Outgoing::take(&node.parts.backend).expect("a snapshot").snapshot().clone();
    node.stop().expect("stops");
    snapshot
}

fn copy_wal(disk: &SimDisk, from: &Config, to: &Config) {
    for name in wal::segments(&disk.dyn_disk(), &from.wal_dir()).expect("a WAL") {
        let content = disk.read_file(&from.wal_dir().join(name.to_string())).expect("a segment");
        disk.install_file(&to.wal_dir().join(name.to_string()), &content).expect("a copy");
    }
}

#[test]
fn an_outdated_wal_is_refused_also_after_an_unfinished_disk_snapshot() {
    let disk = SimDisk::new();
    let (inside, outside) = (member("m1", None), member("m1", Some("/log")));
    run(&disk, &inside, "old");
    copy_wal(&disk, &inside, &outside);
    let snapshot = run(&disk, &inside, "new");
    let text = refusal(&disk.dyn_disk(), &outside);
    assert!(text.contains("undo a restore"), "{text}");

    wal::snap::save(&disk.dyn_disk(), &inside.snap_dir(), &snapshot, &mut |_| {})
        .expect("a file without its WAL record");
    let text = refusal(&disk.dyn_disk(), &outside);
    assert!(text.contains("undo a restore"), "{text}");
    assert!(holds(
        &Node::start(&disk.dyn_disk(), &inside, 2).expect("starts without the flag"),
        "new"
    ));
}

#[test]
fn an_outdated_wal_is_refused_also_if_an_obsolete_segment_is_corrupt() {
    let disk = SimDisk::new();
    let (inside, outside) = (member("m1", None), member("m1", Some("/log")));
    run(&disk, &inside, "old");
    copy_wal(&disk, &inside, &outside);
    let mut node = Node::start(&disk.dyn_disk(), &inside, 1).expect("starts");
    node.parts.wal.start_segment().expect("a second segment");
    put(&mut node, "new");
    node.commit().expect("commits");
    let snapshot = Outgoing::take(&node.parts.backend).expect("a snapshot").snapshot().clone();
    wal::snap::save(&disk.dyn_disk(), &inside.snap_dir(), &snapshot, &mut |_| {}).expect("its file");
    node.parts.wal.save_snapshot(&Incoming::new(snapshot).record()).expect("its record");
    node.stop().expect("stops");

    let obsolete = wal::segments(&disk.dyn_disk(), &inside.wal_dir()).expect("a WAL")[0];
    disk.install_file(&inside.wal_dir().join(obsolete.to_string()), &[0xff; 100])
        .expect("corrupts");
    let text = refusal(&disk.dyn_disk(), &outside);
    assert!(text.contains("undo a restore"), "{text}");
}

#[test]
fn a_wal_that_differs_only_in_an_entry_is_refused() {
    let disk = SimDisk::new();
    let (inside, outside) = (member("m1", None), member("m1", Some("/log")));
    run(&disk, &outside, "old");
    disk.remove_dir_all(&inside.data_dir).expect("removes");
    run(&disk, &inside, "new");
    let text = refusal(&disk.dyn_disk(), &outside);
    assert!(text.contains("undo a restore"), "{text}");
}

#[test]
fn the_original_of_a_copied_wal_does_not_prevent_a_start() {
    let disk = SimDisk::new();
    let (inside, outside) = (member("m1", None), member("m1", Some("/log")));
    let mut snapshot = run(&disk, &inside, "first");
    copy_wal(&disk, &inside, &outside);
    for key in ["second", "third"] {
        wal::snap::save(&disk.dyn_disk(), &inside.snap_dir(), &snapshot, &mut |_| {})
            .expect("a file without its WAL record");
        snapshot = run(&disk, &outside, key);
    }
    let original = wal::segments(&disk.dyn_disk(), &inside.wal_dir()).expect("a WAL")[0];
    disk.install_file(&inside.wal_dir().join(original.to_string()), &[0xff; 100])
        .expect("corrupts");
    assert!(holds(&Node::start(&disk.dyn_disk(), &outside, 2).expect("starts"), "third"));
}
