//! One window: clients record a history while the schedule runs, the cluster heals, and the history is checked.
//!
//! Nothing but a checksum of the keys outlasts a window, so memory stays bounded.

use std::collections::{BTreeSet, HashSet};
use std::mem::discriminant;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use api::pb::etcdserverpb as pb;
use api::pb::mvccpb::KeyValue;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sim::checkers::responses::Call;
use sim::checkers::{Operation, durable, linearizable, revisions, watches};

use super::Check;
use super::liveness::{self, Pause};
use crate::clients::history::{History, has_leases};
use crate::clients::kv_clients::KvClients;
use crate::clients::load::{Load, LoadConfig, PROBE};
use crate::clients::proxy::Proxy;
use crate::clients::recorder::{RANGE, Recorder};
use crate::clients::watchers::Watchers;
use crate::faults::links::SMALL_PACKET_BYTES;
use crate::faults::procedures::{compact, rehearse_restore};
use crate::faults::schedule::HEALING_TIMEOUT;
use crate::hosts::endpoints::Endpoints;
use crate::hosts::journal::Time;
use crate::hosts::profile::Profile;
use crate::hosts::site::Site;

const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// The client number under which the final reads are recorded.
const FINAL_READER: u32 = 1_000_000;
/// The generated requests read up to 40 revisions into the past, and the history must hold those.
const WARM_UP_WRITES: i64 = 100;
/// How many revisions each member replays in the end. The unoptimized lab would take minutes for a whole random window.
const REPLAYED_REVISIONS: i64 = 5000;
/// In a shorter run, a kind of request can be absent by chance.
const THOROUGH_LENGTH: Duration = Duration::from_secs(20);

/// The revision at which a window begins, and a checksum of all keys at that revision.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Baseline {
    revision: i64,
    checksum: u32,
}

impl Baseline {
    pub(crate) fn take(site: &Site) -> anyhow::Result<Baseline> {
        let (_, revision) = site.retry("the cluster to settle", || site.settle())?;
        let checksum = checksum(&read_keys_of_any_member(site, revision)?);
        Ok(Baseline { revision, checksum })
    }
}

/// What the clients of a window have recorded.
pub(crate) struct Window {
    recorder: Arc<Recorder>,
    history: Arc<History>,
    watchers: Watchers,
    /// It needs RBAC, because it passes on no certificate.
    proxy: Option<Proxy>,
    endpoints: Endpoints,
    calls: Vec<Call>,
    /// When the recorder's clock started.
    started_at: Time,
    load_stopped_at: Time,
}

impl Window {
    /// Starts the watchers, after checking that the keys are those with which the last window ended.
    pub(crate) fn open(site: &Site, baseline: &Baseline) -> anyhow::Result<Window> {
        let keys = read_keys_of_any_member(site, baseline.revision)?;
        ensure!(
            checksum(&keys) == baseline.checksum,
            "safety: the keys at revision {} have changed since the last window",
            baseline.revision
        );
        let keys = keys.into_iter().map(|kv| (kv.key.clone(), kv)).collect();
        let history = Arc::new(History::starting_at(baseline.revision, &keys));
        let proxy = (site.profile() == Profile::Healing).then(|| Proxy::start(site)).transpose()?;
        let endpoints = proxy
            .as_ref()
            .map_or_else(|| site.application_endpoints(), |proxy| proxy.endpoints(site));
        let mut recorder = Recorder::new(40);
        // Otherwise the probe would find a cluster live that can commit only small writes.
        recorder.probe_bytes = 2 * SMALL_PACKET_BYTES;
        let recorder = Arc::new(recorder);
        Ok(Window {
            started_at: site.now(),
            watchers: Watchers::for_all_keys(&endpoints, &recorder, &history, history.first_revision()),
            proxy,
            endpoints,
            recorder,
            history,
            calls: Vec::new(),
            load_stopped_at: Time::MAX,
        })
    }

    /// Runs the faults under load. Returns when they have ended, and members have healed.
    pub(crate) fn run(&mut self, site: &Site, seed: u64, faults: impl FnOnce(&History) -> anyhow::Result<()> + Send) {
        // A random schedule has the machine to itself.
        let is_random = site.scenario().random.is_some();
        let config = LoadConfig {
            workers: 6,
            failover_workers: 2,
            bulk_rate: site.scenario().rate / u32::from(site.scenario().size()),
            pause: Duration::from_millis(if is_random { 20 } else { 60 }),
            probe_interval: Duration::from_millis(if is_random { 25 } else { 50 }),
            seed,
        };
        let load = Load::start(&self.endpoints, self.recorder.clone(), config);
        let warm_up = site.retry("the first writes", || {
            let (revision, _) = site.settle()?;
            ensure!(
                revision >= self.history.first_revision() + WARM_UP_WRITES,
                "the revision is {revision}"
            );
            Ok(())
        });
        let starts: Vec<_> = site.all_hosts().into_iter().map(|host| site.host(host).starts.clone()).collect();
        let kv_clients = KvClients::start(&self.endpoints, &starts, &self.recorder, &self.history, seed);
        site.report("liveness", warm_up);

        let history = &*self.history;
        std::thread::scope(|scope| {
            let faults = scope.spawn(move || site.report("the schedule", faults(history)));
            let mut next_round = site.now();
            while !site.is_aborted() && !faults.is_finished() {
                if site.now() > next_round {
                    load.next_round();
                    next_round += Duration::from_secs(2);
                }
                site.report("safety", self.watchers.check().and(self.recorder.check_responses()));
                std::thread::sleep(Duration::from_millis(20));
            }
        });
        site.report("liveness", site.retry("the cluster to settle", || site.settle()).map(drop));
        self.load_stopped_at = site.now();
        let (_, calls) = site.block_on(async { tokio::join!(load.stop(), kv_clients.stop()) });
        site.report("harness", calls.map(|calls| self.calls = calls));
    }

    pub(crate) fn writes(&self) -> u64 {
        self.recorder.acknowledged()
    }

    /// Returns the longest pause of writes, and the violation of liveness, if any. One of safety ends the run.
    pub(crate) fn check(self, site: &Site, baseline: &mut Baseline) -> (Duration, Vec<String>) {
        let Pause { from, length, majority } = self.longest_pause(site);
        if !site.is_aborted() {
            site.set_deadline(site.now() + HEALING_TIMEOUT);
            site.report("safety", self.check_safety(site, baseline));
        }
        let is_violation = length > liveness::MAX_PAUSE && site.scenario().has(&Check::Liveness);
        let violation = format!(
            "liveness: from {from:.2?}, no write was acknowledged for {length:.2?}, although the hosts {majority:?} were an intact majority"
        );
        (length, Vec::from_iter(is_violation.then_some(violation)))
    }

    fn longest_pause(&self, site: &Site) -> Pause {
        let probes = self.recorder.operations().into_iter().filter(|operation| operation.client == PROBE);
        let done = probes.filter_map(|operation| operation.done);
        let mut times: Vec<Time> = done.map(|done| self.started_at + Duration::from_nanos(done.at)).collect();
        times.sort_unstable();
        liveness::longest_pause(&site.journal(), &times, self.started_at, self.load_stopped_at)
    }

    /// The live watchers leave a member that fails, so it may not have served any old revision since it returned.
    fn replay(&self, site: &Site, last: i64) -> anyhow::Result<()> {
        let first = self
            .history
            .first_revision()
            .max(self.history.compacted() + 1)
            .max(last - REPLAYED_REVISIONS);
        if first > last {
            return Ok(());
        }
        let watchers = Watchers::for_all_keys(&site.application_endpoints(), &self.recorder, &self.history, first);
        site.block_on(watchers.wait_for_revision(last, READ_TIMEOUT))
            .map(drop)
            .context("the replay")
    }

    /// Checks the history, every member's keys and the backup. Then deletes the recorded keys, and compacts.
    fn check_safety(mut self, site: &Site, baseline: &mut Baseline) -> anyhow::Result<()> {
        let reader = site
            .control(*site.roster().first().context("no member")?)
            .with_timeout(Some(READ_TIMEOUT));
        site.retry("leases without keep-alives to expire", || {
            ensure!(!site.block_on(has_leases(&reader)), "a leased key is left");
            Ok(())
        })?;
        let (revision, found) = site.retry("the final read", || {
            let read = site.block_on(self.recorder.read_all(&reader, FINAL_READER));
            read.map_err(|status| anyhow!("{}", status.message))
        })?;
        let operations = self.recorder.operations();
        if let Some(proxy) = &mut self.proxy {
            proxy.check(&operations)?;
        }
        site.block_on(self.watchers.wait_for_revision(revision, READ_TIMEOUT))?;
        self.recorder.check_responses()?;
        check_operations(&operations, found, &self.history)?;

        site.retry("all members to apply the last write", || {
            let (applied, _) = site.settle()?;
            ensure!(applied >= revision, "a member is at revision {applied} of {revision}");
            Ok(())
        })?;
        let mut hashes = BTreeSet::new();
        for host in site.roster() {
            let keys = site.retry("a member's keys", || read_all_keys(site, host, revision))?;
            self.history.check_keys(revision, keys).with_context(|| format!("m{host}"))?;
            let request = pb::HashKvRequest { revision: 0 };
            let hash = site.retry("HashKV", || {
                site.call(host, async |client| client.with_timeout(Some(READ_TIMEOUT)).hash_kv(&request).await)
            })?;
            // etcd 3.5 has no `hash_revision`.
            hashes.insert((hash.header.unwrap_or_default().revision, hash.compact_revision, hash.hash));
        }
        ensure!(
            hashes.len() == 1,
            "the members' revisions, compact revisions or hashes differ: {hashes:?}"
        );
        self.replay(site, revision)?;
        if site.profile() == Profile::Healing {
            rehearse_restore(site, &self.history)?;
        }
        self.history.check(&self.calls)?;
        if self.load_stopped_at - self.started_at > THOROUGH_LENGTH {
            let kinds: HashSet<_> = self.calls.iter().map(|call| discriminant(&call.request)).collect();
            ensure!(kinds.len() == 4, "all ranges, puts, deletions or transactions have failed");
            ensure!(self.history.has_expiries(), "no leased key has expired");
        }

        drop(self.watchers);
        let delete = pb::DeleteRangeRequest {
            key: RANGE.0.into(),
            range_end: RANGE.1.into(),
            ..Default::default()
        };
        site.retry("the deletion of the recorded keys", || {
            site.call_any(async |client| client.delete_range(&delete).await)
        })?;
        *baseline = Baseline::take(site)?;
        compact(site, &self.history, baseline.revision)
    }
}

fn check_operations(
    operations: &[Operation],
    found: Vec<(sim::checkers::Key, sim::checkers::Seen)>,
    history: &History,
) -> anyhow::Result<()> {
    if let Some(lost) = durable::lost(operations, &found.into_iter().collect()).first() {
        bail!("{lost}");
    }
    revisions::check(operations).map_err(|violation| anyhow!("{violation}"))?;
    watches::check(operations, &[history.recorded_changes()?])
        .map_err(|(_, violation)| anyhow!("watch: {violation}"))?;
    linearizable::check(operations).map_err(|violation| anyhow!("{violation}"))?;
    Ok(())
}

fn read_keys_of_any_member(site: &Site, revision: i64) -> anyhow::Result<Vec<KeyValue>> {
    site.retry("a read of all keys", || {
        read_all_keys(site, site.leader().context("no leader")?, revision)
    })
}

pub(crate) fn read_all_keys(site: &Site, host: u8, revision: i64) -> anyhow::Result<Vec<KeyValue>> {
    let request = pb::RangeRequest {
        key: Bytes::from_static(&[0]),
        range_end: Bytes::from_static(&[0]),
        revision,
        ..Default::default()
    };
    let response = site.call(host, async |client| client.with_timeout(Some(READ_TIMEOUT)).range(&request).await)?;
    Ok(response.kvs)
}

fn checksum(keys: &[KeyValue]) -> u32 {
    let add = |sum, kv: &KeyValue| {
        let numbers = [kv.create_revision, kv.mod_revision, kv.version, kv.lease].map(i64::to_le_bytes);
        [&kv.key[..], &kv.value[..], numbers.as_flattened()]
            .into_iter()
            .fold(sum, crc32c::crc32c_append)
    };
    keys.iter().fold(0, add)
}
