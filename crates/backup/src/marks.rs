//! The mapping from wall clock time to Raft index.
//!
//! Raft entries carry no time, so the uploader records marks. Each mark states how precise it is, and where the clock
//! stepped. A time that the marks cannot resolve is refused, never approximated.

use serde::{Deserialize, Serialize};

/// A restore to a time may miss writes acknowledged up to this many milliseconds before it.
pub const MARK_RESOLUTION: u64 = 2000;

/// The entries after the previous mark, through `index`, were applied by `time`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Fields", into = "Fields")]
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

type Fields = (u64, Option<u64>, u64, Option<i64>, Vec<(u64, u64)>);

impl From<Fields> for Mark {
    fn from((time, window, index, revision, steps): Fields) -> Mark {
        Mark {
            time,
            window,
            index,
            revision,
            steps,
        }
    }
}

impl From<Mark> for Fields {
    fn from(mark: Mark) -> Fields {
        (mark.time, mark.window, mark.index, mark.revision, mark.steps)
    }
}

impl Mark {
    /// Format 1 records no precision, so its times are taken as exact.
    pub fn of_format_1(time: u64, index: u64) -> Mark {
        (time, Some(0), index, None, Vec::new()).into()
    }

    /// Every wall clock reading in it.
    pub(crate) fn times(&self) -> impl Iterator<Item = u64> {
        self.steps.iter().flat_map(|(from, to)| [*from, *to]).chain([self.time])
    }
}

/// Appends the next segment's marks. Another uploader may have written it, with another clock: where the two
/// disagree, the time between their marks is treated as a clock step, so that it matches no request.
pub fn append_mark(marks: &mut Vec<Mark>, mut next: Vec<Mark>) {
    let Some(last) = marks.last() else { return marks.extend(next) };
    let known = next.partition_point(|mark| mark.index <= last.index);
    let own_previous = next.drain(..known).next_back();
    match (own_previous, next.first_mut()) {
        (Some(previous), Some(first)) if previous.index == last.index => {
            let step = (previous.time.abs_diff(last.time) > MARK_RESOLUTION).then_some((last.time, previous.time));
            first.steps.splice(..0, step);
        }
        // `first` also covers the entry at `last`, so both clocks have dated that entry.
        (Some(_), Some(first)) => {
            let window = first.window.unwrap_or(u64::MAX);
            let earliest = first.time.saturating_sub(window).saturating_sub(MARK_RESOLUTION);
            if !first.steps.is_empty() || last.time < earliest {
                first.steps = vec![(last.time, first.time)];
            }
        }
        _ => {}
    }
    marks.extend(next);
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
        let mut spans = Vec::new();
        for (from, to) in &after.steps {
            spans.push(start..*from);
            start = *to;
        }
        spans.push(start..after.time);
        // Clocks of two uploaders differ slightly. That is not a clock that was set back.
        let is_skew = after.time < start && start - after.time <= MARK_RESOLUTION;
        start = if is_skew { start } else { after.time };
        let Some(at) = spans.iter().rposition(|span| span.contains(&time)) else {
            continue;
        };
        let later = spans[at + 1..].iter().map(|span| span.end.saturating_sub(span.start));
        let until_mark = later.fold(spans[at].end - time, u64::saturating_add);
        matches.push(Match {
            before: before.clone(),
            after: Some(after.clone()),
            is_certain: after.window.is_some_and(|window| window <= MARK_RESOLUTION.max(until_mark)),
        });
    }
    matches
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(second: u64, window: Option<u64>, index: u64, steps: &[(u64, u64)]) -> Mark {
        let steps = steps.iter().map(|(from, to)| (from * 1000, to * 1000)).collect();
        (second * 1000, window, index, Some(index as i64), steps).into()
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
