//! Passes proposals to Raft: those of this member's clients, and those that followers have forwarded.
//!
//! While no leader can accept them, they are deferred here until the request timeout.

use api::pb::raftpb::{self, Message, MessageType};
use raft::Role;

use super::entries::{entry_kind, entry_of, proposal_of};
use super::{Effect, Effects, EntryKind, Proposal, ProposalId, Refusal, Replicator};
use crate::limits::{MAX_MESSAGE_BYTES, MAX_UNAPPLIED_URGENT};

/// A proposal that waits for a leader to accept it.
pub(super) struct Deferred {
    arrival_tick: u64,
    pub proposal: Proposal,
}

impl Replicator {
    pub(super) fn propose(&mut self, proposals: Vec<Proposal>, effects: &mut Effects) {
        let is_overloaded = self.unapplied() > MAX_UNAPPLIED_URGENT
            && proposals.iter().all(|proposal| proposal.kind == EntryKind::Normal);
        self.propose_or_reject(is_overloaded, proposals, effects);
    }

    /// Committed entries that wait for the applier.
    pub(super) fn unapplied(&self) -> u64 {
        self.commit.saturating_sub(self.applied)
    }

    pub(super) fn propose_or_reject(
        &mut self,
        is_overloaded: bool,
        mut proposals: Vec<Proposal>,
        effects: &mut Effects,
    ) {
        let refusal = if self.is_stopping() {
            Some(Refusal::Stopped)
        } else if is_overloaded || self.deferred.len() as u64 > MAX_UNAPPLIED_URGENT {
            Some(Refusal::TooManyRequests)
        } else {
            None
        };
        let can_propose = self.can_propose(proposals.iter().map(|proposal| proposal.kind));
        if !can_propose || self.role != Role::Leader {
            proposals.retain(|proposal| !proposal.of_leader);
        }
        if let Some(refusal) = refusal {
            self.refuse(&proposals, refusal, effects);
        } else if can_propose {
            self.append_or_forward(proposals, effects);
        } else {
            let arrival_tick = self.ticks;
            self.deferred
                .extend(proposals.into_iter().map(|proposal| Deferred { arrival_tick, proposal }));
        }
    }

    /// Whether there is a leader that accepts proposals. One that is transferring leadership does not.
    pub(super) fn has_accepting_leader(&self) -> bool {
        let status = self.node.basic_status();
        // Within a step, Raft may have lost its leader before `update_soft_state` has run.
        self.leader != 0 && status.soft_state.lead == self.leader && status.lead_transferee == 0
    }

    /// Whether the leader can accept these proposals now, and this member will stay to learn their results.
    pub(super) fn can_propose(&self, kinds: impl Iterator<Item = EntryKind>) -> bool {
        self.has_accepting_leader() && !self.is_departing() && !self.would_drop_conf_change(kinds)
    }

    /// Whether these include a membership change that Raft would silently drop, although it follows a finished one: the
    /// leader has not applied the entries that it inherited, or the last committed change. A change that competes with
    /// an uncommitted one is still dropped, because its guards have not seen that one.
    pub(super) fn would_drop_conf_change(&self, mut kinds: impl Iterator<Item = EntryKind>) -> bool {
        let has_applied_inherited = self.first_commit_in_term.is_some_and(|first| first <= self.applied);
        let is_settled = self.role != Role::Leader || (has_applied_inherited && !self.node.is_applying_conf_change());
        !is_settled && kinds.any(|kind| kind == EntryKind::ConfChange)
    }

    /// Defers a forwarded proposal that the transport has returned as never sent.
    pub(super) fn unsent(&mut self, mut message: Message) {
        if let fence @ 1.. = message.term() {
            message.entries.retain(|entry| self.attempts.unsent(entry, fence));
        }
        self.defer(&message.entries);
    }

    /// A proposal whose caller has left is dropped, unless a leader may have it already.
    pub(super) fn cancel(&mut self, id: ProposalId) {
        self.queue.cancel(id);
        self.attempts.forget(id);
        if let Some(at) = self.deferred.iter().position(|deferred| deferred.proposal.id == id) {
            self.deferred.remove(at);
            self.backlog.window.release(id);
        }
    }

    /// Defers proposals that no leader has appended, as far as the limits allow.
    pub(super) fn defer(&mut self, entries: &[raftpb::Entry]) {
        let deferred_bytes: u64 = self.deferred.iter().map(|deferred| deferred.proposal.data.len() as u64).sum();
        let room = if deferred_bytes < self.write_budget / 2 {
            (MAX_UNAPPLIED_URGENT as usize).saturating_sub(self.deferred.len())
        } else {
            0
        };
        let proposals = entries.iter().filter_map(|entry| {
            Some(Deferred {
                arrival_tick: self.ticks,
                proposal: proposal_of(entry, entry_kind(entry)?),
            })
        });
        self.deferred.extend(proposals.take(room));
        // The excess is dropped. Its clients time out at the member that forwarded it, and retry.
        let lost = entries.len().saturating_sub(room) as u64;
        self.progress.counters.proposals_failed.add(lost);
    }

    pub(super) fn propose_deferred(&mut self, effects: &mut Effects) {
        let kinds = self.deferred.iter().map(|deferred| deferred.proposal.kind);
        if self.can_propose(kinds) {
            let deferred = self.deferred.drain(..).map(|deferred| deferred.proposal).collect();
            self.append_or_forward(deferred, effects);
        }
    }

    /// Rejects deferred proposals after the request timeout. A client that has timed out must not see its request take
    /// effect under a much later leader.
    pub(super) fn expire_deferred(&mut self, effects: &mut Effects) {
        let is_expired = |deferred: &Deferred| self.ticks - deferred.arrival_tick > self.intervals.request;
        let expired = self.deferred.iter().take_while(|deferred| is_expired(deferred)).count();
        let expired: Vec<Proposal> = self.deferred.drain(..expired).map(|deferred| deferred.proposal).collect();
        self.refuse(&expired, Refusal::LeaderChanged, effects);
    }

    /// Appends proposals to the Raft log, or forwards them to the leader.
    pub(super) fn append_or_forward(&mut self, mut proposals: Vec<Proposal>, effects: &mut Effects) {
        let fence = self.fence();
        let untracked: Vec<Proposal> = proposals
            .extract_if(.., |proposal| !self.attempts.sent(proposal.id, fence))
            .collect();
        if !untracked.is_empty() {
            self.progress.note_untracked_write(self.now);
        }
        self.propose_in_batches(untracked, None, effects);
        self.propose_in_batches(proposals, fence, effects);
    }

    fn propose_in_batches(&mut self, mut proposals: Vec<Proposal>, fence: Option<u64>, effects: &mut Effects) {
        while !proposals.is_empty() {
            let mut bytes = 0;
            let count = proposals.iter().take_while(|proposal| {
                let fits = bytes == 0 || bytes + proposal.data.len() as u64 <= MAX_MESSAGE_BYTES;
                bytes += proposal.data.len() as u64;
                fits
            });
            let count = count.count();
            let rest = proposals.split_off(count);
            let entries = proposals.iter().map(entry_of).collect();
            if fence.is_some_and(|term| !self.leads(term)) {
                // A follower's fence travels as the message's term. Raft forwards proposals without a term, so this
                // member builds the message itself.
                effects.send(Message {
                    r#type: Some(MessageType::MsgProp as i32),
                    from: Some(self.member.0),
                    to: Some(self.leader),
                    term: fence,
                    entries,
                    ..Message::default()
                });
            } else if self.node.propose_entries(entries).is_err() {
                self.refuse(&proposals, Refusal::LeaderChanged, effects);
            }
            proposals = rest;
        }
    }

    pub(super) fn refuse(&mut self, proposals: &[Proposal], refusal: Refusal, effects: &mut Effects) {
        for proposal in proposals {
            self.refuse_one(proposal.id, refusal, effects);
        }
    }

    pub(super) fn refuse_one(&mut self, id: ProposalId, refusal: Refusal, effects: &mut Effects) {
        self.progress.counters.proposals_failed.add(1);
        self.backlog.window.release(id);
        self.attempts.forget(id);
        effects.push(Effect::Refuse(id, refusal));
    }
}
