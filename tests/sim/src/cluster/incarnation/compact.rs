//! The actor that runs compactions, one at a time and in slices. A newer compaction replaces one that is still waiting.

use mvcc::CompactJob;

use super::super::injected::InjectedBug;
use super::{Incarnation, Output, Stop, stop};

#[derive(Default)]
pub(super) struct CompactActor {
    current: Option<CompactJob>,
    next: Option<CompactJob>,
}

impl CompactActor {
    pub(crate) fn add(&mut self, job: Option<CompactJob>) {
        self.next = job.or(self.next.take());
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.current.is_none() && self.next.is_none()
    }
}

impl Incarnation {
    pub(super) fn compact(&mut self, out: &mut Output) -> Result<(), Stop> {
        if self.compact.current.is_none() {
            self.compact.current = self.compact.next.take();
        }
        let Some(current) = &mut self.compact.current else { return Ok(()) };
        if matches!(current.step().map_err(stop)?, mvcc::Step::More) {
            return Ok(());
        }
        out.reached.push("a compaction finished");
        let revision = current.revision();
        self.compact.current = None;
        // A compaction has a hash only if the previous one was complete.
        let hashes = self.parts.store.compaction_hashes();
        out.compacted.extend(hashes.into_iter().find(|hash| hash.revision == revision));
        if self.injected == Some(InjectedBug::CompactedTooMuch) {
            self.delete_newest_revision()?;
        }
        Ok(())
    }
}
