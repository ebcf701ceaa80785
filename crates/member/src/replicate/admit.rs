//! Connects write admission ([`crate::admission`]) to Raft.

use std::time::Duration;

use api::Term;
use api::pb::raftpb::{Entry, Message};
use raft::Role;

use super::backlog::summary_of;
use super::entries::proposal_of;
use super::{Effects, EntryKind, Proposal, Refusal, Replicator};
use crate::admission::{Content, Origin, Submission, cost, is_exempt};
use crate::limits::{MAX_ADMITTED_WRITES, MAX_UNAPPLIED};

impl Replicator {
    /// Sets the monotonic time for the following steps. It affects admission and the timing of elections, never safety.
    pub fn set_time(&mut self, now: Duration) {
        self.now = now;
    }

    /// The longest wait for admission among the writes admitted since the last call.
    pub fn take_longest_wait(&mut self) -> Option<Duration> {
        self.longest_wait.take()
    }

    /// Replaces [`crate::limits::WRITE_BUDGET_BYTES`].
    pub fn set_write_budget(&mut self, bytes: u64) {
        self.write_budget = bytes;
    }

    pub(super) fn submit(&mut self, writes: Vec<Submission>, effects: &mut Effects) {
        let is_open = self.is_admitting();
        let mut admitted = Vec::with_capacity(writes.len());
        let mut exempt = Vec::new();
        for write in writes {
            if self.is_stopping() {
                self.refuse_one(write.id(), Refusal::Stopped, effects);
            } else if write.deadline <= self.now {
                // Dropped: the caller's own timer reports the timeout.
            } else if write.is_exempt() {
                exempt.push(self.track(write));
            } else if is_open && self.queue.bytes() == 0 && self.fits(write.cost()) {
                admitted.push(self.admit(write));
            } else {
                self.enqueue(write, effects);
            }
        }
        self.append_or_forward(admitted, effects);
        self.propose_or_reject(self.is_backlog_full(), exempt, effects);
    }

    /// Admits queued writes while they fit.
    pub(super) fn admit_queued(&mut self, effects: &mut Effects) {
        if self.queue.bytes() == 0 || !self.is_admitting() {
            return;
        }
        // Under sustained overload the oldest write is always about to expire: admitting it would waste the work.
        let completion = self.now + self.backlog.window.latency().min(self.intervals.tick);
        let mut admitted = Vec::new();
        while self.queue.next_cost().is_some_and(|cost| self.fits(cost)) {
            let write = self.queue.pop().filter(|write| match write.content {
                Content::Fenced(_, term) if !self.leads(term.0) => false,
                _ => write.deadline > completion,
            });
            admitted.extend(write.map(|write| self.admit(write)));
        }
        self.append_or_forward(admitted, effects);
    }

    /// Moves the writes of a forwarded proposal into the queue if the leader's backlog is large. A Quorate follower
    /// limits itself before that; etcd and earlier releases do not. Fenced writes also wait there during a leadership
    /// transfer, which may fail.
    pub(super) fn queue_forwarded(&mut self, message: &mut Message, effects: &mut Effects) {
        let from = message.from();
        let fence = message.term();
        let is_transferring = !self.has_accepting_leader();
        let is_congested = self.backlog.bytes() >= self.write_budget / 4
            || self.unapplied() > MAX_UNAPPLIED
            || self.queue.has_identity(from);
        if self.role != Role::Leader || !(is_congested || is_transferring) {
            return;
        }
        let waits = |entry: &mut Entry| {
            summary_of(entry)
                .body
                .is_some_and(|body| is_transferring || !is_exempt(body, cost(entry.data().len())))
        };
        for entry in message.entries.extract_if(.., waits) {
            let proposal = proposal_of(&entry, EntryKind::Normal);
            let write = Submission {
                origin: Origin {
                    identity: from,
                    connection: 0,
                },
                deadline: self.now + self.intervals.tick * self.intervals.request as u32,
                submitted: self.now,
                content: match fence {
                    0 => Content::Forwarded(proposal),
                    term => Content::Fenced(proposal, Term(term)),
                },
            };
            self.enqueue(write, effects);
        }
    }

    /// Whether this member has to apply entries before it accepts more. It then rejects writes that are exempt from
    /// admission, and ignores MsgApp, which the leader sends again.
    pub(super) fn is_backlog_full(&self) -> bool {
        self.backlog.bytes() >= self.write_budget && self.commit > self.applied
    }

    pub(super) fn release_lost_writes(&mut self) {
        // A stall inflates the measured latency, and no caller waits beyond the request timeout.
        let expected = (2 * self.backlog.window.latency()).min(self.intervals.tick * self.intervals.request as u32);
        let timeout = expected.max(self.intervals.tick * self.intervals.election);
        if let Some(admitted_by) = self.now.checked_sub(timeout) {
            self.backlog.window.release_lost(admitted_by);
        }
    }

    fn is_admitting(&self) -> bool {
        self.can_propose(std::iter::empty())
            && self.backlog.bytes() < self.write_budget / 2
            && self.unapplied() <= MAX_UNAPPLIED
    }

    fn fits(&self, cost: u64) -> bool {
        let window = &self.backlog.window;
        window.writes() < MAX_ADMITTED_WRITES && window.fits(cost, self.write_budget / 8)
    }

    fn admit(&mut self, write: Submission) -> Proposal {
        self.longest_wait = self.longest_wait.max(Some(self.now.saturating_sub(write.submitted)));
        // An exempt write gets here only after it was queued during a leadership transfer. It stays out of the window,
        // because applying it would not release its share.
        if !write.is_exempt() {
            self.backlog.window.admit(write.id(), write.cost(), self.now);
        }
        self.track(write)
    }

    fn enqueue(&mut self, write: Submission, effects: &mut Effects) {
        // A single write always fits, however small the budget is.
        let limit = self.write_budget.max(write.cost());
        self.queue.push(write);
        while self.queue.bytes() > limit
            && let Some(evicted) = self.queue.evict()
        {
            self.refuse_one(evicted.id(), Refusal::TooManyRequests, effects);
        }
    }
}
