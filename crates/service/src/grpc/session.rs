//! The queue behind locks and elections, in the key layout of clientv3's `concurrency` package.
//!
//! Each session puts one key under `NAME/`, and the key with the lowest create revision is the holder. Clients of these
//! services and of that package therefore wait in the same queue.

use api::pb::etcdserverpb as pb;
use api::pb::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use api::pb::etcdserverpb::range_request::{SortOrder, SortTarget};
use api::pb::etcdserverpb::request_op::Request as Op;
use api::pb::etcdserverpb::response_op::Response as Done;
use api::pb::mvccpb::{KeyValue, event::EventType};
use api::{Code, Status};
use bytes::Bytes;
use tokio::sync::oneshot;

use super::Method;
use super::inner::{Inner, Seen};

/// The TTL in seconds of the lease for a request that has none. Nothing renews that lease, because the client did not
/// choose it.
const TTL: i64 = 60;

/// A lease, and the client that uses it.
#[derive(Clone)]
pub(super) struct Session {
    pub inner: Inner,
    pub lease: i64,
}

/// A session's key in a queue.
#[derive(Clone, Debug)]
pub(super) struct Place {
    pub key: Bytes,
    /// Determines the key's position in the queue.
    pub created: i64,
    /// The header of the transaction that created or found the key.
    pub header: Option<pb::ResponseHeader>,
    /// No older key existed in that transaction.
    pub first: bool,
    /// The key as it was, if the session was already queued.
    before: Option<KeyValue>,
}

/// The range of all keys with the prefix `NAME/`.
pub(super) fn below(name: &[u8]) -> (Bytes, Bytes) {
    // `0` is the byte after `/`.
    ([name, b"/"].concat().into(), [name, b"0"].concat().into())
}

/// A request for the key under `name` with the lowest create revision.
pub(super) fn oldest_below(name: &[u8]) -> pb::RangeRequest {
    let (key, range_end) = below(name);
    pb::RangeRequest {
        key,
        range_end,
        limit: 1,
        sort_order: SortOrder::Ascend as i32,
        sort_target: SortTarget::Create as i32,
        ..Default::default()
    }
}

fn op(request: Op) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

/// A transaction that compares the key's create revision with `revision`. 0 matches a key that does not exist.
fn if_created(key: &Bytes, revision: i64, success: Vec<Op>, failure: Vec<Op>) -> pb::TxnRequest {
    let compare = pb::Compare {
        result: CompareResult::Equal as i32,
        target: CompareTarget::Create as i32,
        key: key.clone(),
        range_end: Bytes::new(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
    };
    pb::TxnRequest {
        compare: vec![compare],
        success: success.into_iter().map(op).collect(),
        failure: failure.into_iter().map(op).collect(),
    }
}

fn ranged(answer: &pb::TxnResponse, number: usize) -> Option<&KeyValue> {
    match answer.responses.get(number)?.response.as_ref()? {
        Done::ResponseRange(range) => range.kvs.first(),
        _ => None,
    }
}

impl Session {
    /// Opens a session on `lease`, or on a new lease if that is 0.
    pub async fn open(mut inner: Inner, lease: i64) -> Result<Session, Status> {
        // A session removes its key after the call's deadline, when admission would drop the write.
        if let crate::auth::Caller::Grpc(context) = &mut inner.caller {
            context.deadline = None;
        }
        if lease != 0 {
            return Ok(Session { inner, lease });
        }
        let request = pb::LeaseGrantRequest { ttl: TTL, id: 0 };
        let granted: pb::LeaseGrantResponse = inner.call(Method::LeaseGrant, &request).await?;
        Ok(Session { inner, lease: granted.id })
    }

    /// Updates the key's value, if the key still has this create revision.
    pub async fn proclaim(
        &self,
        key: &Bytes,
        created: i64,
        value: Bytes,
    ) -> Result<Option<pb::ResponseHeader>, Status> {
        let request = if_created(key, created, vec![self.put(key, value)], Vec::new());
        let answer: pb::TxnResponse = self.inner.call(Method::Txn, &request).await?;
        if answer.succeeded {
            Ok(answer.header)
        } else {
            Err(Status::new(Code::Unknown, "election: not leader"))
        }
    }

    /// Deletes the key, if it still has this create revision.
    pub async fn leave(&self, key: &Bytes, created: i64) -> Result<pb::TxnResponse, Status> {
        let delete = pb::DeleteRangeRequest {
            key: key.clone(),
            ..Default::default()
        };
        let request = if_created(key, created, vec![Op::RequestDeleteRange(delete)], Vec::new());
        self.inner.call(Method::Txn, &request).await
    }

    fn put(&self, key: &Bytes, value: Bytes) -> Op {
        Op::RequestPut(pb::PutRequest {
            key: key.clone(),
            value,
            lease: self.lease,
            ..Default::default()
        })
    }

    /// Creates the session's key under `name`. An existing key keeps its position, and gets the new value.
    async fn queue_up(&self, name: &[u8], value: Bytes) -> Result<Place, Status> {
        let key: Bytes = [name, format!("/{:x}", self.lease).as_bytes()].concat().into();
        let get = pb::RangeRequest {
            key: key.clone(),
            ..Default::default()
        };
        let oldest = || Op::RequestRange(oldest_below(name));
        let request = if_created(
            &key,
            0,
            vec![self.put(&key, value.clone()), oldest()],
            vec![Op::RequestRange(get), oldest()],
        );
        let answer: pb::TxnResponse = self.inner.call(Method::Txn, &request).await?;
        let before = ranged(&answer, 0).cloned();
        if let Some(before) = before.as_ref().filter(|before| before.value != value) {
            self.proclaim(&key, before.create_revision, value).await?;
        }
        let revision = answer.header.as_ref().map_or(0, |header| header.revision);
        let created = before.as_ref().map_or(revision, |kv| kv.create_revision);
        Ok(Place {
            key,
            created,
            before,
            first: ranged(&answer, 1).is_none_or(|oldest| oldest.create_revision == created),
            header: answer.header,
        })
    }

    /// Joins the queue and waits until no older key remains.
    ///
    /// A separate task deletes the key if the client cancels while waiting, or before it gets the result. Otherwise the
    /// key would block the queue until its lease expires.
    pub async fn take_turn(self, name: Bytes, value: Bytes) -> Result<Place, Status> {
        let (mut client, answer) = oneshot::channel();
        tokio::spawn(async move {
            let place = match self.queue_up(&name, value).await {
                Ok(place) => place,
                Err(status) => return drop(client.send(Err(status))),
            };
            // A session that was already the holder stays so, even if this result is not delivered.
            let had_it = place.first && place.before.is_some();
            let (key, created) = (place.key.clone(), place.created);
            let waited = tokio::select! {
                waited = self.wait_for_older(&name, &place) => waited,
                () = client.closed() => Err(Status::new(Code::Canceled, "context canceled")),
            };
            let heard = match waited {
                Ok(()) => client.send(Ok(place)).is_ok(),
                Err(status) => {
                    let _ = self.leave(&key, created).await;
                    return drop(client.send(Err(status)));
                }
            };
            if !heard && !had_it {
                let _ = self.leave(&key, created).await;
            }
        });
        answer.await.map_err(|_| Status::from(api::Error::Stopped))?
    }

    async fn wait_for_older(&self, name: &[u8], place: &Place) -> Result<(), Status> {
        if place.first {
            return Ok(());
        }
        let older = pb::RangeRequest {
            sort_order: SortOrder::Descend as i32,
            max_create_revision: place.created - 1,
            ..oldest_below(name)
        };
        loop {
            // Watches only the predecessor. If all waiters watched the holder, each release would wake them all.
            let found: pb::RangeResponse = self.inner.call(Method::Range, &older).await?;
            let Some(next) = found.kvs.first() else {
                return Ok(());
            };
            let revision = found.header.as_ref().map_or(0, |header| header.revision);
            self.inner.until_deleted(&next.key, revision + 1).await?;
        }
    }
}

impl Inner {
    /// Waits until the key is deleted at `revision` or later. It also returns if that revision is compacted.
    async fn until_deleted(&self, key: &Bytes, revision: i64) -> Result<(), Status> {
        let mut watching = self.watch(pb::WatchCreateRequest {
            key: key.clone(),
            start_revision: revision,
            ..Default::default()
        });
        while let Seen::Events(answer) = watching.next().await? {
            if answer.events.iter().any(|event| event.r#type == EventType::Delete as i32) {
                break;
            }
        }
        Ok(())
    }
}
