//! Queues of keys below a name, as etcd's client library builds them: each session puts one key there, and whose key is
//! the oldest has its turn. Locks and elections are such queues, and who queues up here meets those who do it with a
//! client library.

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

/// Seconds that the lease of a client lives that brought none. Nobody renews it: the client does not ask for it by
/// name.
const TTL: i64 = 60;

/// A lease, and who uses it.
#[derive(Clone)]
pub(super) struct Session {
    pub inner: Inner,
    pub lease: i64,
}

/// A session's key in a queue.
#[derive(Clone, Debug)]
pub(super) struct Place {
    pub key: Bytes,
    /// The revision that made it: its place in the queue.
    pub created: i64,
    /// As of when it was looked for.
    pub header: Option<pb::ResponseHeader>,
    /// Nobody older was there then.
    pub first: bool,
    /// What stood there already.
    before: Option<KeyValue>,
}

/// The keys below a name: `NAME/` and everything that begins with it.
pub(super) fn below(name: &[u8]) -> (Bytes, Bytes) {
    // The byte behind the slash ends the range.
    ([name, b"/"].concat().into(), [name, b"0"].concat().into())
}

/// Asks for the oldest key below a name.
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

/// A transaction for a key that was made by this revision; 0 for one that is not there.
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
    /// A session on this lease, or on a new one for 0.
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

    /// Writes to a key that was made by this revision.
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

    /// Takes a key out of its queue, if it is still the one that was made by this revision.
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

    /// Puts the session's key below a name; one that is there gets this value.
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

    /// Queues up below a name and waits until nobody older is there. The key does not stay when the client goes before
    /// it has its turn, or has it and never hears of it: it would stand in everybody's way until its lease ends.
    pub async fn take_turn(self, name: Bytes, value: Bytes) -> Result<Place, Status> {
        let (mut client, answer) = oneshot::channel();
        tokio::spawn(async move {
            let place = match self.queue_up(&name, value).await {
                Ok(place) => place,
                Err(status) => return drop(client.send(Err(status))),
            };
            // Whoever had the turn already keeps it, whatever becomes of this call.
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
            // The next older one only: if all watched the same key, all would wake for each turn.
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
    /// Waits until a key is deleted, at this revision or later; or until that can't be told any more.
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
