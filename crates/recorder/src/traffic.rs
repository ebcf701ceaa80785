//! Counts requests where clients send them, so that the members' counts add up to the cluster's.
//!
//! Counts by first-level prefix are always kept. Everything else is counted only during a [`Sample`].

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use api::pb::quorate::TrafficResponse;
use mvcc::{row_under, usage_prefixes};
use parking_lot::{Mutex, RwLock};

use crate::Counts;
use crate::key_name;
use crate::recorder::truncated;
use crate::tally::Tally;

/// So that connection threads seldom share a lock.
const SHARDS: usize = 16;
const PREFIX_ROWS: usize = 256;
const SAMPLE_ROWS: usize = 1024;
const MAX_SAMPLES: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum By {
    Prefix,
    User,
    Address,
    Key,
}

impl By {
    pub fn parse(name: &str) -> Option<By> {
        let all = [
            ("prefix", By::Prefix),
            ("user", By::User),
            ("address", By::Address),
            ("key", By::Key),
        ];
        all.into_iter().find(|(known, _)| *known == name).map(|(_, by)| by)
    }
}

#[derive(Clone, Debug, Default)]
pub struct Client {
    /// `None` if it was not looked up, because no sample was counting by user.
    pub user: Option<String>,
    pub address: Option<IpAddr>,
}

/// The counts of one [`Sample`].
pub struct SampleCounter {
    by: By,
    filter: Vec<u8>,
    tally: Mutex<Tally<SAMPLE_ROWS>>,
}

#[derive(Default)]
#[repr(align(128))]
struct Shard(Mutex<Tally<PREFIX_ROWS>>);

#[derive(Default)]
pub struct Traffic {
    shards: [Shard; SHARDS],
    samplers: RwLock<Vec<Arc<SampleCounter>>>,
    /// The length of `samplers`, which requests read without a lock.
    sampling: AtomicUsize,
}

/// Counts until it is finished or dropped.
pub struct Sample<'t> {
    traffic: &'t Traffic,
    sampler: Arc<SampleCounter>,
}

impl Traffic {
    pub fn is_sampling(&self) -> bool {
        self.sampling.load(Ordering::Relaxed) > 0
    }

    pub fn needs_user(&self) -> bool {
        self.is_sampling() && self.samplers.read().iter().any(|sampler| sampler.by == By::User)
    }

    /// Counts an operation of a request.
    pub fn count(&self, key: &[u8], client: &Client, counts: &Counts) {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local!(static SHARD: usize = THREADS.fetch_add(1, Ordering::Relaxed) % SHARDS);
        self.shards[SHARD.with(|shard| *shard)].0.lock().add(usage_prefixes(key).0, counts);
        self.count_for_samples(key, client, counts);
    }

    /// Counts what the timeline does not keep, such as watch events.
    pub fn count_for_samples(&self, key: &[u8], client: &Client, counts: &Counts) {
        if self.is_sampling() {
            self.samplers.read().iter().for_each(|sampler| sampler.count(key, client, counts));
        }
    }

    /// A grant has no key, so it counts only by user and address.
    pub fn count_lease_grant(&self, client: &Client) {
        if !self.is_sampling() {
            return;
        }
        let grant = Counts {
            lease_grants: 1,
            ..Counts::default()
        };
        let samplers = self.samplers.read();
        let by_client = samplers.iter().filter(|sampler| matches!(sampler.by, By::User | By::Address));
        by_client.for_each(|sampler| sampler.count(b"", client, &grant));
    }

    /// Begins a sample of the keys that start with `filter`. `None` if too many are running.
    pub fn sample(&self, by: By, filter: &[u8]) -> Option<Sample<'_>> {
        let mut samplers = self.samplers.write();
        if samplers.len() >= MAX_SAMPLES {
            return None;
        }
        let sampler = Arc::new(SampleCounter {
            by,
            filter: filter.to_vec(),
            tally: Mutex::default(),
        });
        samplers.push(sampler.clone());
        self.sampling.store(samplers.len(), Ordering::Relaxed);
        Some(Sample { traffic: self, sampler })
    }

    /// The counts since the last reset.
    pub(crate) fn by_prefix(&self, resets: bool) -> Tally<PREFIX_ROWS> {
        let mut all = Tally::default();
        for Shard(shard) in &self.shards {
            let part = if resets {
                std::mem::take(&mut *shard.lock())
            } else {
                shard.lock().clone()
            };
            all.merge(&part);
        }
        all
    }
}

impl SampleCounter {
    pub fn count(&self, key: &[u8], client: &Client, counts: &Counts) {
        if !key.starts_with(&self.filter) {
            return;
        }
        let add = |name: &[u8]| self.tally.lock().add(truncated(name), counts);
        match self.by {
            By::Prefix => add(row_under(key, &self.filter)),
            By::Key => add(key),
            By::User => client.user.iter().for_each(|user| add(user.as_bytes())),
            By::Address => add(client
                .address
                .map(|address| address.to_canonical().to_string())
                .unwrap_or_default()
                .as_bytes()),
        }
    }
}

impl Sample<'_> {
    /// For what is counted once per sample, and so must not reach the others.
    pub fn counter(&self) -> Arc<SampleCounter> {
        self.sampler.clone()
    }

    pub fn finish(self) -> TrafficResponse {
        let tally = std::mem::take(&mut *self.sampler.tally.lock());
        let (rows, other) = tally.into_rows(SAMPLE_ROWS / 2);
        TrafficResponse {
            rows: rows.iter().map(|(name, counts)| counts.row(key_name(name))).collect(),
            other: Some(other.row(String::new())),
            duration_ms: 0,
        }
    }
}

impl Drop for Sample<'_> {
    fn drop(&mut self) {
        let mut samplers = self.traffic.samplers.write();
        samplers.retain(|sampler| !Arc::ptr_eq(sampler, &self.sampler));
        self.traffic.sampling.store(samplers.len(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_independent_limited_and_end_with_their_caller() {
        let traffic = Traffic::default();
        let wanted = [
            (By::Prefix, ""),
            (By::Prefix, "/a/"),
            (By::User, ""),
            (By::Address, ""),
            (By::Key, "/b"),
        ];
        let samples = wanted.map(|(by, filter)| traffic.sample(by, filter.as_bytes()).unwrap());
        let more = Vec::from_iter(std::iter::from_fn(|| traffic.sample(By::Key, b"")));
        assert_eq!(samples.len() + more.len(), MAX_SAMPLES);
        let client = Client {
            user: Some("eve\n".to_owned()),
            address: "::ffff:10.0.0.1".parse().ok(),
        };
        for key in [&b"/a/x/1"[..], b"/a/x/2", b"/b\xff"] {
            traffic.count(
                key,
                &client,
                &Counts {
                    reads: 1,
                    ..Counts::default()
                },
            );
        }
        let firsts = samples
            .map(|sample| sample.finish().rows.remove(0))
            .map(|row| format!("{} {}", row.name, row.reads));
        assert_eq!(firsts, ["/a/ 2", "/a/x/ 2", r"eve\n 3", "10.0.0.1 3", r"/b\xff 1"]);
        drop(more);
        assert!(!traffic.is_sampling());
    }
}
