//! Proposes a client's write again when its first attempt can never commit.
//! `docs/internals/consensus.md#retried-writes` has the proof.
//!
//! Invariants:
//!
//! - A proposal fenced with a term enters the Raft log in that term or never. No member forwards it.
//! - A write is retried only after its origin has applied an entry of a later term, and has examined every earlier entry
//!   of the fence's term.
//! - A write that was sent without a fence, or that a snapshot may contain, is never retried.

use std::collections::BTreeMap;
use std::time::Duration;

use api::pb::raftpb::{Entry, Message, MessageType};
use bytes::Bytes;

use super::backlog::summary_of;
use super::{Effects, EntryKind, Proposal, ProposalId, Replicator};
use crate::admission::{Content, Origin, Submission};

/// In `reject_hint`, which Raft does not use in a MsgVote or a MsgHeartbeat: if the sender leads the message's term, it
/// accepts fenced proposals.
const ACCEPTS_FENCES: u64 = 1;

#[derive(Debug)]
struct Attempt {
    origin: Origin,
    deadline: Duration,
    data: Bytes,
    /// `None` while no leader can have the write.
    fence: Option<u64>,
}

/// The writes of this member's clients, from admission to apply.
#[derive(Debug, Default)]
pub(super) struct Attempts {
    writes: BTreeMap<ProposalId, Attempt>,
    applied_term: u64,
    /// The newest term for which each peer has announced [`ACCEPTS_FENCES`].
    announced: BTreeMap<u64, u64>,
}

impl Attempts {
    pub(crate) fn forget(&mut self, id: ProposalId) {
        self.writes.remove(&id);
    }

    pub(crate) fn expire(&mut self, now: Duration) {
        self.writes.retain(|_, write| write.deadline > now);
    }

    /// Records that a proposal is sent with this fence. Returns whether it can be retried.
    pub(crate) fn sent(&mut self, id: ProposalId, fence: Option<u64>) -> bool {
        if fence.is_none() {
            self.forget(id);
        }
        let Some(write) = self.writes.get_mut(&id) else { return false };
        write.fence = fence;
        true
    }

    /// A fenced entry never left this member. Returns false if its write was retried or abandoned meanwhile.
    pub(crate) fn unsent(&mut self, entry: &Entry, fence: u64) -> bool {
        let write = self.writes.get_mut(&ProposalId(summary_of(entry).id));
        write.and_then(|write| write.fence.take_if(|sent| *sent == fence)).is_some()
    }

    /// Takes every applied entry in order, as its ID and term. Returns the writes that can never commit.
    fn applied(&mut self, entries: impl Iterator<Item = (ProposalId, u64)>, now: Duration) -> Vec<Submission> {
        let before = self.applied_term;
        for (id, term) in entries {
            self.forget(id);
            self.applied_term = term;
        }
        let term = self.applied_term;
        if term == before {
            return Vec::new();
        }
        let lost = self.writes.extract_if(.., |_, write| write.fence.is_some_and(|fence| fence < term));
        lost.map(|(id, write)| Submission {
            origin: write.origin,
            deadline: write.deadline,
            submitted: now,
            content: Content::Retry(Proposal {
                id,
                kind: EntryKind::Normal,
                data: write.data,
                of_leader: false,
            }),
        })
        .collect()
    }
}

impl Replicator {
    /// Turns an admitted write into a proposal, and remembers it if its client waits at this member.
    pub(super) fn track(&mut self, write: Submission) -> Proposal {
        let origin = write.origin;
        let deadline = write.deadline;
        let is_local = matches!(write.content, Content::Request(..) | Content::Retry(_));
        let proposal = write.into_proposal();
        if self.fast_failover && is_local {
            let attempt = Attempt {
                origin,
                deadline,
                data: proposal.data.clone(),
                fence: None,
            };
            self.attempts.writes.insert(proposal.id, attempt);
        }
        proposal
    }

    /// The fence for a proposal that is made now; `None` if the leader does not accept one.
    pub(super) fn fence(&self) -> Option<u64> {
        let term = self.term();
        (self.leads(term) || self.attempts.announced.get(&self.leader) == Some(&term)).then_some(term)
    }

    pub(super) fn leads(&self, term: u64) -> bool {
        let status = self.node.basic_status();
        status.soft_state.lead == self.member.0 && status.hard_state.term() == term
    }

    /// Followers get a leader's MsgVote before its first entry, so they can fence from the start of its term.
    pub(super) fn announce_fences(&self, message: &mut Message) {
        if self.fast_failover && matches!(message.r#type(), MessageType::MsgVote | MessageType::MsgHeartbeat) {
            message.reject_hint = Some(ACCEPTS_FENCES);
        }
    }

    pub(super) fn note_announcement(&mut self, message: &Message) {
        if message.reject_hint() & ACCEPTS_FENCES != 0 && message.term() >= self.term() {
            self.attempts.announced.insert(message.from(), message.term());
        }
    }

    /// Stops tracking the writes that a snapshot ending in this term may contain: its entries are never examined here.
    pub(super) fn forget_hidden_writes(&mut self, term: u64) {
        self.attempts.writes.retain(|_, write| write.fence.is_none_or(|fence| fence > term));
        self.progress.note_untracked_write(self.now);
    }

    /// Removes the entries up to this index from the backlog, and retries the writes that they prove to be lost.
    pub(super) fn settle_writes(&mut self, index: u64, effects: &mut Effects) {
        let lost = self.attempts.applied(self.backlog.up_to(index), self.now);
        self.backlog.applied(index, self.now);
        if lost.is_empty() {
            return;
        }
        lost.iter().for_each(|write| self.backlog.window.release(write.id()));
        self.progress.counters.write_retries.add(lost.len() as u64);
        self.submit(lost, effects);
    }
}
