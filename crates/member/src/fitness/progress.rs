//! Measures progress as a client would: a probe requests a read index, and completes when that index is applied.
//!
//! `clock` is the time in ticks, by which waits are judged. `now` is the real time, which gives finer measurements.

use std::collections::VecDeque;
use std::time::Duration;

/// Bounds each list of probes. A response that takes longer than this many rounds counts as none.
const MAX_PROBES: usize = 32;
/// About a minute of probes. Fewer would often include no retransmission, even if a tenth of all packets are lost.
const MAX_LATENCIES: usize = 200;
/// A faulty leader delays this many responses before it is found out.
const OUTLIERS: usize = 3;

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
    /// The last known leader, and how long its responses took.
    leader: u64,
    latencies: VecDeque<Duration>,
    has_completed: bool,
}

fn push_bounded<T>(list: &mut VecDeque<T>, item: T, limit: usize) {
    if list.len() == limit {
        list.pop_front();
    }
    list.push_back(item);
}

impl Probes {
    /// Whether the member has caught up once. Until then it is starting, and serves no client.
    pub(crate) fn has_completed(&self) -> bool {
        self.has_completed
    }

    /// A new leader may be nearer or farther, and the old one may have been replaced for its delays. So a leader change
    /// discards the measured latencies.
    pub(crate) fn follow(&mut self, leader: u64) {
        if leader != 0 && std::mem::replace(&mut self.leader, leader) != leader {
            self.latencies.clear();
        }
    }

    pub(crate) fn sent(&mut self, id: u64, clock: Duration, now: Duration) {
        let is_first = self.unconfirmed_since.is_none();
        self.unconfirmed_since.get_or_insert(clock);
        push_bounded(&mut self.unconfirmed, Unconfirmed { id, sent: now, is_first }, MAX_PROBES);
    }

    pub(crate) fn confirmed(&mut self, context: &[u8], index: u64, clock: Duration, now: Duration) {
        let Some(position) = self.unconfirmed.iter().position(|probe| probe.id.to_be_bytes() == context) else {
            return;
        };
        let Unconfirmed { sent, is_first, .. } = self.unconfirmed[position];
        self.unconfirmed.drain(..=position);
        self.unconfirmed_since = (!self.unconfirmed.is_empty()).then_some(clock);
        if is_first {
            push_bounded(&mut self.latencies, now.saturating_sub(sent), MAX_LATENCIES);
        }
        // After a disk has lost committed entries, an earlier probe would wait for an index that no longer exists.
        self.unapplied.iter_mut().for_each(|probe| probe.index = probe.index.min(index));
        // While the applier lags, this list fills up. The lag is the age of the oldest probe, so the newest is dropped.
        self.unapplied.truncate(MAX_PROBES - 1);
        self.unapplied.push_back(Unapplied {
            index,
            sent,
            confirmed_clock: clock,
        });
    }

    /// Returns when the newest probe that this index completes was sent.
    pub(crate) fn applied(&mut self, index: u64, clock: Duration) -> Option<Duration> {
        if index > self.applied {
            self.applied = index;
            self.applied_clock = clock;
        }
        let completed = std::iter::from_fn(|| self.unapplied.pop_front_if(|probe| probe.index <= index)).last()?;
        self.has_completed = true;
        Some(completed.sent)
    }

    /// How long probes have waited without any response.
    pub(crate) fn confirm_wait(&self, clock: Duration) -> Duration {
        self.unconfirmed_since.map_or(Duration::ZERO, |since| clock - since)
    }

    /// How long the oldest confirmed probe has waited for its index.
    pub(crate) fn lag(&self, clock: Duration) -> Duration {
        self.unapplied.front().map_or(Duration::ZERO, |probe| clock - probe.confirmed_clock)
    }

    /// How long a confirmed probe has waited without any entry being applied.
    pub(crate) fn apply_wait(&self, clock: Duration) -> Duration {
        self.lag(clock).min(clock - self.applied_clock)
    }

    /// By how much the recent responses exceeded the fastest, apart from a few outliers.
    pub(crate) fn jitter(&self) -> Duration {
        let mut sorted = Vec::from(self.latencies.clone());
        sorted.sort_unstable();
        sorted.iter().nth_back(OUTLIERS).map_or(Duration::ZERO, |slow| *slow - sorted[0])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The cluster's commit index goes back if a quorum's disks lose committed entries. An idle member then never
    /// applies the index of an earlier probe, and would stay unfit.
    #[test]
    fn no_probe_waits_for_an_index_beyond_a_later_one() {
        let mut probes = Probes::default();
        for (id, index) in [(1_u64, 20), (2, 15)] {
            probes.sent(id, Duration::ZERO, Duration::ZERO);
            probes.confirmed(&id.to_be_bytes(), index, Duration::ZERO, Duration::ZERO);
        }
        let later = Duration::from_secs(5);
        probes.applied(14, later);
        assert_eq!(probes.lag(later), later);
        probes.applied(15, later);
        assert_eq!(probes.lag(later), Duration::ZERO);
    }

    #[test]
    fn jitter_outlasts_a_lucky_streak_but_not_its_leader() {
        let (mut probes, retransmission) = (Probes::default(), Duration::from_millis(400));
        probes.follow(1);
        for id in 0..150_u64 {
            probes.sent(id, Duration::ZERO, Duration::ZERO);
            probes.confirmed(&id.to_be_bytes(), 0, Duration::ZERO, retransmission * u32::from(id < 4));
        }
        for (leader, jitter) in [(0, retransmission), (1, retransmission), (2, Duration::ZERO)] {
            probes.follow(leader);
            assert_eq!(probes.jitter(), jitter);
        }
    }
}
