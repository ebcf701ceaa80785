//! Passes proposals to Raft: those of this member's clients, and those that followers have forwarded.
//!
//! While no leader can accept them, they are deferred here until the request timeout.

use api::pb::raftpb::{self, Message, MessageType};
use raft::Role;

use super::entries::{entry_kind, entry_of, proposal_of};
use super::{Effect, Effects, EntryKind, Proposal, ProposalId, Refusal, Replicator};
use crate::limits::{MAX_MESSAGE_BYTES, MAX_UNAPPLIED_URGENT};

impl Replicator {
    pub(super) fn propose(&mut self, proposals: Vec<Proposal>, effects: &mut Effects) {
        let is_overloaded = self.unapplied() > MAX_UNAPPLIED_URGENT
            && proposals.iter().all(|proposal| proposal.kind == EntryKind::Normal);
        self.propose_unless(is_overloaded, proposals, effects);
    }

    /// Committed entries that wait for the applier.
    pub(super) fn unapplied(&self) -> u64 {
        self.commit.saturating_sub(self.applied)
    }

    pub(super) fn propose_unless(&mut self, is_overloaded: bool, mut proposals: Vec<Proposal>, effects: &mut Effects) {
        let refusal = if self.is_going() {
            Some(Refusal::Stopped)
        } else if is_overloaded || self.early.len() as u64 > MAX_UNAPPLIED_URGENT {
            Some(Refusal::TooManyRequests)
        } else {
            None
        };
        let may_go = self.may_go(proposals.iter().map(|proposal| proposal.kind));
        if !may_go || self.role != Role::Leader {
            proposals.retain(|proposal| !proposal.of_leader);
        }
        if let Some(refusal) = refusal {
            self.refuse(&proposals, refusal, effects);
        } else if may_go {
            self.hand_over(proposals, effects);
        } else {
            self.early.extend(proposals.into_iter().map(|proposal| (self.ticks, proposal)));
        }
    }

    /// Whether there is a leader that accepts proposals. One that is transferring leadership does not.
    pub(super) fn has_open_leader(&self) -> bool {
        let status = self.node.basic_status();
        // Within a step, Raft may have lost its leader before `update_soft_state` has run.
        self.leader != 0 && status.soft_state.lead == self.leader && status.lead_transferee == 0
    }

    /// Whether the leader can accept these proposals now, and this member will stay to learn their results.
    pub(super) fn may_go(&self, kinds: impl Iterator<Item = EntryKind>) -> bool {
        self.has_open_leader() && !self.is_parting() && !self.is_too_early(kinds)
    }

    /// Whether these include a membership change that Raft would silently drop. A new leader accepts none until it has
    /// applied the entries that it inherited.
    pub(super) fn is_too_early(&self, mut kinds: impl Iterator<Item = EntryKind>) -> bool {
        let is_settled = self.role != Role::Leader || self.own_first.is_some_and(|first| first <= self.applied);
        !is_settled && kinds.any(|kind| kind == EntryKind::ConfChange)
    }

    /// Defers a forwarded proposal that the transport has returned as never sent.
    pub(super) fn unsent(&mut self, mut message: Message) {
        if let fence @ 1.. = message.term() {
            message.entries.retain(|entry| self.attempts.unsent(entry, fence));
        }
        self.keep(&message.entries);
    }

    /// A proposal whose caller has left is dropped, unless a leader may have it already.
    pub(super) fn cancel(&mut self, id: ProposalId) {
        self.queue.cancel(id);
        self.attempts.forget(id);
        if let Some(at) = self.early.iter().position(|(_, proposal)| proposal.id == id) {
            self.early.remove(at);
            self.backlog.window.release(id);
        }
    }

    /// Defers proposals that no leader has appended, as far as the limits allow.
    pub(super) fn keep(&mut self, entries: &[raftpb::Entry]) {
        let kept: u64 = self.early.iter().map(|(_, proposal)| proposal.data.len() as u64).sum();
        let room = if kept < self.write_budget / 2 {
            (MAX_UNAPPLIED_URGENT as usize).saturating_sub(self.early.len())
        } else {
            0
        };
        let proposals = entries
            .iter()
            .filter_map(|entry| Some((self.ticks, proposal_of(entry, entry_kind(entry)?))));
        self.early.extend(proposals.take(room));
        // The excess is dropped. Its clients time out at the member that forwarded it, and retry.
        let lost = entries.len().saturating_sub(room) as u64;
        self.progress.set_proposals_failed(self.progress.proposals_failed() + lost);
    }

    pub(super) fn propose_early(&mut self, effects: &mut Effects) {
        let kinds = self.early.iter().map(|(_, proposal)| proposal.kind);
        if self.may_go(kinds) {
            let early = self.early.drain(..).map(|(_, proposal)| proposal).collect();
            self.hand_over(early, effects);
        }
    }

    /// Rejects deferred proposals after the request timeout. A client that has timed out must not see its request take
    /// effect under a much later leader.
    pub(super) fn give_up_early(&mut self, effects: &mut Effects) {
        let is_late = |(since, _): &(u64, Proposal)| self.ticks - since > self.every.request;
        let late = self.early.iter().take_while(|proposal| is_late(proposal)).count();
        let late: Vec<Proposal> = self.early.drain(..late).map(|(_, proposal)| proposal).collect();
        self.refuse(&late, Refusal::LeaderChanged, effects);
    }

    /// Appends proposals to the Raft log, or forwards them to the leader.
    pub(super) fn hand_over(&mut self, mut proposals: Vec<Proposal>, effects: &mut Effects) {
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
                // Raft would forward it without the term.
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
        self.progress.set_proposals_failed(self.progress.proposals_failed() + 1);
        self.backlog.window.release(id);
        self.attempts.forget(id);
        effects.push(Effect::Refuse(id, refusal));
    }
}
