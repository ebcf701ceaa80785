//! The requests and replies between simulated clients and members, and their conversion to the checkers' types.

use api::Status;
use api::pb::etcdserverpb as pb;
use api::pb::etcdserverpb::request_op::Request as Op;
use api::pb::etcdserverpb::response_op::Response as OpResponse;
use api::pb::mvccpb;
use bytes::Bytes;
use member::{Body, LeaseQuery, Response};
use mvcc::{MvccError, Store};
use prost::Message;

use crate::checkers::watches::Event;
use crate::checkers::{Action, Expect, Key, KeyResponse, Revision, Seen, Value};

/// A request as it arrives at a member.
#[derive(Clone, Debug)]
pub(crate) enum Request {
    Propose { body: Body, raw: Vec<u8> },
    Read { op: Op, linearizable: bool },
    Lease(i64, LeaseQuery),
}

impl Request {
    /// The trace line for sending this request.
    pub(crate) fn trace_template(&self) -> &'static str {
        match self {
            Request::Propose { body: Body::Put, .. } => "is sent a Put: call {} of client {}",
            Request::Propose {
                body: Body::DeleteRange, ..
            } => "is sent a DeleteRange: call {} of client {}",
            Request::Propose { body: Body::Txn, .. } => "is sent a Txn: call {} of client {}",
            Request::Propose {
                body: Body::Compaction, ..
            } => "is sent a Compact: call {} of client {}",
            Request::Propose { .. } => "is sent a lease grant or revocation: call {} of client {}",
            Request::Read { linearizable: true, .. } => "is sent a linearizable read: call {} of client {}",
            Request::Read { .. } => "is sent a serializable read: call {} of client {}",
            Request::Lease(..) => "is sent a lease renewal or TTL request: call {} of client {}",
        }
    }
}

/// A member's reply to a [`Request`].
#[derive(Clone, Debug)]
pub(crate) enum Reply {
    Applied(Result<Response, Status>),
    /// A read's response, and the number of the incarnation that served it.
    Read(OpResponse, u64),
    /// The lease's remaining TTL in seconds.
    Renewed(i64),
    /// The lease does not exist.
    NoLease,
    /// The write timed out, and may still be applied.
    Unknown,
    /// The request was rejected: it had no effect, and never will.
    NotDone,
}

pub(crate) fn key_bytes(key: Key) -> Bytes {
    Bytes::from(format!("k{}", key.0))
}

fn value_bytes(value: Value) -> Bytes {
    Bytes::from(value.0.to_string())
}

fn key_of(bytes: &[u8]) -> Option<Key> {
    let text = std::str::from_utf8(bytes.strip_prefix(b"k")?).ok()?;
    text.parse().ok().map(Key)
}

pub(crate) fn seen(pair: &mvccpb::KeyValue) -> Option<Seen> {
    let value = std::str::from_utf8(&pair.value).ok()?.parse().ok()?;
    Some(Seen {
        value: Value(value),
        mod_revision: pair.mod_revision,
    })
}

fn seen_in(pairs: &[mvccpb::KeyValue]) -> Option<Seen> {
    pairs.first().and_then(seen)
}

fn put(key: Key, value: Value) -> pb::PutRequest {
    pb::PutRequest {
        key: key_bytes(key),
        value: value_bytes(value),
        ..Default::default()
    }
}

fn range(key: Key) -> pb::RangeRequest {
    pb::RangeRequest {
        key: key_bytes(key),
        ..Default::default()
    }
}

/// The KV request for an action.
pub(crate) fn action_op(key: Key, action: Action) -> Op {
    match action {
        Action::Get => Op::RequestRange(range(key)),
        Action::Put(value) => Op::RequestPut(put(key, value)),
        Action::Delete => Op::RequestDeleteRange(pb::DeleteRangeRequest {
            key: key_bytes(key),
            prev_kv: true,
            ..Default::default()
        }),
        Action::Swap { expect, value } => Op::RequestTxn(swap(key, expect, value).into()),
    }
}

/// Routes an operation as the server does: writes are proposed, and read-only operations bypass the Raft log.
pub(crate) fn from_op(op: &Op, linearizable: bool) -> Request {
    let propose = |body, raw| Request::Propose { body, raw };
    match op {
        Op::RequestPut(put) => propose(Body::Put, put.encode_to_vec()),
        Op::RequestDeleteRange(delete) => propose(Body::DeleteRange, delete.encode_to_vec()),
        Op::RequestTxn(txn) if !txn.enter(Store::is_read_only) => {
            propose(Body::Txn, txn.enter(|txn| txn.encode_to_vec()))
        }
        Op::RequestTxn(_) | Op::RequestRange(_) => Request::Read {
            op: op.clone(),
            linearizable,
        },
    }
}

pub(crate) fn request_op(request: Op) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

fn swap(key: Key, expect: Expect, value: Value) -> pb::TxnRequest {
    use pb::compare::{CompareResult, CompareTarget, TargetUnion};
    let (target, union) = match expect {
        Expect::Value(value) => (CompareTarget::Value, TargetUnion::Value(value_bytes(value))),
        Expect::ModRevision(revision) => (CompareTarget::Mod, TargetUnion::ModRevision(revision)),
    };
    pb::TxnRequest {
        compare: vec![pb::Compare {
            result: CompareResult::Equal as i32,
            target: target as i32,
            key: key_bytes(key),
            target_union: Some(union),
            ..Default::default()
        }],
        success: vec![request_op(Op::RequestPut(put(key, value)))],
        failure: vec![request_op(Op::RequestRange(range(key)))],
    }
}

pub(crate) fn grant(id: i64, ttl: i64) -> Request {
    Request::Propose {
        body: Body::LeaseGrant,
        raw: pb::LeaseGrantRequest { id, ttl }.encode_to_vec(),
    }
}

pub(crate) fn revoke(id: i64) -> Request {
    Request::Propose {
        body: Body::LeaseRevoke,
        raw: pb::LeaseRevokeRequest { id }.encode_to_vec(),
    }
}

/// A compaction to `revision`. With `physical`, the client asks to wait until the old revisions are deleted.
pub(crate) fn compact(revision: Revision, physical: bool) -> Request {
    Request::Propose {
        body: Body::Compaction,
        raw: pb::CompactionRequest { revision, physical }.encode_to_vec(),
    }
}

/// Serves a read from the store. The reply is tagged with `incarnation`.
pub(crate) fn read(store: &Store, request: &Request, incarnation: u64) -> Result<Reply, MvccError> {
    let Request::Read { op, .. } = request else {
        return Ok(Reply::NotDone);
    };
    let response = match op {
        Op::RequestRange(range) => store
            .range(range)
            .and_then(|response| response.into_message())
            .map(OpResponse::ResponseRange),
        Op::RequestTxn(txn) => txn
            .enter(|txn| store.txn(txn))
            .map(|response| OpResponse::ResponseTxn(response.into())),
        _ => return Ok(Reply::NotDone),
    };
    match response {
        Ok(response) => Ok(Reply::Read(response, incarnation)),
        Err(error) if error.api().is_some() => Ok(Reply::NotDone),
        Err(error) => Err(error),
    }
}

/// Whether a failed write may have taken effect. A write that exceeds the database quota is applied, yet returns an
/// error.
pub(crate) fn may_have_applied(reply: &Reply) -> bool {
    matches!(reply, Reply::Unknown)
        || matches!(reply, Reply::Applied(Err(status)) if *status == Status::from(api::Error::NoSpace))
}

/// The lease's TTL in seconds, if the reply has one.
pub(crate) fn ttl_of(reply: &Reply) -> Option<i64> {
    match reply {
        Reply::Renewed(seconds) => Some(*seconds),
        Reply::Applied(Ok(Response::LeaseGrant(grant))) => Some(grant.ttl),
        _ => None,
    }
}

/// The KV response in a reply, or `None` for an error or another kind of reply.
pub(crate) fn response(reply: &Reply) -> Option<OpResponse> {
    Some(match reply {
        Reply::Read(response, _) => response.clone(),
        Reply::Applied(Ok(Response::Put(put))) => OpResponse::ResponsePut(put.clone()),
        Reply::Applied(Ok(Response::DeleteRange(delete))) => OpResponse::ResponseDeleteRange(delete.clone()),
        Reply::Applied(Ok(Response::Txn(txn))) => OpResponse::ResponseTxn(txn.clone().into()),
        _ => return None,
    })
}

/// Converts a response for the register checkers. Returns `None` for a failed transaction without a range response.
pub(crate) fn key_response(response: &OpResponse) -> Option<KeyResponse> {
    let revision = crate::checkers::responses::revision(response);
    Some(match response {
        OpResponse::ResponseRange(range) => KeyResponse::Got {
            seen: seen_in(&range.kvs),
            revision,
        },
        OpResponse::ResponsePut(_) => KeyResponse::Put { revision },
        OpResponse::ResponseDeleteRange(deleted) => KeyResponse::Deleted {
            seen: seen_in(&deleted.prev_kvs),
            revision,
        },
        OpResponse::ResponseTxn(txn) => txn.enter(|txn| {
            if txn.succeeded {
                return Some(KeyResponse::Swapped { revision });
            }
            match txn.responses.first().and_then(|op| op.response.as_ref()) {
                Some(OpResponse::ResponseRange(range)) => Some(KeyResponse::NotSwapped {
                    seen: seen_in(&range.kvs),
                    revision,
                }),
                _ => None,
            }
        })?,
    })
}

/// Converts an event for the register checkers. Returns `None` unless it is for a register key.
pub(crate) fn event(event: &mvccpb::Event) -> Option<Event> {
    let pair = event.kv.as_ref()?;
    let is_put = event.r#type == mvccpb::event::EventType::Put as i32;
    Some(Event {
        key: key_of(&pair.key)?,
        revision: pair.mod_revision,
        value: if is_put { Some(seen(pair)?.value) } else { None },
        version: pair.version,
        create_revision: pair.create_revision,
    })
}
