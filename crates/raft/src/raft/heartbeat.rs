//! Heartbeats (Raft paper, section 5.2) and CheckQuorum (Raft thesis, section 6.2).

use api::pb::raftpb::{Message, MessageType};
use bytes::Bytes;

use super::Raft;
use crate::log::Storage;
use crate::logger::{debug, error, warning};
use crate::message::message;
use crate::progress::ProgressState;
use crate::{NONE, Role, StepError};

impl<S: Storage> Raft<S> {
    /// The leader's tick. It sends heartbeats, and once per election timeout checks the quorum and expires a transfer.
    pub(super) fn tick_heartbeat(&mut self) {
        self.heartbeat_elapsed += 1;
        self.election_elapsed += 1;
        if self.election_elapsed >= self.config.election_ticks {
            self.election_elapsed = 0;
            if self.config.check_quorum {
                self.step_local(MessageType::MsgCheckQuorum);
            }
            // A leadership transfer times out after one election timeout.
            if self.role == Role::Leader {
                self.abort_leader_transfer();
            }
        }
        if self.role == Role::Leader && self.heartbeat_elapsed >= self.config.heartbeat_ticks {
            self.heartbeat_elapsed = 0;
            self.step_local(MessageType::MsgBeat);
        }
    }

    fn step_local(&mut self, kind: MessageType) {
        if let Err(error) = self.step(Message {
            from: Some(self.id),
            ..message(kind, self.id)
        }) {
            debug!(self.logger, "error occurred during checking sending heartbeat: {error}");
        }
    }

    /// Steps down if no quorum has responded. Another leader may exist, and clients must not wait on one that cannot
    /// commit.
    pub(super) fn check_quorum(&mut self) {
        if !self.tracker.quorum_active() {
            warning!(self.logger, "{:x} stepped down to follower since quorum is not active", self.id);
            self.become_follower(self.term, NONE);
        }
        for (id, progress) in &mut self.tracker.progress {
            if *id != self.id {
                progress.recent_active = false;
            }
        }
    }

    /// Sends heartbeats to all peers. Their responses also confirm the pending read index requests.
    pub(super) fn broadcast_heartbeat(&mut self) {
        let context = self.read_only.heartbeat_context();
        self.for_each_peer(|raft, id| raft.send_heartbeat(id, context.clone()));
    }

    fn send_heartbeat(&mut self, to: u64, context: Option<Bytes>) {
        let Some(progress) = self.tracker.progress.get_mut(&to) else {
            return;
        };
        // Cap the commit index at the peer's match index, because the peer may lack committed entries.
        let commit = progress.matched.min(self.log.committed);
        progress.sent_commit(commit);
        self.send(Message {
            commit: Some(commit),
            context,
            ..message(MessageType::MsgHeartbeat, to)
        });
    }

    /// Advances a follower's commit index, and echoes the heartbeat's context.
    ///
    /// # Errors
    /// `Lost` if the commit index is beyond the Raft log. The leader sends only an index that this node has
    /// acknowledged.
    pub(super) fn handle_heartbeat(&mut self, heartbeat: Message) -> Result<(), StepError> {
        let (commit, last) = (heartbeat.commit(), self.log.last_index());
        if commit > last {
            let error = StepError::Lost { commit, last };
            error!(self.logger, "{error}");
            return Err(error);
        }
        self.log.commit_to(commit);
        self.send(Message {
            context: heartbeat.context.clone(),
            ..message(MessageType::MsgHeartbeatResp, heartbeat.from())
        });
        Ok(())
    }

    /// Marks the peer as active, resumes its appends, and confirms read index requests.
    pub(super) fn handle_heartbeat_response(&mut self, response: &Message) {
        let from = response.from();
        let Some(progress) = self.tracker.progress.get_mut(&from) else {
            return;
        };
        progress.recent_active = true;
        progress.flow_paused = false;
        // The peer lags, its appends in flight may be lost, or it was unreachable and needs a probe. The response to an
        // append, even an empty one, resolves each case.
        if progress.matched < self.log.last_index() || progress.state == ProgressState::Probe {
            self.send_append(from);
        }
        self.confirm_reads(from, response.context());
    }
}
