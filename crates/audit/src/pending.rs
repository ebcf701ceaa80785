//! The calls whose entries this member has proposed and not yet applied.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use crate::record::Identity;
use crate::subject::Subject;

/// The limit for records that wait for their entry after the caller has left. Beyond it, the oldest are written early.
const MAX_HELD_BYTES: usize = 4 << 20;
/// An entry can commit at any later time, such as when a quorum returns. This many calls stay tracked for that case.
const MAX_REMEMBERED: usize = 65_536;

#[derive(Clone)]
pub(crate) struct Tracked {
    pub identity: Identity,
    pub op: &'static str,
    /// `None` if it is read from the entry.
    pub subject: Option<Subject>,
    pub is_abandoned: bool,
}

#[derive(Default)]
pub(crate) struct Pending {
    calls: HashMap<u64, Tracked>,
    /// When each record is due, its request ID, and its text.
    held: VecDeque<(Duration, u64, Vec<u8>)>,
    held_bytes: usize,
    /// The request IDs that stay tracked without a caller, oldest first.
    remembered: VecDeque<u64>,
}

impl Pending {
    pub(crate) fn insert(&mut self, id: u64, tracked: Tracked) {
        self.calls.insert(id, tracked);
    }

    pub(crate) fn remove(&mut self, id: u64) -> Option<Tracked> {
        self.calls.remove(&id)
    }

    /// `None` if the call is recorded already.
    pub(crate) fn abandon(&mut self, id: u64) -> Option<Tracked> {
        let tracked = self.calls.get_mut(&id)?;
        tracked.is_abandoned = true;
        Some(tracked.clone())
    }

    pub(crate) fn remember(&mut self, id: u64) {
        self.remembered.push_back(id);
        if self.remembered.len() > MAX_REMEMBERED {
            self.remembered.pop_front().and_then(|oldest| self.calls.remove(&oldest));
        }
    }

    /// Returns the records that no longer fit.
    pub(crate) fn hold(&mut self, id: u64, record: Vec<u8>, due: Duration) -> Vec<Vec<u8>> {
        self.held_bytes += record.len();
        self.held.push_back((due, id, record));
        self.take_due(Duration::ZERO)
    }

    /// The held records that are due, except those whose entries were applied meanwhile.
    pub(crate) fn take_due(&mut self, now: Duration) -> Vec<Vec<u8>> {
        let mut records = Vec::new();
        while let Some((_, id, record)) =
            self.held.pop_front_if(|(due, ..)| *due <= now || self.held_bytes > MAX_HELD_BYTES)
        {
            self.held_bytes -= record.len();
            if self.calls.contains_key(&id) {
                self.remember(id);
                records.push(record);
            }
        }
        records
    }
}
