//! The last hour, in intervals.

use std::collections::VecDeque;
use std::time::Duration;

use api::pb::quorate::{Interval, PrefixCount};

use crate::key_name;
use crate::recorder::{RETENTION, age_ms};
use crate::stages::{Baseline, Stages};
use crate::traffic::Traffic;

pub const INTERVAL: Duration = Duration::from_secs(10);
/// Kept per interval.
const PREFIXES: usize = 16;

/// Values that are read at the end of an interval.
#[derive(Clone, Copy, Debug, Default)]
pub struct Gauges {
    pub database_bytes: u64,
    /// Since the member started.
    pub throttled: Duration,
}

pub(crate) struct Timeline {
    /// With the time of their end.
    closed: VecDeque<(Duration, Interval)>,
    open: Start,
}

#[derive(Clone, Default)]
struct Start {
    time: Duration,
    throttled: Duration,
    baseline: Baseline,
}

impl Start {
    /// The interval up to now, which becomes the start. `ends` also resets the counts.
    fn advance(&mut self, now: Duration, gauges: Gauges, stages: &Stages, traffic: &Traffic, ends: bool) -> Interval {
        let tally = traffic.by_prefix(ends);
        let total = tally.total();
        let count = |(name, counts): &(Box<[u8]>, crate::Counts)| PrefixCount {
            name: key_name(name),
            requests: counts.reads + counts.writes,
        };
        Interval {
            age_ms: 0,
            duration_ms: age_ms(now, std::mem::replace(&mut self.time, now)),
            stages: stages.summarize(&mut self.baseline, ends),
            reads: total.reads,
            writes: total.writes,
            errors: total.errors,
            database_bytes: gauges.database_bytes,
            throttled_ms: age_ms(gauges.throttled, std::mem::replace(&mut self.throttled, gauges.throttled)),
            prefixes: tally.into_rows(PREFIXES).0.iter().map(count).collect(),
        }
    }
}

impl Timeline {
    pub(crate) fn new(time: Duration) -> Timeline {
        Timeline {
            closed: VecDeque::new(),
            open: Start { time, ..Start::default() },
        }
    }

    pub(crate) fn close(&mut self, now: Duration, gauges: Gauges, stages: &Stages, traffic: &Traffic) {
        while self.closed.pop_front_if(|(end, _)| *end + RETENTION < now).is_some() {}
        self.closed.push_back((now, self.open.advance(now, gauges, stages, traffic, true)));
    }

    pub(crate) fn report(&self, now: Duration, gauges: Gauges, stages: &Stages, traffic: &Traffic) -> Vec<Interval> {
        let closed = self.closed.iter().map(|(end, interval)| Interval {
            age_ms: age_ms(now, *end),
            ..interval.clone()
        });
        closed
            .chain([self.open.clone().advance(now, gauges, stages, traffic, false)])
            .collect()
    }
}
