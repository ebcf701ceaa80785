//! Gives free space of the database back without being asked: in small steps between two commits, with long pauses.
//!
//! A step is a commit of its own, which writes to the disk that the log syncs to: so most of
//! the time belongs to others. `Defragment` does the same work at once, because somebody waits for it.

use std::time::{Duration, Instant};

use telemetry::log::{self, field};

use super::commit::{CommitThread, db_sizes};
use super::fatal;
use crate::node::Node;

/// Between two looks at whether there is something to give back.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// Pages that one step moves: half a megabyte, less than many a commit.
const STEP_PAGES: usize = 128;
/// A pause is so many times as long as the step before it.
const PAUSES: u32 = 9;
/// The shortest pause, so that steps that cost nothing don't follow each other at once.
const LEAST_PAUSE: Duration = Duration::from_millis(10);
/// The longest time between two attempts while readers hold on to pages.
const LONGEST_PATIENCE: Duration = Duration::from_secs(60);

/// Free space up to this is left alone: the next writes take it.
const LEAST_FREE_BYTES: u64 = 1 << 20;
/// So is less than this part of the file: what is written and compacted all day would be cut off and asked for again.
const LEAST_PART: u64 = 4;
/// Where the quota is near, space counts from this part of the file on.
const LEAST_PART_WHEN_TIGHT: u64 = 64;

/// What the commit thread keeps about it.
pub(super) struct Shrinking {
    /// When to look or to take the next step; `None` when it is turned off.
    next: Option<Instant>,
    run: Option<Run>,
    /// Why it was done last: as long as nothing has changed, there is no more to be had.
    last: Option<Cause>,
}

/// The work under way.
struct Run {
    begun: Instant,
    cause: Cause,
    truncated: u64,
    /// The next pause for readers that hold on to pages.
    patience: Duration,
}

/// What makes it worth another try.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Cause {
    /// Only compactions free much.
    compaction: Option<i64>,
    /// The quota is near.
    tight: bool,
}

impl Shrinking {
    pub fn new(wanted: bool) -> Shrinking {
        Shrinking {
            next: wanted.then(Instant::now),
            run: None,
            last: None,
        }
    }

    /// When it wants to be called, if that is before this time.
    pub fn wake(&self, other: Instant) -> Instant {
        self.next.map_or(other, |next| next.min(other))
    }

    pub fn is_due(&self) -> bool {
        self.next.is_some_and(|next| next <= Instant::now())
    }
}

impl CommitThread {
    /// Looks whether there is space to give back, or takes the next step of it.
    pub(super) fn shrink(&mut self) {
        let step_begun = Instant::now();
        let Some(mut run) = self.shrinking.run.take().or_else(|| self.begin_run()) else {
            self.shrinking.next = Some(step_begun + LOOK_INTERVAL);
            return;
        };
        let step = match self.node.committer.monitor(0, || self.committer.reclaim(STEP_PAGES)) {
            Ok(step) => step,
            Err(error) => fatal("failed to give space of the database back", &error),
        };
        run.truncated += step.truncated;
        let pause = if !step.done {
            run.patience = LOOK_INTERVAL;
            (step_begun.elapsed() * PAUSES).max(LEAST_PAUSE)
        } else if step.held {
            let patience = run.patience;
            run.patience = (patience * 2).min(LONGEST_PATIENCE);
            patience
        } else {
            LOOK_INTERVAL
        };
        self.shrinking.next = Some(Instant::now() + pause);
        if step.done && !step.held {
            self.end_run(&run);
        } else {
            self.shrinking.run = Some(run);
        }
    }

    fn begin_run(&mut self) -> Option<Run> {
        let cause = Cause {
            compaction: self.node.store.finished_compaction(),
            tight: !self.node.quota.has_room(self.node.backend.size()),
        };
        // A compaction under way is about to free more.
        if self.shrinking.last == Some(cause) || *self.node.compactions.borrow() > 0 {
            return None;
        }
        // What it has deleted a moment ago is free only in the file.
        self.commit();
        let (size, free) = (self.node.backend.size(), self.committer.free_bytes());
        is_worth_it(size, free, cause.tight).then(|| Run {
            begun: Instant::now(),
            cause,
            truncated: 0,
            patience: LOOK_INTERVAL,
        })
    }

    fn end_run(&mut self, run: &Run) {
        self.shrinking.last = Some(run.cause);
        if run.truncated > 0 {
            tell(&self.node, run);
        }
    }
}

fn is_worth_it(size: u64, free: u64, tight: bool) -> bool {
    match tight {
        true => free > size / LEAST_PART_WHEN_TIGHT,
        false => free > LEAST_FREE_BYTES.max(size / LEAST_PART),
    }
}

fn tell(node: &Node, run: &Run) {
    let about = [field("freed-bytes", run.truncated), field("took", run.begun.elapsed())];
    log::info(
        "gave free space of the database back to the file system",
        &[&about[..], &db_sizes(node)[..]].concat(),
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_comes_and_goes_all_day_is_left_alone() {
        const MB: u64 = 1 << 20;
        assert!(!is_worth_it(100 * MB, 20 * MB, false));
        assert!(is_worth_it(100 * MB, 90 * MB, false));
        assert!(!is_worth_it(MB, MB / 2, false), "next to nothing");
        assert!(is_worth_it(100 * MB, 5 * MB, true), "the quota is near");
        assert!(!is_worth_it(100 * MB, MB, true));
    }
}
