//! Sends the batches of `reads` to Raft as read index requests, and releases the reads that Raft has confirmed.

use api::{LeaseId, RaftIndex};

use super::{Effect, Effects, ReadContext, Replicator, Witness};

impl Replicator {
    /// A leader that has applied all entries of earlier terms, and all that grant or revoke these leases, already
    /// knows their state.
    pub(super) fn confirm(&mut self, context: ReadContext, leases: &[LeaseId]) {
        self.reads.push(context);
        if self.is_current_leader() && !leases.iter().any(|lease| self.progress.is_lease_changing(*lease)) {
            self.reads.skip_apply(context);
        }
    }

    /// A follower, the witness, has forwarded a request. If it forms a quorum with this leader, a later leader needs
    /// the vote of one of the two. The witness accepts the response only in this term, so no heartbeats are needed.
    pub(super) fn confirm_with(&mut self, context: ReadContext, witness: Witness, effects: &mut Effects) {
        if self.is_current_leader() && self.leads(witness.term.0) && self.node.is_quorum_with(witness.member.0) {
            effects.read_at(RaftIndex(self.applied), vec![context]);
        } else {
            self.confirm(context, &[]);
        }
    }

    fn is_current_leader(&self) -> bool {
        self.first_commit_in_term.is_some_and(|first| first <= self.applied)
    }

    pub(super) fn request_read_index(&mut self, effects: &mut Effects) {
        // Without a leader, reads wait; a new leader gets the request at once. A leader that has committed nothing in
        // its term does not know what earlier terms acknowledged. Raft waits for that commit itself, except if there is
        // only one voter.
        if self.leader == 0 || !self.knows_commit_index() {
            return;
        }
        if self.reads.is_due(self.now) {
            let committed = self.node.basic_status().hard_state.commit();
            let context = self.reads.start_request(self.ids.next(), committed, self.now);
            self.reads.cover(self.early.announced());
            self.node.read_index(context);
        } else if !self.elections.is_campaigning() {
            // The driver has one timer. During an election, setting it for reads would replace the next campaign's.
            effects.extend(self.reads.take_wake_delay(self.now).map(Effect::WakeAfter));
        }
    }

    pub(super) fn release_reads(&mut self, effects: &mut Effects) {
        // A follower may get a read index before it learns that this index is committed. So the reads wait until the
        // applier has been given that entry.
        let dispatched = self.last_dispatched;
        for (index, contexts) in self.reads.take_ready(dispatched.index, dispatched.term) {
            effects.read_at(RaftIndex(index), contexts);
        }
    }
}
