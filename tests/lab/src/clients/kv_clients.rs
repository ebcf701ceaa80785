//! Clients that cover the whole KV API (nested transactions, pagination, past revisions, serializable reads), and
//! clients that hold leases. Their calls are recorded as etcd's own messages, for [`History::check`].

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use api::Status;
use api::pb::etcdserverpb as pb;
use api::pb::etcdserverpb::request_op::Request;
use api::pb::etcdserverpb::response_op::Response;
use client::Client;
use sim::checkers::responses::Call;
use sim::cluster::{RequestGenerator, SimRng};
use tokio::task::JoinHandle;

use super::history::{History, LEASE_PREFIX};
use super::recorder::Recorder;
use crate::hosts::endpoints::Endpoints;

const KV_CLIENTS: usize = 4;
const LEASE_HOLDERS: usize = 3;
const PAUSE: Duration = Duration::from_millis(20);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// In seconds.
const LEASE_TTL: i64 = 3;

/// The running KV clients and lease holders.
pub(crate) struct KvClients {
    stop: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<Vec<Call>>>,
}

struct Worker {
    number: usize,
    /// Per member, a client and the member's start count.
    members: Vec<(Client, Arc<AtomicU64>)>,
    recorder: Arc<Recorder>,
    history: Arc<History>,
    stop: Arc<AtomicBool>,
    rng: SimRng,
}

impl KvClients {
    pub(crate) fn start(
        endpoints: &Endpoints,
        starts: &[Arc<AtomicU64>],
        recorder: &Arc<Recorder>,
        history: &Arc<History>,
        seed: u64,
    ) -> KvClients {
        let stop = Arc::<AtomicBool>::default();
        let worker = |number: usize| Worker {
            number,
            members: endpoints.clients(CALL_TIMEOUT).into_iter().zip(starts.iter().cloned()).collect(),
            recorder: recorder.clone(),
            history: history.clone(),
            stop: stop.clone(),
            rng: SimRng::new(seed ^ (number as u64) << 40),
        };
        let clients = (0..KV_CLIENTS).map(|number| tokio::spawn(worker(number).run_kv_requests()));
        let holders = (KV_CLIENTS..KV_CLIENTS + LEASE_HOLDERS).map(|number| tokio::spawn(worker(number).run_leases()));
        let tasks = clients.chain(holders).collect();
        KvClients { stop, tasks }
    }

    /// Stops the clients, and returns their completed calls.
    pub(crate) async fn stop(self) -> anyhow::Result<Vec<Call>> {
        self.stop.store(true, Ordering::Relaxed);
        let mut calls = Vec::new();
        for task in self.tasks {
            calls.extend(task.await?);
        }
        Ok(calls)
    }
}

impl Worker {
    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    async fn run_kv_requests(mut self) -> Vec<Call> {
        let (mut user, mut calls) = (RequestGenerator::default(), Vec::new());
        while !self.is_stopped() {
            tokio::time::sleep(PAUSE).await;
            let at = self.rng.below(self.members.len() as u64) as usize;
            let request = user.next(self.number, 0, &mut self.rng);
            // etcd treats a transaction without operations as serializable, so its result may be stale.
            if matches!(&request, Request::RequestTxn(txn) if txn.enter(|txn| txn.success.len() + txn.failure.len() == 0))
            {
                continue;
            }
            let is_stale = matches!(request, Request::RequestRange(_)) && self.rng.one_in(4);
            let (client, starts) = &self.members[at];
            let (incarnation, started) = (starts.load(Ordering::Relaxed), self.recorder.now());
            let Ok(response) = send(client, &request, is_stale).await else {
                continue;
            };
            let ended = self.recorder.now();
            // If the member restarted during the call, it is unknown which incarnation responded.
            if is_stale && starts.load(Ordering::Relaxed) != incarnation {
                continue;
            }
            user.observe(&request, &response);
            calls.push(Call {
                client: self.number as u32,
                request,
                stale: is_stale.then_some((at, incarnation)),
                begun: started,
                ended,
                response,
            });
        }
        calls
    }

    /// Repeatedly grants a lease, attaches a key, renews the lease a few times, and lets it expire.
    async fn run_leases(mut self) -> Vec<Call> {
        while !self.is_stopped() {
            tokio::time::sleep(PAUSE).await;
            let started = self.recorder.now();
            let grant = pb::LeaseGrantRequest { id: 0, ttl: LEASE_TTL };
            let Ok(lease) = self.random_client().lease_grant(&grant).await else {
                continue;
            };
            self.history.record_ttl(lease.id, started, lease.ttl);
            let put = pb::PutRequest {
                key: format!("{LEASE_PREFIX}{}", lease.id).into(),
                lease: lease.id,
                ..Default::default()
            };
            // If the put fails, no event shows the expiry, and this lease is not checked.
            let _ = self.random_client().put(&put).await;
            for _ in 0..self.rng.below(6) {
                tokio::time::sleep(Duration::from_secs(1)).await;
                let started = self.recorder.now();
                if let Ok(Ok(Some(seconds))) =
                    tokio::time::timeout(CALL_TIMEOUT, renew(self.random_client(), lease.id)).await
                {
                    self.history.record_ttl(lease.id, started, seconds);
                }
            }
        }
        Vec::new()
    }

    fn random_client(&mut self) -> &Client {
        let at = self.rng.below(self.members.len() as u64) as usize;
        &self.members[at].0
    }
}

/// Renews a lease. Returns its new TTL in seconds, or `None` if the lease is gone or the stream has closed.
async fn renew(client: &Client, id: i64) -> Result<Option<i64>, Status> {
    let (requests, mut responses) = client.lease_keep_alive().await?;
    if requests.send(&pb::LeaseKeepAliveRequest { id }).await.is_err() {
        return Ok(None);
    }
    let response = responses.message().await?;
    Ok(response.map(|response| response.ttl).filter(|seconds| *seconds > 0))
}

async fn send(client: &Client, request: &Request, serializable: bool) -> Result<Response, Status> {
    Ok(match request {
        Request::RequestRange(range) => {
            let range = pb::RangeRequest {
                serializable,
                ..range.clone()
            };
            Response::ResponseRange(client.range(&range).await?)
        }
        Request::RequestPut(put) => Response::ResponsePut(client.put(put).await?),
        Request::RequestDeleteRange(delete) => Response::ResponseDeleteRange(client.delete_range(delete).await?),
        Request::RequestTxn(txn) => Response::ResponseTxn(client.txn(&txn.clone().into_inner()).await?.into()),
    })
}
