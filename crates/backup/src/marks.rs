//! The mapping from wall clock time to Raft index.
//!
//! Raft entries carry no time, so the uploader records marks. Each mark states how precise it is, and where the clock
//! stepped. A time that the marks cannot resolve is refused, never approximated.

use std::ops::Range;

use serde::{Deserialize, Serialize};

/// A restore to a time may miss writes acknowledged up to this many milliseconds before it.
pub const MARK_RESOLUTION: u64 = 2000;

/// The entries after the previous mark, through `index`, were applied by `time`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredMark", into = "StoredMark")]
pub struct Mark {
    /// Milliseconds since 1970.
    pub time: u64,
    /// No client saw those entries acknowledged more than this many milliseconds before `time`. `None` if the member
    /// cannot know, as after a restart.
    pub window: Option<u64>,
    pub index: u64,
    /// The revision at `index` is at most this. `None` in format 1.
    pub revision: Option<i64>,
    /// Wall clock steps since the previous mark: from, to.
    pub steps: Vec<(u64, u64)>,
}

/// A segment stores each mark as a JSON array of its fields, in this order.
type StoredMark = (u64, Option<u64>, u64, Option<i64>, Vec<(u64, u64)>);

impl From<StoredMark> for Mark {
    fn from((time, window, index, revision, steps): StoredMark) -> Mark {
        Mark {
            time,
            window,
            index,
            revision,
            steps,
        }
    }
}

impl From<Mark> for StoredMark {
    fn from(mark: Mark) -> StoredMark {
        (mark.time, mark.window, mark.index, mark.revision, mark.steps)
    }
}

impl Mark {
    /// Format 1 records no precision, so its times are taken as exact.
    pub fn of_format_1(time: u64, index: u64) -> Mark {
        Mark {
            time,
            window: Some(0),
            index,
            revision: None,
            steps: Vec::new(),
        }
    }

    /// Every wall clock reading in it.
    pub(crate) fn times(&self) -> impl Iterator<Item = u64> {
        self.steps.iter().flat_map(|(from, to)| [*from, *to]).chain([self.time])
    }

    /// The earliest time at which a client can have seen one of this mark's entries acknowledged.
    fn earliest_acknowledgement(&self) -> u64 {
        match self.window {
            Some(window) => self.time.saturating_sub(window),
            None => 0,
        }
    }
}

/// Appends the next segment's marks, without those for entries that `marks` already covers.
///
/// Another member may have uploaded that segment, and its clock may differ. Then nothing is known about the time
/// between the two members' marks. It is recorded as a clock step, so that a restore to such a time is refused.
pub fn append_mark(marks: &mut Vec<Mark>, mut next: Vec<Mark>) {
    if let Some(last) = marks.last() {
        let covered = next.partition_point(|mark| mark.index <= last.index);
        let previous = next.drain(..covered).next_back();
        if let Some(previous) = previous
            && let Some(first) = next.first_mut()
        {
            record_clock_difference(last, &previous, first);
        }
    }
    marks.extend(next);
}

/// Adds a step to `first`, the first new mark, if its uploader's clock disagrees with the clock of `last`, the last
/// mark so far. `previous` is the mark before `first` in its own segment.
fn record_clock_difference(last: &Mark, previous: &Mark, first: &mut Mark) {
    if previous.index == last.index {
        // Both uploaders have a mark for the same entry, so the two times should be equal.
        if previous.time.abs_diff(last.time) > MARK_RESOLUTION {
            first.steps.insert(0, (last.time, previous.time));
        }
        return;
    }
    // `first` also covers the entry of `last`, so the time of `last` should not be before the window of `first`. If
    // `first` has steps, it is unknown whether they came before or after that entry.
    let is_before_window = last.time < first.earliest_acknowledgement().saturating_sub(MARK_RESOLUTION);
    if is_before_window || !first.steps.is_empty() {
        first.steps = vec![(last.time, first.time)];
    }
}

/// The clock showed the wanted time between two marks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Match {
    pub before: Mark,
    /// `None` at the end of a history.
    pub after: Option<Mark>,
    /// Whether `before` is the state at that time, within [`MARK_RESOLUTION`].
    pub is_certain: bool,
}

/// Finds each interval between consecutive marks in which the clock showed `time`. There are several if the clock was
/// set back.
pub fn find_mark(marks: &[Mark], time: u64) -> Vec<Match> {
    let mut matches = Vec::new();
    let mut start = marks.first().map_or(0, |mark| mark.time);
    for (before, after) in marks.iter().zip(marks.iter().skip(1)) {
        if let Some(elapsed) = elapsed_since(time, &clock_spans(start, after)) {
            // The state at `time` is that of `before`, unless an entry of `after` was already acknowledged. The window
            // rules that out if it begins after `time`. A window within the resolution is accepted as exact.
            let is_certain = after.window.is_some_and(|window| window <= elapsed || window <= MARK_RESOLUTION);
            matches.push(Match {
                before: before.clone(),
                after: Some(after.clone()),
                is_certain,
            });
        }
        // The clocks of two uploaders differ slightly, so a mark can be a little earlier than the one before it. That
        // is not a clock that was set back, and must not make a time match twice.
        let is_skew = after.time < start && start - after.time <= MARK_RESOLUTION;
        if !is_skew {
            start = after.time;
        }
    }
    matches
}

/// The times that the clock showed from `start` until the mark, in the order in which it showed them. Each step of the
/// clock ends one span and begins the next.
fn clock_spans(mut start: u64, mark: &Mark) -> Vec<Range<u64>> {
    let mut spans = Vec::new();
    for &(from, to) in &mark.steps {
        spans.push(start..from);
        start = to;
    }
    spans.push(start..mark.time);
    spans
}

/// The milliseconds that passed between the last moment at which the clock showed `time` and the end of the spans.
/// `None` if it never showed that time.
fn elapsed_since(time: u64, spans: &[Range<u64>]) -> Option<u64> {
    let at = spans.iter().rposition(|span| span.contains(&time))?;
    let mut elapsed = spans[at].end - time;
    for later in &spans[at + 1..] {
        elapsed = elapsed.saturating_add(later.end.saturating_sub(later.start));
    }
    Some(elapsed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(second: u64, window: Option<u64>, index: u64, steps: &[(u64, u64)]) -> Mark {
        let steps = steps.iter().map(|(from, to)| (from * 1000, to * 1000)).collect();
        Mark {
            time: second * 1000,
            window,
            index,
            revision: Some(index as i64),
            steps,
        }
    }

    fn found(marks: &[Mark], second: u64) -> Vec<(u64, bool)> {
        let matches = find_mark(marks, second * 1000);
        matches.iter().map(|found| (found.before.index, found.is_certain)).collect()
    }

    #[test]
    fn an_idle_period_resolves_and_an_unobserved_one_does_not() {
        let marks = [
            mark(10, None, 1, &[]),
            mark(100, Some(200), 2, &[]),
            mark(200, Some(30_000), 3, &[]),
            mark(300, None, 4, &[]),
        ];
        assert_eq!(found(&marks, 9), []);
        assert_eq!(found(&marks, 99), [(1, true)]);
        assert_eq!(found(&marks, 170), [(2, true)]);
        assert_eq!(found(&marks, 171), [(2, false)], "the member was partitioned");
        assert_eq!(found(&marks, 250), [(3, false)], "the member was down");
    }

    #[test]
    fn equal_revisions_around_an_outage_prove_nothing() {
        let restarted = Mark {
            revision: Some(1),
            ..mark(100, None, 2, &[])
        };
        assert_eq!(found(&[mark(10, Some(200), 1, &[]), restarted], 50), [(1, false)]);
    }

    #[test]
    fn a_clock_that_leaps_ahead_and_back_affects_no_other_time() {
        let marks = [
            mark(10, None, 1, &[]),
            mark(1012, Some(200), 2, &[(11, 1011)]),
            mark(15, Some(200), 3, &[(1013, 13)]),
            mark(20, Some(200), 4, &[]),
        ];
        assert_eq!(found(&marks, 10), [(1, true)]);
        assert_eq!(found(&marks, 12), [], "the clock never showed it");
        assert_eq!(found(&marks, 14), [(2, true)]);
        assert_eq!(found(&marks, 16), [(3, true)]);
    }

    #[test]
    fn the_time_between_two_uploaders_with_different_clocks_matches_nothing() {
        let joined = |previous: Mark, first: Mark| {
            let mut marks = vec![mark(10, Some(200), 5, &[])];
            append_mark(&mut marks, vec![previous, first]);
            found(&marks, 50)
        };
        assert_eq!(joined(mark(10, None, 5, &[]), mark(100, Some(200), 6, &[])), [(5, true)]);
        assert_eq!(joined(mark(90, None, 5, &[]), mark(100, Some(200), 6, &[])), []);
        assert_eq!(joined(mark(90, None, 4, &[]), mark(100, Some(200), 6, &[])), []);
    }

    #[test]
    fn a_clock_that_is_set_back_shows_a_time_twice() {
        let marks = [
            mark(10, None, 1, &[]),
            mark(50, Some(200), 2, &[]),
            mark(60, Some(200), 3, &[(55, 20)]),
        ];
        assert_eq!(found(&marks, 30), [(1, true), (2, true)]);
    }

    #[test]
    fn the_longest_window_does_not_overflow() {
        let mut marks = vec![mark(10, Some(200), 5, &[])];
        append_mark(&mut marks, vec![mark(90, None, 4, &[]), mark(100, Some(u64::MAX), 6, &[])]);
        assert_eq!(found(&marks, 50), [(5, false)]);
    }
}
