//! A reference model of etcd's KV API: computes the response to a request from the keys before it. It favors clarity
//! over speed.

use std::collections::BTreeMap;

use api::pb::etcdserverpb as pb;
use api::pb::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use api::pb::etcdserverpb::request_op::Request;
use api::pb::etcdserverpb::response_op::Response;
use api::pb::mvccpb::KeyValue;
use bytes::Bytes;

use super::Revision;
use super::timeline::{Keys, Timeline, is_in_range};

/// The execution of one request on a copy of the keys.
pub(crate) struct Execution<'t> {
    timeline: &'t Timeline,
    before: Revision,
    keys: Keys,
    /// The keys that the request changed. `None` is a deletion.
    pub changed: BTreeMap<Bytes, Option<KeyValue>>,
}

impl<'t> Execution<'t> {
    /// Starts from the state at revision `before`.
    pub(crate) fn new(timeline: &'t Timeline, before: Revision) -> Execution<'t> {
        Execution {
            timeline,
            before,
            keys: timeline.state(before),
            changed: BTreeMap::new(),
        }
    }

    /// Executes the request and returns its response, without headers.
    pub(crate) fn run(&mut self, request: &Request) -> Response {
        match request {
            Request::RequestRange(range) => Response::ResponseRange(self.range(range)),
            Request::RequestPut(put) => Response::ResponsePut(self.put(put)),
            Request::RequestDeleteRange(delete) => Response::ResponseDeleteRange(self.delete(delete)),
            Request::RequestTxn(txn) => Response::ResponseTxn(txn.enter(|txn| self.txn(txn)).into()),
        }
    }

    fn range(&self, request: &pb::RangeRequest) -> pb::RangeResponse {
        let old;
        let keys = if request.revision > 0 && request.revision <= self.before {
            old = self.timeline.state(request.revision);
            &old
        } else {
            &self.keys
        };
        let found = keys.values().filter(|kv| is_in_range(&kv.key, &request.key, &request.range_end));
        let mut kvs: Vec<KeyValue> = found.cloned().collect();
        let count = kvs.len() as i64;
        if request.count_only {
            kvs.clear();
        }
        let more = request.limit > 0 && kvs.len() as i64 > request.limit;
        if more {
            kvs.truncate(request.limit as usize);
        }
        if request.keys_only {
            kvs.iter_mut().for_each(|kv| kv.value = Bytes::new());
        }
        pb::RangeResponse {
            header: None,
            kvs,
            more,
            count,
        }
    }

    fn put(&mut self, request: &pb::PutRequest) -> pb::PutResponse {
        let revision = self.before + 1;
        let before = self.keys.get(&request.key).cloned();
        let kv = KeyValue {
            key: request.key.clone(),
            create_revision: before.as_ref().map_or(revision, |before| before.create_revision),
            mod_revision: revision,
            version: before.as_ref().map_or(0, |before| before.version) + 1,
            value: request.value.clone(),
            lease: request.lease,
        };
        self.keys.insert(request.key.clone(), kv.clone());
        self.changed.insert(request.key.clone(), Some(kv));
        pb::PutResponse {
            header: None,
            prev_kv: before.filter(|_| request.prev_kv),
        }
    }

    fn delete(&mut self, request: &pb::DeleteRangeRequest) -> pb::DeleteRangeResponse {
        let found = self.keys.keys().filter(|key| is_in_range(key, &request.key, &request.range_end));
        let found: Vec<Bytes> = found.cloned().collect();
        let deleted: Vec<KeyValue> = found.iter().filter_map(|key| self.keys.remove(key)).collect();
        self.changed.extend(found.into_iter().map(|key| (key, None)));
        pb::DeleteRangeResponse {
            header: None,
            deleted: deleted.len() as i64,
            prev_kvs: if request.prev_kv { deleted } else { Vec::new() },
        }
    }

    fn txn(&mut self, request: &pb::TxnRequest) -> pb::TxnResponse {
        // All comparisons, including those of nested transactions, see the state before the first change.
        let before = self.keys.clone();
        self.branch(request, &before)
    }

    fn branch(&mut self, request: &pb::TxnRequest, before: &Keys) -> pb::TxnResponse {
        let succeeded = request.compare.iter().all(|compare| holds(before, compare));
        let ops = if succeeded { &request.success } else { &request.failure };
        let responses = ops.iter().filter_map(|op| op.request.as_ref()).map(|request| {
            let response = match request {
                Request::RequestTxn(txn) => Response::ResponseTxn(txn.enter(|txn| self.branch(txn, before)).into()),
                other => self.run(other),
            };
            pb::ResponseOp { response: Some(response) }
        });
        let responses = responses.collect();
        pb::TxnResponse {
            header: None,
            succeeded,
            responses,
        }
    }
}

fn holds(keys: &Keys, compare: &pb::Compare) -> bool {
    let holds = |kv: &KeyValue| {
        let order = match &compare.target_union {
            Some(TargetUnion::Version(number)) => kv.version.cmp(number),
            Some(TargetUnion::CreateRevision(number)) => kv.create_revision.cmp(number),
            Some(TargetUnion::ModRevision(number)) => kv.mod_revision.cmp(number),
            Some(TargetUnion::Lease(number)) => kv.lease.cmp(number),
            Some(TargetUnion::Value(value)) => kv.value.cmp(value),
            None => return false,
        };
        match CompareResult::try_from(compare.result) {
            Ok(CompareResult::Equal) => order.is_eq(),
            Ok(CompareResult::Greater) => order.is_gt(),
            Ok(CompareResult::Less) => order.is_lt(),
            _ => order.is_ne(),
        }
    };
    let mut found = keys
        .values()
        .filter(|kv| is_in_range(&kv.key, &compare.key, &compare.range_end))
        .peekable();
    if found.peek().is_none() {
        // For a missing key, the numeric fields compare as 0 and every value comparison fails.
        return compare.target != CompareTarget::Value as i32 && holds(&KeyValue::default());
    }
    found.all(holds)
}
