//! The links between members. They delay, drop, duplicate and reorder messages, and can be cut in one or both
//! directions.

use super::options::Options;
use super::rng::SimRng;
use super::{Micros, SECOND};

/// Each ordered pair of hosts has its own link.
#[derive(Debug)]
pub(crate) struct Network {
    members: usize,
    cut: Vec<bool>,
    /// Per link, the size in bytes above which it loses messages.
    max_bytes: Vec<u64>,
    /// Per link, the arrival time of the latest message. Used only if links preserve order.
    last_arrival: Vec<Micros>,
    delay: (Micros, Micros),
    loss_percent: u64,
    duplicate_percent: u64,
    late_permille: u64,
    held_back: bool,
    long_delay_permille: u64,
    /// When the last held-back or stalled message arrives.
    pub last_late_arrival: Micros,
    in_order: bool,
    /// Per host, until when appends to it are delayed.
    pub appends_held: Vec<Micros>,
}

impl Network {
    pub(crate) fn new(options: &Options) -> Network {
        let links = options.hosts() * options.hosts();
        Network {
            members: options.hosts(),
            cut: vec![false; links],
            max_bytes: vec![u64::MAX; links],
            last_arrival: vec![0; links],
            delay: options.delay,
            loss_percent: options.loss_percent,
            duplicate_percent: options.twice_percent,
            late_permille: options.late_permille,
            held_back: options.held_back,
            long_delay_permille: options.long_delay_permille,
            last_late_arrival: 0,
            in_order: options.in_order,
            appends_held: vec![0; options.hosts()],
        }
    }

    /// The arrival times of the copies of a message that is sent now. Empty if it is lost. With `once`, it is never
    /// duplicated.
    pub(crate) fn arrivals(
        &mut self,
        now: Micros,
        (from, to): (usize, usize),
        once: bool,
        rng: &mut SimRng,
    ) -> Vec<Micros> {
        let link = from * self.members + to;
        if self.cut[link] || rng.percent(self.loss_percent) {
            return Vec::new();
        }
        let copies = 1 + usize::from(rng.percent(self.duplicate_percent) && !once);
        let mut arrivals = Vec::with_capacity(copies);
        for _ in 0..copies {
            let mut at = now + rng.between(self.delay.0, self.delay.1);
            if self.in_order {
                at = at.max(self.last_arrival[link]);
                self.last_arrival[link] = at;
            }
            arrivals.push(at);
        }
        if rng.below(1_000) < self.late_permille && (!once || self.held_back) {
            let max_seconds = if self.held_back { 300 } else { 30 };
            let at = now + rng.between(SECOND, max_seconds * SECOND);
            if self.held_back {
                arrivals.clear();
                self.last_late_arrival = self.last_late_arrival.max(at);
            }
            arrivals.push(at);
        }
        arrivals
    }

    /// The time that a stalled connection adds to a message's delay; usually 0.
    pub(crate) fn stall(&mut self, now: Micros, is_proposal: bool, rng: &mut SimRng) -> Micros {
        let permille = self.long_delay_permille * if is_proposal { 10 } else { 1 };
        if permille == 0 || rng.below(1_000) >= permille {
            return 0;
        }
        let stall = rng.between(SECOND / 10, 8 * SECOND);
        self.last_late_arrival = self.last_late_arrival.max(now + stall + self.delay.1);
        stall
    }

    /// Whether the link drops all messages, including those in flight.
    pub(crate) fn is_cut(&self, from: usize, to: usize) -> bool {
        self.cut[from * self.members + to]
    }

    pub(crate) fn cut(&mut self, from: usize, to: usize) {
        self.cut[from * self.members + to] = true;
    }

    pub(crate) fn limit_size(&mut self, from: usize, to: usize, max_bytes: u64) {
        self.max_bytes[from * self.members + to] = max_bytes;
    }

    pub(crate) fn is_too_large(&self, from: usize, to: usize, bytes: u64) -> bool {
        bytes > self.max_bytes[from * self.members + to]
    }

    /// Restores all links that are cut or limited.
    pub(crate) fn heal(&mut self) {
        self.max_bytes.fill(u64::MAX);
        self.cut.fill(false);
    }

    /// Restores all links, and stops dropping, duplicating and stalling new messages.
    pub(crate) fn end_faults(&mut self) {
        self.heal();
        self.loss_percent = 0;
        self.duplicate_percent = 0;
        self.late_permille = 0;
        self.long_delay_permille = 0;
        self.delay = (100, 2_000);
    }
}
