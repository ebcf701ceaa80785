//! A quarantine does not end while the member writes to a file that a restart would not open.

use std::path::PathBuf;
use std::time::Duration;

use api::pb::etcdserverpb as pb;
use backend::DiskCheck;
use lifecycle::{Config, Recheck, RecheckStep};
use member::Body;
use world::Disk;
use world::sim::SimDisk;

use super::node::Node;

fn config() -> Config {
    let mut config = Config::single("m0", PathBuf::from("/data"), "http://127.0.0.1:14002", "http://127.0.0.1:14001");
    config.wal_options.segment_bytes = 24 << 10;
    // The file grows to the size of its map, which follows the quota.
    config.quota_backend_bytes = 256 << 10;
    config
}

fn put_and_commit(node: &mut Node) {
    let put = pb::PutRequest {
        key: "key".into(),
        ..Default::default()
    };
    node.request(Body::Put, &put).unwrap();
    node.commit().unwrap();
}

fn attempt(disk: &SimDisk, node: &Node) -> RecheckStep {
    let (mut recheck, handles) = (Recheck::new(&config().repair_files(&disk.dyn_disk())), node.parts.handles());
    std::iter::repeat_with(|| recheck.step(Duration::ZERO, &handles))
        .find(|step| *step != RecheckStep::More)
        .unwrap()
}

/// Starts a member that passes a recheck, and then deletes its database file. Also returns that file's content.
fn with_deleted_database(disk: &SimDisk) -> (Node, Vec<u8>) {
    let mut node = Node::start(&disk.dyn_disk(), &config(), 1).unwrap();
    put_and_commit(&mut node);
    assert_eq!(attempt(disk, &node), RecheckStep::Idle);
    assert!(node.parts.backend.dismiss_damage());
    let copy = disk.read_file(&config().db_path()).unwrap();
    disk.remove_file(&config().db_path()).unwrap();
    (node, copy)
}

#[test]
fn an_exact_copy_of_a_missing_database_ends_no_quarantine() {
    let disk = SimDisk::new();
    let (node, copy) = with_deleted_database(&disk);
    let end = attempt(&disk, &node);
    assert!(
        matches!(&end, RecheckStep::Damaged(found) if found.detail.contains("is missing")),
        "{end:?}"
    );
    disk.install_file(&config().db_path(), &copy).unwrap();
    assert_ne!(attempt(&disk, &node), RecheckStep::Idle);
    assert!(!node.parts.backend.dismiss_damage());
}

#[test]
fn a_database_that_an_older_copy_has_replaced_ends_no_quarantine() {
    let disk = SimDisk::new();
    let (mut node, copy) = with_deleted_database(&disk);
    disk.install_file(&config().db_path(), &copy).unwrap();
    put_and_commit(&mut node);
    assert_ne!(attempt(&disk, &node), RecheckStep::Idle);
    assert!(!node.parts.backend.dismiss_damage());
}

#[test]
fn a_database_that_is_deleted_after_the_scrub_ends_no_quarantine() {
    let disk = SimDisk::new();
    let (node, _) = with_deleted_database(&disk);
    let checked = DiskCheck::begin(&node.parts.backend, &disk.dyn_disk(), &config().db_path()).and_then(|mut check| {
        while !check.step()? {}
        Ok(())
    });
    assert_eq!(checked.unwrap_err().kind(), std::io::ErrorKind::NotFound);
    assert!(!node.parts.backend.dismiss_damage());
}
