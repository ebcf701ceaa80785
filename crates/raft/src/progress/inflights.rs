//! Flow control: the unacknowledged `MsgApp` messages to one follower, limited by count and by bytes.

use std::collections::VecDeque;

/// A sliding window of appends in flight, oldest first. Each is identified by the index of its last entry.
#[derive(Debug, Clone)]
pub struct Inflights {
    appends: VecDeque<Append>,
    bytes: u64,
    max_count: usize,
    /// 0 means no limit.
    max_bytes: u64,
}

#[derive(Debug, Clone, Copy)]
struct Append {
    last_index: u64,
    bytes: u64,
}

impl Inflights {
    /// The window allocates on demand, because a follower that keeps up never fills it.
    pub(crate) fn new(max_count: usize, max_bytes: u64) -> Self {
        Inflights {
            appends: VecDeque::new(),
            bytes: 0,
            max_count,
            max_bytes,
        }
    }

    /// Records an append whose last entry is `last_index`.
    ///
    /// # Panics
    /// If the window is full, or `last_index` is lower than in the previous call.
    pub(crate) fn add(&mut self, last_index: u64, bytes: u64) {
        assert!(!self.is_full(), "cannot add into a Full inflights");
        assert!(
            self.appends.back().is_none_or(|newest| newest.last_index <= last_index),
            "appends must be added in index order"
        );
        self.appends.push_back(Append { last_index, bytes });
        self.bytes += bytes;
    }

    /// Frees the appends that end at or before `index`.
    pub(crate) fn free_to(&mut self, index: u64) {
        while let Some(oldest) = self.appends.front().filter(|append| append.last_index <= index) {
            self.bytes -= oldest.bytes;
            self.appends.pop_front();
        }
    }

    /// Whether no further append may be sent. The byte limit is soft: the last append may exceed it.
    pub(crate) fn is_full(&self) -> bool {
        self.appends.len() == self.max_count || (self.max_bytes != 0 && self.bytes >= self.max_bytes)
    }

    pub(crate) fn count(&self) -> usize {
        self.appends.len()
    }

    /// Frees all appends, and keeps the allocation.
    pub(crate) fn clear(&mut self) {
        self.appends.clear();
        self.bytes = 0;
    }
}
