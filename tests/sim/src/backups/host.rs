//! A simulated member: the part of the committed Raft log that it has, and its uploader.

use std::time::Duration;

use api::pb::raftpb::Entry;
use backup::{Effect, Lane, Log, LogError, Meta, Observation, Request, Response, Settings, State, Uploader};

use super::model::Model;
use super::{Bug, KEEP, Millis, TIMING};
use crate::cluster::SimRng;

/// An uploader request in flight. It takes effect first, and its response arrives after a further delay.
pub(crate) struct InFlight {
    pub lane: Lane,
    pub request: Request,
    pub due: Millis,
    pub result: Option<Result<Response, String>>,
}

pub(crate) struct Process {
    pub uploader: Uploader,
    pub started: Millis,
    pub in_flight: Vec<InFlight>,
    pub pinned: Option<Vec<u8>>,
    /// The deadline of a clean shutdown.
    pub stops_at: Option<Millis>,
    /// [`Bug::AgesByWallClock`]: the sum of forward steps.
    pub clock_jump: Millis,
}

pub(crate) struct Host {
    pub cluster: usize,
    pub rank: u32,
    pub applied: u64,
    /// The first index in its WAL.
    pub wal_first: u64,
    pub state: State,
    pub partitioned_until: Millis,
    /// When the member starts if it is down. `Millis::MAX` if its cluster was destroyed.
    pub starts_at: Millis,
    pub process: Option<Process>,
}

impl Process {
    pub(crate) fn uptime(&self, now: Millis) -> Duration {
        Duration::from_millis(now - self.started + self.clock_jump)
    }
}

impl Host {
    pub(crate) fn new(cluster: usize, rank: u32, model: &Model, state: State, now: Millis) -> Host {
        Host {
            cluster,
            rank,
            applied: model.base.index,
            wal_first: model.base.index + 1,
            state,
            partitioned_until: 0,
            starts_at: now,
            process: None,
        }
    }

    pub(crate) fn start(&mut self, now: Millis, model: &Model, interval: Duration, bug: Option<Bug>, rng: &mut SimRng) {
        let mut settings = Settings {
            target: "sim://bucket".to_owned(),
            meta: Meta {
                cluster: model.id,
                recipients: 0,
            },
            interval,
            keep: KEEP,
            timing: TIMING,
            seed: rng.next_u64(),
        };
        if bug == Some(Bug::NoGracePeriod) {
            settings.timing.grace = Duration::ZERO;
        }
        self.process = Some(Process {
            uploader: Uploader::new(settings, self.state.clone()),
            started: now,
            in_flight: Vec::new(),
            pinned: None,
            stops_at: None,
            clock_jump: 0,
        });
    }

    /// Applies all committed entries unless the member is partitioned, then reports its position to the uploader.
    pub(crate) fn observe(&mut self, now: Millis, model: &Model, is_alone: bool, skew: Millis, bug: Option<Bug>) {
        let Some(process) = &mut self.process else { return };
        let (is_connected, at) = (now >= self.partitioned_until, process.uptime(now));
        if is_connected {
            self.applied = model.head();
        }
        process.uploader.observe(&Observation {
            do_peers_encrypt: Some(false),
            at,
            wall: model.wall(now) + skew,
            applied: model.position(self.applied),
            consistent_index: self.applied,
            confirmed: (is_connected || bug == Some(Bug::ConfirmsWithoutQuorum)).then_some(at),
            rank: self.rank,
            is_alone,
        });
    }

    pub(crate) fn step(&mut self, now: Millis, model: &Model) -> Vec<Effect> {
        let Some(process) = &mut self.process else { return Vec::new() };
        let (first, applied) = (self.wal_first, self.applied);
        process.uploader.step(process.uptime(now), &mut Wal { model, first, applied })
    }
}

struct Wal<'w> {
    model: &'w Model,
    first: u64,
    applied: u64,
}

/// Replaces the byte limit of a read, which simulated entries are too small to reach.
const MAX_ENTRIES_READ: usize = 40;

impl Log for Wal<'_> {
    fn read(&mut self, first: u64, last: u64, _: usize) -> Result<Vec<Entry>, LogError> {
        assert!(
            first <= last && last <= self.applied,
            "invalid read of entries {first} to {last}: the applied index is {}",
            self.applied
        );
        if first < self.first {
            return Err(LogError::Gone { before: self.first });
        }
        let entry = |index| self.model.get(index).expect("an applied entry").entry.clone();
        Ok((first..=last).take(MAX_ENTRIES_READ).map(entry).collect())
    }
}
