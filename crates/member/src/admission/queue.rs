//! Writes that wait for admission, in fair order.

use std::collections::BTreeMap;

use super::schedule::Schedule;
use super::{SMALL_BYTES, Submission};
use crate::entry::ProposalId;

/// A connection, and whether the flow holds its small writes.
type FlowId = (u64, bool);

#[derive(Clone, Copy, Debug)]
struct Position {
    identity: u64,
    flow: FlowId,
    sequence: u64,
}

#[derive(Debug, Default)]
struct Flow {
    bytes: u64,
    writes: BTreeMap<u64, Submission>,
}

#[derive(Debug, Default)]
struct Identity {
    bytes: u64,
    schedule: Schedule<FlowId>,
    flows: BTreeMap<FlowId, Flow>,
}

#[derive(Debug, Default)]
pub(crate) struct FairQueue {
    bytes: u64,
    sequence: u64,
    schedule: Schedule<u64>,
    identities: BTreeMap<u64, Identity>,
    positions: BTreeMap<ProposalId, Position>,
}

impl FairQueue {
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn has_identity(&self, identity: u64) -> bool {
        self.identities.contains_key(&identity)
    }

    pub(crate) fn push(&mut self, write: Submission) {
        let cost = write.cost();
        self.sequence += 1;
        let at = Position {
            identity: write.origin.identity,
            flow: (write.origin.connection, cost <= SMALL_BYTES),
            sequence: self.sequence,
        };
        self.positions.insert(write.id(), at);
        let identity = self.identities.entry(at.identity).or_default();
        let flow = identity.flows.entry(at.flow).or_default();
        flow.writes.insert(at.sequence, write);
        flow.bytes += cost;
        identity.bytes += cost;
        self.bytes += cost;
        self.reschedule(at, 0);
    }

    /// The cost of the write that [`FairQueue::pop`] returns.
    pub(crate) fn next_cost(&self) -> Option<u64> {
        self.schedule.first().map(|(_, cost)| cost)
    }

    pub(crate) fn pop(&mut self) -> Option<Submission> {
        let (identity, cost) = self.schedule.first()?;
        let own = &self.identities[&identity];
        let (flow, _) = own.schedule.first()?;
        let (&sequence, _) = own.flows[&flow].writes.first_key_value()?;
        self.remove(Position { identity, flow, sequence }, cost)
    }

    pub(crate) fn cancel(&mut self, id: ProposalId) -> Option<Submission> {
        self.remove(*self.positions.get(&id)?, 0)
    }

    /// Removes the newest write of the heaviest connection of the heaviest identity.
    pub(crate) fn evict(&mut self) -> Option<Submission> {
        let (&identity, own) = self.identities.iter().max_by_key(|(_, identity)| identity.bytes)?;
        let (&flow, heaviest) = own.flows.iter().max_by_key(|(_, flow)| flow.bytes)?;
        let (&sequence, _) = heaviest.writes.last_key_value()?;
        self.remove(Position { identity, flow, sequence }, 0)
    }

    fn remove(&mut self, at: Position, served: u64) -> Option<Submission> {
        let identity = self.identities.get_mut(&at.identity)?;
        let flow = identity.flows.get_mut(&at.flow)?;
        let write = flow.writes.remove(&at.sequence)?;
        let cost = write.cost();
        flow.bytes -= cost;
        identity.bytes -= cost;
        self.bytes -= cost;
        self.positions.remove(&write.id());
        self.reschedule(at, served);
        Some(write)
    }

    fn reschedule(&mut self, at: Position, served: u64) {
        let Some(identity) = self.identities.get_mut(&at.identity) else {
            return;
        };
        let next = identity.flows[&at.flow].writes.values().next().map(Submission::cost);
        identity.schedule.update(at.flow, served, next);
        if next.is_none() {
            identity.flows.remove(&at.flow);
        }
        let next = identity.schedule.first().map(|(_, cost)| cost);
        self.schedule.update(at.identity, served, next);
        if next.is_none() {
            self.identities.remove(&at.identity);
        }
    }
}
