//! One window: clients record a history while the schedule runs, the cluster heals, and the history is checked.
//!
//! Nothing but a checksum of the keys outlasts a window, so memory stays bounded.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use api::pb::etcdserverpb as pb;
use api::pb::mvccpb::KeyValue;
use bytes::Bytes;
use sim::checkers::responses::Call;
use sim::checkers::{Operation, durable, linearizable, revisions, watches};

use super::faults::{Injection, SMALL_PACKET_BYTES};
use super::journal::Time;
use super::liveness::{self, Pause};
use super::procedures::{self, compact, rehearse_restore};
use super::progress::Progress;
use super::proxy::Proxy;
use super::schedule::{Aim, Kind, Step};
use super::site::Site;
use crate::history::{History, has_leases};
use crate::kv_clients::KvClients;
use crate::load::{Load, LoadConfig, PROBE};
use crate::recorder::{RANGE, Recorder};
use crate::watchers::Watchers;

/// For how long members may heal, and procedures run, after the last fault. Each later check gets as much.
pub const HEALING_TIMEOUT: Duration = Duration::from_secs(150);
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// The client number under which the final reads are recorded.
const FINAL_READER: u32 = 1_000_000;
/// The generated requests read up to 40 revisions into the past, and the history must hold those.
const WARM_UP_WRITES: i64 = 100;

/// What the clients of a window have recorded.
pub struct Window {
    recorder: Arc<Recorder>,
    history: Arc<History>,
    watchers: Watchers,
    proxy: Proxy,
    calls: Vec<Call>,
    /// When the recorder's clock started.
    started_at: Time,
    load_stopped_at: Time,
}

impl Window {
    /// Starts the watchers, after checking that the keys are those with which the last window ended.
    pub fn open(site: &Site, progress: &Progress) -> anyhow::Result<Window> {
        let keys = read_keys_of_any_member(site, progress.revision)?;
        ensure!(
            checksum(&keys) == progress.checksum,
            "safety: the keys at revision {} have changed since the last window",
            progress.revision
        );
        let keys = keys.into_iter().map(|kv| (kv.key.clone(), kv)).collect();
        let history = Arc::new(History::starting_at(progress.revision, &keys));
        let proxy = Proxy::start(site)?;
        let mut recorder = Recorder::new(40, false);
        // Otherwise the probe would find a cluster live that can commit only small writes.
        recorder.probe_bytes = 2 * SMALL_PACKET_BYTES;
        let recorder = Arc::new(recorder);
        Ok(Window {
            started_at: site.now(),
            watchers: Watchers::for_all_keys(&proxy.endpoints(site), &recorder, &history),
            proxy,
            recorder,
            history,
            calls: Vec::new(),
            load_stopped_at: Time::MAX,
        })
    }

    /// Runs the steps under load, and `beside` in one more thread. Returns when all have ended, and members have healed.
    pub fn run(&mut self, site: &Site, seed: u64, steps: &[Step], beside: impl FnOnce() -> anyhow::Result<()> + Send) {
        let endpoints = self.proxy.endpoints(site);
        let config = LoadConfig {
            workers: 6,
            failover_workers: 2,
            bulk_rate: site.options.rate / u32::from(site.options.members),
            pause: Duration::from_millis(20),
            probe_interval: Duration::from_millis(25),
            seed,
        };
        let load = Load::start(&endpoints, self.recorder.clone(), config);
        let warm_up = site.retry("the first writes", || {
            let (revision, _) = settle(site)?;
            ensure!(
                revision >= self.history.first_revision() + WARM_UP_WRITES,
                "the revision is {revision}"
            );
            Ok(())
        });
        let starts: Vec<_> = site.all_hosts().into_iter().map(|host| site.host(host).starts.clone()).collect();
        let kv_clients = KvClients::start(&endpoints, &starts, &self.recorder, &self.history, seed);
        report(site, "liveness", warm_up);

        let begin = site.now();
        let end = begin + site.options.window;
        site.set_deadline(end + HEALING_TIMEOUT);
        let history = &*self.history;
        std::thread::scope(|scope| {
            let mut threads = vec![scope.spawn(move || report(site, "upgrade", beside()))];
            let mut steps = steps.iter().copied().peekable();
            let mut next_round = begin;
            while !site.is_aborted() && (site.now() < end || threads.iter().any(|thread| !thread.is_finished())) {
                while let Some(step) = steps.next_if(|step| begin + step.at <= site.now()) {
                    let run = move || report(site, step.kind.name(), run_step(site, history, step, begin..end));
                    threads.push(scope.spawn(run));
                }
                if site.now() > next_round {
                    load.next_round();
                    next_round += Duration::from_secs(2);
                }
                report(site, "safety", self.watchers.check().and(self.recorder.check_responses()));
                std::thread::sleep(Duration::from_millis(20));
            }
        });
        report(site, "liveness", site.retry("the cluster to settle", || settle(site)).map(drop));
        self.load_stopped_at = site.now();
        let (_, calls) = site.block_on(async { tokio::join!(load.stop(), kv_clients.stop()) });
        report(site, "harness", calls.map(|calls| self.calls = calls));
    }

    pub fn writes(&self) -> u64 {
        self.recorder.acknowledged()
    }

    pub fn longest_pause(&self, site: &Site) -> Pause {
        let probes = self.recorder.operations().into_iter().filter(|operation| operation.client == PROBE);
        let done = probes.filter_map(|operation| operation.done);
        let mut times: Vec<Time> = done.map(|done| self.started_at + Duration::from_nanos(done.at)).collect();
        times.sort_unstable();
        liveness::longest_pause(&site.journal(), &times, self.started_at, self.load_stopped_at)
    }

    /// Checks the history, every member's keys and the backup. Then deletes the recorded keys, and compacts.
    pub fn check_safety(mut self, site: &Site, progress: &mut Progress) -> anyhow::Result<()> {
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
        self.proxy.check(&operations)?;
        site.block_on(self.watchers.wait_for_revision(revision, READ_TIMEOUT))?;
        self.recorder.check_responses()?;
        check_operations(&operations, found, &self.history)?;

        site.retry("all members to apply the last write", || {
            let (applied, _) = settle(site)?;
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
            hashes.insert((hash.hash_revision, hash.compact_revision, hash.hash));
        }
        ensure!(
            hashes.len() == 1,
            "the members' revisions, compact revisions or hashes differ: {hashes:?}"
        );
        rehearse_restore(site, &self.history)?;
        self.history.check(&self.calls)?;

        drop(self.watchers);
        let delete = pb::DeleteRangeRequest {
            key: RANGE.0.into(),
            range_end: RANGE.1.into(),
            ..Default::default()
        };
        site.retry("the deletion of the recorded keys", || {
            site.call_any(async |client| client.delete_range(&delete).await)
        })?;
        note_keys(site, progress)?;
        compact(site, &self.history, progress.revision)
    }
}

/// Repeats a required step until the journal shows its kind, because a step does nothing if it finds no target.
fn run_step(site: &Site, history: &History, mut step: Step, window: Range<Time>) -> anyhow::Result<()> {
    loop {
        if step.kind.is_fault() {
            Injection::aim(site, step, window.end).run()?;
        } else {
            procedures::run(site, history, step, window.end)?;
        }
        let has_run = site
            .journal()
            .spans
            .iter()
            .any(|span| span.kind == Some(step.kind) && span.from >= window.start);
        if has_run || !step.is_required {
            return Ok(());
        }
        site.check_deadline("a target for this required step")?;
        site.sleep(Duration::from_millis(300));
        step.seed = step.seed.wrapping_add(1);
        step.aim = Aim::Any;
        // A member whose disk was full is no target for corruption until it restarts.
        if step.kind == Kind::CorruptDatabase && site.roster().into_iter().all(|host| site.host(host).was_full) {
            Injection::aim(site, Step { kind: Kind::Term, ..step }, window.end).run()?;
        }
    }
}

fn report(site: &Site, what: &str, result: anyhow::Result<()>) {
    if let Err(error) = result {
        site.fail(format!("{what}: {error:#}"));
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

/// Succeeds if exactly the hosts of the roster are voters, and all serve reads. Returns the lowest and the highest of
/// their revisions.
pub fn settle(site: &Site) -> anyhow::Result<(i64, i64)> {
    let members = site.members()?;
    let voters: Vec<u8> = members
        .iter()
        .filter(|(_, member)| !member.is_learner)
        .map(|(host, _)| *host)
        .collect();
    ensure!(
        members.len() == site.roster().len() && BTreeSet::from_iter(voters) == site.roster(),
        "the members are {members:?}"
    );
    let mut revisions = BTreeSet::new();
    for host in site.roster() {
        revisions.insert(site.revision_at(host)?);
    }
    Ok((*revisions.first().context("no member")?, *revisions.last().context("no member")?))
}

/// Records the current revision and the checksum of its keys, for the next window.
pub fn note_keys(site: &Site, progress: &mut Progress) -> anyhow::Result<()> {
    (_, progress.revision) = site.retry("the cluster to settle", || settle(site))?;
    progress.checksum = checksum(&read_keys_of_any_member(site, progress.revision)?);
    Ok(())
}

fn read_keys_of_any_member(site: &Site, revision: i64) -> anyhow::Result<Vec<KeyValue>> {
    site.retry("a read of all keys", || {
        read_all_keys(site, site.leader().context("no leader")?, revision)
    })
}

pub fn read_all_keys(site: &Site, host: u8, revision: i64) -> anyhow::Result<Vec<KeyValue>> {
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
