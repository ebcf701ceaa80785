//! Drives `member::maintenance::defrag` between two commits.

use std::ops::ControlFlow;
use std::time::Instant;

use member::{DefragStep, DefragTrigger, STEP_PAGES};
use telemetry::log::{self, field};

use super::commit::{CommitThread, Inbox, db_sizes};
use super::fatal;

impl CommitThread {
    /// Breaks once the database is closed.
    pub(super) fn defragment_if_due(&mut self, inbox: &mut Inbox<'_>) -> ControlFlow<()> {
        let now = self.local.now();
        if let Some(defrag) = &mut self.auto_defrag {
            defrag.observe(now, self.local.store.finished_compaction(), self.local.backend.live_size());
        }
        let Some(mut defrag) = self.auto_defrag.take_if(|defrag| defrag.due_at() <= now) else {
            return ControlFlow::Continue(());
        };
        let trigger = DefragTrigger::of(&self.local.state);
        let mut step = match defrag.reconsider(now, trigger, self.local.backend.size()) {
            Some(finished) => {
                self.committer.end_reclaim();
                finished
            }
            None => defrag.poll(now, trigger, self.commits.is_compacting()),
        };
        loop {
            step = match step {
                DefragStep::Measure => {
                    // Pages are free only once their deletion is committed.
                    self.commit();
                    defrag.measured(self.local.backend.size(), self.committer.free_bytes())
                }
                DefragStep::Reclaim => {
                    let urgency = self.budget.urgency_of_space();
                    self.load_next_step(inbox, STEP_PAGES, urgency)?;
                    let started = Instant::now();
                    let next = match self.commits.write_database(0, || self.committer.reclaim(STEP_PAGES)) {
                        Ok(result) => defrag.reclaimed(self.local.now(), &result),
                        Err(error) => fatal("failed to defragment the database", &error),
                    };
                    defrag.pause_until(self.local.now() + self.budget.pause_after(started.elapsed(), urgency));
                    next
                }
                DefragStep::Finished { freed_bytes, took } if freed_bytes > 0 => {
                    self.committer.reserve(defrag.reserve(self.local.backend.size()));
                    let summary = [field("freed-bytes", freed_bytes), field("took", took)];
                    let fields = [&summary[..], &db_sizes(&self.local.backend)[..]].concat();
                    break log::info("finished automatic defragmentation", &fields);
                }
                DefragStep::Finished { .. } | DefragStep::Idle => break,
            };
        }
        self.auto_defrag = Some(defrag);
        ControlFlow::Continue(())
    }
}
