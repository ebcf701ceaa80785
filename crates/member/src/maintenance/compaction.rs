//! Automatic compaction (`--auto-compaction-mode`, `--auto-compaction-retention`).
//!
//! Invariant: the revision that is compacted to is at least as old as the retention. Every member samples its
//! revision, so that a new leader knows at once which one that is.

use std::collections::VecDeque;
use std::time::Duration;

/// The interval between checks in revision mode.
pub const REVISION_INTERVAL: Duration = Duration::from_secs(300);
/// After the first periodic compaction, one is due at least this often.
const MAX_INTERVAL: Duration = Duration::from_secs(3600);
/// Samples between two periodic compactions.
const SAMPLES: u32 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompactionMode {
    Periodic(Duration),
    Revision { keep: i64, interval: Duration },
}

#[derive(Debug)]
pub struct AutoCompactor {
    mode: CompactionMode,
    /// The oldest sample is as old as the period, once there are enough.
    samples: VecDeque<i64>,
    compacted: i64,
    not_before: Duration,
}

impl AutoCompactor {
    pub fn new(mode: CompactionMode, now: Duration, revision: i64) -> AutoCompactor {
        AutoCompactor {
            mode,
            samples: VecDeque::from([revision]),
            compacted: 0,
            not_before: match mode {
                CompactionMode::Periodic(period) => now + period,
                CompactionMode::Revision { .. } => now,
            },
        }
    }

    /// The minimum time before each [`AutoCompactor::step`].
    pub fn interval(&self) -> Duration {
        match self.mode {
            CompactionMode::Periodic(period) => period.min(MAX_INTERVAL) / SAMPLES,
            CompactionMode::Revision { interval, .. } => interval,
        }
    }

    /// Samples the store's current revision. Returns the revision to compact to, if this member leads and a compaction
    /// is due.
    pub fn step(&mut self, now: Duration, revision: i64, leads: bool) -> Option<i64> {
        let target = match self.mode {
            CompactionMode::Revision { keep, .. } => revision.saturating_sub(keep),
            CompactionMode::Periodic(period) => {
                let oldest = self.samples[0];
                self.samples.push_back(revision);
                if self.samples.len() as u128 > period.as_nanos() / self.interval().as_nanos().max(1) + 1 {
                    self.samples.pop_front();
                }
                oldest
            }
        };
        (leads && now >= self.not_before && target > 0 && target != self.compacted).then_some(target)
    }

    /// Records a compaction to this revision, whichever client requested it.
    pub fn compacted(&mut self, now: Duration, revision: i64) {
        self.compacted = revision;
        if let CompactionMode::Periodic(period) = self.mode {
            self.not_before = now + period.min(MAX_INTERVAL);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    /// The minute and the revision of each compaction.
    fn run(mode: CompactionMode, hours: u32, revisions_per_hour: u64) -> Vec<(u64, i64)> {
        let mut compactor = AutoCompactor::new(mode, Duration::ZERO, 1);
        let (mut now, mut compactions) = (Duration::ZERO, Vec::new());
        while now < HOUR * hours {
            now += compactor.interval();
            if let Some(revision) = compactor.step(now, (now.as_secs() * revisions_per_hour / 3600) as i64 + 1, true) {
                compactor.compacted(now, revision);
                compactions.push((now.as_secs() / 60, revision));
            }
        }
        compactions
    }

    #[test]
    fn periodic_mode_retains_the_period() {
        // The samples reach back a little further than the period: 66 minutes for an hour.
        assert_eq!(run(CompactionMode::Periodic(HOUR), 3, 100), [(60, 1), (120, 91), (180, 191)]);
        assert_eq!(run(CompactionMode::Periodic(HOUR / 2), 1, 100), [(30, 1), (60, 46)]);
        assert_eq!(run(CompactionMode::Periodic(5 * HOUR), 7, 100), [(300, 1), (360, 91), (420, 191)]);
    }

    #[test]
    fn revision_mode_retains_the_revision_count() {
        let (keep, interval) = (60, HOUR / 2);
        assert_eq!(
            run(CompactionMode::Revision { keep, interval }, 2, 100),
            [(60, 41), (90, 91), (120, 141)]
        );
    }

    #[test]
    fn an_idle_store_is_compacted_once() {
        assert_eq!(run(CompactionMode::Periodic(HOUR), 5, 0), [(60, 1)]);
    }
}
