//! Log replication: `MsgApp` and `MsgAppResp` on the leader and the follower (Raft paper, section 5.3).

use api::pb::raftpb::{Message, MessageType};

use super::Raft;
use crate::StepError;
use crate::log::size::payload_size;
use crate::log::{EntryId, Storage, StorageError};
use crate::logger::{debug, error, info};
use crate::message::message;
use crate::progress::ProgressState;

impl<S: Storage> Raft<S> {
    /// Sends an append, an empty one if there is nothing new, unless the peer is paused.
    pub(super) fn send_append(&mut self, to: u64) {
        self.try_send_append(to, true);
    }

    /// Sends an append or a snapshot, unless the peer is paused. An empty append, which carries only the commit index,
    /// requires `send_if_empty`. Returns whether a message was sent.
    pub(crate) fn try_send_append(&mut self, to: u64, send_if_empty: bool) -> bool {
        let Some(progress) = self.tracker.progress.get(&to) else {
            return false;
        };
        if progress.is_paused() {
            return false;
        }
        let prev = progress.next - 1;
        let Ok(prev_term) = self.log.term(prev) else {
            // The peer needs compacted entries.
            return self.try_send_snapshot(to);
        };
        // With a full window, send an empty append for each heartbeat response. If all appends in flight were lost, its
        // rejection restarts replication.
        let throttled = progress.state == ProgressState::Replicate && progress.inflights.is_full();
        let entries = if throttled {
            Vec::new()
        } else {
            match self.log.entries(prev + 1, self.config.max_size_per_msg) {
                Ok(entries) => entries,
                Err(StorageError::EntriesTemporarilyUnavailable) => return false,
                Err(_) if send_if_empty => return self.try_send_snapshot(to),
                Err(_) => return false,
            }
        };
        if entries.is_empty() && !send_if_empty {
            return false;
        }
        let commit = self.log.committed;
        if let Some(progress) = self.tracker.progress.get_mut(&to) {
            progress.sent_entries(entries.len(), payload_size(&entries));
            progress.sent_commit(commit);
        }
        self.send(Message {
            index: Some(prev),
            log_term: Some(prev_term),
            entries,
            commit: Some(commit),
            ..message(MessageType::MsgApp, to)
        });
        true
    }

    /// Sends each peer its missing entries, or only the commit index.
    pub(super) fn broadcast_append(&mut self) {
        self.for_each_peer(|raft, id| raft.send_append(id));
    }

    /// Commits the highest index that a quorum has acknowledged, if its entry is from this term.
    pub(super) fn try_commit(&mut self) -> bool {
        let id = EntryId {
            term: self.term,
            index: self.tracker.committed(),
        };
        self.log.try_commit(id)
    }

    /// Handles `MsgAppResp` from a peer, or from this leader once its own write is durable.
    pub(super) fn handle_append_response(&mut self, response: &Message) -> Result<(), StepError> {
        if !response.reject() && response.index() > self.log.last_index() {
            // No peer can have received more entries than the leader has.
            return Err(StepError::BeyondLog);
        }
        if let Some(progress) = self.tracker.progress.get_mut(&response.from()) {
            progress.recent_active = true;
        }
        if response.reject() {
            self.handle_append_rejection(response);
        } else {
            self.handle_append_ack(response.from(), response.index());
        }
        Ok(())
    }

    /// Retries from a lower index, because the peer's Raft log did not match at the append's previous entry.
    fn handle_append_rejection(&mut self, response: &Message) {
        let (from, hint, hint_term) = (response.from(), response.reject_hint(), response.log_term());
        debug!(
            self.logger,
            "{:x} received MsgAppResp(rejected, hint: (index {hint}, term {hint_term})) from {from:x} for index {}",
            self.id,
            response.index()
        );
        // The peer's entries up to `hint` have terms of at most `hint_term`, so local entries with later terms cannot
        // match. This skips a divergent tail term by term, not entry by entry. The peer chose its hint in the same way.
        let next_probe = if hint_term > 0 {
            self.log.find_conflict_by_term(hint, hint_term).0
        } else {
            hint
        };
        let Some(progress) = self.tracker.progress.get_mut(&from) else {
            return;
        };
        if progress.maybe_decr_to(response.index(), next_probe) {
            debug!(self.logger, "{:x} decreased progress of {from:x} to [{progress}]", self.id);
            if progress.state == ProgressState::Replicate {
                progress.become_probe();
            }
            self.send_append(from);
        }
    }

    /// Handles the acknowledgement that `from` matches up to `index`.
    fn handle_append_ack(&mut self, from: u64, index: u64) {
        let first = self.log.first_index();
        let Some(progress) = self.tracker.progress.get_mut(&from) else {
            return;
        };
        // A repeated acknowledgement also ends probing. Otherwise an up-to-date peer that was reported unreachable
        // would be probed forever.
        let probed = progress.matched == index && progress.state == ProgressState::Probe;
        if !progress.maybe_update(index) && !probed {
            return;
        }
        match progress.state {
            ProgressState::Probe => progress.become_replicate(),
            // The Raft log can serve the peer again, whichever snapshot it applied. Go through the probe state, which
            // accounts for the pending snapshot.
            ProgressState::Snapshot if progress.matched + 1 >= first => {
                debug!(
                    self.logger,
                    "{:x} recovered from needing snapshot, resumed sending replication messages to {from:x} \
                     [{progress}]",
                    self.id
                );
                progress.become_probe();
                progress.become_replicate();
            }
            ProgressState::Snapshot => {}
            ProgressState::Replicate => progress.inflights.free_to(index),
        }
        let can_bump_commit = from != self.id && progress.can_bump_commit(self.log.committed);
        if self.try_commit() {
            self.release_pending_reads();
            self.broadcast_append();
        } else if can_bump_commit {
            // Do not make the peer wait for the next heartbeat.
            self.send_append(from);
        }
        if from == self.id {
            return;
        }
        // The window may have opened for more than one append.
        while self.try_send_append(from, false) {}
        self.try_finish_transfer(from);
    }

    /// The transport could not reach the peer, so the appends in flight are probably lost.
    pub(super) fn handle_unreachable(&mut self, from: u64) {
        let Some(progress) = self.tracker.progress.get_mut(&from) else {
            return;
        };
        if progress.state == ProgressState::Replicate {
            progress.become_probe();
        }
        debug!(
            self.logger,
            "{:x} failed to send message to {from:x} because it is unreachable [{progress}]", self.id
        );
    }

    /// Handles `MsgApp` on a follower.
    pub(super) fn handle_append(&mut self, append: Message) -> Result<(), StepError> {
        let (leader, commit) = (append.from(), append.commit());
        let prev = EntryId {
            term: append.log_term(),
            index: append.index(),
        };
        if let Some(index) = self.log.find_committed_conflict(prev, &append.entries) {
            let error = StepError::Conflict {
                index,
                committed: self.log.committed,
            };
            error!(self.logger, "{error}");
            return Err(error);
        }
        let mut response = message(MessageType::MsgAppResp, leader);
        if prev.index < self.log.committed {
            // A stale append: committed entries normally match. But a leader whose disk was rolled back can lead the
            // same term twice. If the last committed entry has its term, acknowledge only what was compared, so that it
            // sends the rest for comparison.
            let compared = prev.index + append.entries.len() as u64;
            let committed = self.log.committed;
            let is_own_term = self.log.term_or_zero(committed) == append.term();
            response.index = Some(if is_own_term { compared.min(committed) } else { committed });
        } else if let Some(last) = self.log.try_append(prev, append.entries, commit) {
            response.index = Some(last);
        } else {
            debug!(
                self.logger,
                "{:x} [logterm: {}, index: {}] rejected MsgApp [logterm: {}, index: {}] from {leader:x}",
                self.id,
                self.log.term_or_zero(prev.index),
                prev.index,
                prev.term,
                prev.index
            );
            // Hint where the Raft logs may match: the last local entry up to `prev.index` whose term is at most
            // `prev.term`.
            let (hint, hint_term) = self.log.find_conflict_by_term(prev.index.min(self.log.last_index()), prev.term);
            response.index = Some(prev.index);
            response.reject = Some(true);
            response.reject_hint = Some(hint);
            response.log_term = Some(hint_term);
        }
        self.send(response);
        Ok(())
    }

    /// Sends `MsgTimeoutNow` if `from` is the transferee and has caught up.
    fn try_finish_transfer(&mut self, from: u64) {
        let Some(progress) = self.tracker.progress.get(&from) else {
            return;
        };
        if from == self.lead_transferee && progress.matched == self.log.last_index() {
            info!(
                self.logger,
                "{:x} sent MsgTimeoutNow to {from:x} after received MsgAppResp", self.id
            );
            self.send_timeout_now(from);
        }
    }
}
