//! Resolves a wall clock time to a Raft index within one history.

use std::ops::ControlFlow;

use ::backup::{History, MARK_RESOLUTION, Mark, Match, Moment, SegmentObject, Target};

use super::download::{self, Unreadable};

/// The segments that date a history, in runs without a gap. The first includes the oldest snapshot's own entry.
fn runs(history: &History) -> Vec<Vec<&SegmentObject>> {
    let Some(oldest) = history.snapshots.first() else {
        return Vec::new();
    };
    let after_gaps = history.gaps().into_iter().map(|gap| gap.last);
    let first = Some(history.path(oldest.index.saturating_sub(1))).filter(|path| !path.is_empty());
    let first = first.unwrap_or_else(|| history.path(oldest.index));
    [first].into_iter().chain(after_gaps.map(|from| history.path(from))).collect()
}

/// The range of times that a segment's marks can have.
fn times(history: &History, segment: &SegmentObject) -> (u64, u64) {
    if let Some(summary) = segment.summary() {
        return summary.times;
    }
    // Format 1 names no times, but the snapshots around a segment bound them.
    let before = history.snapshots.iter().rfind(|snapshot| snapshot.index < segment.first);
    let after = history.snapshots.iter().find(|snapshot| snapshot.index >= segment.last);
    let from = before.map_or(0, |snapshot| snapshot.taken.millis().saturating_sub(MARK_RESOLUTION));
    (from, after.map_or(u64::MAX, |snapshot| snapshot.taken.millis() + MARK_RESOLUTION))
}

/// Every position in the history at which the uploader's clock showed `time`.
pub(crate) fn find(target: &Target, history: &History, time: u64) -> Result<Vec<Match>, Unreadable> {
    let (mut matches, oldest) = (Vec::new(), history.snapshots.first().map_or(0, |snapshot| snapshot.index));
    for run in runs(history) {
        let ranges: Vec<(u64, u64)> = run.iter().map(|segment| times(history, segment)).collect();
        let spans_time = |at: usize| {
            let from = ranges[at].0.min(ranges[at.saturating_sub(1)].0);
            from <= time && time <= ranges[at].1.saturating_add(MARK_RESOLUTION)
        };
        // A span begins at the previous segment's last mark.
        let needed: Vec<usize> = (0..run.len())
            .filter(|at| spans_time(*at) || (at + 1 < run.len() && spans_time(at + 1)))
            .collect();
        for group in needed.chunk_by(|at, next| at + 1 == *next) {
            let objects = &run[group[0]..=group[group.len() - 1]];
            let marks = read_marks(target, history, objects)?;
            let found = ::backup::find_mark(&marks, time);
            // `backup list` shows the end in whole seconds.
            let is_end = |last: &&Mark| {
                let in_last_second = (last.time..=Moment::rounded_up(last.time).millis()).contains(&time);
                last.index >= history.last_segment().map_or(0, |segment| segment.last) && in_last_second
            };
            let end = marks.last().filter(is_end).filter(|_| found.is_empty()).map(|last| Match {
                before: last.clone(),
                after: None,
                // A member that was catching up may have lacked writes at its last mark.
                is_certain: last
                    .window
                    .is_some_and(|window| window.saturating_add(time - last.time) <= MARK_RESOLUTION),
            });
            matches.extend(found.into_iter().chain(end));
        }
    }
    matches.retain(|found| found.before.index >= oldest);
    matches.dedup_by_key(|found| found.before.index);
    Ok(matches)
}

fn read_marks(target: &Target, history: &History, objects: &[&SegmentObject]) -> Result<Vec<Mark>, Unreadable> {
    let mut marks: Vec<Mark> = Vec::new();
    // Format 1 may have expired the segment that dates its oldest snapshot.
    let undated = history
        .snapshots
        .first()
        .filter(|oldest| history.format == 1 && objects[0].first == oldest.index + 1);
    marks.extend(undated.map(|oldest| Mark::of_format_1(oldest.taken.millis(), oldest.index)));
    let read = download::segments(target, history.name, objects, |_, segment| match segment {
        Ok(segment) => {
            ::backup::append_mark(&mut marks, segment.marks);
            ControlFlow::Continue(())
        }
        Err(unreadable) => ControlFlow::Break(unreadable),
    });
    read.break_value().map_or(Ok(marks), Err)
}

/// When the entry at `index` was applied; `None` if no segment holds it.
pub(crate) fn of_index(target: &Target, history: &History, index: u64) -> Result<Option<u64>, Unreadable> {
    let Some(object) = history
        .segments
        .iter()
        .rfind(|segment| (segment.first..=segment.last).contains(&index))
    else {
        return Ok(None);
    };
    let marks = download::segment(target, history.name, object)?.marks;
    Ok(marks.iter().find(|mark| mark.index >= index).map(|mark| mark.time))
}
