//! Measures progress as a client would: a probe requests a read index, and completes when that index is applied.
//!
//! `clock` is the time in ticks, by which waits are judged. `now` is the real time, which gives finer measurements.

use std::collections::VecDeque;
use std::time::Duration;

/// Bounds each list. A response that takes longer than this many rounds counts as none.
const MAX_PROBES: usize = 32;

#[derive(Debug)]
struct Unconfirmed {
    id: u64,
    sent: Duration,
    /// No earlier probe was waiting. Only such a probe is timed, so that one long gap is one sample.
    is_first: bool,
}

#[derive(Debug)]
struct Unapplied {
    index: u64,
    sent: Duration,
    confirmed_clock: Duration,
}

#[derive(Debug, Default)]
pub(super) struct Probes {
    unconfirmed: VecDeque<Unconfirmed>,
    unconfirmed_since: Option<Duration>,
    unapplied: VecDeque<Unapplied>,
    applied: u64,
    applied_clock: Duration,
    latencies: VecDeque<Duration>,
    has_completed: bool,
}

fn push_bounded<T>(list: &mut VecDeque<T>, item: T) {
    if list.len() == MAX_PROBES {
        list.pop_front();
    }
    list.push_back(item);
}

impl Probes {
    /// Whether the member has caught up once. Until then it is starting, and serves no client.
    pub fn has_completed(&self) -> bool {
        self.has_completed
    }

    pub fn sent(&mut self, id: u64, clock: Duration, now: Duration) {
        let is_first = self.unconfirmed_since.is_none();
        self.unconfirmed_since.get_or_insert(clock);
        push_bounded(&mut self.unconfirmed, Unconfirmed { id, sent: now, is_first });
    }

    pub fn confirmed(&mut self, context: &[u8], index: u64, clock: Duration, now: Duration) {
        let Some(position) = self.unconfirmed.iter().position(|probe| probe.id.to_be_bytes() == context) else {
            return;
        };
        let Unconfirmed { sent, is_first, .. } = self.unconfirmed[position];
        self.unconfirmed.drain(..=position);
        self.unconfirmed_since = (!self.unconfirmed.is_empty()).then_some(clock);
        if is_first {
            push_bounded(&mut self.latencies, now.saturating_sub(sent));
        }
        // The oldest probes show the lag, so the newest one makes room.
        self.unapplied.truncate(MAX_PROBES - 1);
        self.unapplied.push_back(Unapplied {
            index,
            sent,
            confirmed_clock: clock,
        });
    }

    /// Returns when the newest probe that this index completes was sent.
    pub fn applied(&mut self, index: u64, clock: Duration) -> Option<Duration> {
        if index > self.applied {
            (self.applied, self.applied_clock) = (index, clock);
        }
        let completed = std::iter::from_fn(|| self.unapplied.pop_front_if(|probe| probe.index <= index)).last()?;
        self.has_completed = true;
        Some(completed.sent)
    }

    /// How long probes have waited without any response.
    pub fn confirm_wait(&self, clock: Duration) -> Duration {
        self.unconfirmed_since.map_or(Duration::ZERO, |since| clock - since)
    }

    /// How long the oldest confirmed probe has waited for its index.
    pub fn lag(&self, clock: Duration) -> Duration {
        self.unapplied.front().map_or(Duration::ZERO, |probe| clock - probe.confirmed_clock)
    }

    /// How long a confirmed probe has waited without any entry being applied.
    pub fn apply_wait(&self, clock: Duration) -> Duration {
        self.lag(clock).min(clock - self.applied_clock)
    }

    /// By how much the slowest eighth of the recent responses exceeded the fastest.
    pub fn jitter(&self) -> Duration {
        let mut sorted = Vec::from(self.latencies.clone());
        sorted.sort_unstable();
        match sorted.first() {
            Some(fastest) if sorted.len() > 2 => sorted[sorted.len() - (sorted.len() / 8).max(2)] - *fastest,
            _ => Duration::ZERO,
        }
    }
}
