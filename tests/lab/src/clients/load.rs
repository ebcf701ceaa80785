//! The load for the linearizability check. Workers put, get, delete and compare-and-swap a few hot keys.
//!
//! An open-loop probe starts a write every few milliseconds without waiting for earlier ones. So a recovery is seen
//! when it happens, not when a request times out.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use client::Client;
use sim::checkers::{Action, Expect, Key, KeyResponse, Seen};
use sim::cluster::SimRng;
use tokio::task::JoinSet;

use super::recorder::{PROBE_KEYS, Recorder};
use crate::hosts::endpoints::Endpoints;

/// A call that times out has an unknown outcome.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// The number of hot keys. They change every round, so that each key's history stays short.
const HOT_KEYS: u64 = 8;
const FIRST_HOT_KEY: u32 = 1000;
const FIRST_BULK_KEY: u32 = 10_000_000;
const BULK_KEYS: u64 = 2048;
const BULK_WRITERS_PER_MEMBER: u32 = 48;
/// The client number of the probe.
pub(crate) const PROBE: u32 = 0;
/// The client numbers of the workers that use the proxy.
pub(crate) const PROXIED: [u32; 2] = [900, 901];
const FIRST_BULK_WRITER: u32 = 1000;

#[derive(Clone, Copy, Debug)]
pub(crate) struct LoadConfig {
    pub workers: u32,
    /// Additional workers whose clients retry and fail over between members.
    pub failover_workers: u32,
    /// The maximum number of additional puts per second and member. Their writers stay at one member, so that a faulty
    /// member does not hold them all up.
    pub bulk_rate: u32,
    /// A worker's delay after each call.
    pub pause: Duration,
    /// The interval between the probe's writes.
    pub probe_interval: Duration,
    pub seed: u64,
}

/// The running workers and the probe.
pub(crate) struct Load {
    pub recorder: Arc<Recorder>,
    stop: Arc<AtomicBool>,
    round: Arc<AtomicU32>,
    tasks: JoinSet<()>,
}

#[derive(Clone)]
struct Worker {
    number: u32,
    /// One client per member, or a single failover client.
    clients: Vec<Client>,
    recorder: Arc<Recorder>,
    stop: Arc<AtomicBool>,
    round: Arc<AtomicU32>,
    pause: Duration,
    rng: SimRng,
}

impl Load {
    pub(crate) fn start(endpoints: &Endpoints, recorder: Arc<Recorder>, config: LoadConfig) -> Load {
        let mut load = Load {
            recorder,
            stop: Arc::default(),
            round: Arc::default(),
            tasks: JoinSet::new(),
        };
        let proxied = if endpoints.proxy.is_some() { &PROXIED[..] } else { &[] };
        for number in (0..=config.workers + config.failover_workers).chain(proxied.iter().copied()) {
            let worker = Worker {
                number,
                clients: match &endpoints.proxy {
                    Some(proxy) if proxied.contains(&number) => vec![proxy.with_timeout(Some(CALL_TIMEOUT))],
                    _ if number > config.workers => vec![endpoints.failover_client(CALL_TIMEOUT)],
                    _ => endpoints.clients(CALL_TIMEOUT),
                },
                recorder: load.recorder.clone(),
                stop: load.stop.clone(),
                round: load.round.clone(),
                pause: if number == 0 { config.probe_interval } else { config.pause },
                rng: SimRng::new(config.seed ^ (u64::from(number) << 32)),
            };
            if number == 0 {
                load.tasks.spawn(worker.probe());
            } else {
                load.tasks.spawn(worker.work());
            }
        }
        if config.bulk_rate > 0 {
            load.start_bulk_writers(endpoints, config);
        }
        load
    }

    fn start_bulk_writers(&mut self, endpoints: &Endpoints, config: LoadConfig) {
        let mut number = FIRST_BULK_WRITER;
        for client in endpoints.clients(CALL_TIMEOUT) {
            for _ in 0..BULK_WRITERS_PER_MEMBER {
                number += 1;
                let worker = Worker {
                    number,
                    clients: vec![client.clone()],
                    recorder: self.recorder.clone(),
                    stop: self.stop.clone(),
                    round: self.round.clone(),
                    pause: Duration::from_secs(BULK_WRITERS_PER_MEMBER.into()) / config.bulk_rate,
                    rng: SimRng::new(config.seed ^ (u64::from(number) << 32)),
                };
                self.tasks.spawn(worker.write_in_bulk());
            }
        }
    }

    /// Switches to a new set of hot keys.
    pub(crate) fn next_round(&self) {
        self.round.fetch_add(1, Ordering::Relaxed);
    }

    /// Stops and waits until every call has an outcome. It passes on a worker's panic.
    pub(crate) async fn stop(self) -> Arc<Recorder> {
        self.stop.store(true, Ordering::Relaxed);
        self.tasks.join_all().await;
        self.recorder
    }
}

impl Worker {
    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    async fn probe(self) {
        let mut calls = JoinSet::new();
        let mut tick = tokio::time::interval(self.pause);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut count: u32 = 0;
        while !self.is_stopped() {
            tick.tick().await;
            count += 1;
            let client = self.clients[count as usize % self.clients.len()].clone();
            let (recorder, key) = (self.recorder.clone(), Key(count % PROBE_KEYS));
            let value = recorder.new_value();
            calls.spawn(async move {
                recorder.perform(&client, PROBE, key, Action::Put(value)).await;
            });
            while let Some(call) = calls.try_join_next() {
                call.expect("no panic");
            }
        }
        calls.join_all().await;
    }

    async fn write_in_bulk(mut self) {
        const BACKOFF: Duration = Duration::from_millis(500);
        let mut tick = tokio::time::interval(self.pause);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        while !self.is_stopped() {
            tick.tick().await;
            let key = Key(FIRST_BULK_KEY + self.rng.below(BULK_KEYS) as u32);
            let put = Action::Put(self.recorder.new_value());
            let operation = self.recorder.perform(&self.clients[0], self.number, key, put).await;
            if operation.and_then(|operation| operation.done).is_none() {
                tokio::time::sleep(BACKOFF).await;
            }
        }
    }

    async fn work(mut self) {
        let mut known: HashMap<Key, Option<Seen>> = HashMap::new();
        while !self.is_stopped() {
            let round = self.round.load(Ordering::Relaxed);
            let key = Key(FIRST_HOT_KEY + round * HOT_KEYS as u32 + self.rng.below(HOT_KEYS) as u32);
            let action = self.choose(known.get(&key));
            let client = self.clients[self.rng.below(self.clients.len() as u64) as usize].clone();
            let operation = self.recorder.perform(&client, self.number, key, action).await;
            match operation.and_then(|operation| operation.response()) {
                Some(KeyResponse::Got { seen, .. } | KeyResponse::NotSwapped { seen, .. }) => {
                    known.insert(key, seen);
                }
                Some(KeyResponse::Put { revision } | KeyResponse::Swapped { revision }) => {
                    let seen = action.written().map(|value| Seen {
                        value,
                        mod_revision: revision,
                    });
                    known.insert(key, seen);
                }
                Some(KeyResponse::Deleted { .. }) => drop(known.insert(key, None)),
                None => drop(known.remove(&key)),
            }
            tokio::time::sleep(self.pause).await;
        }
    }

    fn choose(&mut self, known: Option<&Option<Seen>>) -> Action {
        let value = self.recorder.new_value();
        match (self.rng.below(100), known) {
            (0..30, _) => Action::Put(value),
            (30..35, _) => Action::Delete,
            (35..65, Some(None)) => Action::Swap {
                expect: Expect::ModRevision(0),
                value,
            },
            (35..50, Some(Some(seen))) => Action::Swap {
                expect: Expect::ModRevision(seen.mod_revision),
                value,
            },
            (50..65, Some(Some(seen))) => Action::Swap {
                expect: Expect::Value(seen.value),
                value,
            },
            _ => Action::Get,
        }
    }
}
