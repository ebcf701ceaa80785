//! One run: writes and faults, then a fault-free phase in which every backup must recover.

use std::sync::Arc;
use std::time::Duration;

use backup::{Effect, Request, Response, State, Target, TargetRequest};

use super::bucket::Bucket;
use super::checks::Ledger;
use super::host::{Host, InFlight};
use super::model::Model;
use super::{Bug, Counts, Millis};
use crate::cluster::SimRng;

const TICK: Millis = 100;
const FAULT_PHASE: Millis = 60_000;
/// Longer than the maximum backoff between snapshot attempts, which a run can reach.
const RECOVERY_TIMEOUT: Millis = 150_000;
const MAX_CLUSTERS: usize = 4;
const NEVER: Millis = Millis::MAX;

/// Each run draws a subset of these, so that some runs have few enough faults for the stricter checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    Crash,
    CleanStop,
    Partition,
    Election,
    ClockStep,
    Outage,
    LostObject,
    WipedBucket,
    PurgedWal,
    WipedMember,
    Twin,
    Copy,
    Restore,
}

const FAULTS: [(Fault, &str); 13] = [
    (Fault::Crash, "crashes"),
    (Fault::CleanStop, "clean stops"),
    (Fault::Partition, "partitions"),
    (Fault::Election, "elections"),
    (Fault::ClockStep, "clock steps"),
    (Fault::Outage, "object store outages"),
    (Fault::LostObject, "lost objects"),
    (Fault::WipedBucket, "wiped buckets"),
    (Fault::PurgedWal, "purged WALs"),
    (Fault::WipedMember, "wiped members"),
    (Fault::Twin, "twin clusters"),
    (Fault::Copy, "copied clusters"),
    (Fault::Restore, "restored clusters"),
];

pub(crate) struct World {
    pub now: Millis,
    pub rng: SimRng,
    pub bug: Option<Bug>,
    pub bucket: Bucket,
    pub target: Target,
    pub models: Vec<Model>,
    pub hosts: Vec<Host>,
    pub ledger: Ledger,
    pub counts: Counts,
    pub faults: Vec<(Fault, &'static str)>,
    is_verbose: bool,
    interval: Duration,
    max_latency: Millis,
    failure_percent: u64,
    may_delete: bool,
    outage_until: Millis,
    idle_until: Millis,
}

impl World {
    pub(crate) fn new(seed: u64, bug: Option<Bug>, is_verbose: bool) -> World {
        let (mut rng, bucket) = (SimRng::new(seed), Bucket::default());
        let fault_percent = rng.pick(&[20, 40, 80]);
        let mut world = World {
            faults: FAULTS.into_iter().filter(|_| rng.percent(fault_percent)).collect(),
            interval: Duration::from_secs(rng.pick(&[5, 12, 3600])),
            max_latency: rng.pick(&[0, 200, 700]),
            failure_percent: rng.pick(&[0, 0, 2, 10]),
            may_delete: !rng.one_in(6),
            target: Target::on(Arc::new(bucket.clone()), "sim://bucket"),
            now: 0,
            rng,
            bug,
            bucket,
            models: Vec::new(),
            hosts: Vec::new(),
            ledger: Ledger::default(),
            counts: Counts::new(),
            is_verbose,
            outage_until: 0,
            idle_until: 0,
        };
        world.add_cluster(Model::new(1, 0, None), &State::default());
        world
    }

    pub(crate) fn count(&mut self, name: &'static str) {
        *self.counts.entry(name).or_default() += 1;
    }

    pub(crate) fn trace(&self, text: impl FnOnce() -> String) {
        if self.is_verbose {
            println!("{:6} {}", self.now, text());
        }
    }

    pub(crate) fn run(mut self) -> Result<Counts, String> {
        self.simulate().map_err(|violation| format!("at {} ms: {violation}", self.now))?;
        Ok(self.counts)
    }

    fn simulate(&mut self) -> Result<(), String> {
        while self.now < FAULT_PHASE {
            self.tick()?;
            if self.rng.one_in(100) {
                self.idle_until = self.now + self.rng.below(8000);
            }
            for cluster in 0..self.models.len() {
                if self.now >= self.idle_until && self.is_alive(cluster) && self.rng.one_in(3) {
                    self.models[cluster].write(self.now, &mut self.rng);
                }
            }
            if !self.faults.is_empty() && self.rng.one_in(30) {
                self.inject()?;
            }
            if self.rng.one_in(50) {
                self.spot_check()?;
            }
        }
        self.failure_percent = 0;
        while !self.has_recovered() {
            if self.now > FAULT_PHASE + RECOVERY_TIMEOUT {
                let statuses = self.hosts.iter().filter_map(|host| Some(host.process.as_ref()?.uploader.status()));
                return Err(format!("the backup has not recovered: {:#?}", statuses.collect::<Vec<_>>()));
            }
            self.tick()?;
            // A member whose WAL begins after the history's end needs a new request to recognize it.
            for cluster in 0..self.models.len() {
                if self.now.is_multiple_of(20_000) && self.is_alive(cluster) {
                    self.models[cluster].write(self.now, &mut self.rng);
                }
            }
        }
        self.final_check()
    }

    pub(crate) fn is_alive(&self, cluster: usize) -> bool {
        self.hosts.iter().any(|host| host.cluster == cluster && host.starts_at != NEVER)
    }

    fn has_recovered(&self) -> bool {
        let is_healthy = |host: &Host| {
            let Some(process) = host.process.as_ref().filter(|process| process.stops_at.is_none()) else {
                return false;
            };
            let (status, head) = (process.uploader.status(), self.models[host.cluster].head());
            let is_current = status
                .audited
                .is_some_and(|at| process.uptime(self.now) - at < Duration::from_millis(self.now - FAULT_PHASE));
            is_current
                && status.behind_seconds(process.uptime(self.now)) == 0
                && status.restorable.is_some_and(|at| at.index == head)
        };
        self.now >= FAULT_PHASE + 10_000 && self.hosts.iter().filter(|host| host.starts_at != NEVER).all(is_healthy)
    }

    fn add_cluster(&mut self, model: Model, state: &State) {
        let (cluster, members) = (self.models.len(), self.rng.pick(&[1, 3]));
        self.hosts
            .extend((0..members).map(|rank| Host::new(cluster, rank, &model, state.clone(), self.now)));
        self.models.push(model);
    }

    fn tick(&mut self) -> Result<(), String> {
        self.now += TICK;
        for member in 0..self.hosts.len() {
            let (now, cluster) = (self.now, self.hosts[member].cluster);
            if self.hosts[member].process.is_none() && now >= self.hosts[member].starts_at {
                self.hosts[member].start(now, &self.models[cluster], self.interval, self.bug, &mut self.rng);
                // Every member publishes its attributes at startup.
                self.models[cluster].write(now, &mut self.rng);
            }
            if (now / TICK + member as u64).is_multiple_of(2) {
                self.observe(member);
            }
            self.advance_requests(member)?;
            for effect in self.hosts[member].step(now, &self.models[cluster]) {
                self.handle_effect(member, effect);
            }
            let process = self.hosts[member].process.as_ref();
            if process
                .is_some_and(|process| process.stops_at.is_some_and(|end| now >= end || process.uploader.is_flushed()))
            {
                self.halt(member);
            }
        }
        Ok(())
    }

    fn observe(&mut self, member: usize) {
        let cluster = self.hosts[member].cluster;
        let is_alone = self.hosts.iter().filter(|host| host.cluster == cluster).count() == 1;
        self.hosts[member].observe(self.now, &self.models[cluster], is_alone, member as Millis, self.bug);
    }

    fn halt(&mut self, member: usize) {
        self.hosts[member].process = None;
        self.hosts[member].starts_at = self.now + self.rng.below(6000);
    }

    fn handle_effect(&mut self, member: usize, effect: Effect) {
        match effect {
            Effect::Start(lane, request) => {
                let is_slow = matches!(request, Request::UploadPinned { .. }) && self.rng.one_in(4);
                let due = self.now + self.rng.between(0, if is_slow { 5000 } else { self.max_latency });
                let process = self.hosts[member]
                    .process
                    .as_mut()
                    .expect("only a running uploader returns effects");
                process.in_flight.push(InFlight {
                    lane,
                    request,
                    due,
                    result: None,
                });
            }
            Effect::Save(state) => self.hosts[member].state = state,
            Effect::Extend => self.trace(|| format!("m{member} extends its history")),
            Effect::Log(event) => self.trace(|| format!("m{member}: {} {:?}", event.message, event.fields)),
        }
    }

    fn advance_requests(&mut self, member: usize) -> Result<(), String> {
        let Some(process) = &mut self.hosts[member].process else {
            return Ok(());
        };
        for mut flight in std::mem::take(&mut process.in_flight) {
            if flight.result.is_none() && self.now >= flight.due {
                flight.result = Some(self.execute(member, &flight.request)?);
                flight.due = self.now + self.rng.between(0, self.max_latency);
            }
            let process = self.hosts[member].process.as_mut().expect("the member is running");
            match flight.result.take_if(|_| self.now >= flight.due) {
                Some(result) => {
                    // The object may be lost before this response, and an earlier audit cannot know that it should exist.
                    if let (Request::Target(TargetRequest::Put { history, file, .. }), Ok(_)) =
                        (&flight.request, &result)
                        && self.ledger.last_loss.is_some_and(|at| self.now <= at + self.max_latency + TICK)
                        && !self.bucket.objects().contains_key(&format!("{history}/{file}"))
                    {
                        self.ledger.last_loss = Some(self.now);
                    }
                    process.uploader.finish(process.uptime(self.now), flight.lane, result);
                }
                None => process.in_flight.push(flight),
            }
        }
        Ok(())
    }

    /// Executes a request. The outer error is an invariant violation; the inner one is returned to the uploader.
    fn execute(&mut self, member: usize, request: &Request) -> Result<Result<Response, String>, String> {
        let cluster = self.hosts[member].cluster;
        match request {
            Request::Release => return Ok(Ok(Response::Done)),
            // The model has a database only at its last index, which a partitioned member may not have reached.
            Request::Pin if self.now < self.hosts[member].partitioned_until => return Ok(Err("no view".to_owned())),
            Request::Pin => {
                let (host, model) = (&mut self.hosts[member], &mut self.models[cluster]);
                host.process.as_mut().expect("the member is running").pinned = Some(model.image());
                return Ok(Ok(Response::Pinned(model.position(model.head()))));
            }
            Request::Target(TargetRequest::Delete { .. }) if !self.may_delete => return Ok(Err("denied".to_owned())),
            Request::Target(_) | Request::UploadPinned { .. } => {}
        }
        let fails = self.now < self.outage_until || self.rng.percent(self.failure_percent);
        if fails && (self.now < self.outage_until || self.rng.one_in(2)) {
            let is_hidden = self.bug == Some(Bug::FailedUploadCounts)
                && matches!(request, Request::Target(TargetRequest::Put { .. }));
            return Ok(if is_hidden {
                Ok(Response::Done)
            } else {
                Err("unavailable".to_owned())
            });
        }
        self.check_request(member, request)?;
        let response = match request {
            Request::UploadPinned { history, file } => {
                let image = self.hosts[member].process.as_mut().and_then(|process| process.pinned.take());
                let upload = self
                    .target
                    .create_object(&format!("{history}/{file}"), 0)
                    .map(backup::SnapshotWriter::new);
                let written =
                    upload.and_then(|mut writer| writer.write(&image.expect("a pinned snapshot")).and(writer.finish()));
                written.map(|()| Response::Done)
            }
            Request::Target(request) => request.execute(&self.target),
            Request::Pin | Request::Release => unreachable!("handled above"),
        };
        let response = response.map_err(|error| error.to_string())?;
        Ok(if fails {
            Err("the response was lost".to_owned())
        } else {
            Ok(response)
        })
    }

    fn inject(&mut self) -> Result<(), String> {
        let (fault, name) = self.rng.pick(&self.faults);
        let running: Vec<usize> = (0..self.hosts.len())
            .filter(|member| self.hosts[*member].process.is_some())
            .collect();
        let adds_cluster = matches!(fault, Fault::Twin | Fault::Copy | Fault::Restore);
        if running.is_empty() || (adds_cluster && self.models.len() == MAX_CLUSTERS) {
            return Ok(());
        }
        let (member, now) = (self.rng.pick(&running), self.now);
        let cluster = self.hosts[member].cluster;
        let members = self.hosts.iter().filter(|host| host.cluster == cluster).count() as u32;
        self.trace(|| format!("m{member} of cluster {cluster}: {fault:?}"));
        self.count(name);
        match fault {
            Fault::Crash => self.halt(member),
            Fault::CleanStop => {
                self.observe(member);
                let process = self.hosts[member].process.as_mut().expect("the member is running");
                process.uploader.stop();
                process.stops_at = Some(now + 5000);
            }
            Fault::Partition if members > 1 => self.hosts[member].partitioned_until = now + self.rng.below(12_000),
            Fault::Partition | Fault::Election => {
                self.models[cluster].elect(now);
                let hosts = self.hosts.iter_mut().filter(|host| host.cluster == cluster);
                hosts.for_each(|host| host.rank = (host.rank + 1) % members);
            }
            Fault::ClockStep => self.step_clock(cluster),
            Fault::Outage => self.outage_until = now + self.rng.below(10_000),
            Fault::LostObject | Fault::WipedBucket => self.lose_objects(fault == Fault::WipedBucket),
            Fault::PurgedWal => {
                let host = &mut self.hosts[member];
                host.wal_first = host.wal_first.max(host.applied.saturating_sub(self.rng.below(20)));
            }
            // The member rejoins with a snapshot from the leader.
            Fault::WipedMember if members > 1 => {
                self.halt(member);
                let (host, head) = (&mut self.hosts[member], self.models[cluster].head());
                (host.state, host.applied, host.wal_first) = (State::default(), head, head + 1);
            }
            Fault::WipedMember | Fault::Twin => self.add_twin(cluster, fault == Fault::WipedMember),
            Fault::Copy => self.add_copy(cluster),
            Fault::Restore => {
                let (model, state) = match self.restore_cluster(cluster)? {
                    Some(restored) => restored,
                    None => return Ok(()),
                };
                // Otherwise the restore is a rehearsal: both clusters run, with the same `--backup-to`.
                if !self.rng.one_in(4) {
                    self.destroy(cluster);
                }
                self.add_cluster(model, &state);
            }
        }
        Ok(())
    }

    fn step_clock(&mut self, cluster: usize) {
        let (model, now) = (&mut self.models[cluster], self.now);
        let before = model.wall(now);
        // The step takes effect after this tick's observations.
        model
            .offsets
            .push((now + 1, self.rng.pick(&[0, 0, -15_000, 15_000, 30 * 86_400_000])));
        let leap = model.wall(now + 1).saturating_sub(before + 1) * u64::from(self.bug == Some(Bug::AgesByWallClock));
        let processes = self
            .hosts
            .iter_mut()
            .filter(|host| host.cluster == cluster)
            .filter_map(|host| host.process.as_mut());
        processes.for_each(|process| process.clock_jump += leap);
    }

    fn lose_objects(&mut self, all: bool) {
        let mut objects = self.bucket.objects();
        let lost = objects.keys().nth(self.rng.below(objects.len() as u64 + 1) as usize).cloned();
        objects.retain(|path, _| !all && Some(path) != lost.as_ref());
        self.ledger.last_loss = Some(self.now);
    }

    fn destroy(&mut self, cluster: usize) {
        for host in self.hosts.iter_mut().filter(|host| host.cluster == cluster) {
            (host.process, host.starts_at) = (None, NEVER);
        }
    }

    /// Adds an empty cluster with the same ID. It models a second deployment of one template or, with `replaces`, the
    /// same members on new disks.
    fn add_twin(&mut self, cluster: usize, replaces: bool) {
        if replaces {
            self.destroy(cluster);
        }
        self.add_cluster(Model::new(self.models[cluster].id, self.models.len(), None), &State::default());
    }

    fn add_copy(&mut self, cluster: usize) {
        let (model, copy) = (self.models[cluster].copy(), self.models.len());
        let copies = self.hosts.iter().filter(|host| host.cluster == cluster).map(|host| Host {
            applied: host.applied,
            wal_first: host.wal_first,
            ..Host::new(copy, host.rank, &model, host.state.clone(), self.now)
        });
        self.hosts.extend(copies.collect::<Vec<_>>());
        self.models.push(model);
    }
}
