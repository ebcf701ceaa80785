//! The one budget of all background work: compaction, defragmentation, scrubbing, snapshots and the checksum rewrite.
//!
//! A job works in small slices, and pauses after each. The unit of the budget is a slice's elapsed time. That includes
//! its waits for the disk and for a core, so a job slows down whichever of the two is scarce, and no setting has to
//! describe the hardware.
//!
//! Invariants:
//!
//! - While the member serves requests, the routine jobs together work for at most a quarter of the time, unless a slice
//!   stalls for more than a third of [`MAX_PAUSE`].
//! - No job starves: its pause is fixed when its slice ends, and is at most [`MAX_PAUSE`]. An urgent job does not use up
//!   the others' share, because a backup that crawls keeps its view, which makes the database grow.

use std::time::Duration;

/// One stalled slice says little about the next.
pub(crate) const MAX_PAUSE: Duration = Duration::from_secs(1);
/// Shorter slices are charged together, because timers are too coarse for their pauses.
pub const MIN_CHARGE: Duration = Duration::from_millis(4);
/// A member without requests for this long is idle.
const IDLE_AFTER: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    /// Nothing depends on the job, so it spares even an idle member's disk, which others may share.
    Deferrable,
    /// The job has ample time, so a busy member keeps nine tenths of its throughput.
    Early,
    Routine,
    /// The job is too large for the routine share, and works for half of the time.
    Behind,
    /// A caller or a member waits for the job, or it frees space that is running out.
    Hurried,
}

impl Urgency {
    /// A compaction must end before the next, which is expected after the `interval` since the one before. It speeds up
    /// early, because clients notice a hurried job.
    #[must_use]
    pub fn for_compaction(self, is_awaited: bool, elapsed: Duration, interval: Option<Duration>) -> Urgency {
        /// That of Kubernetes.
        const USUAL_INTERVAL: Duration = Duration::from_secs(300);
        let interval = interval.unwrap_or(USUAL_INTERVAL);
        if is_awaited || elapsed > interval * 2 / 3 {
            Urgency::Hurried
        } else if self == Urgency::Routine && elapsed > interval / 5 {
            Urgency::Behind
        } else if self == Urgency::Routine && elapsed < interval / 20 {
            Urgency::Early
        } else {
            self
        }
    }
}

#[derive(Debug, Default)]
pub struct Budget {
    /// When the pauses of all slices so far will have passed.
    paid_at: Duration,
    activity: u64,
    serves_until: Duration,
}

impl Budget {
    /// Returns the pause after a slice that has just ended. `activity` is a count that grows with each request.
    pub fn charge(&mut self, now: Duration, took: Duration, urgency: Urgency, activity: u64) -> Duration {
        if std::mem::replace(&mut self.activity, activity) != activity {
            self.serves_until = now + IDLE_AFTER;
        }
        let is_serving = now < self.serves_until;
        if is_serving && matches!(urgency, Urgency::Deferrable | Urgency::Early | Urgency::Routine) {
            let began = now.saturating_sub(took);
            self.paid_at = (self.paid_at.max(began) + 4 * took).min(now + MAX_PAUSE);
        }
        let owed = self.paid_at.saturating_sub(now);
        let pause = match urgency {
            Urgency::Deferrable => owed.max(9 * took),
            _ if !is_serving => Duration::ZERO,
            Urgency::Early => owed.max(11 * took),
            Urgency::Routine => owed,
            Urgency::Behind => took,
            Urgency::Hurried => took / 4,
        };
        pause.min(MAX_PAUSE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLICE: Duration = Duration::from_millis(10);

    /// The percentage of 100 seconds for which each job works.
    fn shares<const N: usize>(jobs: [Urgency; N], is_serving: bool) -> [u32; N] {
        let (mut budget, mut ends, mut slices) = (Budget::default(), [SLICE; N], [0; N]);
        for activity in 1.. {
            let job = (0..N).min_by_key(|job| ends[*job]).unwrap();
            if ends[job] > Duration::from_secs(100) {
                break;
            }
            slices[job] += 1;
            ends[job] += budget.charge(ends[job], SLICE, jobs[job], activity * u64::from(is_serving)) + SLICE;
        }
        slices.map(|count| (count + 40) / 100)
    }

    #[test]
    fn routine_jobs_share_a_quarter_of_a_serving_members_time() {
        assert_eq!(shares([Urgency::Routine], true), [25]);
        assert_eq!(shares([Urgency::Routine; 5], true), [5; 5]);
    }

    #[test]
    fn only_a_deferrable_job_pauses_on_an_idle_member() {
        assert_eq!(
            shares([Urgency::Early, Urgency::Routine, Urgency::Deferrable], false),
            [100, 100, 10]
        );
    }

    #[test]
    fn a_compaction_speeds_up_for_a_caller_or_as_its_interval_passes() {
        let share = |is_awaited, slices: u32| {
            shares(
                [Urgency::Routine.for_compaction(is_awaited, slices * SLICE, Some(10 * SLICE))],
                true,
            )[0]
        };
        assert_eq!(
            [share(false, 0), share(false, 1), share(false, 3), share(false, 7), share(true, 0)],
            [8, 25, 50, 80, 80]
        );
    }

    #[test]
    fn a_hurried_job_leaves_the_routine_jobs_their_share() {
        assert_eq!(shares([Urgency::Hurried, Urgency::Routine], true), [80, 25]);
    }
}
