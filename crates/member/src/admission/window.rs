//! The writes that a member has between admission and apply.

use std::collections::BTreeMap;
use std::time::Duration;

use super::SMALL_BYTES;
use super::estimator::Estimator;
use crate::entry::ProposalId;

/// Small writes may use this much even when large ones fill the window.
const SMALL_RESERVE: u64 = 64 << 10;

#[derive(Debug)]
struct InFlight {
    cost: u64,
    admitted: Duration,
    is_logged: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Window {
    estimator: Estimator,
    in_flight: BTreeMap<ProposalId, InFlight>,
    bytes: u64,
    small_bytes: u64,
    /// The largest cost of a write that has reached the Raft log since this was last taken.
    pub largest_logged: u64,
}

impl Window {
    pub(crate) fn size(&self) -> u64 {
        self.estimator.size()
    }

    pub(crate) fn writes(&self) -> u64 {
        self.in_flight.len() as u64
    }

    /// The recent latency from admission to apply.
    pub(crate) fn latency(&self) -> Duration {
        self.estimator.latency()
    }

    /// Whether a write fits the window, capped at `max` bytes.
    pub(crate) fn fits(&self, cost: u64, max: u64) -> bool {
        self.bytes < self.size().min(max) || cost <= SMALL_BYTES && self.small_bytes < SMALL_RESERVE.min(max)
    }

    pub(crate) fn admit(&mut self, id: ProposalId, cost: u64, now: Duration) {
        // The network may deliver a forwarded proposal twice.
        self.release(id);
        let write = InFlight {
            cost,
            admitted: now,
            is_logged: false,
        };
        self.in_flight.insert(id, write);
        self.bytes += cost;
        self.small_bytes += small_part(cost);
    }

    /// The write has reached this member's Raft log.
    pub(crate) fn logged(&mut self, id: ProposalId) {
        if let Some(write) = self.in_flight.get_mut(&id) {
            write.is_logged = true;
            self.largest_logged = self.largest_logged.max(write.cost);
        }
    }

    /// When the oldest write that has not reached this member's Raft log was admitted.
    pub(crate) fn oldest_unlogged(&self) -> Option<Duration> {
        self.in_flight
            .values()
            .filter(|write| !write.is_logged)
            .map(|write| write.admitted)
            .min()
    }

    /// The write was rejected or overwritten.
    pub(crate) fn release(&mut self, id: ProposalId) {
        self.take(id);
    }

    /// Releases writes admitted up to this time that have not come back from the leader. Raft does not report a lost
    /// proposal, and one that did arrive counts against the leader's budget.
    pub(crate) fn release_lost(&mut self, admitted_by: Duration) {
        let is_lost = |write: &InFlight| !write.is_logged && write.admitted <= admitted_by;
        let lost = self.in_flight.iter().filter(|(_, write)| is_lost(write));
        let lost: Vec<ProposalId> = lost.map(|(id, _)| *id).collect();
        if !lost.is_empty() {
            self.estimator.back_off();
        }
        lost.into_iter().for_each(|id| self.release(id));
    }

    /// These writes were applied, whichever members proposed them: their IDs and costs.
    pub(crate) fn applied(&mut self, writes: impl Iterator<Item = (ProposalId, u64)>, now: Duration) {
        for (id, cost) in writes {
            self.estimator.applied(cost, now);
            if let Some(write) = self.take(id) {
                self.estimator.completed(cost, now.saturating_sub(write.admitted));
            }
        }
        self.estimator.update(now);
    }

    fn take(&mut self, id: ProposalId) -> Option<InFlight> {
        let write = self.in_flight.remove(&id)?;
        self.bytes -= write.cost;
        self.small_bytes -= small_part(write.cost);
        Some(write)
    }
}

fn small_part(cost: u64) -> u64 {
    if cost <= SMALL_BYTES { cost } else { 0 }
}
