//! The queue behind locks and elections, in the key layout of clientv3's `concurrency` package.
//!
//! Each session puts one key under `NAME/`, and the key with the lowest create revision is the holder. Clients of these
//! services and of that package therefore wait in the same queue.

use std::time::Duration;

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
use super::internal_client::{InternalClient, WatchUpdate};

/// A stopping member drains its calls for 5 s. A waiter may still get its turn in this part, and needs the rest to
/// delete its key.
const WAIT_WHILE_STOPPING: Duration = Duration::from_millis(2500);

/// The TTL in seconds of the lease for a request that has none. Nothing renews that lease, because the client did not
/// choose it.
const DEFAULT_TTL: i64 = 60;

/// A lease, and the client that uses it.
#[derive(Clone)]
pub(super) struct Session {
    pub client: InternalClient,
    pub lease: i64,
    /// The client named the lease, so its other calls can share the session's key.
    is_shared: bool,
}

/// A session's key in a queue.
#[derive(Clone, Debug)]
pub(super) struct QueueEntry {
    pub key: Bytes,
    /// Determines the key's position in the queue.
    pub create_revision: i64,
    /// The header of the transaction that created or found the key.
    pub header: Option<pb::ResponseHeader>,
    /// No older key existed in that transaction.
    pub is_first: bool,
}

/// The range of all keys with the prefix `NAME/`.
pub(super) fn prefix_range(name: &[u8]) -> (Bytes, Bytes) {
    // `0` is the byte after `/`.
    ([name, b"/"].concat().into(), [name, b"0"].concat().into())
}

/// A request for the key under `name` with the lowest create revision.
pub(super) fn oldest_key_request(name: &[u8]) -> pb::RangeRequest {
    let (key, range_end) = prefix_range(name);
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

fn first_kv_of_op(response: &pb::TxnResponse, index: usize) -> Option<&KeyValue> {
    match response.responses.get(index)?.response.as_ref()? {
        Done::ResponseRange(range) => range.kvs.first(),
        _ => None,
    }
}

impl Session {
    /// Opens a session on `lease`, or on a new lease if that is 0.
    pub(crate) async fn open(mut client: InternalClient, lease: i64) -> Result<Session, Status> {
        // A session removes its key after the call's deadline, when admission would drop the write.
        if let crate::auth::Caller::Grpc(context) = &mut client.caller {
            context.deadline = None;
        }
        if lease != 0 {
            return Ok(Session {
                client,
                lease,
                is_shared: true,
            });
        }
        let request = pb::LeaseGrantRequest { ttl: DEFAULT_TTL, id: 0 };
        let granted: pb::LeaseGrantResponse = client.call(Method::LeaseGrant, &request).await?;
        Ok(Session {
            client,
            lease: granted.id,
            is_shared: false,
        })
    }

    /// Updates the key's value, if the key still has this create revision.
    pub(crate) async fn proclaim(
        &self,
        key: &Bytes,
        create_revision: i64,
        value: Bytes,
    ) -> Result<Option<pb::ResponseHeader>, Status> {
        let request = if_created(key, create_revision, vec![self.put(key, value)], Vec::new());
        let response: pb::TxnResponse = self.client.call(Method::Txn, &request).await?;
        if response.succeeded {
            Ok(response.header)
        } else {
            Err(Status::new(Code::Unknown, "election: not leader"))
        }
    }

    /// Deletes the key, if it still has this create revision.
    pub(crate) async fn release(&self, key: &Bytes, create_revision: i64) -> Result<pb::TxnResponse, Status> {
        let delete = pb::DeleteRangeRequest {
            key: key.clone(),
            ..Default::default()
        };
        let request = if_created(key, create_revision, vec![Op::RequestDeleteRange(delete)], Vec::new());
        self.client.call(Method::Txn, &request).await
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
    async fn enqueue(&self, name: &[u8], value: Bytes) -> Result<QueueEntry, Status> {
        let sign = if self.lease < 0 { "-" } else { "" };
        let key: Bytes = [name, format!("/{sign}{:x}", self.lease.unsigned_abs()).as_bytes()].concat().into();
        let get = pb::RangeRequest {
            key: key.clone(),
            ..Default::default()
        };
        let oldest = || Op::RequestRange(oldest_key_request(name));
        let request = if_created(
            &key,
            0,
            vec![self.put(&key, value.clone()), oldest()],
            vec![Op::RequestRange(get), oldest()],
        );
        let response: pb::TxnResponse = self.client.call(Method::Txn, &request).await?;
        let existing = first_kv_of_op(&response, 0);
        if let Some(existing) = existing.filter(|existing| existing.value != value) {
            self.proclaim(&key, existing.create_revision, value).await?;
        }
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        let create_revision = existing.map_or(revision, |kv| kv.create_revision);
        Ok(QueueEntry {
            key,
            create_revision,
            is_first: first_kv_of_op(&response, 1).is_none_or(|oldest| oldest.create_revision == create_revision),
            header: response.header,
        })
    }

    /// Joins the queue and waits until no older key remains. Also returns the result of [`Session::confirm`].
    ///
    /// A separate task deletes the key if the client cancels while waiting, or the member stops. Otherwise the key
    /// would block the queue until its lease expires.
    pub(crate) async fn acquire(
        self,
        name: Bytes,
        value: Bytes,
        expired: &'static str,
    ) -> Result<(QueueEntry, Option<pb::ResponseHeader>), Status> {
        let (mut sender, receiver) = oneshot::channel();
        tokio::spawn(async move {
            let entry = match self.enqueue(&name, value).await {
                Ok(entry) => entry,
                Err(status) => return drop(sender.send(Err(status))),
            };
            // As in etcd, a lock that needed no wait is kept even if this result is not delivered. An earlier call or a
            // retry with the same lease may have told the client that it holds the lock.
            let keeps_lock = entry.is_first && self.is_shared;
            let (key, create_revision) = (entry.key.clone(), entry.create_revision);
            let turn = async {
                self.wait_for_older(&name, &entry).await?;
                self.confirm(&entry, expired).await
            };
            let stopping = async {
                self.client.node.departure.wait_leaving().await;
                tokio::time::sleep(WAIT_WHILE_STOPPING).await;
            };
            let waited = tokio::select! {
                // A holder's wait is already over, and must not count as cancelled.
                biased;
                waited = turn => waited,
                () = stopping => Err(api::Error::Stopped.into()),
                () = sender.closed() => Err(Status::new(Code::Canceled, "context canceled")),
            };
            let delivered = match waited {
                Ok(header) => sender.send(Ok((entry, header))).is_ok(),
                Err(status) => {
                    let _ = self.release(&key, create_revision).await;
                    return drop(sender.send(Err(status)));
                }
            };
            if !delivered && !keeps_lock {
                let _ = self.release(&key, create_revision).await;
            }
        });
        receiver.await.map_err(|_| Status::from(api::Error::Stopped))?
    }

    /// Fails with the text `expired` if the key was deleted during its wait. A key that was created again does not
    /// count, because it is at the end of the queue. Returns a header as of which the session is first.
    async fn confirm(&self, entry: &QueueEntry, expired: &'static str) -> Result<Option<pb::ResponseHeader>, Status> {
        if entry.is_first {
            return Ok(entry.header);
        }
        let request = pb::RangeRequest {
            key: entry.key.clone(),
            ..Default::default()
        };
        let found: pb::RangeResponse = self.client.call(Method::Range, &request).await?;
        match found.kvs.first() {
            Some(own) if own.create_revision == entry.create_revision => Ok(found.header),
            _ => Err(Status::new(Code::Unknown, expired)),
        }
    }

    async fn wait_for_older(&self, name: &[u8], entry: &QueueEntry) -> Result<(), Status> {
        if entry.is_first {
            return Ok(());
        }
        let older = pb::RangeRequest {
            sort_order: SortOrder::Descend as i32,
            max_create_revision: entry.create_revision - 1,
            ..oldest_key_request(name)
        };
        loop {
            // Watches only the predecessor. If all waiters watched the holder, each release would wake them all.
            let found: pb::RangeResponse = self.client.call(Method::Range, &older).await?;
            let Some(next) = found.kvs.first() else {
                return Ok(());
            };
            let revision = found.header.as_ref().map_or(0, |header| header.revision);
            self.client.wait_for_delete(&next.key, revision + 1).await?;
        }
    }
}

impl InternalClient {
    /// Waits until the key is deleted at `revision` or later. It also returns if that revision is compacted.
    async fn wait_for_delete(&self, key: &Bytes, revision: i64) -> Result<(), Status> {
        let mut watch = self.watch(pb::WatchCreateRequest {
            key: key.clone(),
            start_revision: revision,
            ..Default::default()
        });
        while let WatchUpdate::Events(response) = watch.next().await? {
            if response.events.iter().any(|event| event.r#type == EventType::Delete as i32) {
                break;
            }
        }
        Ok(())
    }
}
