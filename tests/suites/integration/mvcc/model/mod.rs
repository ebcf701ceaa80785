//! Tests the store against a reference that keeps a full map per revision. Two members run each case. One of them
//! commits, restarts and compacts at other times, which must not affect any response or hash.

use crate::mvcc::common;
mod generate;
mod reference;

use api::pb::etcdserverpb as pb;
use api::pb::etcdserverpb::request_op::Request;
use bytes::Bytes;
use common::Member;
use generate::{LEASES, Op, make_txn, op};
use mvcc::{CompactJob, Step, Store, StoreOptions, check};
use proptest::prelude::*;
use reference::{ApiError, Reference, ReferenceTxn};

/// A member with the compactions that it has not run yet.
struct TestMember {
    member: Member,
    jobs: Vec<CompactJob>,
    /// The entries since the last commit, which are replayed after a crash.
    since_commit: Vec<Op>,
    leases: Vec<i64>,
}

type ApiResult<T> = Result<T, ApiError>;

fn api_result<T>(result: Result<T, mvcc::MvccError>) -> ApiResult<T> {
    result.map_err(|error| error.api().unwrap_or_else(|| panic!("{error}")))
}

impl TestMember {
    fn new() -> TestMember {
        let mut lagging = TestMember {
            member: Member::new(),
            jobs: Vec::new(),
            since_commit: Vec::new(),
            leases: LEASES.to_vec(),
        };
        lagging.grant();
        lagging
    }

    fn grant(&mut self) {
        for lease in LEASES {
            self.member.lessor.leases.entry(lease).or_default();
        }
    }

    fn step(&mut self) -> bool {
        let Some(job) = self.jobs.first_mut() else { return false };
        if matches!(job.step().unwrap(), Step::Done(_)) {
            self.jobs.remove(0);
        }
        true
    }

    fn commit(&mut self) {
        self.member.committer.commit().unwrap();
        self.since_commit.clear();
    }

    fn reopen(&mut self, crash: bool) {
        let old = std::mem::replace(&mut self.member, Member::new());
        self.jobs.clear();
        let disk = if crash { old.disk.kill() } else { old.disk.clone() };
        let index = old.index;
        drop(old);
        self.member = Member::open(disk, small_slices());
        self.grant();
        self.jobs.extend(self.member.writer.resume_compaction());
        // Replay the uncommitted entries, as the WAL would.
        for op in std::mem::take(&mut self.since_commit) {
            self.apply(&op);
        }
        assert_eq!(self.member.index, index);
    }

    /// Applies an operation that goes through the Raft log, and returns its result as text.
    fn apply(&mut self, op: &Op) -> String {
        self.since_commit.push(op.clone());
        let member = &mut self.member;
        let result = match op {
            Op::Put(r) => format!("{:?}", api_result(member.writer.put(r, &mut member.lessor))),
            Op::Delete(r) => format!("{:?}", api_result(member.writer.delete_range(r, &mut member.lessor))),
            Op::Txn(r) => format!("{:?}", api_result(member.writer.txn(r, &mut member.lessor))),
            Op::Revoke(lease) => {
                let keys = std::mem::take(member.lessor.leases.get_mut(lease).unwrap());
                let keys: Vec<Bytes> = keys.into_iter().collect();
                member.writer.delete_keys(&keys).unwrap();
                member.lessor.keys.retain(|_, l| l != lease);
                String::new()
            }
            Op::Compact(revision) => match api_result(member.writer.compact(*revision)) {
                Ok(job) => {
                    self.jobs.push(job);
                    "Ok".into()
                }
                Err(error) => format!("{error:?}"),
            },
            _ => unreachable!("not a Raft log operation"),
        };
        self.member.finish();
        result
    }
}

fn small_slices() -> StoreOptions {
    StoreOptions {
        compaction_batch: 3,
        ..StoreOptions::default()
    }
}

/// The two members and their reference.
struct Harness {
    reference: Reference,
    /// Commits and compacts immediately.
    eager: TestMember,
    /// Commits and compacts only when the test case says so.
    lagging: TestMember,
}

impl Harness {
    /// Applies an operation on both members, and checks the results.
    fn apply(&mut self, op: &Op, want: &str) {
        assert_eq!(self.eager.apply(op), want, "{op:?}");
        assert_eq!(self.lagging.apply(op), want, "{op:?}");
        while self.eager.step() {}
        self.eager.commit();
    }

    /// Applies a write to the reference, and then to both members.
    fn write(&mut self, op: Op, reference: impl FnOnce(&mut ReferenceTxn, &[i64]) -> String) {
        let mut txn_state = self.reference.begin();
        let want = reference(&mut txn_state, &self.lagging.leases);
        let (now, changed) = (txn_state.now, txn_state.changed);
        self.reference.commit(now, changed);
        self.apply(&op, &want);
    }

    fn stores(&self) -> [&Store; 2] {
        [&self.eager.member.store, &self.lagging.member.store]
    }

    fn step(&mut self, op: Op) {
        match op {
            Op::Put(ref r) => {
                let r = r.clone();
                self.write(op, |txn_state, leases| {
                    let want = match txn_state.check_put(&r, false, leases) {
                        Some(error) => Err(error),
                        None => Ok(txn_state.put(&r)),
                    };
                    format!("{want:?}")
                });
            }
            Op::Delete(ref r) => {
                let r = r.clone();
                self.write(op, |txn_state, _| format!("{:?}", ApiResult::Ok(txn_state.delete(&r))));
            }
            Op::Txn(r) => self.txn(r),
            Op::Revoke(lease) => self.write(op, |txn_state, _| {
                let before = txn_state.now.len();
                txn_state.now.retain(|_, kv| kv.lease != lease);
                txn_state.changed = txn_state.now.len() != before;
                String::new()
            }),
            Op::Compact(below) => {
                let to = self.reference.revision() - below;
                let want = if to <= self.reference.compacted { "Compacted" } else { "Ok" };
                self.reference.compacted = self.reference.compacted.max(to);
                self.apply(&Op::Compact(to), want);
            }
            Op::Range(r) => {
                let want = self.reference.begin().range(&r);
                for store in self.stores() {
                    let got = api_result(store.range(&r)).map(|result| result.into_message().unwrap());
                    assert_eq!(got, want, "{r:?}");
                }
            }
            Op::Hash(below) => self.hash(if below < 0 { 0 } else { self.reference.revision() - below }),
            Op::Commit => self.lagging.commit(),
            Op::Step => {
                self.lagging.step();
            }
            Op::Restart => {
                self.lagging.commit();
                self.lagging.reopen(false);
            }
            Op::PowerCut => self.lagging.reopen(true),
        }
    }

    fn txn(&mut self, r: pb::TxnRequest) {
        if check::txn(&r, 128).is_err() {
            return;
        }
        if Store::is_read_only(&r) {
            let want = self.reference.begin().txn(&r, &self.lagging.leases);
            for store in self.stores() {
                assert_eq!(api_result(store.txn(&r)), want, "{r:?}");
            }
            return;
        }
        self.write(Op::Txn(r.clone()), |txn_state, leases| {
            let want = txn_state.txn(&r, leases);
            txn_state.changed &= want.is_ok();
            format!("{want:?}")
        });
    }

    fn hash(&self, at: i64) {
        let [eager, lagging] = self.stores();
        // A stored compaction hash has another compact revision, and the lagging member may not have computed it yet.
        if eager.compaction_hashes().iter().any(|h| h.revision == at) {
            return;
        }
        let (a, b) = (api_result(eager.hash_kv(at)), api_result(lagging.hash_kv(at)));
        assert_eq!(a, b, "hash at {at}");
        assert_eq!(a.is_err(), at > 0 && at < self.reference.compacted);
    }
}

fn run(ops: Vec<Op>) {
    let mut harness = Harness {
        reference: Reference::new(),
        eager: TestMember::new(),
        lagging: TestMember::new(),
    };
    for op in ops {
        harness.step(op);
        assert_eq!(harness.lagging.member.store.revision(), harness.reference.revision());
    }
    while harness.lagging.step() {}
    let (a, b) = (&harness.eager.member, &harness.lagging.member);
    assert_eq!(a.store.hash_kv(0).unwrap(), b.store.hash_kv(0).unwrap());
    // Both members have finished all compactions, so their databases are equal too.
    assert_eq!(a.backend.view().hash().unwrap(), b.backend.view().hash().unwrap());
    assert_eq!(a.lessor.keys, b.lessor.keys);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn store_matches_the_reference(ops in prop::collection::vec(op(), 1..60)) {
        run(ops);
    }
}

/// Request validation allows an unbounded delete followed by a put of the same key in one transaction. A compaction at
/// exactly that revision must keep the put, not the tombstone before it.
#[test]
fn compaction_keeps_a_put_after_a_delete_in_one_txn() {
    let put = |key: &'static str| pb::PutRequest {
        key: key.into(),
        value: "v".into(),
        ..Default::default()
    };
    let delete = pb::DeleteRangeRequest {
        key: "a".into(),
        range_end: vec![0].into(),
        ..Default::default()
    };
    let all = pb::RangeRequest {
        key: "a".into(),
        range_end: vec![0].into(),
        ..Default::default()
    };
    let both = vec![Request::RequestDeleteRange(delete.clone()), Request::RequestPut(put("f"))];
    let thrice = vec![
        Request::RequestDeleteRange(delete.clone()),
        Request::RequestPut(put("f")),
        Request::RequestDeleteRange(delete),
    ];
    run(vec![
        Op::Put(put("f")),
        Op::Txn(make_txn(Vec::new(), both, Vec::new())),
        Op::Compact(0),
        Op::Range(all.clone()),
        Op::Hash(-1),
        Op::Step,
        Op::Step,
        Op::Range(all.clone()),
        Op::Restart,
        Op::Range(all.clone()),
        Op::Txn(make_txn(Vec::new(), thrice, Vec::new())),
        Op::Compact(0),
        Op::Put(put("g")),
        Op::Restart,
        Op::Range(all),
    ]);
}
