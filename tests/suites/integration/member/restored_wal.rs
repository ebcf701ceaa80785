//! The WAL of a restored member lacks the restored keys, although it begins at index 1.

use api::MemberId;
use lifecycle::{Config, RestoredCluster};
use member::{WalRead, WalReader};
use world::sim::SimDisk;

use super::node::Node;

#[test]
fn an_empty_member_is_not_served_from_a_restored_wal() {
    let config = Config::single("m0", "/data".into(), "http://127.0.0.1:14002", "http://127.0.0.1:14001");
    let (restored, ordinary) = (SimDisk::new().dyn_disk(), SimDisk::new().dyn_disk());
    RestoredCluster::of(&config).unwrap().write(&restored, &config).unwrap();
    let _node = Node::start(&ordinary, &config, 1).expect("starts");
    let request = WalRead {
        peer: MemberId(2),
        from: 0,
        applied: (1, 1),
    };
    let read = |disk| WalReader::new(disk, &config.wal_dir()).read(request).unwrap();
    assert!(read(&restored).is_empty());
    assert!(!read(&ordinary).is_empty());
}
