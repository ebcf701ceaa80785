//! Detects that this member is persistently far slower than a quorum of the others.

use std::collections::VecDeque;
use std::time::Duration;

use super::report::{Speed, micros};
use super::{Cause, Observation};

/// A delay is far longer than another if it is this multiple of it, and longer by a margin.
const SLOWER_FACTOR: u64 = 4;
/// The margin for the disk and the CPU, in tenths of a heartbeat interval.
const MARGIN_TENTHS: u32 = 3;

fn is_far_longer(delay_us: u64, other_us: u64, margin: Duration) -> bool {
    other_us <= delay_us / SLOWER_FACTOR && delay_us - other_us >= micros(margin)
}

#[derive(Debug, Default)]
struct Mean {
    sum: Duration,
    count: u32,
}

impl Mean {
    fn add(&mut self, sample: Duration) {
        self.sum = self.sum.saturating_add(sample);
        self.count += 1;
    }

    fn take(&mut self) -> Option<u64> {
        let Mean { sum, count } = std::mem::take(self);
        sum.checked_div(count).map(micros)
    }
}

#[derive(Debug)]
pub(super) struct Pace {
    tick: Duration,
    /// The length of a period.
    election: Duration,
    slow_periods: u32,
    elapsed: Duration,
    syncs: Mean,
    scheduling: Mean,
    speed: Speed,
    /// Rises by one in a slow period, and falls by two in any other.
    score: u32,
    /// The causes of the last `slow_periods` slow periods.
    causes: VecDeque<Cause>,
    slowness: Option<Cause>,
}

impl Pace {
    pub(crate) fn new(tick: Duration, election: Duration, slow_periods: u32) -> Pace {
        Pace {
            tick,
            election,
            slow_periods,
            elapsed: Duration::ZERO,
            syncs: Mean::default(),
            scheduling: Mean::default(),
            speed: Speed::default(),
            score: 0,
            causes: VecDeque::new(),
            slowness: None,
        }
    }

    pub(crate) fn speed(&self) -> Speed {
        self.speed
    }

    pub(crate) fn slowness(&self) -> Option<Cause> {
        self.slowness
    }

    pub(crate) fn synced(&mut self, took: Duration) {
        self.syncs.add(took);
    }

    /// `others` are the speeds of the other voters that are heard. Returns whether to sync the WAL: a suspect disk needs
    /// a measurement in each period, also without writes. The disks that it is compared with need new ones too, or one
    /// fast sync before an idle time would count for all of that time.
    pub(crate) fn tick(
        &mut self,
        seen: &Observation,
        lag: Duration,
        others: impl Iterator<Item = Speed> + Clone,
    ) -> bool {
        self.scheduling.add(seen.scheduling_delay);
        self.elapsed += self.tick;
        if self.elapsed < self.election {
            return false;
        }
        self.elapsed = Duration::ZERO;
        let sync_us = self.syncs.take();
        self.speed = Speed {
            sync_us: sync_us.unwrap_or(self.speed.sync_us),
            scheduling_us: self.scheduling.take().unwrap_or_default(),
            lag_us: micros(lag),
            is_disk_suspect: false,
        };
        let is_slower = |delay: fn(&Speed) -> u64, margin: Duration| {
            let is_faster = |other: &Speed| is_far_longer(delay(&self.speed), delay(other), margin);
            others.clone().filter(is_faster).count() >= seen.quorum()
        };
        let margin = self.tick * MARGIN_TENTHS / 10;
        let is_cpu_slow = is_slower(|speed| speed.scheduling_us, margin);
        let is_disk_slow = is_slower(|speed| speed.sync_us, margin);
        // Under overload, the queue forms at the slowest member, however small the difference. So lag needs a wide margin.
        let is_lagging = is_slower(|speed| speed.lag_us, self.election);
        self.speed.is_disk_suspect = is_disk_slow;
        let is_old_reference = sync_us.is_none() && others.clone().any(|other| other.is_disk_suspect);
        let cause = if is_cpu_slow {
            Some(Cause::SlowCpu)
        } else if is_disk_slow {
            Some(Cause::SlowDisk)
        } else if is_lagging {
            Some(Cause::Lagging)
        } else {
            None
        };
        self.end_period(cause);
        self.speed.is_disk_suspect || is_old_reference || self.slowness == Some(Cause::SlowDisk)
    }

    fn end_period(&mut self, cause: Option<Cause>) {
        let Some(cause) = cause else {
            self.score = self.score.saturating_sub(2);
            if self.score == 0 {
                self.slowness = None;
            }
            return;
        };
        self.causes.push_back(cause);
        if self.causes.len() > self.slow_periods as usize {
            self.causes.pop_front();
        }
        self.score = self.slow_periods.min(self.score + 1);
        if self.score == self.slow_periods {
            // A member that catches up after a snapshot lags for a while, and some of its syncs are slow too. Naming the
            // last period's cause would send the operator to a healthy disk.
            let periods = |cause: &Cause| self.causes.iter().filter(|other| *other == cause).count();
            self.slowness = self.causes.iter().copied().max_by_key(periods);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The slowness after each run of periods with one cause.
    fn slowness_after<const N: usize>(runs: [(Option<Cause>, u32); N]) -> [Option<Cause>; N] {
        let mut pace = Pace::new(Duration::from_millis(100), Duration::from_secs(1), 20);
        runs.map(|(cause, periods)| {
            (0..periods).for_each(|_| pace.end_period(cause));
            pace.slowness()
        })
    }

    const DISK: Option<Cause> = Some(Cause::SlowDisk);
    const LAG: Option<Cause> = Some(Cause::Lagging);

    #[test]
    fn a_few_slow_syncs_of_a_lagging_member_do_not_blame_its_disk() {
        assert_eq!(slowness_after([(LAG, 19), (DISK, 1), (LAG, 5), (DISK, 2)]), [None, LAG, LAG, LAG]);
    }

    #[test]
    fn a_new_cause_is_named_once_it_prevails() {
        assert_eq!(slowness_after([(LAG, 3600), (DISK, 9), (DISK, 2)]), [LAG, LAG, DISK]);
    }

    #[test]
    fn an_earlier_episode_does_not_name_the_next() {
        let runs = [(DISK, 20), (None, 9), (None, 1), (LAG, 19), (LAG, 1)];
        assert_eq!(slowness_after(runs), [DISK, DISK, None, None, LAG]);
    }
}
