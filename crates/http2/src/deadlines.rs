//! A min-heap of call deadlines. Entries of finished calls are removed lazily: when they expire, or by a sweep once the
//! heap has doubled in size.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use tokio::time::Instant;

/// Smaller heaps are never swept.
const MIN_SWEEP_LEN: usize = 1024;

#[derive(Default)]
pub(crate) struct Deadlines {
    /// Deadline, slot and stream ID. Slots are reused, so the ID identifies the call.
    heap: BinaryHeap<Reverse<(Instant, u32, u32)>>,
    sweep_at: usize,
}

impl Deadlines {
    pub(crate) fn add(&mut self, at: Instant, slot: u32, id: u32, is_open: impl FnMut(u32) -> bool) {
        let mut is_open = is_open;
        if self.heap.len() >= self.sweep_at.max(MIN_SWEEP_LEN) {
            self.heap.retain(|Reverse((_, _, id))| is_open(*id));
            self.sweep_at = 2 * self.heap.len();
        }
        self.heap.push(Reverse((at, slot, id)));
    }

    pub(crate) fn next(&self) -> Option<Instant> {
        self.heap.peek().map(|Reverse((at, _, _))| *at)
    }

    /// Removes an expired entry, and returns its slot and stream ID. The call may have finished already.
    pub(crate) fn pop(&mut self, now: Instant) -> Option<(u32, u32)> {
        if self.next()? > now {
            return None;
        }
        self.heap.pop().map(|Reverse((_, slot, id))| (slot, id))
    }
}
