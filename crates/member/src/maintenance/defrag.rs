//! Automatic defragmentation: when free space is worth reclaiming.
//!
//! Space that the next writes would allocate again is not, unless the quota is near. `budget` paces the steps.

use std::time::Duration;

use crate::handles::Handles;

/// The interval between checks for free space.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum time between two attempts while readers hold pages.
const MAX_BACKOFF: Duration = Duration::from_secs(60);

/// Pages of 4 KiB that one step moves: half a megabyte, less than many commits.
pub const STEP_PAGES: usize = 128;
/// Free space up to this is left for the next writes.
pub const MIN_FREE_BYTES: u64 = 1 << 20;
/// Free space up to 1/`MIN_FREE_SHARE` of the file is also left, because a steady workload would allocate it again.
const MIN_FREE_SHARE: u64 = 4;
const MIN_FREE_SHARE_NEAR_QUOTA: u64 = 64;
/// Up to this much of the reclaimed space stays allocated to the file. etcd keeps all of it, so it can still write when
/// another program has filled the volume, but only until the two WAL segments that it has allocated are full.
const MAX_RESERVED_BYTES: u64 = 128 << 20;

/// Space that is left for steady churn is reclaimed after all if no compaction follows for this long, and for two of
/// its cycles.
const MIN_CHURN_EXPIRY: Duration = Duration::from_secs(60);
/// The cycle in which a member starts is incomplete, so it has seen two whole ones after this many compactions.
const KNOWN_AFTER_COMPACTIONS: u32 = 3;
/// Until then, it measures the writes for at least this long, and assumes that they continue for a long cycle.
const MIN_MEASUREMENT: Duration = Duration::from_secs(2);
const ASSUMED_CYCLE: Duration = Duration::from_secs(3600);
/// The writes have ended if the database has not grown for this long.
const QUIET_AFTER: Duration = Duration::from_secs(5);

/// How much the database grows between compactions. A steady workload allocates that much again after each one.
#[derive(Debug, Default)]
struct Churn {
    compaction: Option<i64>,
    live: Option<u64>,
    /// Bytes in the current cycle, and in the two before it.
    growth: [u64; 3],
    cycle_began: Duration,
    expires: Duration,
    compactions: u32,
    grew_at: Duration,
}

impl Churn {
    fn observe(&mut self, now: Duration, compaction: Option<i64>, live: u64) {
        let Some(before) = self.live.replace(live) else {
            (self.compaction, self.cycle_began) = (compaction, now);
            return;
        };
        self.growth[0] += live.saturating_sub(before);
        if live > before {
            self.grew_at = now;
        }
        if std::mem::replace(&mut self.compaction, compaction) != compaction {
            self.growth = [0, self.growth[0], self.growth[1]];
            self.expires = now + MIN_CHURN_EXPIRY.max(2 * (now - self.cycle_began));
            self.cycle_began = now;
            self.compactions = self.compactions.saturating_add(1);
        }
    }

    /// The bytes that writes will allocate before the next compaction.
    fn expected(&self, now: Duration) -> u64 {
        if self.live.is_none() || self.compactions >= KNOWN_AFTER_COMPACTIONS {
            return self.expected_from_cycles(now);
        }
        self.expected_from_cycles(now).max(self.expected_from_rate(now))
    }

    fn expected_from_rate(&self, now: Duration) -> u64 {
        let measured = now.saturating_sub(self.cycle_began);
        if measured < MIN_MEASUREMENT {
            u64::MAX
        } else if now < self.grew_at + QUIET_AFTER {
            self.growth[0].saturating_mul(ASSUMED_CYCLE.as_secs()) / measured.as_secs()
        } else {
            0
        }
    }

    /// One cycle alone may be a bulk load, so it takes two to be steady.
    fn expected_from_cycles(&self, now: Duration) -> u64 {
        let steady = self.growth[1].min(self.growth[2]);
        if now < self.expires {
            steady.saturating_sub(self.growth[0])
        } else {
            0
        }
    }
}

/// The state of the database, as far as it can make another run worthwhile.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DefragTrigger {
    /// Only compactions free much.
    pub finished_compaction: Option<i64>,
    pub is_near_quota: bool,
}

impl DefragTrigger {
    pub fn of(member: &Handles) -> DefragTrigger {
        DefragTrigger {
            finished_compaction: member.store.finished_compaction(),
            is_near_quota: !member.quota.has_room(member.backend.size()),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DefragStep {
    /// Call [`AutoDefrag::poll`] at [`AutoDefrag::due_at`].
    Idle,
    /// Commit, and pass the file's sizes to [`AutoDefrag::measured`].
    Measure,
    /// Move some pages, and pass the result to [`AutoDefrag::reclaimed`].
    Reclaim,
    /// A run has ended. Otherwise like `Idle`.
    Finished { freed_bytes: u64, took: Duration },
}

#[derive(Debug)]
struct Run {
    started: Duration,
    trigger: DefragTrigger,
    freed_bytes: u64,
    backoff: Duration,
}

#[derive(Debug)]
pub struct AutoDefrag {
    min_free_bytes: u64,
    due_at: Duration,
    run: Option<Run>,
    /// The trigger of the last complete run.
    last: Option<DefragTrigger>,
    churn: Churn,
    /// The largest size of the file since the last manual defragmentation.
    largest_size: u64,
}

impl AutoDefrag {
    /// `min_free_bytes` is [`MIN_FREE_BYTES`], except for the small databases of simulations.
    pub fn new(min_free_bytes: u64) -> AutoDefrag {
        AutoDefrag {
            min_free_bytes,
            due_at: Duration::ZERO,
            run: None,
            last: None,
            churn: Churn::default(),
            largest_size: 0,
        }
    }

    /// Treats the member as one that has run for several cycles, which few simulations are long enough for.
    pub fn skip_first_cycles(&mut self) {
        self.churn.compactions = KNOWN_AFTER_COMPACTIONS;
    }

    pub fn due_at(&self) -> Duration {
        self.due_at
    }

    /// Call it after each commit, with [`backend::Backend::live_size`].
    pub fn observe(&mut self, now: Duration, finished_compaction: Option<i64>, live_bytes: u64) {
        self.churn.observe(now, finished_compaction, live_bytes);
    }

    /// Call it before [`AutoDefrag::poll`]. It finishes a run early if writes need all the space that is still free.
    pub fn reconsider(&mut self, now: Duration, trigger: DefragTrigger, size: u64) -> Option<DefragStep> {
        let is_futile = size.saturating_sub(self.churn.live?) < self.churn.expected(now);
        let run = self
            .run
            .take_if(|run| is_futile && !run.trigger.is_near_quota && !trigger.is_near_quota)?;
        self.due_at = now + POLL_INTERVAL;
        Some(DefragStep::Finished {
            freed_bytes: run.freed_bytes,
            took: now - run.started,
        })
    }

    /// Call it after [`AutoDefrag::reclaimed`].
    pub fn pause_until(&mut self, end: Duration) {
        self.due_at = self.due_at.max(end);
    }

    pub fn poll(&mut self, now: Duration, trigger: DefragTrigger, is_compacting: bool) -> DefragStep {
        if now < self.due_at {
            return DefragStep::Idle;
        }
        self.due_at = now + POLL_INTERVAL;
        if self.run.is_some() {
            return DefragStep::Reclaim;
        }
        // A compaction in progress is about to free more.
        if self.last == Some(trigger) || is_compacting {
            return DefragStep::Idle;
        }
        self.run = Some(Run {
            started: now,
            trigger,
            freed_bytes: 0,
            backoff: POLL_INTERVAL,
        });
        DefragStep::Measure
    }

    pub fn measured(&mut self, size: u64, free: u64) -> DefragStep {
        self.largest_size = self.largest_size.max(size);
        self.run.take_if(|run| {
            let is_near_quota = run.trigger.is_near_quota;
            let reused = if is_near_quota { 0 } else { self.churn.expected(run.started) };
            !is_worthwhile(size, free.saturating_sub(reused), self.min_free_bytes, is_near_quota)
        });
        if self.run.is_some() {
            DefragStep::Reclaim
        } else {
            DefragStep::Idle
        }
    }

    /// How much disk space to keep allocated after a run has shrunk the file to `size`.
    pub fn reserve(&self, size: u64) -> u64 {
        self.largest_size.saturating_sub(size).min(MAX_RESERVED_BYTES)
    }

    /// An operator has defragmented the database, which releases all space.
    pub fn release_reserve(&mut self) {
        self.largest_size = 0;
    }

    pub fn reclaimed(&mut self, now: Duration, result: &backend::Reclaimed) -> DefragStep {
        let Some(run) = &mut self.run else { return DefragStep::Idle };
        run.freed_bytes += result.truncated;
        if !result.done {
            // After each wait for a reader, some steps may only examine pages.
            if result.moved > 0 || result.truncated > 0 {
                run.backoff = POLL_INTERVAL;
            }
            self.due_at = now;
            return DefragStep::Idle;
        }
        if result.held {
            self.due_at = now + run.backoff;
            run.backoff = (run.backoff * 2).min(MAX_BACKOFF);
            return DefragStep::Idle;
        }
        let finished = DefragStep::Finished {
            freed_bytes: run.freed_bytes,
            took: now - run.started,
        };
        (self.last, self.due_at) = (Some(run.trigger), now + POLL_INTERVAL);
        self.run = None;
        finished
    }
}

fn is_worthwhile(size: u64, free: u64, min_free: u64, is_near_quota: bool) -> bool {
    match is_near_quota {
        true => free > size / MIN_FREE_SHARE_NEAR_QUOTA,
        false => free > min_free.max(size / MIN_FREE_SHARE),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1 << 20;

    #[test]
    fn little_free_space_is_not_reclaimed() {
        assert!(!is_worthwhile(100 * MB, 20 * MB, MB, false));
        assert!(is_worthwhile(100 * MB, 90 * MB, MB, false));
        assert!(!is_worthwhile(MB, MB / 2, MB, false));
        assert!(is_worthwhile(100 * MB, 5 * MB, MB, true), "the quota is near");
        assert!(!is_worthwhile(100 * MB, MB, MB, true));
    }

    /// 50 MB of live data, and a compaction after each of these amounts of writes, five minutes apart.
    fn after_cycles(megabytes: &[u64]) -> (AutoDefrag, Duration) {
        let (mut defrag, mut now) = (AutoDefrag::new(MB), Duration::ZERO);
        defrag.observe(now, None, 50 * MB);
        for (cycle, written) in (0..).zip(megabytes) {
            now += Duration::from_secs(300);
            defrag.observe(now, (cycle > 0).then_some(cycle), (50 + written) * MB);
            defrag.observe(now, Some(cycle + 1), 50 * MB);
        }
        (defrag, now)
    }

    fn reclaims(defrag: &mut AutoDefrag, now: Duration, free: u64, is_near_quota: bool) -> bool {
        let trigger = DefragTrigger {
            finished_compaction: Some(7),
            is_near_quota,
        };
        assert_eq!(defrag.poll(now, trigger, false), DefragStep::Measure);
        defrag.measured((50 + free) * MB, free * MB) == DefragStep::Reclaim
    }

    #[test]
    fn space_that_the_next_cycle_needs_is_kept_until_the_churn_ends() {
        let (mut defrag, now) = after_cycles(&[100, 90]);
        assert!(!reclaims(&mut defrag, now, 100, false));
        assert!(!reclaims(&mut defrag, now + Duration::from_secs(590), 100, false));
        assert!(reclaims(&mut defrag, now + Duration::from_secs(600), 100, false));
    }

    #[test]
    fn space_beyond_the_churn_is_reclaimed() {
        for (cycles, free, is_near_quota) in [
            (&[100][..], 100, false),
            (&[10, 10, 500], 500, false),
            (&[100, 100, 5], 100, false),
            (&[100, 100], 100, true),
        ] {
            let (mut defrag, now) = after_cycles(cycles);
            assert!(reclaims(&mut defrag, now + MIN_MEASUREMENT, free, is_near_quota), "{cycles:?}");
        }
    }

    #[test]
    fn after_a_restart_space_is_kept_while_writes_would_use_it() {
        for (cycles, written, is_kept) in
            [(&[][..], MB, true), (&[0], MB, true), (&[0, 100], MB, true), (&[0], 4096, false)]
        {
            let (mut defrag, mut now) = after_cycles(cycles);
            assert!(!reclaims(&mut defrag, now, 100, false), "the writes are unknown");
            now += MIN_MEASUREMENT;
            defrag.observe(now, defrag.churn.compaction, 50 * MB + written);
            assert_eq!(reclaims(&mut defrag, now, 100, false), !is_kept);
            assert!(!is_kept || reclaims(&mut defrag, now + QUIET_AFTER, 100, false));
        }
    }

    #[test]
    fn a_run_ends_when_writes_need_the_space_unless_the_quota_is_near() {
        let (mut defrag, mut now) = after_cycles(&[0]);
        let trigger = |is_near_quota| DefragTrigger {
            finished_compaction: Some(1),
            is_near_quota,
        };
        now += MIN_MEASUREMENT;
        assert!(reclaims(&mut defrag, now, 100, false));
        assert_eq!(defrag.reconsider(now, trigger(false), 150 * MB), None);
        defrag.observe(now, Some(1), 51 * MB);
        assert_eq!(defrag.reconsider(now, trigger(true), 150 * MB), None);
        assert!(defrag.reconsider(now, trigger(false), 150 * MB).is_some());
        assert!(reclaims(&mut defrag, now + QUIET_AFTER, 99, false));
    }

    #[test]
    fn only_progress_resets_the_backoff_for_a_reader() {
        let (mut defrag, now) = after_cycles(&[100, 100]);
        assert!(reclaims(&mut defrag, now, 100, true));
        let held = backend::Reclaimed {
            done: true,
            held: true,
            ..Default::default()
        };
        for (moved, intervals) in [(0, 1), (0, 2), (1, 1)] {
            defrag.reclaimed(
                now,
                &backend::Reclaimed {
                    moved,
                    ..Default::default()
                },
            );
            defrag.reclaimed(now, &held);
            assert_eq!(defrag.due_at(), now + POLL_INTERVAL * intervals);
        }
    }

    #[test]
    fn steps_wait_for_their_pause_and_a_run_is_not_repeated() {
        let trigger = DefragTrigger {
            finished_compaction: Some(7),
            is_near_quota: false,
        };
        let result = |done| backend::Reclaimed {
            moved: 1,
            truncated: MB,
            done,
            held: false,
        };
        let ms = Duration::from_millis;
        let mut defrag = AutoDefrag::new(MB);
        assert_eq!(defrag.poll(ms(0), trigger, true), DefragStep::Idle, "a compaction is in progress");
        assert_eq!(defrag.poll(ms(1000), trigger, false), DefragStep::Measure);
        assert_eq!(defrag.measured(100 * MB, 90 * MB), DefragStep::Reclaim);
        assert_eq!(defrag.reclaimed(ms(1020), &result(false)), DefragStep::Idle);
        defrag.pause_until(ms(1200));
        assert_eq!(defrag.poll(ms(1199), trigger, false), DefragStep::Idle);
        assert_eq!(defrag.poll(ms(1200), trigger, false), DefragStep::Reclaim);
        let (freed_bytes, took) = (2 * MB, ms(220));
        assert_eq!(
            defrag.reclaimed(ms(1220), &result(true)),
            DefragStep::Finished { freed_bytes, took }
        );
        assert_eq!(defrag.poll(ms(9000), trigger, false), DefragStep::Idle);
    }
}
