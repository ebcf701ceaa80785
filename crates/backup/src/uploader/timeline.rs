//! Turns observations into marks, and tells how old the entries after an index are.

use std::collections::VecDeque;
use std::time::Duration;

use super::Observation;
use crate::marks::Mark;

/// Nearly two hours of continuous writes. Beyond that, older marks are thinned and state their lower precision.
const MAX_MARKS: usize = 32_768;
/// A larger change between the wall clock and the monotonic clock, in milliseconds, is a step.
const MIN_STEP: u64 = 1000;
const MAX_STEPS: usize = 16;

struct Sample {
    mark: Mark,
    /// The index at which the mark's revision is exact. It exceeds the mark's own during a replay of the WAL.
    consistent_index: u64,
    observed: Duration,
    /// The mark's entries were acknowledged after this time.
    since: Option<Duration>,
}

#[derive(Default)]
pub(crate) struct Timeline {
    samples: VecDeque<Sample>,
    /// The previous observation's monotonic and wall clock time.
    clock: Option<(Duration, u64)>,
    steps: Vec<(u64, u64)>,
    pub confirmed: Option<Duration>,
}

pub(crate) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

impl Timeline {
    pub(crate) fn observe(&mut self, observation: &Observation) {
        let Observation { at, wall, applied, .. } = *observation;
        if self.clock.is_some() && self.wall(at).abs_diff(wall) > MIN_STEP {
            self.steps.push((self.wall(at), wall));
            if self.steps.len() > MAX_STEPS {
                self.steps = vec![(self.steps[0].0, wall)];
            }
        }
        self.clock = Some((at, wall));
        if applied.index > self.applied() {
            let mark = Mark {
                time: wall,
                window: self.confirmed.map(|since| millis(at.saturating_sub(since)) + 1),
                index: applied.index,
                revision: Some(applied.revision),
                steps: std::mem::take(&mut self.steps),
            };
            let (observed, since) = (at, self.confirmed);
            self.samples.push_back(Sample {
                mark,
                consistent_index: observation.consistent_index,
                observed,
                since,
            });
            if self.samples.len() > MAX_MARKS {
                self.thin();
            }
        }
        self.confirmed = self.confirmed.max(observation.confirmed);
    }

    /// Joins pairs of samples in the older half.
    fn thin(&mut self) {
        let newer = self.samples.split_off(MAX_MARKS / 2);
        let mut older = std::mem::take(&mut self.samples).into_iter();
        while let (Some(mut dropped), Some(mut kept)) = (older.next(), older.next()) {
            kept.mark.window = dropped.since.map(|since| millis(kept.observed.saturating_sub(since)) + 1);
            dropped.mark.steps.append(&mut kept.mark.steps);
            (kept.mark.steps, kept.since) = (dropped.mark.steps, dropped.since);
            self.samples.push_back(kept);
        }
        self.samples.extend(newer);
    }

    pub(crate) fn applied(&self) -> u64 {
        self.samples.back().map_or(0, |sample| sample.mark.index)
    }

    pub(crate) fn wall(&self, now: Duration) -> u64 {
        self.clock.map_or(0, |(at, wall)| wall + millis(now.saturating_sub(at)))
    }

    /// When the uploader started, by the wall clock as it is set now; 0 before the first observation.
    pub(crate) fn started(&self) -> u64 {
        self.clock.map_or(0, |(at, wall)| wall.saturating_sub(millis(at)))
    }

    /// The revision at `index` is at least this. It is exact at a sample, and if each entry up to the next sample
    /// creates a revision: none creates two.
    pub(crate) fn lowest_revision(&self, index: u64) -> i64 {
        let at = self.samples.partition_point(|sample| sample.mark.index <= index);
        let around = self.samples.range(at.saturating_sub(1)..).take(2);
        let bound = |sample: &Sample| {
            let later_entries = sample.consistent_index.saturating_sub(index);
            Some(sample.mark.revision?.saturating_sub_unsigned(later_entries))
        };
        around.filter_map(bound).max().unwrap_or(0)
    }

    fn after(&self, index: u64) -> impl Iterator<Item = &Sample> {
        self.samples
            .range(self.samples.partition_point(|sample| sample.mark.index <= index)..)
    }

    /// The marks of the entries after `from`, through `last`. The mark before them comes first, so that a reader can
    /// compare this member's clock with the previous uploader's.
    pub(crate) fn marks(&self, from: u64, last: u64) -> Vec<Mark> {
        let previous = self.samples.partition_point(|sample| sample.mark.index <= from).checked_sub(1);
        let mut marks = Vec::from_iter(previous.map(|at| self.samples[at].mark.clone()));
        for Sample { mark, .. } in self.after(from) {
            let index = mark.index.min(last);
            marks.push(Mark { index, ..mark.clone() });
            if index == last {
                break;
            }
        }
        marks
    }

    /// When this member first saw an entry after `index` applied.
    pub(crate) fn observed_after(&self, index: u64) -> Option<Duration> {
        self.after(index).next().map(|sample| sample.observed)
    }

    /// Every write acknowledged before the returned time has an index of at most `index`.
    pub(crate) fn complete_until(&self, index: u64) -> Option<Duration> {
        self.after(index).next().map_or(self.confirmed, |sample| sample.since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::uploader::Position;

    fn observe(timeline: &mut Timeline, second: u64, wall: u64, index: u64, is_confirmed: bool) {
        let at = Duration::from_secs(second);
        timeline.observe(&Observation {
            at,
            wall: wall * 1000,
            applied: Position { index, revision: 1 },
            confirmed: is_confirmed.then_some(at),
            rank: 0,
            is_alone: true,
            do_peers_encrypt: None,
            consistent_index: index,
        });
    }

    #[test]
    fn marks_state_their_precision_and_clock_steps() {
        let mut timeline = Timeline::default();
        for (second, wall, index, is_confirmed) in [(1, 1, 10, true), (2, 2, 10, false), (3, 50, 20, true)] {
            observe(&mut timeline, second, wall, index, is_confirmed);
        }
        let marks = timeline.marks(5, 15);
        let fields = |mark: &Mark| (mark.index, mark.window, mark.steps.clone());
        assert_eq!(fields(&marks[0]), (10, None, vec![]));
        assert_eq!(fields(&marks[1]), (15, Some(2001), vec![(3000, 50_000)]));
        let until = |index| timeline.complete_until(index).map(|time| time.as_secs());
        assert_eq!([until(5), until(10), until(20)], [None, Some(1), Some(3)]);
    }

    #[test]
    fn a_revision_between_samples_is_never_overstated() {
        let mut timeline = Timeline::default();
        // At first, the database is ahead.
        for (index, revision) in [(6, 7), (20, 11)] {
            timeline.observe(&Observation {
                at: Duration::from_secs(index),
                wall: index * 1000,
                applied: Position { index, revision },
                confirmed: None,
                rank: 0,
                is_alone: true,
                do_peers_encrypt: None,
                consistent_index: index.max(10),
            });
        }
        assert_eq!([8, 10, 15, 18, 20].map(|index| timeline.lowest_revision(index)), [5, 7, 7, 9, 11]);
    }

    #[test]
    fn thinned_marks_cover_every_entry() {
        let mut timeline = Timeline::default();
        let count = 3 * MAX_MARKS as u64;
        (1..=count).for_each(|second| observe(&mut timeline, second, second, second, true));
        let marks = timeline.marks(0, count);
        assert!(marks.len() <= MAX_MARKS && marks[0].window.is_none());
        assert!(marks.windows(2).all(|pair| pair[1].window == Some(pair[1].time - pair[0].time + 1)));
    }
}
