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
        let now = self.node.now();
        if let Some(defrag) = &mut self.auto_defrag {
            defrag.observe(now, self.node.store().finished_compaction(), self.node.backend().live_size());
        }
        let Some(mut defrag) = self.auto_defrag.take_if(|defrag| defrag.due_at() <= now) else {
            return ControlFlow::Continue(());
        };
        let trigger = DefragTrigger::of(self.node.state());
        let mut step = match defrag.reconsider(now, trigger, self.node.backend().size()) {
            Some(finished) => {
                self.committer.end_reclaim();
                finished
            }
            None => defrag.poll(now, trigger, self.node.is_compacting()),
        };
        loop {
            step = match step {
                DefragStep::Measure => {
                    // Pages are free only once their deletion is committed.
                    self.commit();
                    defrag.measured(self.node.backend().size(), self.committer.free_bytes())
                }
                DefragStep::Reclaim => {
                    let urgency = self.node.urgency_of_space();
                    self.load_next_step(inbox, STEP_PAGES, urgency)?;
                    let started = Instant::now();
                    let next = match self.node.write_database(0, || self.committer.reclaim(STEP_PAGES)) {
                        Ok(result) => defrag.reclaimed(self.node.now(), &result),
                        Err(error) => fatal("failed to defragment the database", &error),
                    };
                    defrag.pause_until(self.node.now() + self.node.pause_after(started.elapsed(), urgency));
                    next
                }
                DefragStep::Finished { freed_bytes, took } if freed_bytes > 0 => {
                    self.committer.reserve(defrag.reserve(self.node.backend().size()));
                    let summary = [field("freed-bytes", freed_bytes), field("took", took)];
                    let fields = [&summary[..], &db_sizes(&self.node)[..]].concat();
                    break log::info("finished automatic defragmentation", &fields);
                }
                DefragStep::Finished { .. } | DefragStep::Idle => break,
            };
        }
        self.auto_defrag = Some(defrag);
        ControlFlow::Continue(())
    }
}
