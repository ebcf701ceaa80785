//! Simulated clients: they generate calls, and record the histories that the checkers verify.

use std::collections::BTreeMap;

use api::pb::etcdserverpb as pb;
use api::pb::etcdserverpb::request_op::Request as Op;
use bytes::Bytes;
use member::LeaseQuery;

use super::generator::RequestGenerator;
use super::options::Options;
use super::requests::{self, Reply, Request};
use super::rng::SimRng;
use super::{Micros, nanos};
use crate::checkers::leases::Leases;
use crate::checkers::{Action, Done, Expect, Key, KeyResponse, Operation, Revision, Seen, Value, responses};

/// A call in flight to a member.
#[derive(Debug)]
pub(crate) struct Call {
    pub id: u64,
    pub host: usize,
    pub request: Request,
}

/// Determines how a call's result is recorded.
#[derive(Debug)]
enum CallKind {
    /// An operation on a register key, for the linearizability checker.
    Key(Key, Action, Op),
    /// Any other KV request, checked against the timeline.
    General(Op),
    /// A serializable read. It may return an old state, but only one that existed.
    Stale(Op),
    /// A grant, renewal or time-to-live request for this lease.
    Lease(i64),
    /// A compaction or revocation. Only its effect is checked.
    Other,
}

#[derive(Debug)]
struct Pending {
    client: usize,
    host: usize,
    call: Micros,
    kind: CallKind,
}

#[derive(Debug, Default)]
struct Client {
    /// The member that the client uses. It changes occasionally.
    host: usize,
    seen: BTreeMap<Key, Option<Seen>>,
    generator: RequestGenerator,
}

#[derive(Debug)]
pub(crate) struct Clients {
    list: Vec<Client>,
    keys: std::ops::Range<u32>,
    hosts: u64,
    lease_percent: u64,
    user_percent: u64,
    compact_percent: u64,
    is_sparse: bool,
    pending: BTreeMap<u64, Pending>,
    calls: u64,
    leases: i64,
    pub lease_checker: Leases,
    pub history: Vec<Operation>,
    /// The history before a disk rollback or a restore.
    pub earlier_history: Vec<Operation>,
    /// Every completed KV call, as etcd's request and response messages.
    pub completed: Vec<responses::Call>,
    /// The number of completed KV and lease calls.
    pub completed_count: u64,
}

impl Clients {
    /// Creates the workload's clients, plus one per host that probes its member with a write after the faults.
    pub(crate) fn new(options: &Options) -> Clients {
        let count = options.clients as usize + options.hosts();
        let value_bytes = if options.quota > 0 { 3_000 } else { 0 };
        let client = || Client {
            generator: RequestGenerator::new(value_bytes),
            ..Client::default()
        };
        Clients {
            list: (0..count).map(|_| client()).collect(),
            keys: 0..options.keys,
            hosts: options.hosts() as u64,
            lease_percent: options.lease_percent,
            user_percent: options.user_percent,
            compact_percent: options.compact_percent,
            is_sparse: options.is_sparse,
            pending: BTreeMap::new(),
            calls: 0,
            leases: 0,
            lease_checker: Leases::new(2 * options.drift),
            history: Vec::new(),
            earlier_history: Vec::new(),
            completed: Vec::new(),
            completed_count: 0,
        }
    }

    /// Generates a client's next call, and chooses the member for it.
    pub(crate) fn next_call(&mut self, client: usize, now: Micros, rng: &mut SimRng) -> Call {
        if rng.one_in(12) {
            self.list[client].host = rng.below(self.hosts) as usize;
        }
        let host = self.list[client].host;
        if rng.percent(self.lease_percent) {
            return self.lease_call(client, host, now, rng);
        }
        if rng.percent(self.compact_percent) {
            let revision = self.newest() - rng.below(if self.is_sparse { 1 } else { 30 }) as i64;
            let request = requests::compact(revision.max(1), rng.one_in(3));
            return self.begin(client, host, now, CallKind::Other, request);
        }
        if rng.percent(self.user_percent) {
            let op = self.list[client].generator.next(client, self.leases, rng);
            let is_read = matches!(op, Op::RequestRange(_));
            let stale = is_read && rng.one_in(4);
            let request = requests::from_op(&op, !stale);
            let kind = if stale { CallKind::Stale(op) } else { CallKind::General(op) };
            return self.begin(client, host, now, kind, request);
        }
        let key = Key(self.keys.start + rng.below(self.keys.len() as u64) as u32);
        if rng.one_in(10) {
            let op = requests::action_op(key, Action::Get);
            let request = requests::from_op(&op, false);
            return self.begin(client, host, now, CallKind::Stale(op), request);
        }
        let value = Value(self.calls + 1);
        let action = match rng.below(12) {
            0..5 => Action::Put(value),
            5..9 if self.is_sparse => Action::Delete,
            5..9 => Action::Get,
            9 => Action::Delete,
            _ => self.swap(client, key, value, rng),
        };
        self.begin_action(client, host, now, key, action)
    }

    /// Generates the write that shows that a member has recovered.
    pub(crate) fn probe(&mut self, client: usize, host: usize, now: Micros) -> Call {
        let (key, action) = (Key(self.keys.start), Action::Put(Value(self.calls + 1)));
        self.begin_action(client, host, now, key, action)
    }

    fn begin_action(&mut self, client: usize, host: usize, now: Micros, key: Key, action: Action) -> Call {
        let op = requests::action_op(key, action);
        let request = requests::from_op(&op, true);
        self.begin(client, host, now, CallKind::Key(key, action, op), request)
    }

    /// The highest revision that any client has seen.
    pub(crate) fn newest(&self) -> Revision {
        self.list.iter().map(|client| client.generator.newest).max().unwrap_or(0)
    }

    fn swap(&mut self, client: usize, key: Key, value: Value, rng: &mut SimRng) -> Action {
        let seen = self.list[client].seen.get(&key).copied().flatten();
        let expect = match seen {
            Some(seen) if rng.one_in(2) => Expect::Value(seen.value),
            Some(seen) => Expect::ModRevision(seen.mod_revision),
            None => Expect::ModRevision(0),
        };
        Action::Swap { expect, value }
    }

    fn lease_call(&mut self, client: usize, host: usize, now: Micros, rng: &mut SimRng) -> Call {
        // Prefer recent leases, because most older ones have expired.
        let oldest = if rng.one_in(4) { 1 } else { (self.leases - 3).max(1) };
        let lease = rng.between(oldest as u64, self.leases.max(1) as u64) as i64;
        let request = match rng.below(8) {
            0 | 1 => {
                self.leases += 1;
                let request = requests::grant(self.leases, rng.between(2, 6) as i64);
                return self.begin(client, host, now, CallKind::Lease(self.leases), request);
            }
            5 | 6 => {
                let query = rng.pick(&[
                    LeaseQuery::Renew,
                    LeaseQuery::Renew,
                    LeaseQuery::Renew,
                    LeaseQuery::TimeToLive { keys: false },
                ]);
                return self.begin(client, host, now, CallKind::Lease(lease), Request::Lease(lease, query));
            }
            // Attach one of several keys to the lease.
            2..=4 => {
                let put = pb::PutRequest {
                    key: Bytes::from(format!("lease/{lease}/{}", rng.below(8))),
                    value: Bytes::from(format!("{}", self.calls)),
                    lease,
                    ..Default::default()
                };
                let op = Op::RequestPut(put);
                let request = requests::from_op(&op, true);
                return self.begin(client, host, now, CallKind::General(op), request);
            }
            _ => {
                self.lease_checker.record_revoke_request(lease);
                requests::revoke(lease)
            }
        };
        self.begin(client, host, now, CallKind::Other, request)
    }

    fn begin(&mut self, client: usize, host: usize, call: Micros, kind: CallKind, request: Request) -> Call {
        self.calls += 1;
        let id = self.calls;
        let pending = Pending { client, host, call, kind };
        self.pending.insert(id, pending);
        Call { id, host, request }
    }

    /// The lease of a pending call, if it existed when the call started and has not been revoked.
    pub(crate) fn live_lease(&self, id: u64) -> Option<i64> {
        let pending = self.pending.get(&id)?;
        match pending.kind {
            CallKind::Lease(lease) if self.lease_checker.is_alive_since(lease, nanos(pending.call)) => Some(lease),
            _ => None,
        }
    }

    /// Records a reply. Returns the client, which can start its next call, and whether it got a KV response. Returns
    /// `None` if the call has already timed out.
    pub(crate) fn on_reply(&mut self, id: u64, reply: &Reply, now: Micros) -> Option<(usize, bool)> {
        let pending = self.pending.remove(&id)?;
        let client = pending.client;
        if let CallKind::Lease(id) = pending.kind {
            if let Some(seconds) = requests::ttl_of(reply) {
                self.lease_checker.record_ttl(id, nanos(pending.call), seconds);
                self.lease_checker.record_exists(id, nanos(now));
                self.completed_count += 1;
            }
            return Some((client, false));
        }
        let Some(response) = requests::response(reply) else {
            if let (CallKind::Key(key, action, _), true) = (&pending.kind, requests::may_have_applied(reply)) {
                self.record(&pending, *key, *action, None);
            }
            return Some((client, false));
        };
        let (op, stale) = match &pending.kind {
            CallKind::Key(key, action, op) => {
                if let Some(answer) = requests::key_response(&response) {
                    self.remember(client, *key, *action, answer);
                    self.record(&pending, *key, *action, Some(Done { at: nanos(now), answer }));
                }
                (op, None)
            }
            CallKind::General(op) => (op, None),
            CallKind::Stale(op) => match reply {
                Reply::Read(_, incarnation) => (op, Some((pending.host, *incarnation))),
                _ => (op, None),
            },
            CallKind::Lease(_) | CallKind::Other => return Some((client, false)),
        };
        self.list[client].generator.observe(op, &response);
        self.completed.push(responses::Call {
            client: client as u32,
            request: op.clone(),
            stale,
            begun: nanos(pending.call),
            ended: nanos(now),
            response,
        });
        self.completed_count += 1;
        Some((client, true))
    }

    /// Records a timeout and returns the client. The call's outcome is unknown: it may still take effect.
    pub(crate) fn on_timeout(&mut self, id: u64) -> Option<usize> {
        let pending = self.pending.remove(&id)?;
        if let CallKind::Key(key, action, _) = pending.kind {
            self.record(&pending, key, action, None);
        }
        Some(pending.client)
    }

    /// Times out all pending calls.
    pub(crate) fn finish(&mut self) {
        for id in self.pending.keys().copied().collect::<Vec<_>>() {
            self.on_timeout(id);
        }
    }

    /// Weakens the history because the cluster may lose acknowledged writes: each write's outcome becomes unknown, and
    /// reads are dropped.
    pub(crate) fn mark_outcomes_unknown(&mut self) {
        self.history.retain(|operation| operation.action != Action::Get);
        self.history.iter_mut().for_each(|operation| operation.done = None);
    }

    /// Starts a new history on fresh keys, because the cluster may have lost acknowledged writes.
    pub(crate) fn start_new_history(&mut self) {
        self.finish();
        self.earlier_history = std::mem::take(&mut self.history);
        let count = self.keys.end - self.keys.start;
        self.keys = self.keys.end..self.keys.end + count;
    }

    /// The register keys of the current history.
    pub(crate) fn keys(&self) -> impl Iterator<Item = Key> + use<> {
        self.keys.clone().map(Key)
    }

    fn record(&mut self, pending: &Pending, key: Key, action: Action, done: Option<Done>) {
        self.history.push(Operation {
            client: pending.client as u32,
            key,
            call: nanos(pending.call),
            action,
            done,
        });
    }

    fn remember(&mut self, client: usize, key: Key, action: Action, answer: KeyResponse) {
        let seen = match (action.written(), answer) {
            (Some(value), KeyResponse::Put { revision } | KeyResponse::Swapped { revision }) => Some(Seen {
                value,
                mod_revision: revision,
            }),
            (_, KeyResponse::Got { seen, .. } | KeyResponse::NotSwapped { seen, .. }) => seen,
            _ => None,
        };
        self.list[client].seen.insert(key, seen);
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }
}
