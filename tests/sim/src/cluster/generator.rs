//! Generates KV requests of all kinds: puts, deletes, paged and historical reads, and nested transactions.
//!
//! Each value is sent only once, so a write that takes effect twice can be detected.

use api::pb::etcdserverpb as pb;
use api::pb::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use api::pb::etcdserverpb::request_op::Request as Op;
use api::pb::etcdserverpb::response_op::Response;
use bytes::Bytes;

use super::requests::request_op;
use super::rng::SimRng;
use crate::checkers::Revision;
use crate::checkers::responses;

const KEYS: u64 = 7;
/// The key and range end that cover all generated keys.
pub(crate) const RANGE: (&[u8], &[u8]) = (b"u/", b"u0");

fn key(number: u64) -> Bytes {
    Bytes::from(format!("u/{number}"))
}

/// One client's request generator. Its requests depend on earlier responses.
#[derive(Debug, Default)]
pub struct RequestGenerator {
    /// The highest revision that the client has seen.
    pub newest: Revision,
    /// A key and the mod revision that was read for it, for the next guarded update.
    seen: Option<(Bytes, Revision)>,
    /// A paged list in progress: the next key, and the revision of all its pages.
    page: Option<(Bytes, Revision)>,
    values: u64,
    /// The number of padding bytes in each value.
    value_bytes: usize,
}

impl RequestGenerator {
    pub fn new(value_bytes: usize) -> RequestGenerator {
        RequestGenerator {
            value_bytes,
            ..RequestGenerator::default()
        }
    }

    pub fn next(&mut self, client: usize, leases: i64, rng: &mut SimRng) -> Op {
        if let Some((from, revision)) = self.page.take() {
            return Op::RequestRange(page(from, revision));
        }
        match rng.below(14) {
            0..3 => Op::RequestPut(self.put(client, rng.below(KEYS), leases, rng)),
            3..5 => self.guarded_update(client, rng),
            5 => Op::RequestDeleteRange(self.delete(rng.below(KEYS), rng)),
            6 | 7 => Op::RequestRange(page(Bytes::from_static(RANGE.0), 0)),
            8 | 9 => Op::RequestRange(self.range(rng)),
            _ => Op::RequestTxn(self.txn(client, 0, 0..KEYS, rng).into()),
        }
    }

    fn value(&mut self, client: usize) -> Bytes {
        self.values += 1;
        Bytes::from("0".repeat(self.value_bytes) + &format!("{client}.{}", self.values))
    }

    fn put(&mut self, client: usize, number: u64, leases: i64, rng: &mut SimRng) -> pb::PutRequest {
        let lease = if leases > 0 && rng.one_in(5) {
            1 + rng.below(leases as u64) as i64
        } else {
            0
        };
        pb::PutRequest {
            key: key(number),
            value: self.value(client),
            lease,
            prev_kv: rng.one_in(2),
            ..Default::default()
        }
    }

    /// An update as Kubernetes makes it: puts the key if its mod revision is unchanged, and otherwise reads it.
    fn guarded_update(&mut self, client: usize, rng: &mut SimRng) -> Op {
        let (key, revision) = self.seen.take().unwrap_or_else(|| (key(rng.below(KEYS)), 0));
        let put = pb::PutRequest {
            key: key.clone(),
            value: self.value(client),
            ..Default::default()
        };
        let read = pb::RangeRequest {
            key: key.clone(),
            ..Default::default()
        };
        let guard = pb::Compare {
            result: CompareResult::Equal as i32,
            target: CompareTarget::Mod as i32,
            key,
            target_union: Some(TargetUnion::ModRevision(revision)),
            ..Default::default()
        };
        let txn = pb::TxnRequest {
            compare: vec![guard],
            success: vec![request_op(Op::RequestPut(put))],
            failure: vec![request_op(Op::RequestRange(read))],
        };
        Op::RequestTxn(txn.into())
    }

    fn delete(&mut self, number: u64, rng: &mut SimRng) -> pb::DeleteRangeRequest {
        let range_end = if rng.one_in(3) {
            key(number + 1 + rng.below(3))
        } else {
            Bytes::new()
        };
        pb::DeleteRangeRequest {
            key: key(number),
            range_end,
            prev_kv: rng.one_in(2),
        }
    }

    /// A read of the current revision, or of a recent one.
    fn range(&mut self, rng: &mut SimRng) -> pb::RangeRequest {
        let old = rng.one_in(2) && self.newest > 1;
        let number = rng.below(KEYS);
        pb::RangeRequest {
            key: key(number),
            range_end: if rng.one_in(2) { Bytes::from_static(RANGE.1) } else { Bytes::new() },
            revision: if old {
                self.newest - rng.below(self.newest.min(40) as u64) as i64
            } else {
                0
            },
            limit: rng.pick(&[0, 0, 2]),
            keys_only: rng.one_in(6),
            count_only: rng.one_in(6),
            ..Default::default()
        }
    }

    /// A transaction with comparisons of any kind. It writes each of `keys` at most once, including its nested
    /// transactions.
    fn txn(&mut self, client: usize, depth: u32, keys: std::ops::Range<u64>, rng: &mut SimRng) -> pb::TxnRequest {
        let compare = (0..1 + rng.below(2)).map(|_| self.compare(rng)).collect();
        let middle = keys.start + (keys.end - keys.start) / 2;
        let mut branch = || {
            let mut ops = Vec::new();
            if rng.one_in(2) {
                ops.push(request_op(Op::RequestRange(self.range(rng))));
            }
            if keys.start < middle && rng.one_in(2) {
                let number = keys.start + rng.below(middle - keys.start);
                ops.push(match rng.below(3) {
                    0 => request_op(Op::RequestDeleteRange(pb::DeleteRangeRequest {
                        key: key(number),
                        prev_kv: true,
                        ..Default::default()
                    })),
                    _ => request_op(Op::RequestPut(self.put(client, number, 0, rng))),
                });
            }
            if depth < 2 && middle < keys.end && rng.one_in(3) {
                let nested = self.txn(client, depth + 1, middle..keys.end, rng);
                ops.push(request_op(Op::RequestTxn(nested.into())));
            }
            ops
        };
        let (success, failure) = (branch(), branch());
        pb::TxnRequest { compare, success, failure }
    }

    fn compare(&mut self, rng: &mut SimRng) -> pb::Compare {
        let near = |rng: &mut SimRng| self.newest - rng.below(12) as i64;
        let (target, union) = match rng.below(5) {
            0 => (CompareTarget::Version, TargetUnion::Version(rng.below(4) as i64)),
            1 => (CompareTarget::Create, TargetUnion::CreateRevision(near(rng))),
            2 => (CompareTarget::Mod, TargetUnion::ModRevision(near(rng))),
            3 => (CompareTarget::Lease, TargetUnion::Lease(rng.below(3) as i64)),
            _ => (CompareTarget::Value, TargetUnion::Value(Bytes::from(format!("{}", rng.below(5))))),
        };
        let result = rng.pick(&[
            CompareResult::Equal,
            CompareResult::Greater,
            CompareResult::Less,
            CompareResult::NotEqual,
        ]);
        pb::Compare {
            result: result as i32,
            target: target as i32,
            key: key(rng.below(KEYS)),
            range_end: if rng.one_in(4) { Bytes::from_static(RANGE.1) } else { Bytes::new() },
            target_union: Some(union),
        }
    }

    /// Records a response, for later requests to build on.
    pub fn observe(&mut self, request: &Op, response: &Response) {
        let revision = responses::revision(response);
        self.newest = self.newest.max(revision);
        if let (Op::RequestRange(sent), Response::ResponseRange(range)) = (request, response)
            && let Some(last) = range.kvs.last().filter(|kv| kv.key.starts_with(RANGE.0))
        {
            self.seen = Some((last.key.clone(), last.mod_revision));
            if range.more && !sent.keys_only {
                let next = [&last.key[..], &[0]].concat();
                let list_revision = if sent.revision > 0 { sent.revision } else { revision };
                self.page = Some((next.into(), list_revision));
            }
        }
    }
}

/// One page of a list of all generated keys.
fn page(from: Bytes, revision: Revision) -> pb::RangeRequest {
    pb::RangeRequest {
        key: from,
        range_end: Bytes::from_static(RANGE.1),
        limit: 3,
        revision,
        ..Default::default()
    }
}
