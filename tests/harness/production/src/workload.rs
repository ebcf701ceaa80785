//! A Kubernetes-shaped workload: guarded transactions with values of 1 to 20 KB, paginated lists, prefix watches, many
//! leases on one stream, and compaction.
//!
//! A failed request is counted, since faults cause some. A wrong result or a lost lease is a violation.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use api::pb::etcdserverpb::compare::{CompareTarget, TargetUnion};
use api::pb::etcdserverpb::request_op::Request;
use api::pb::etcdserverpb::{self as pb, RangeRequest};
use api::{Error, Status};
use bytes::Bytes;
use client::{Client, Watch};
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, timeout};

const OBJECTS: usize = 1200;
const WRITERS: usize = 12;
const PAGE: i64 = 500;
const LEASES: usize = 1000;
const LEASE_TTL: i64 = 10;
const PREFIX: &str = "/registry/objects/";
const PREFIX_END: &str = "/registry/objects0";

#[derive(Debug, Default)]
pub struct Report {
    /// The latency of each successful update.
    pub updates: Vec<Duration>,
    pub pages: Vec<Duration>,
    pub events: usize,
    pub renewals: usize,
    pub compactions: usize,
    pub failures: Vec<Status>,
    violations: Vec<String>,
}

struct State {
    /// One for each member.
    clients: Vec<Client>,
    leases: Vec<i64>,
    /// The last acknowledged revision of each object.
    revisions: Mutex<Vec<i64>>,
    compact_next: Mutex<i64>,
    report: Mutex<Report>,
}

pub struct Workload {
    state: Arc<State>,
    tasks: JoinSet<()>,
}

impl Workload {
    /// Creates the objects and leases, then sends about `rate` updates per second.
    ///
    /// # Errors
    /// The cluster fails during the setup.
    pub async fn start(clients: Vec<Client>, rate: u32) -> anyhow::Result<Workload> {
        let grant = pb::LeaseGrantRequest { ttl: LEASE_TTL, id: 0 };
        let mut state = State {
            clients,
            leases: Vec::new(),
            revisions: Mutex::new(vec![0; OBJECTS]),
            compact_next: Mutex::new(1),
            report: Mutex::default(),
        };
        for first in (0..OBJECTS).step_by(100) {
            try_join_all((first..first + 100).map(|object| state.update(object, object))).await?;
        }
        let granted = try_join_all((0..LEASES).map(|_| state.client(0).lease_grant(&grant))).await?;
        state.leases = granted.iter().map(|lease| lease.id).collect();
        state.report = Mutex::default();
        let mut workload = Workload {
            state: Arc::new(state),
            tasks: JoinSet::new(),
        };
        let second = Duration::from_secs(1);
        for writer in 0..WRITERS {
            workload.every(second * WRITERS as u32 / rate, move |state, round| async move {
                state.update(round + writer, (round * WRITERS + writer) % OBJECTS).await
            });
        }
        for member in 0..workload.state.clients.len() {
            workload.every(second, move |state, _| async move { state.watch(member).await });
        }
        workload.every(2 * second, |state, round| async move { state.list(round).await });
        workload.every(5 * second, |state, round| async move { state.compact(round).await });
        workload.every(second, move |state, round| async move {
            // A slow or paused member is abandoned, and the next round uses another. Only a lost lease is a violation.
            timeout(2 * second, state.renew(round)).await.unwrap_or(Ok(()))
        });
        Ok(workload)
    }

    fn every<F>(&mut self, period: Duration, step: impl Fn(Arc<State>, usize) -> F + Send + 'static)
    where
        F: Future<Output = Result<(), Status>> + Send,
    {
        let state = self.state.clone();
        self.tasks.spawn(async move {
            let mut ticks = tokio::time::interval(period);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            for round in 0..usize::MAX {
                ticks.tick().await;
                if let Err(failure) = step(state.clone(), round).await {
                    state.report.lock().failures.push(failure);
                }
            }
        });
    }

    /// Stops the load, checks every lease and object once more, and revokes the leases.
    ///
    /// # Errors
    /// The first violation, or the cluster is unavailable.
    pub async fn stop(mut self) -> anyhow::Result<Report> {
        self.tasks.shutdown().await;
        let state = &self.state;
        let alive = state.client(0).lease_leases(&pb::LeaseLeasesRequest {}).await?.leases.len();
        ensure!(alive == LEASES, "only {alive} of {LEASES} leases remain");
        state.list(0).await.context("the final list failed")?;
        let report = std::mem::take(&mut *state.report.lock());
        let violations = &report.violations;
        ensure!(
            violations.is_empty(),
            "{} violations, the first: {}",
            violations.len(),
            violations[0]
        );
        ensure!(report.events > 0 && !report.updates.is_empty(), "no update was written and watched");
        let revoke = async |&id: &i64| state.client(0).lease_revoke(&pb::LeaseRevokeRequest { id }).await;
        try_join_all(state.leases.iter().map(revoke)).await?;
        Ok(report)
    }
}

fn key(object: usize) -> Bytes {
    format!("{PREFIX}{object:06}").into()
}

impl State {
    fn client(&self, turn: usize) -> &Client {
        &self.clients[turn % self.clients.len()]
    }

    fn check(&self, holds: bool, violation: impl FnOnce() -> String) {
        if !holds {
            self.report.lock().violations.push(violation());
        }
    }

    async fn update(&self, turn: usize, object: usize) -> Result<(), Status> {
        let (key, known) = (key(object), self.revisions.lock()[object]);
        let unchanged = pb::Compare {
            key: key.clone(),
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(known)),
            ..Default::default()
        };
        let put = pb::PutRequest {
            key: key.clone(),
            value: vec![turn as u8; 1000 + object * 7919 % 19_000].into(),
            ..Default::default()
        };
        let only = |request| vec![pb::RequestOp { request: Some(request) }];
        let get = RangeRequest { key, ..Default::default() };
        let txn = pb::TxnRequest {
            compare: vec![unchanged],
            success: only(Request::RequestPut(put)),
            failure: only(Request::RequestRange(get)),
        };
        let started = Instant::now();
        let mut response = self.client(turn).txn(&txn).await?;
        let revision = match response.responses.pop().and_then(|operation| operation.response) {
            // An earlier update was applied although its request failed.
            Some(pb::response_op::Response::ResponseRange(found)) => found.kvs.first().map_or(0, |kv| kv.mod_revision),
            _ => {
                self.report.lock().updates.push(started.elapsed());
                response.header.unwrap_or_default().revision
            }
        };
        self.check(revision > known, || {
            format!("object {object} went from revision {known} to {revision}")
        });
        self.revisions.lock()[object] = revision;
        Ok(())
    }

    async fn list(&self, turn: usize) -> Result<(), Status> {
        let acknowledged = self.revisions.lock().clone();
        let mut request = RangeRequest {
            range_end: PREFIX_END.into(),
            limit: PAGE,
            ..Default::default()
        };
        let mut listed = Vec::new();
        loop {
            request.key = key(listed.len());
            let started = Instant::now();
            let page = self.client(turn).range(&request).await?;
            self.report.lock().pages.push(started.elapsed());
            if listed.is_empty() {
                request.revision = page.header.unwrap_or_default().revision;
            }
            listed.extend(page.kvs.iter().map(|kv| kv.mod_revision));
            if !page.more {
                break;
            }
        }
        let is_current = listed
            .iter()
            .zip(acknowledged)
            .all(|(found, known)| (known..=request.revision).contains(found));
        self.check(is_current && listed.len() == OBJECTS, || {
            format!("the list at revision {} is wrong", request.revision)
        });
        Ok(())
    }

    async fn watch(&self, member: usize) -> Result<(), Status> {
        let request = pb::WatchCreateRequest {
            key: PREFIX.into(),
            range_end: PREFIX_END.into(),
            prev_kv: true,
            ..Default::default()
        };
        let (mut watch, mut versions) = (Watch::new(self.client(member), request), HashMap::new());
        loop {
            let response = watch.next().await?;
            if response.canceled {
                self.check(response.compact_revision > 0, || {
                    format!("a watch was cancelled: {}", response.cancel_reason)
                });
                return Err(Error::Compacted.into());
            }
            self.report.lock().events += response.events.len();
            for kv in response.events.into_iter().filter_map(|event| event.kv) {
                let before = versions.insert(kv.key.to_vec(), kv.version);
                self.check(before.is_none_or(|before| before + 1 == kv.version), || {
                    format!("a watch saw {:?} go from version {before:?} to {}", kv.key, kv.version)
                });
            }
        }
    }

    async fn renew(&self, turn: usize) -> Result<(), Status> {
        let (sender, mut responses) = self.client(turn).lease_keep_alive().await?;
        for &id in &self.leases {
            // If the stream has ended, the read below returns the reason.
            let _ = sender.send(&pb::LeaseKeepAliveRequest { id }).await;
        }
        for &id in &self.leases {
            let response = responses.message().await?.ok_or(Error::Stopped)?;
            self.check(response.id == id && response.ttl > 0, || format!("lease {id:x} was lost"));
            self.report.lock().renewals += 1;
        }
        Ok(())
    }

    /// Compacts to the revision of one period ago, as the API server does.
    async fn compact(&self, turn: usize) -> Result<(), Status> {
        let newest = self.revisions.lock().iter().copied().max().unwrap_or(1);
        let revision = std::mem::replace(&mut *self.compact_next.lock(), newest);
        self.client(turn)
            .compact(&pb::CompactionRequest { revision, physical: false })
            .await?;
        self.report.lock().compactions += 1;
        Ok(())
    }
}
