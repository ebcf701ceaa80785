//! Applies what a quorum has synced, without waiting for this member's own WAL.
//! `docs/internals/consensus.md#early-apply` has the argument.
//!
//! Invariants:
//!
//! - Only committed logins and writes of keys and leases are applied early, and only by a voter.
//! - Nothing that depends on such an entry becomes durable before it: see [`crate::Progress::is_synced`].
//! - The lead ends after [`MAX_LEAD_BYTES`], and when an entry has waited half an election timeout for its sync.

use std::collections::VecDeque;

use api::pb::raftpb::{Entry, EntryType};

use super::backlog::summary_of;
use super::{LogAck, LogBatch, Replicator};
use crate::Body;

const MAX_LEAD_BYTES: usize = 8 << 20;

/// The entries of one WAL batch.
#[derive(Debug)]
struct Unsynced {
    ack: LogAck,
    first: u64,
    last: u64,
    bytes: usize,
    may_lead: bool,
}

#[derive(Debug, Default)]
pub(super) struct EarlyApply {
    is_enabled: bool,
    /// Oldest first. Empty unless it is enabled.
    unsynced: VecDeque<Unsynced>,
}

/// Any other entry can make the applier change files or the membership. A login changes only memory.
fn is_plain(entry: &Entry) -> bool {
    let summary = summary_of(entry);
    entry.r#type() == EntryType::EntryNormal && (!summary.changes_rules() || summary.body == Some(Body::Authenticate))
}

impl EarlyApply {
    pub(crate) fn appended(&mut self, batch: &LogBatch) {
        let (true, Some(first), Some(last)) = (self.is_enabled, batch.entries.first(), batch.entries.last()) else {
            return;
        };
        // Their indexes now stand for other entries.
        for replaced in self.unsynced.iter_mut().rev().take_while(|it| it.last >= first.index()) {
            replaced.may_lead = false;
        }
        self.unsynced.push_back(Unsynced {
            ack: batch.ack,
            first: first.index(),
            last: last.index(),
            bytes: batch.entries.iter().map(|entry| entry.data().len()).sum(),
            may_lead: batch.entries.iter().all(is_plain),
        });
    }

    pub(crate) fn synced(&mut self, ack: LogAck) {
        while self.unsynced.pop_front_if(|it| it.ack <= ack).is_some() {}
    }

    /// The lowest index whose entry may not be durable.
    pub(crate) fn first_unsynced(&self) -> Option<u64> {
        self.unsynced.iter().map(|it| it.first).min()
    }

    /// The last index up to `index` that the WAL has synced.
    pub(crate) fn synced_part(&self, index: u64) -> u64 {
        self.first_unsynced().map_or(index, |first| index.min(first - 1))
    }

    /// The last index up to which committed entries may be applied, or 0.
    fn limit(&self) -> u64 {
        let mut bytes = 0;
        let leading = self.unsynced.iter().take_while(|it| {
            bytes += it.bytes;
            it.may_lead && bytes <= MAX_LEAD_BYTES
        });
        leading.last().map_or(0, |it| it.last)
    }
}

impl Replicator {
    /// Call it before the first step.
    pub fn enable_early_apply(&mut self) {
        self.early_apply.is_enabled = true;
    }

    pub(super) fn allow_early_apply(&mut self) {
        // etcd 3.5 as the only voter tells its learners of a commit before it has synced that.
        let is_voter = || self.node.members().any(|(id, it)| id == self.member.0 && !it.is_learner);
        let may_lead = !self.early_apply.unsynced.is_empty()
            && self.wal_writes.oldest_ticks() < self.intervals.election.div_ceil(2)
            // The WAL of a member that is shutting down takes no more entries.
            && !self.leaving
            && is_voter();
        self.node.apply_unstable_to(if may_lead { self.early_apply.limit() } else { 0 });
    }
}
