//! Sizes the write window: the measured drain rate times a target latency.
//!
//! That keeps disks and links busy, and leaves all other waiting in the fair queue, where it can be reordered and
//! cancelled. The size changes once per round, which lasts as long as a write takes.

use std::time::Duration;

const MIN_WINDOW: u64 = 384 << 10;
const INITIAL_WINDOW: u64 = 4 << 20;
/// The target latency is 1.5 times the uncongested one (on average, a write waits for half of another fsync) plus a
/// queueing delay. Large batches use a disk best, so the delay is short only while small writes compete with bulk.
const SHORT_DELAY: Duration = Duration::from_millis(8);
const LONG_DELAY: Duration = Duration::from_millis(200);
/// Small writes compete if there was one this recently, and they make up less than 1/`SMALL_SHARE` of the bytes.
const SMALL_WRITE_MEMORY: Duration = Duration::from_secs(10);
const SMALL_SHARE: u64 = 16;
/// A member claims at least 1/`MIN_SHARE` of the cluster's drain rate. Otherwise a follower, whose target is one round
/// trip higher, would crowd out the leader's clients.
const MIN_SHARE: u64 = 4;
/// The base latency rises only to the minimum of this many uncongested rounds in a row.
const BASE_ROUNDS: u32 = 16;

/// What was applied in one round.
#[derive(Debug, Default)]
struct Round {
    started: Duration,
    total_bytes: u64,
    small_bytes: u64,
    largest: u64,
    own_bytes: u64,
    own_writes: u32,
    own_latency: Duration,
}

#[derive(Debug)]
pub(super) struct Estimator {
    size: u64,
    round: Round,
    /// The latency of a write that does not queue.
    base: Option<Duration>,
    /// Uncongested rounds in a row, and their lowest latency.
    uncongested: (u32, Duration),
    last_small_write: Option<Duration>,
    latency: Duration,
}

impl Default for Estimator {
    fn default() -> Estimator {
        Estimator {
            size: INITIAL_WINDOW,
            round: Round::default(),
            base: None,
            uncongested: (0, Duration::MAX),
            last_small_write: None,
            latency: Duration::ZERO,
        }
    }
}

impl Estimator {
    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    /// The mean latency of the last round.
    pub(crate) fn latency(&self) -> Duration {
        self.latency
    }

    /// Halves the window after a proposal was lost.
    pub(crate) fn back_off(&mut self) {
        self.size = (self.size / 2).max(MIN_WINDOW);
    }

    /// Counts an applied write, whichever member proposed it.
    pub(crate) fn applied(&mut self, cost: u64, now: Duration) {
        self.round.total_bytes += cost;
        self.round.largest = self.round.largest.max(cost);
        if cost <= super::SMALL_BYTES {
            self.round.small_bytes += cost;
            self.last_small_write = Some(now);
        }
    }

    /// Counts an applied write that this member admitted.
    pub(crate) fn completed(&mut self, cost: u64, latency: Duration) {
        self.base = self.base.map(|base| base.min(latency));
        self.uncongested.1 = self.uncongested.1.min(latency);
        self.round.own_bytes += cost;
        self.round.own_writes += 1;
        self.round.own_latency += latency;
    }

    /// Ends the round if it has lasted as long as its writes took. Call it after each batch of applied entries.
    pub(crate) fn update(&mut self, now: Duration) {
        let elapsed = now.saturating_sub(self.round.started);
        let latency = self.round.own_latency.checked_div(self.round.own_writes);
        let Some(latency) = latency.filter(|latency| elapsed >= *latency && !elapsed.is_zero()) else {
            return;
        };
        let round = std::mem::replace(
            &mut self.round,
            Round {
                started: now,
                ..Round::default()
            },
        );
        let drained_in = |time: Duration, bytes: u64| (bytes as f64 * time.div_duration_f64(elapsed)) as u64;
        self.latency = latency;
        // By Little's law, these bytes were in flight: from this member, and in the whole cluster.
        let (own, total) = (drained_in(latency, round.own_bytes), drained_in(latency, round.total_bytes));
        let minimal = MIN_WINDOW + round.largest;
        self.update_base((self.size == MIN_WINDOW || own <= minimal) && total <= MIN_SHARE * minimal);
        let is_contended = self.last_small_write.is_some_and(|at| now < at + SMALL_WRITE_MEMORY)
            && round.small_bytes < round.total_bytes / SMALL_SHARE;
        let target = self.base.unwrap_or_default() * 3 / 2 + if is_contended { SHORT_DELAY } else { LONG_DELAY };
        let ideal = drained_in(target, round.own_bytes.max(round.total_bytes / MIN_SHARE));
        // Small writes pay for every overshoot, so under contention the window grows by at most its size per second.
        let growth = if is_contended { elapsed.as_secs_f64().min(1.0) } else { 1.0 };
        let max = self.size + (self.size as f64 * growth) as u64;
        // Below the target, a low drain rate only means that clients send little.
        if ideal > self.size || latency > target {
            self.size = self.size.midpoint(ideal).clamp(MIN_WINDOW, max);
        }
    }

    /// Only writes with little ahead of them can show that disks or links have become slower.
    fn update_base(&mut self, is_uncongested: bool) {
        let (rounds, lowest) = std::mem::replace(&mut self.uncongested, (0, Duration::MAX));
        if !is_uncongested {
            return;
        }
        if rounds == BASE_ROUNDS || self.base.is_none() {
            self.base = Some(lowest);
        } else {
            self.uncongested = (rounds + 1, lowest);
        }
    }
}
