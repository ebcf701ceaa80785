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
use sim::checkers::answers::Call;
use sim::cluster::{Chance, User};
use tokio::task::JoinHandle;

use crate::doors::Doors;
use crate::history::{History, LEASE};
use crate::record::Record;

const USERS: usize = 4;
const HOLDERS: usize = 3;
const PAUSE: Duration = Duration::from_millis(20);
const PATIENCE: Duration = Duration::from_secs(3);
/// In seconds.
const LIFE: i64 = 3;

/// The running KV clients and lease holders.
pub struct Users {
    stop: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<Vec<Call>>>,
}

struct Worker {
    number: usize,
    /// Per member, a client and the member's start count.
    members: Vec<(Client, Arc<AtomicU64>)>,
    record: Arc<Record>,
    history: Arc<History>,
    stop: Arc<AtomicBool>,
    chance: Chance,
}

impl Users {
    pub fn start(
        doors: &Doors,
        starts: &[Arc<AtomicU64>],
        record: &Arc<Record>,
        history: &Arc<History>,
        seed: u64,
    ) -> Users {
        let stop = Arc::<AtomicBool>::default();
        let worker = |number: usize| Worker {
            number,
            members: doors.clients(PATIENCE).into_iter().zip(starts.iter().cloned()).collect(),
            record: record.clone(),
            history: history.clone(),
            stop: stop.clone(),
            chance: Chance::new(seed ^ (number as u64) << 40),
        };
        let users = (0..USERS).map(|number| tokio::spawn(worker(number).ask()));
        let holders = (USERS..USERS + HOLDERS).map(|number| tokio::spawn(worker(number).hold()));
        let tasks = users.chain(holders).collect();
        Users { stop, tasks }
    }

    /// Stops the clients, and returns their completed calls.
    pub async fn stop(self) -> anyhow::Result<Vec<Call>> {
        self.stop.store(true, Ordering::Relaxed);
        let mut told = Vec::new();
        for task in self.tasks {
            told.extend(task.await?);
        }
        Ok(told)
    }
}

impl Worker {
    fn is_over(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    async fn ask(mut self) -> Vec<Call> {
        let (mut user, mut told) = (User::default(), Vec::new());
        while !self.is_over() {
            tokio::time::sleep(PAUSE).await;
            let at = self.chance.below(self.members.len() as u64) as usize;
            let request = user.next(self.number, 0, &mut self.chance);
            // etcd treats a transaction without operations as serializable, so its result may be stale.
            if matches!(&request, Request::RequestTxn(txn) if txn.enter(|txn| txn.success.len() + txn.failure.len() == 0))
            {
                continue;
            }
            let is_stale = matches!(request, Request::RequestRange(_)) && self.chance.one_in(4);
            let (client, starts) = &self.members[at];
            let (life, begun) = (starts.load(Ordering::Relaxed), self.record.now());
            let Ok(response) = send(client, &request, is_stale).await else {
                continue;
            };
            let ended = self.record.now();
            // If the member restarted during the call, it is unknown which incarnation responded.
            if is_stale && starts.load(Ordering::Relaxed) != life {
                continue;
            }
            user.told(&request, &response);
            told.push(Call {
                client: self.number as u32,
                request,
                stale: is_stale.then_some((at, life)),
                begun,
                ended,
                response,
            });
        }
        told
    }

    /// Repeatedly grants a lease, attaches a key, renews the lease a few times, and lets it expire.
    async fn hold(mut self) -> Vec<Call> {
        while !self.is_over() {
            tokio::time::sleep(PAUSE).await;
            let begun = self.record.now();
            let grant = pb::LeaseGrantRequest { id: 0, ttl: LIFE };
            let Ok(lease) = self.anybody().lease_grant(&grant).await else {
                continue;
            };
            self.history.lives(lease.id, begun, lease.ttl);
            let put = pb::PutRequest {
                key: format!("{LEASE}{}", lease.id).into(),
                lease: lease.id,
                ..Default::default()
            };
            // If the put fails, no event shows the expiry, and this lease is not checked.
            let _ = self.anybody().put(&put).await;
            for _ in 0..self.chance.below(6) {
                tokio::time::sleep(Duration::from_secs(1)).await;
                let begun = self.record.now();
                if let Ok(Ok(Some(seconds))) = tokio::time::timeout(PATIENCE, renew(self.anybody(), lease.id)).await {
                    self.history.lives(lease.id, begun, seconds);
                }
            }
        }
        Vec::new()
    }

    fn anybody(&mut self) -> &Client {
        let at = self.chance.below(self.members.len() as u64) as usize;
        &self.members[at].0
    }
}

/// Renews a lease. Returns its new TTL in seconds, or `None` if the lease is gone or the stream has closed.
async fn renew(client: &Client, id: i64) -> Result<Option<i64>, Status> {
    let (requests, mut answers) = client.lease_keep_alive().await?;
    if requests.send(&pb::LeaseKeepAliveRequest { id }).await.is_err() {
        return Ok(None);
    }
    let answer = answers.message().await?;
    Ok(answer.map(|answer| answer.ttl).filter(|seconds| *seconds > 0))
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
