//! The member's own proposals still apply when authentication is enabled.

use std::path::PathBuf;
use std::time::Duration;

use api::Error;
use api::pb::etcdserverpb as pb;
use bytes::Bytes;
use lifecycle::Config;
use member::Body;
use world::sim::SimDisk;

use super::node::Node;

fn put(lease: i64) -> pb::PutRequest {
    pb::PutRequest {
        key: Bytes::from_static(b"k"),
        lease,
        ..Default::default()
    }
}

#[test]
fn leases_expire_with_authentication_enabled() {
    let config = Config::single("m0", PathBuf::from("/data"), "http://127.0.0.1:2380", "http://127.0.0.1:2379");
    let mut node = Node::start(&SimDisk::new().dyn_disk(), &config, 1_000_000).expect("starts");
    let root = pb::AuthUserAddRequest {
        name: "root".into(),
        ..Default::default()
    };
    node.request(Body::AuthUserAdd, &root).expect("is added");
    let role = pb::AuthUserGrantRoleRequest {
        user: "root".into(),
        role: "root".into(),
    };
    node.request(Body::AuthUserGrantRole, &role).expect("is granted");
    node.request(Body::LeaseGrant, &pb::LeaseGrantRequest { id: 7, ttl: 5 })
        .expect("is granted");
    node.request(Body::AuthEnable, &pb::AuthEnableRequest {}).expect("is enabled");
    assert_eq!(node.request(Body::Put, &put(7)), Err(Error::UserEmpty.into()));
    node.request_as_root(Body::Put, &put(7)).expect("root may");
    let started = node.now;
    while !node.parts.lessor.is_empty() {
        assert!(node.now < started + Duration::from_secs(20), "the lease was never revoked");
        node.tick().expect("keeps running");
    }
    let range = pb::RangeRequest {
        key: Bytes::from_static(b"k"),
        ..Default::default()
    };
    let found = node
        .parts
        .store
        .range(&range)
        .and_then(|found| found.into_message())
        .expect("a range");
    assert_eq!(found.count, 0, "the lease's key was deleted");
}
