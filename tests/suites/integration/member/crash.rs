//! Power losses at random disk calls during random requests. Every acknowledged write survives the restart, and nothing
//! else appears.
//!
//! A twin member, whose disk never fails, gets the same requests. After a restart, the first member must equal the
//! twin, with or without the one request that was in flight. A failing run prints its seed.

use std::path::PathBuf;

use api::LeaseId;
use api::pb::authpb::Permission;
use api::pb::etcdserverpb as pb;
use backend::schema::StoredAuth;
use bytes::Bytes;
use lifecycle::Config;
use member::Body;
use prost::Message;
use world::sim::{Fault, SimDisk};
use world::{Rng, SplitMix};

use super::node::{Node, Stopped};

fn config() -> Config {
    let mut config = Config::single("m0", PathBuf::from("/data"), "http://127.0.0.1:2380", "http://127.0.0.1:2379");
    config.snapshot_count = 15;
    config.max_snapshots = 2;
    config.max_wals = 2;
    config.wal_options.segment_bytes = 16 << 10;
    config.compaction_batch_limit = 7;
    config
}

/// A random request, which has the same result on both members.
pub(crate) fn random_request(rng: &mut SplitMix, revision: i64) -> (Body, Vec<u8>) {
    let mut below = |n: u64| rng.next_u64() % n;
    let key = Bytes::from(format!("key{:02}", below(30)));
    let lease = [0, 0, 1, 2, 3][below(5) as usize];
    let value = Bytes::from(vec![b'v'; below(300) as usize]);
    let put = pb::PutRequest {
        key: key.clone(),
        value,
        lease,
        ..Default::default()
    };
    match below(22) {
        0..10 => (Body::Put, put.encode_to_vec()),
        10..13 => {
            let delete = pb::DeleteRangeRequest {
                key,
                range_end: if below(3) == 0 {
                    Bytes::from_static(b"key99")
                } else {
                    Bytes::new()
                },
                ..Default::default()
            };
            (Body::DeleteRange, delete.encode_to_vec())
        }
        13..15 => {
            let op = |request| pb::RequestOp { request: Some(request) };
            let delete = pb::DeleteRangeRequest {
                key: Bytes::from(format!("key{:02}", below(30))),
                ..Default::default()
            };
            let other = pb::PutRequest {
                key: Bytes::from(format!("other{}", below(5))),
                ..put.clone()
            };
            let txn = pb::TxnRequest {
                success: vec![
                    op(pb::request_op::Request::RequestPut(put)),
                    op(pb::request_op::Request::RequestDeleteRange(delete)),
                ],
                failure: vec![op(pb::request_op::Request::RequestPut(other))],
                ..Default::default()
            };
            (Body::Txn, txn.encode_to_vec())
        }
        15..17 => {
            let grant = pb::LeaseGrantRequest {
                id: 1 + below(3) as i64,
                ttl: 1_000_000,
            };
            (Body::LeaseGrant, grant.encode_to_vec())
        }
        17 => (
            Body::LeaseRevoke,
            pb::LeaseRevokeRequest { id: 1 + below(3) as i64 }.encode_to_vec(),
        ),
        18 => {
            let compaction = pb::CompactionRequest {
                revision: (revision - below(5) as i64).max(1),
                physical: false,
            };
            (Body::Compaction, compaction.encode_to_vec())
        }
        19..21 => random_auth_request(&mut below),
        _ => {
            let alarm = pb::AlarmRequest {
                action: 1 + below(2) as i32,
                member_id: 5,
                alarm: pb::AlarmType::Nospace as i32,
            };
            (Body::Alarm, alarm.encode_to_vec())
        }
    }
}

/// A random change to one of three users or three roles. Many are invalid by design.
fn random_auth_request(below: &mut impl FnMut(u64) -> u64) -> (Body, Vec<u8>) {
    let (user, role) = (format!("user{}", below(3)), format!("role{}", below(3)));
    match below(6) {
        0 => {
            let add = pb::AuthUserAddRequest {
                name: user,
                hashed_password: "eA==".into(),
                ..Default::default()
            };
            (Body::AuthUserAdd, add.encode_to_vec())
        }
        1 => (Body::AuthRoleAdd, pb::AuthRoleAddRequest { name: role }.encode_to_vec()),
        2 => (Body::AuthUserGrantRole, pb::AuthUserGrantRoleRequest { user, role }.encode_to_vec()),
        3 => (Body::AuthRoleDelete, pb::AuthRoleDeleteRequest { role }.encode_to_vec()),
        4 => (Body::AuthUserDelete, pb::AuthUserDeleteRequest { name: user }.encode_to_vec()),
        _ => {
            let permission = Permission {
                perm_type: below(3) as i32,
                key: Bytes::from(format!("key{:02}", below(30))),
                range_end: Bytes::from_static(b"key99"),
            };
            let grant = pb::AuthRoleGrantPermissionRequest {
                name: role,
                perm: Some(permission),
            };
            (Body::AuthRoleGrantPermission, grant.encode_to_vec())
        }
    }
}

/// All the state that requests can change.
#[derive(Debug, PartialEq)]
pub(crate) struct MemberState {
    revision: i64,
    hash: u32,
    compact_revision: i64,
    leases: Vec<(i64, Vec<Bytes>)>,
    alarms: Vec<pb::AlarmMember>,
    /// The auth store in the database, and the auth revision in memory.
    auth: (StoredAuth, u64),
}

pub(crate) fn member_state(node: &mut Node) -> MemberState {
    node.finish_compactions();
    let mut leases: Vec<LeaseId> = node.parts.lessor.leases();
    leases.sort_unstable();
    let keys = |id: LeaseId| node.parts.lessor.lookup(id, node.now, true).expect("listed").keys;
    let hash = node.parts.store.hash_kv(0).expect("a hash");
    MemberState {
        revision: hash.revision,
        hash: hash.hash,
        compact_revision: hash.compact_revision,
        leases: leases.into_iter().map(|id| (id.0, keys(id))).collect(),
        alarms: node.parts.alarms.list(pb::AlarmType::None),
        auth: (
            backend::schema::read_auth(&node.parts.backend.view()).expect("users and roles"),
            node.parts.auth.revision(),
        ),
    }
}

struct Run {
    seed: u64,
    rng: SplitMix,
    disk: SimDisk,
    twin: Node,
    incarnations: u64,
}

impl Run {
    fn new(seed: u64) -> Run {
        let twin = Node::start(&SimDisk::new().dyn_disk(), &config(), 1_000_000).expect("the twin starts");
        Run {
            seed,
            rng: SplitMix(seed),
            disk: SimDisk::new(),
            twin,
            incarnations: 0,
        }
    }

    /// Restarts until the member is up. The power may fail during startup too.
    fn restart(&mut self) -> Node {
        for attempt in 0..40 {
            self.disk = self.disk.crash(self.rng.next_u64());
            self.incarnations += 1;
            if attempt < 3 && self.rng.next_u64().is_multiple_of(3) {
                self.power_off_within(60);
            }
            match Node::start(&self.disk.dyn_disk(), &config(), self.incarnations << 20) {
                Ok(node) => {
                    self.disk.clear_faults();
                    return node;
                }
                Err(error) => assert!(
                    self.disk.is_off(),
                    "seed {}: incarnation {} does not start: {error}",
                    self.seed,
                    self.incarnations
                ),
            }
        }
        panic!("seed {}: never came up", self.seed);
    }

    fn power_off_within(&mut self, calls: u64) {
        let at = self.disk.calls() + 1 + self.rng.next_u64() % calls;
        self.disk.fault_at(at, Fault::PowerCut);
    }

    /// Sends requests until the power fails. Returns the request that was in flight.
    fn run_until_power_loss(&mut self, node: &mut Node) -> Option<(Body, Vec<u8>)> {
        self.power_off_within(400);
        loop {
            let (body, raw) = random_request(&mut self.rng, self.twin.parts.store.revision());
            match node.try_request(body, &raw) {
                Ok(response) => {
                    let twin = self.twin.try_request(body, &raw).expect("the twin keeps running");
                    assert_eq!(response, twin, "seed {}: {body:?} has a different result", self.seed);
                }
                Err(Stopped(_)) => return Some((body, raw)),
            }
            let result = match self.rng.next_u64() % 10 {
                0..2 => node.commit(),
                2..5 => node.tick(),
                _ => Ok(()),
            };
            if result.is_err() {
                return None;
            }
        }
    }

    fn run(mut self, incarnations: usize) {
        let mut node = self.restart();
        for _ in 0..incarnations {
            let in_flight = self.run_until_power_loss(&mut node);
            assert!(self.disk.is_off(), "seed {}: stopped without a power loss", self.seed);
            drop(node);
            node = self.restart();
            let found = member_state(&mut node);
            let expected = member_state(&mut self.twin);
            if found == expected {
                continue;
            }
            let Some((body, raw)) = in_flight else {
                panic!("seed {}: found {found:?}, expected {expected:?}", self.seed)
            };
            // Written but not acknowledged: it may have been applied, and must then persist.
            let _ = self.twin.try_request(body, &raw).expect("the twin keeps running");
            assert_eq!(
                found,
                member_state(&mut self.twin),
                "seed {}: after {body:?}; before it {expected:?}",
                self.seed
            );
        }
    }
}

#[test]
fn acknowledged_writes_survive_power_loss() {
    let seeds: Vec<u64> = match std::env::var("MEMBER_CRASH_SEED").ok().and_then(|text| text.parse().ok()) {
        Some(seed) => vec![seed],
        None => (1..=12).collect(),
    };
    for seed in seeds {
        Run::new(seed).run(12);
    }
}
