//! A member that has done some work. The targets take their seeds from what it has written.

use api::pb::etcdserverpb::{CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, PutRequest};
use lifecycle::Config;
use member::Body;
use world::sim::SimDisk;

use super::node::Node;

pub(crate) const START_MS: u64 = 1_800_000_000_000;

pub(crate) fn url(name: &str) -> String {
    format!("http://{name}.invalid:2380")
}

/// The settings of one member of a new cluster.
pub(crate) fn config(name: &str, members: &[&str]) -> Config {
    let mut config = Config::single(name, "/data".into(), &url(name), "http://client.invalid:2379");
    config.initial_cluster = members.iter().map(|name| ((*name).to_owned(), url(name))).collect();
    config.wal_options.segment_bytes = 1 << 20;
    config
}

pub(crate) fn put(number: usize) -> PutRequest {
    PutRequest {
        key: format!("/pods/{}", number % 13).into(),
        value: format!("value {number} ").repeat(number * 7 % 90).into(),
        ..PutRequest::default()
    }
}

/// The only member of a cluster, after several commits with puts, deletions, a lease and a compaction.
pub(crate) fn member(disk: &SimDisk) -> Node {
    let mut node = Node::start(&disk.dyn_disk(), &config("a", &["a"]), START_MS).expect("a new member");
    let lease = LeaseGrantRequest { id: 7, ttl: 3600 };
    node.request(Body::LeaseGrant, &lease).expect("a lease");
    for number in 1..=40 {
        let mut put = put(number);
        if number % 5 == 0 {
            put.lease = lease.id;
        }
        node.request(Body::Put, &put).expect("a put");
        if number % 9 == 0 {
            let delete = DeleteRangeRequest {
                key: put.key,
                ..DeleteRangeRequest::default()
            };
            node.request(Body::DeleteRange, &delete).expect("a deletion");
        }
        if number == 30 {
            compact(&mut node, 25);
        }
        if number % 8 == 0 {
            node.commit().expect("a healthy disk");
        }
    }
    node
}

fn compact(node: &mut Node, revision: i64) {
    let request = CompactionRequest { revision, physical: false };
    node.request(Body::Compaction, &request).expect("a compaction");
    node.finish_compactions();
}
