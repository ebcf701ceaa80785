//! A priority queue of leases, by the time at which each is due for a check.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::sync::Arc;
use std::time::Duration;

use super::lease::{Lease, nanos};

/// How many revoked leases a queue tolerates, beyond one per live lease, before it drops them.
const SLACK: usize = 4_096;

#[derive(Debug)]
struct Entry {
    at: u64,
    lease: Arc<Lease>,
}

impl Ord for Entry {
    /// Reversed, because `BinaryHeap` is a max-heap.
    fn cmp(&self, other: &Entry) -> Ordering {
        (other.at, other.lease.id.0).cmp(&(self.at, self.lease.id.0))
    }
}

impl PartialOrd for Entry {
    fn partial_cmp(&self, other: &Entry) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Entry {
    fn eq(&self, other: &Entry) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Entry {}

/// A min-heap of leases. A revoked lease stays until it is due, or until there are too many.
#[derive(Debug, Default)]
pub(super) struct Queue {
    heap: BinaryHeap<Entry>,
}

impl Queue {
    pub(crate) fn push(&mut self, at: u64, lease: Arc<Lease>) {
        self.heap.push(Entry { at, lease });
    }

    pub(crate) fn clear(&mut self) {
        self.heap.clear();
    }

    /// Replaces the contents, in linear time.
    pub(crate) fn rebuild(&mut self, entries: impl Iterator<Item = (u64, Arc<Lease>)>) {
        self.heap = entries.map(|(at, lease)| Entry { at, lease }).collect();
    }

    /// Pops the next lease that is due and not revoked.
    pub(crate) fn pop_due(&mut self, now: Duration) -> Option<Arc<Lease>> {
        while self.heap.peek().is_some_and(|entry| entry.at <= nanos(now)) {
            let entry = self.heap.pop()?;
            if !entry.lease.is_revoked() {
                return Some(entry.lease);
            }
        }
        None
    }

    /// Bounds the queue, where leases with long TTLs would otherwise stay until their deadlines even if revoked.
    pub(crate) fn drop_revoked_beyond(&mut self, live: usize) {
        if self.heap.len() > 2 * live + SLACK {
            self.heap.retain(|entry| !entry.lease.is_revoked());
        }
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.heap.len()
    }
}
