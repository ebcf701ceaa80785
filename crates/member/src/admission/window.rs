//! The bytes of writes that a member may have between admission and apply.
//!
//! The window is the measured drain rate times a target latency. That keeps disks and links busy, and leaves all other
//! waiting in the fair queue, where it can be reordered and cancelled.

use std::collections::BTreeMap;
use std::time::Duration;

use super::SMALL_BYTES;
use crate::replicate::ProposalId;

const MIN_WINDOW: u64 = 256 << 10;
const INITIAL_WINDOW: u64 = 4 << 20;
/// Small writes may use this much even when large ones fill the window.
const SMALL_RESERVE: u64 = 64 << 10;
/// The target is twice the uncongested latency (a write may wait for the fsync before its own) plus this.
const QUEUE_DELAY: Duration = Duration::from_millis(10);
/// A member claims at least one part in so many of the cluster's drain rate. Otherwise a follower, whose target is one
/// round trip higher, would crowd out the leader's clients.
const MIN_SHARE: u64 = 4;

#[derive(Debug)]
struct InFlight {
    cost: u64,
    admitted: Duration,
    drained_before: Drained,
    is_logged: bool,
}

/// Bytes applied since startup.
#[derive(Clone, Copy, Debug, Default)]
struct Drained {
    own: u64,
    total: u64,
}

#[derive(Debug)]
pub(crate) struct Window {
    size: u64,
    in_flight: BTreeMap<ProposalId, InFlight>,
    bytes: u64,
    small_bytes: u64,
    drained: Drained,
    /// The latency of a write that does not queue.
    base_latency: Option<Duration>,
    /// Only writes admitted after the last reduction show its effect.
    reduced_at: Duration,
}

impl Default for Window {
    fn default() -> Window {
        Window {
            size: INITIAL_WINDOW,
            in_flight: BTreeMap::new(),
            bytes: 0,
            small_bytes: 0,
            drained: Drained::default(),
            base_latency: None,
            reduced_at: Duration::ZERO,
        }
    }
}

impl Window {
    pub fn size(&self) -> u64 {
        self.size
    }

    pub fn writes(&self) -> u64 {
        self.in_flight.len() as u64
    }

    /// The latency that an admitted write has under overload.
    pub fn target(&self) -> Duration {
        2 * self.base_latency.unwrap_or_default() + QUEUE_DELAY
    }

    /// Whether a write fits the window, capped at `max` bytes.
    pub fn fits(&self, cost: u64, max: u64) -> bool {
        self.bytes < self.size.min(max) || cost <= SMALL_BYTES && self.small_bytes < SMALL_RESERVE.min(max)
    }

    pub fn admit(&mut self, id: ProposalId, cost: u64, now: Duration) {
        // The network may deliver a forwarded proposal twice.
        self.release(id);
        let write = InFlight {
            cost,
            admitted: now,
            drained_before: self.drained,
            is_logged: false,
        };
        self.in_flight.insert(id, write);
        self.bytes += cost;
        self.small_bytes += small_part(cost);
    }

    /// The write has reached this member's Raft log.
    pub fn logged(&mut self, id: ProposalId) {
        if let Some(write) = self.in_flight.get_mut(&id) {
            write.is_logged = true;
        }
    }

    /// The write was rejected or overwritten.
    pub fn release(&mut self, id: ProposalId) {
        self.take(id);
    }

    /// Releases writes admitted up to this time that have not come back from the leader. Raft does not report a lost
    /// proposal, and one that did arrive counts against the leader's budget.
    pub fn release_lost(&mut self, admitted_by: Duration) {
        let is_lost = |write: &InFlight| !write.is_logged && write.admitted <= admitted_by;
        let lost = self.in_flight.iter().filter(|(_, write)| is_lost(write));
        let lost: Vec<ProposalId> = lost.map(|(id, _)| *id).collect();
        if !lost.is_empty() {
            self.size = (self.size / 2).max(MIN_WINDOW);
        }
        lost.into_iter().for_each(|id| self.release(id));
    }

    /// An entry was applied, whichever member proposed it.
    pub fn applied(&mut self, id: ProposalId, cost: u64, now: Duration) {
        self.drained.total += cost;
        if let Some(write) = self.take(id) {
            self.drained.own += cost;
            self.measure(&write, now);
        }
    }

    fn take(&mut self, id: ProposalId) -> Option<InFlight> {
        let write = self.in_flight.remove(&id)?;
        self.bytes -= write.cost;
        self.small_bytes -= small_part(write.cost);
        Some(write)
    }

    fn measure(&mut self, write: &InFlight, now: Duration) {
        let latency = now.saturating_sub(write.admitted).max(Duration::from_micros(1));
        let own = self.drained.own - write.drained_before.own;
        let total = self.drained.total - write.drained_before.total;
        // Only a write with little ahead of it, from any member, can show that disks or links have become slower.
        let is_uncongested = total <= MIN_SHARE * write.cost.max(MIN_WINDOW);
        self.base_latency = match self.base_latency {
            Some(base) if latency > base && is_uncongested => Some(base + (latency - base) / 8),
            Some(base) => Some(base.min(latency)),
            None => is_uncongested.then_some(latency),
        };
        let target = self.target();
        let ideal = (own.max(total / MIN_SHARE) as f64 * target.div_duration_f64(latency)) as u64;
        if ideal > self.size {
            self.size = ideal.min(self.size + write.cost);
        } else if latency > target && write.admitted >= self.reduced_at {
            self.size = self.size.midpoint(ideal).max(MIN_WINDOW);
            self.reduced_at = now;
        }
    }
}

fn small_part(cost: u64) -> u64 {
    if cost <= SMALL_BYTES { cost } else { 0 }
}
