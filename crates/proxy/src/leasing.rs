//! `--experimental-leasing-prefix`: linearizable reads that are answered here, of keys that belong to this proxy.
//!
//! A key belongs to the proxy under whose lease `PREFIX + KEY` stands. No proxy with this prefix writes a key that
//! belongs to another: it writes "REVOKE" into the owner's key and waits until that is gone, by the owner's hand or
//! with its lease. The keys are those of etcd's own proxy, so both kinds can stand side by side. Who writes to the
//! cluster past the proxies is not seen, here as there.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use api::pb::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use api::pb::etcdserverpb::request_op::Request;
use api::pb::etcdserverpb::response_op::Response;
use api::pb::etcdserverpb::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest,
    PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp, ResponseHeader, TxnRequest, TxnResponse,
    WatchCreateRequest,
};
use api::pb::mvccpb::KeyValue;
use api::pb::mvccpb::event::EventType;
use api::{Code, Error};
use bytes::Bytes;
use client::{Client, Watch};
use futures_util::future::try_join_all;
use http2::{Context, Status};
use member::methods::{METHODS, Method};
use parking_lot::Mutex;
use prost::Message;
use telemetry::log::{self, error_field};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use super::cache::{Interval, overlap};
use super::namespace::Namespace;
use super::upstream::{Upstream, malformed};

/// Owner keys that are revoked or released concurrently, so that they share Raft round trips.
const CONCURRENT_RELEASES: usize = 256;
/// How long the keys of a proxy that has died stay its own, in seconds.
const TTL: i64 = 60;
/// Before a lost lease is asked for anew.
const RETRY: Duration = Duration::from_secs(1);
/// An owner's key that others wait for may be gone without a word to us.
const LOOK_AGAIN: Duration = Duration::from_millis(500);
/// A key that others write is left to them for this time.
const ABSTENTION: Duration = Duration::from_secs(2);
const REVOKE: &[u8] = b"REVOKE";

pub struct Leasing {
    upstream: Upstream,
    /// Where the owners' keys stand, as clients see it.
    owners: Namespace,
    state: Mutex<State>,
    /// An owner's key is gone.
    released: Notify,
}

#[derive(Default)]
struct State {
    lease: i64,
    /// Until when the lease certainly lives.
    good_until: Option<Instant>,
    keys: HashMap<Bytes, Owned>,
    /// Keys that were given up, and when they may be taken again.
    given_up: HashMap<Bytes, Instant>,
    /// What is being written through this proxy.
    writes: Vec<Arc<[Interval]>>,
    tickets: u64,
}

/// A key that belongs to this proxy, or may soon.
#[derive(Default)]
struct Owned {
    /// The revision at which the owner's key was made.
    created: i64,
    /// Who may fill in the answer.
    ticket: u64,
    /// With the token that it was given to.
    answer: Option<(Bytes, Bytes)>,
}

/// Nothing under these keys is answered from here while this lives.
struct Writing<'l> {
    leasing: &'l Leasing,
    keys: Arc<[Interval]>,
}

impl State {
    fn is_written(&self, key: &Bytes) -> bool {
        let alone = (key.clone(), Bytes::new());
        self.writes.iter().flat_map(|keys| keys.iter()).any(|keys| overlap(keys, &alone))
    }

    /// Forgets answers, also those that are on their way.
    fn forget(&mut self, written: &[Interval]) {
        for (key, owned) in &mut self.keys {
            if written.iter().any(|keys| overlap(keys, &(key.clone(), Bytes::new()))) {
                (owned.ticket, owned.answer) = (0, None);
            }
        }
    }
}

impl<'l> Writing<'l> {
    fn begin(leasing: &'l Leasing, keys: &[Interval]) -> Writing<'l> {
        let keys: Arc<[Interval]> = keys.into();
        let mut state = leasing.state.lock();
        state.forget(&keys);
        state.writes.push(keys.clone());
        Writing { leasing, keys }
    }
}

impl Drop for Writing<'_> {
    fn drop(&mut self) {
        let mut state = self.leasing.state.lock();
        state.writes.retain(|keys| !Arc::ptr_eq(keys, &self.keys));
        state.forget(&self.keys);
    }
}

impl Leasing {
    /// `None` for no prefix. Owns keys for as long as the process lives.
    pub fn start(prefix: &str, upstream: Upstream) -> Option<Arc<Leasing>> {
        let leasing = Arc::new(Leasing {
            owners: Namespace::new(prefix)?,
            upstream,
            state: Mutex::default(),
            released: Notify::new(),
        });
        tokio::spawn(leasing.clone().own());
        Some(leasing)
    }

    /// The answer to a linearizable read; `None` where it is the cluster's to give.
    pub async fn range(&self, cx: &Context, request: &RangeRequest) -> Option<Bytes> {
        let key = &request.key;
        if key.is_empty() || *request != alone(key) {
            return None;
        }
        let token = Bytes::copy_from_slice(
            cx.metadata
                .get("token")
                .or_else(|| cx.metadata.get("authorization"))
                .unwrap_or_default(),
        );
        let (lease, ticket) = {
            let (mut state, now) = (self.state.lock(), Instant::now());
            if state.good_until.is_none_or(|until| until <= now)
                || state.given_up.get(key).is_some_and(|until| *until > now)
            {
                return None;
            }
            if let Some((of, answer)) = state.keys.get(key).and_then(|owned| owned.answer.as_ref())
                && *of == token
            {
                return Some(answer.clone());
            }
            state.tickets += 1;
            let ticket = state.tickets;
            state.keys.entry(key.clone()).or_default().ticket = ticket;
            (state.lease, ticket)
        };
        let (owner, _) = self.owner(&(key.clone(), Bytes::new()));
        let take = PutRequest {
            key: owner.clone(),
            lease,
            ..PutRequest::default()
        };
        // A key under a lease may go without being written.
        let without_lease = Compare {
            result: CompareResult::Equal as i32,
            target: CompareTarget::Lease as i32,
            key: key.clone(),
            target_union: Some(TargetUnion::Lease(0)),
            ..Compare::default()
        };
        let txn = TxnRequest {
            compare: vec![created_before((owner.clone(), Bytes::new()), 1), without_lease],
            success: operations([Request::RequestRange(alone(key)), Request::RequestPut(take)]),
            failure: operations([Request::RequestRange(alone(key)), Request::RequestRange(alone(&owner))]),
        };
        // Whatever is wrong (no right to own keys, a lost lease): the cluster's answer to the read itself counts.
        let answer = self.txn(cx, &txn).await.ok()?;
        let (header, succeeded) = (answer.header, answer.succeeded);
        let mut found = answer.responses.into_iter().filter_map(|answer| match answer.response {
            Some(Response::ResponseRange(found)) => Some(found),
            _ => None,
        });
        let pair = RangeResponse { header, ..found.next()? };
        let created = if succeeded {
            header?.revision
        } else {
            let owner = found.next().and_then(|mut owners| owners.kvs.pop());
            owner.filter(|owner| owner.lease == lease && owner.value != REVOKE)?.create_revision
        };
        let answer = Bytes::from(pair.encode_to_vec());
        let mut state = self.state.lock();
        let free = !state.is_written(key) && pair.kvs.iter().all(|pair| pair.lease == 0);
        if let Some(owned) = state.keys.get_mut(key).filter(|owned| owned.ticket == ticket) {
            owned.created = created;
            owned.answer = free.then(|| (token, answer.clone()));
        }
        Some(answer)
    }

    /// Writes, once nobody else owns what is written.
    pub async fn write(&self, cx: &Context, request: Request, written: &[Interval]) -> Result<Bytes, Status> {
        let _writing = Writing::begin(self, written);
        loop {
            let guard = |keys: &Interval| {
                let created = self.state.lock().keys.get(&keys.0).map_or(0, |owned| owned.created);
                // Of a range even our own keys must go: one revision could not tell them from others.
                created_before(self.owner(keys), if keys.1.is_empty() { created + 1 } else { 1 })
            };
            let owners = written.iter().map(|keys| {
                let (key, range_end) = self.owner(keys);
                Request::RequestRange(RangeRequest { range_end, ..alone(&key) })
            });
            let txn = TxnRequest {
                compare: written.iter().map(guard).collect(),
                success: operations([request.clone()]),
                failure: operations(owners),
            };
            let released = self.released.notified();
            let mut answer = self.txn(cx, &txn).await?;
            if answer.succeeded {
                let own = answer.responses.pop().and_then(|answer| answer.response);
                return Ok(encoded(own, answer.header));
            }
            for answer in answer.responses {
                if let Some(Response::ResponseRange(owners)) = answer.response {
                    for batch in owners.kvs.chunks(CONCURRENT_RELEASES) {
                        let held = batch.iter().filter(|owner| owner.value != REVOKE);
                        try_join_all(held.map(|owner| async { self.txn(cx, &revocation(owner)).await })).await?;
                    }
                }
            }
            let _ = timeout(LOOK_AGAIN, released).await;
        }
    }

    async fn txn(&self, cx: &Context, txn: &TxnRequest) -> Result<TxnResponse, Status> {
        let number = METHODS
            .iter()
            .position(|entry| entry.method == Method::Txn)
            .expect("a method of etcd");
        let answer = self.upstream.forward(number, cx, &txn.encode_to_vec().into()).await?;
        TxnResponse::decode(answer).map_err(malformed)
    }

    /// The owners' keys of an interval.
    fn owner(&self, (key, range_end): &Interval) -> Interval {
        let (mut key, mut range_end) = (key.clone(), range_end.clone());
        self.owners.enclose(&mut key, &mut range_end);
        (key, range_end)
    }

    async fn own(self: Arc<Leasing>) {
        loop {
            let (client, mut lease) = (self.upstream.client(), 0);
            let Err(error) = self.own_under(&client, &mut lease).await;
            {
                let mut state = self.state.lock();
                state.good_until = None;
                state.keys.clear();
            }
            log::warn(
                "the proxy's lease was lost; dropped the keys cached under it",
                &[error_field(&error.message)],
            );
            let revoke = LeaseRevokeRequest { id: lease };
            // Nobody shall have to wait until it has run out.
            while lease != 0
                && matches!(client.lease_revoke(&revoke).await, Err(error) if error.code == Code::Unavailable)
            {
                tokio::time::sleep(RETRY).await;
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Keeps a lease, and gives keys up when others want them. Ends with the first thing that goes wrong.
    async fn own_under(&self, client: &Client, lease: &mut i64) -> Result<Infallible, api::Status> {
        let begun = Instant::now();
        let granted = client.lease_grant(&LeaseGrantRequest { ttl: TTL, id: 0 }).await?;
        *lease = granted.id;
        let life = Duration::from_secs(granted.ttl.unsigned_abs());
        let (mut key, mut range_end) = self.owners.all();
        if let Some(namespace) = &self.upstream.namespace {
            namespace.enclose(&mut key, &mut range_end);
        }
        let watched = WatchCreateRequest {
            key,
            range_end,
            start_revision: granted.header.map_or(0, |header| header.revision + 1),
            ..WatchCreateRequest::default()
        };
        let mut watch = Watch::new(client, watched);
        let (beats, mut answers) = client.lease_keep_alive().await?;
        let mut pace = tokio::time::interval(life / 3);
        // When the oldest beat without an answer was sent: the lease lives for a TTL from there at least.
        let mut sent = None;
        {
            let mut state = self.state.lock();
            (state.lease, state.good_until) = (granted.id, Some(begun + life));
        }
        loop {
            tokio::select! {
                _ = pace.tick() => {
                    sent.get_or_insert_with(Instant::now);
                    // A call that has ended tells the receiver why.
                    let _ = beats.send(&LeaseKeepAliveRequest { id: granted.id }).await;
                }
                answer = answers.message() => {
                    if answer?.is_none_or(|answer| answer.ttl <= 0) {
                        return Err(Error::LeaseNotFound.into());
                    }
                    if let Some(sent) = sent.take() {
                        self.state.lock().good_until = Some(sent + life);
                    }
                }
                changes = watch.next() => {
                    let changes = changes?;
                    if changes.canceled {
                        return Err(api::Status::new(Code::Unavailable, changes.cancel_reason));
                    }
                    for batch in changes.events.chunks(CONCURRENT_RELEASES) {
                        let heard = batch.iter().map(|event| {
                            let deleted = event.r#type == EventType::Delete as i32;
                            self.hear(client, deleted, event.kv.clone().unwrap_or_default())
                        });
                        try_join_all(heard).await?;
                    }
                }
            }
        }
    }

    /// Something has become of an owner's key.
    async fn hear(&self, client: &Client, deleted: bool, owner: KeyValue) -> Result<(), api::Status> {
        if deleted {
            self.released.notify_waiters();
            return Ok(());
        }
        let mut pair = owner.clone();
        if let Some(namespace) = &self.upstream.namespace {
            namespace.strip(&mut pair);
        }
        self.owners.strip(&mut pair);
        {
            let (mut state, now) = (self.state.lock(), Instant::now());
            if owner.value != REVOKE || owner.lease != state.lease {
                return Ok(());
            }
            state.keys.remove(&pair.key);
            state.given_up.retain(|_, until| *until > now);
            state.given_up.insert(pair.key, now + ABSTENTION);
        }
        let delete = DeleteRangeRequest {
            key: owner.key.clone(),
            ..DeleteRangeRequest::default()
        };
        let release = TxnRequest {
            compare: vec![unchanged(&owner)],
            success: operations([Request::RequestDeleteRange(delete)]),
            ..TxnRequest::default()
        };
        client.txn(&release).await.map(drop)
    }
}

/// A plain read of one key.
fn alone(key: &Bytes) -> RangeRequest {
    RangeRequest {
        key: key.clone(),
        ..RangeRequest::default()
    }
}

fn operations(requests: impl IntoIterator<Item = Request>) -> Vec<RequestOp> {
    let operation = |request| RequestOp { request: Some(request) };
    requests.into_iter().map(operation).collect()
}

/// All of these keys were made before a revision, or are not there.
fn created_before((key, range_end): Interval, revision: i64) -> Compare {
    Compare {
        result: CompareResult::Less as i32,
        target: CompareTarget::Create as i32,
        key,
        range_end,
        target_union: Some(TargetUnion::CreateRevision(revision)),
    }
}

fn unchanged(pair: &KeyValue) -> Compare {
    Compare {
        result: CompareResult::Equal as i32,
        target: CompareTarget::Mod as i32,
        key: pair.key.clone(),
        range_end: Bytes::new(),
        target_union: Some(TargetUnion::ModRevision(pair.mod_revision)),
    }
}

/// Asks an owner for its key.
fn revocation(owner: &KeyValue) -> TxnRequest {
    let revoke = PutRequest {
        key: owner.key.clone(),
        value: REVOKE.into(),
        ignore_lease: true,
        ..PutRequest::default()
    };
    TxnRequest {
        compare: vec![unchanged(owner)],
        success: operations([Request::RequestPut(revoke)]),
        ..TxnRequest::default()
    }
}

/// The answer to a request that went as part of a transaction.
fn encoded(answer: Option<Response>, header: Option<ResponseHeader>) -> Bytes {
    let bytes = match answer {
        Some(Response::ResponseRange(answer)) => RangeResponse { header, ..answer }.encode_to_vec(),
        Some(Response::ResponsePut(answer)) => PutResponse { header, ..answer }.encode_to_vec(),
        Some(Response::ResponseDeleteRange(answer)) => DeleteRangeResponse { header, ..answer }.encode_to_vec(),
        Some(Response::ResponseTxn(answer)) => TxnResponse {
            header,
            ..answer.into_inner()
        }
        .encode_to_vec(),
        None => Vec::new(),
    };
    bytes.into()
}
