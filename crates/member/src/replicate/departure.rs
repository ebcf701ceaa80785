//! Graceful removal: a departing member learns the result of every proposal that it has forwarded.
//!
//! The leader stops replicating to a member once it applies that member's removal, but the member's last proposals may
//! commit after the removal. So both sides cooperate. The member forwards nothing more once its Raft log holds its
//! removal. The leader delays applying the removal until those proposals are committed and the member has been sent
//! that commit index.

use api::MemberId;
use api::pb::raftpb::{Entry, Message};
use raft::Role;

use super::entries::removals;
use super::{Effects, Replicator};

/// The maximum number of full ticks that the leader waits. It applies nothing meanwhile.
const DEPARTURE_TIMEOUT_TICKS: u64 = 1;

/// The leader's state while it waits for a departing member.
#[derive(Default)]
pub(super) struct Departure {
    /// Raft's apply requests that are held back, starting with the one that contains the removal.
    withheld: Vec<Message>,
    member: u64,
    removal: u64,
    /// The index of the last entry that the member may have proposed, once that is known.
    last: Option<u64>,
    deadline_tick: u64,
}

impl Replicator {
    /// Tracks whether the Raft log holds this member's removal. New entries may add one, or overwrite it.
    pub(super) fn track_own_removal(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        if first.index() <= self.own_removal {
            self.own_removal = 0;
        }
        if let Some(removal) = removals(entries).find(|removal| removal.member == self.member.0) {
            self.own_removal = removal.index;
        }
    }

    /// Whether a proposal that this member forwards now could be appended after its own removal.
    pub(super) fn is_departing(&self) -> bool {
        self.role != Role::Leader && self.own_removal > self.applied
    }

    /// Holds an apply request back if applying it would end replication to a departing member too early. Otherwise
    /// returns it.
    pub(super) fn withhold(&mut self, request: Message) -> Option<Message> {
        if self.departure.withheld.is_empty() && !self.begin_departure(&request.entries) {
            return Some(request);
        }
        self.departure.withheld.push(request);
        None
    }

    fn begin_departure(&mut self, entries: &[Entry]) -> bool {
        if self.role != Role::Leader {
            return false;
        }
        let Some(removal) = removals(entries).find(|removal| removal.member != self.member.0) else {
            return false;
        };
        let member = removal.member;
        let peers = self.status().peers;
        // Raft forgets who is active at each quorum check, and in the transfer that precedes a leader's removal.
        // A running member can then look inactive, so a recent status report counts too.
        let is_heard = self.fitness().is_some_and(|fitness| fitness.hears(MemberId(member)));
        // A learner accepts no writes from clients, so it has no proposals to wait for.
        if !peers
            .iter()
            .any(|peer| peer.id.0 == member && (peer.is_active || is_heard) && !peer.is_learner)
        {
            return false;
        }
        self.departure = Departure {
            withheld: Vec::new(),
            member,
            removal: removal.index,
            last: None,
            deadline_tick: self.ticks + DEPARTURE_TIMEOUT_TICKS,
        };
        true
    }

    /// Passes the withheld entries to the applier once the member's proposals are committed, or the wait has timed out.
    pub(super) fn finish_departure(&mut self, effects: &mut Effects) {
        if !self.departure.withheld.is_empty() && self.is_departure_complete() {
            for request in std::mem::take(&mut self.departure.withheld) {
                self.apply(request, effects);
            }
            self.release_reads(effects);
        }
    }

    fn is_departure_complete(&mut self) -> bool {
        let status = self.status();
        let Some(member) = status.peers.iter().find(|peer| peer.id.0 == self.departure.member) else {
            return true;
        };
        // The member's acknowledgement of its removal arrives after all of its proposals.
        if self.departure.last.is_none() && member.matched >= self.departure.removal {
            self.departure.last = Some(status.last.0);
        }
        self.departure.last.is_some_and(|last| last <= status.committed.0) || self.ticks > self.departure.deadline_tick
    }
}
