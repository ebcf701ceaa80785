//! Validates Raft messages from peers, and passes them to Raft. A message that cannot be accepted is handled by kind:
//!
//! - A stale message, such as a response from a removed member or a request that this member may no longer serve, is
//!   dropped. A sender that still waits retries.
//! - An invalid message is counted, and logged the first time.
//! - A message that contradicts this member's committed entries makes it exit with advice. A disk has lost data that
//!   others rely on, and continuing would fork the history.

use api::MemberId;
use api::pb::raftpb::{Message, MessageType};
use raft::{LOCAL_APPEND_THREAD, LOCAL_APPLY_THREAD, Role, StepError};

use super::early_commit::is_announcement;
use super::entries::entry_kind;
use super::{Effect, Effects, Replicator};

const FROM_SELF: &str =
    "it carries this member's own ID as its sender: a copy of the data directory may be running elsewhere";
const SECOND_LEADER: &str =
    "it claims to lead a term that has another leader: a member's disk may have been rolled back";
const UNKNOWN_ENTRY: &str = "it proposes an entry of a type that no version of etcd uses";
const LOCAL: &str = "its type is local to a member and is never sent to peers";
const MALFORMED: &str = "it is malformed";
const BEYOND_LOG: &str = "it acknowledges entries that this leader does not have: one of the two disks may have been \
                          rolled back";

impl Replicator {
    pub(super) fn handle_message(&mut self, mut message: Message, effects: &mut Effects) {
        use MessageType::{MsgPreVote, MsgPreVoteResp, MsgTimeoutNow, MsgVote};
        let from = message.from.unwrap_or(0);
        if [LOCAL_APPEND_THREAD, LOCAL_APPLY_THREAD].contains(&from) {
            return self.bad_message(from, MALFORMED, effects);
        }
        if self.removed_at_startup.contains(&from) || self.ignores_stranger(from) {
            return;
        }
        let kind = message.r#type.and_then(|kind| MessageType::try_from(kind).ok());
        // A former leader forwards these requests, so they can return to their sender.
        let is_forwardable = matches!(
            kind,
            Some(MessageType::MsgProp | MessageType::MsgReadIndex | MessageType::MsgTransferLeader)
        );
        if from == self.member.0 && !is_forwardable {
            return self.bad_message(from, FROM_SELF, effects);
        }
        if message.term() == self.term() {
            self.early.note(&message);
        }
        match kind {
            Some(MessageType::MsgProp) => return self.receive_or_hold_proposal(message, effects),
            Some(MessageType::MsgApp | MessageType::MsgHeartbeat | MessageType::MsgSnap)
                if self.follows_another(&message) =>
            {
                // A member stays with the first leader that it knows in a term, so the other one finds no quorum.
                return self.bad_message(from, SECOND_LEADER, effects);
            }
            Some(MessageType::MsgApp) if self.is_backlog_full() => return,
            Some(MessageType::MsgHeartbeat) if is_announcement(&message) => return self.receive_announcement(&message),
            Some(MessageType::MsgReadIndex) => return self.receive_read_index_request(message, effects),
            Some(MessageType::MsgReadIndexResp) => self.cover_announced(&mut message),
            Some(kind @ (MsgPreVote | MsgPreVoteResp | MsgVote | MsgTimeoutNow))
                if !self.admits_vote(&message, kind) =>
            {
                return;
            }
            Some(MsgVote | MessageType::MsgHeartbeat) => self.note_announcement(&message),
            _ => {}
        }
        let Some(message) = self.hold_early_grant(message) else { return };
        let term = message.term();
        let is_commit_only = kind == Some(MessageType::MsgApp) && self.is_commit_only(&message);
        match self.node.step(message) {
            Err(error) => self.handle_step_error(from, error, effects),
            Ok(()) if is_commit_only && self.node.basic_status().hard_state.commit() > self.commit => {
                self.wal_writes.suppress_next_response()
            }
            Ok(()) => {}
        }
        self.release_publication(from, effects);
        // The messages that reset Raft's election timer.
        if matches!(kind, Some(MessageType::MsgApp | MessageType::MsgHeartbeat | MessageType::MsgSnap))
            && term == self.term()
        {
            self.elections.heard(term, self.now);
        }
    }

    /// Handles the proposals that a peer has forwarded.
    pub(super) fn receive_proposal(&mut self, mut message: Message, effects: &mut Effects) {
        let from = message.from();
        if message.entries.iter().any(|entry| entry_kind(entry).is_none()) {
            // The entry would be committed, and then crash every member.
            return self.bad_message(from, UNKNOWN_ENTRY, effects);
        }
        if message.term() != 0 {
            if !self.leads(message.term()) {
                // The proposal is fenced with a term that this member does not lead. Its origin retries it in a later
                // term, so appending or forwarding it could apply the write twice.
                return;
            }
        } else if !self.has_accepting_leader()
            || self.would_drop_conf_change(message.entries.iter().filter_map(entry_kind))
        {
            // No leader can accept the entries now. Raft would drop them without notifying the member that forwarded
            // them, so they wait here.
            return self.defer(&message.entries);
        }
        let proposed = message.entries.len();
        self.queue_forwarded(&mut message, effects);
        if proposed > 0 && message.entries.is_empty() {
            return;
        }
        if let Err(error) = self.node.step(message) {
            self.handle_step_error(from, error, effects);
        }
    }

    /// Whether an append carries only a commit index, and follows entries from the same leader. Its response would
    /// repeat the previous one. If that was lost, the leader sends another append after its next heartbeat, with
    /// entries or with an unchanged commit index, and that one gets a response.
    fn is_commit_only(&self, append: &Message) -> bool {
        append.entries.is_empty() && append.log_term == append.term && append.index() == self.node.last_index()
    }

    /// Whether this member knows another leader of the term that the sender claims to lead.
    fn follows_another(&self, message: &Message) -> bool {
        let status = self.node.basic_status();
        let term = status.hard_state.term();
        let leader = status.soft_state.lead;
        message.term.unwrap_or(0) == term && leader != 0 && message.from != Some(leader)
    }

    pub(super) fn serve_read_index(&mut self, request: Message, effects: &mut Effects) {
        if !self.can_serve_read_index() {
            return;
        }
        let from = request.from();
        if self.is_confirmed_by(&request) {
            effects.send(self.read_index_response(request));
        } else if let Err(error) = self.node.step(request) {
            self.handle_step_error(from, error, effects);
        }
    }

    /// Whether this member may serve peers' read index requests. Raft responds at once if the leader is the only voter.
    /// Before its first commit, such a leader may not know all the writes that it acknowledged before a restart.
    fn can_serve_read_index(&self) -> bool {
        !self.is_stopping() && (self.knows_commit_index() || !self.node.is_only_voter())
    }

    /// Whether a follower's read index request needs no heartbeats, as in a cluster of three. The follower accepts the
    /// response only if it has not reached a later term. So at some time after the read began, it and this leader were
    /// each still in this term, which is all that heartbeats would show of a quorum.
    pub(super) fn is_confirmed_by(&self, request: &Message) -> bool {
        let from = request.from();
        let is_from_follower = request.term() == 0 && ![0, self.member.0].contains(&from);
        self.role == Role::Leader && self.knows_commit_index() && is_from_follower && self.node.is_quorum_with(from)
    }

    pub(super) fn read_index_response(&self, request: Message) -> Message {
        assert!(self.is_confirmed_by(&request), "a quorum confirms the leader for each read index");
        let hard_state = self.node.basic_status().hard_state;
        Message {
            r#type: Some(MessageType::MsgReadIndexResp as i32),
            to: request.from,
            from: Some(self.member.0),
            term: Some(hard_state.term()),
            index: Some(hard_state.commit()),
            entries: request.entries,
            ..Message::default()
        }
    }

    /// False for a leader that has not committed an entry of its term, whose commit index may be stale.
    pub(super) fn knows_commit_index(&self) -> bool {
        self.role != Role::Leader || self.first_commit_in_term.is_some()
    }

    fn handle_step_error(&mut self, from: u64, error: StepError, effects: &mut Effects) {
        match error {
            StepError::PeerNotFound | StepError::ProposalDropped => {}
            StepError::LocalMessage => self.bad_message(from, LOCAL, effects),
            StepError::Malformed => self.bad_message(from, MALFORMED, effects),
            StepError::BeyondLog => self.bad_message(from, BEYOND_LOG, effects),
            StepError::Conflict { .. } | StepError::Lost { .. } => {
                effects.push(Effect::Stop(divergence_advice(error, self.member)))
            }
        }
    }

    fn bad_message(&mut self, from: u64, reason: &'static str, effects: &mut Effects) {
        let first = !self.reported_problems.contains(&reason);
        if first {
            self.reported_problems.push(reason);
        }
        effects.push(Effect::BadMessage(MemberId(from), first.then_some(reason)));
    }
}

/// This member cannot tell which of the two histories is valid, so the advice is to delete nothing.
fn divergence_advice(error: StepError, member: MemberId) -> String {
    format!(
        "{error}. This member and its leader do not agree on what the cluster has committed: a disk has lost data or \
         was rolled back, or this member has missed a restore. Delete nothing: keep a copy of each member's data \
         directory, since one of them may hold writes that the others have lost. To continue with the other members' \
         data, as after a restore, remove this member (etcdctl member remove {member}), add it again (etcdctl member \
         add), and start it with \
         --initial-cluster-state=existing and a new, empty data directory. To continue with this member's data, stop \
         the others, start it with --force-new-cluster, and add them again in the same way"
    )
}
