//! The public interface of a node: ticks, messages and proposals go in, and [`Ready`] comes out.
//!
//! With asynchronous storage writes, appends and applies are messages to the two local targets, and many may be in
//! flight. When one completes, the caller steps or sends its `responses`. Otherwise, the caller completes each `Ready`,
//! then calls `advance`.

use api::pb::raftpb::{ConfChange, ConfChangeV2, ConfState, Entry, EntryType, HardState, Message, MessageType};
use bytes::Bytes;
use prost::Message as _;

use crate::conf_change::ChangeError;
use crate::config::ConfigError;
use crate::log::size::encoded_size;
use crate::log::{EntryId, Storage};
use crate::logger::fatal;
use crate::message::{is_local, is_local_target, is_response, kind_of, last_index, message, validate};
use crate::progress::Progress;
use crate::quorum::VoteResult;
use crate::raft::Raft;
use crate::status::{BasicStatus, Status};
use crate::{Config, Ready, Role, SoftState, StepError};

/// One node of a cluster.
pub struct RawNode<S> {
    raft: Raft<S>,
    async_storage_writes: bool,
    /// As of the last `Ready`.
    soft_state: SoftState,
    hard_state: HardState,
    /// Messages to this node, which `advance` steps.
    steps_on_advance: Vec<Message>,
}

impl<S: Storage> RawNode<S> {
    /// Creates a follower from the stored state. To bootstrap a cluster, the storage must hold its configuration: in a
    /// snapshot, or as applied entries that the caller passes to `apply_conf_change` again.
    ///
    /// # Errors
    /// The settings or the stored state are invalid.
    pub fn new(config: Config, storage: S) -> Result<RawNode<S>, ConfigError> {
        let async_storage_writes = config.async_storage_writes;
        let raft = Raft::new(config, storage)?;
        Ok(RawNode {
            async_storage_writes,
            soft_state: raft.soft_state(),
            hard_state: raft.hard_state(),
            steps_on_advance: Vec::new(),
            raft,
        })
    }

    /// Advances the logical clock by one tick.
    pub fn tick(&mut self) {
        self.raft.tick();
    }

    /// Starts an election, if this node is eligible.
    ///
    /// # Errors
    /// Never. It returns a `Result` for consistency with the other steps.
    pub fn campaign(&mut self) -> Result<(), StepError> {
        self.raft.step(message(MessageType::MsgHup, self.raft.id))
    }

    /// Proposes one entry.
    ///
    /// # Errors
    /// `ProposalDropped`: the proposal had no effect, and may be retried. `Ok` does not guarantee a commit, because the
    /// proposal can still be lost.
    pub fn propose(&mut self, data: Bytes) -> Result<(), StepError> {
        self.propose_entries(vec![Entry {
            data: Some(data),
            ..Entry::default()
        }])
    }

    /// Proposes entries, which are accepted or dropped together. The leader assigns their terms and indexes.
    ///
    /// # Errors
    /// As [`RawNode::propose`]; `Malformed` if there are none, or one is a change that does not decode.
    pub fn propose_entries(&mut self, entries: Vec<Entry>) -> Result<(), StepError> {
        if entries.is_empty() {
            return Err(StepError::Malformed);
        }
        self.raft.step(Message {
            from: Some(self.raft.id),
            entries,
            ..message(MessageType::MsgProp, self.raft.id)
        })
    }

    /// Proposes a configuration change. The leader replaces it with an empty entry if an earlier one is not yet
    /// applied.
    ///
    /// # Errors
    /// As [`RawNode::propose`].
    pub fn propose_conf_change(&mut self, change: &ConfChange) -> Result<(), StepError> {
        self.propose_change(EntryType::EntryConfChange, change.encode_to_vec())
    }

    /// Proposes a `ConfChangeV2`. No etcd release can apply one, so do not use it in an etcd cluster.
    ///
    /// # Errors
    /// As [`RawNode::propose`].
    pub fn propose_conf_change_v2(&mut self, change: &ConfChangeV2) -> Result<(), StepError> {
        self.propose_change(EntryType::EntryConfChangeV2, change.encode_to_vec())
    }

    fn propose_change(&mut self, kind: EntryType, data: Vec<u8>) -> Result<(), StepError> {
        self.propose_entries(vec![Entry {
            r#type: Some(kind as i32),
            data: Some(data.into()),
            ..Entry::default()
        }])
    }

    /// Handles a message from a peer, or a storage response. The caller must have verified its recipient and its
    /// sender.
    ///
    /// # Errors
    /// The message is rejected, although the node may have adopted its term and leader. After a contradiction
    /// ([`StepError::is_contradiction`]) the caller must stop the node, because continuing could lose acknowledged
    /// writes. Go raft panics there.
    pub fn step(&mut self, message: Message) -> Result<(), StepError> {
        let kind = kind_of(&message).ok_or(StepError::Malformed)?;
        let from = message.from();
        let is_storage_response = is_local_target(from)
            && matches!(kind, MessageType::MsgStorageAppendResp | MessageType::MsgStorageApplyResp);
        if !is_storage_response {
            if is_local(kind) {
                return Err(StepError::LocalMessage);
            }
            if is_response(kind) && !self.raft.tracker.progress.contains_key(&from) {
                return Err(StepError::PeerNotFound);
            }
            validate(&message, kind, self.raft.id)?;
        }
        self.raft.step(message)
    }

    /// Applies the change of a committed entry; `conf_change::to_v2` converts a `ConfChange`. Do not call it for an
    /// entry that an applied snapshot already covers.
    ///
    /// # Errors
    /// The change is invalid for the active configuration, which stays in effect. Go raft panics instead.
    pub fn apply_conf_change(&mut self, change: &ConfChangeV2) -> Result<ConfState, ChangeError> {
        self.raft.apply_conf_change(change)
    }

    /// Whether `ready` would return any work.
    pub fn has_ready(&self) -> bool {
        let raft = &self.raft;
        let hard_state = raft.hard_state();
        raft.soft_state() != self.soft_state
            || (hard_state != self.hard_state && !is_empty(&hard_state))
            || raft.log.unstable.next_snapshot().is_some()
            || !raft.messages.is_empty()
            || !raft.messages_after_append.is_empty()
            || raft.log.unstable.has_next_entries()
            || raft.log.has_next_committed(!self.async_storage_writes)
            || !raft.read_states.is_empty()
    }

    /// Returns the pending work. It is returned only once, so the caller must perform all of it.
    pub fn ready(&mut self) -> Ready {
        let allow_unstable = !self.async_storage_writes;
        let raft = &mut self.raft;
        let (soft_state, hard_state) = (raft.soft_state(), raft.hard_state());
        let entries = raft.log.unstable.next_entries();
        let mut ready = Ready {
            must_sync: !entries.is_empty()
                || hard_state.vote() != self.hard_state.vote()
                || hard_state.term() != self.hard_state.term(),
            soft_state: (soft_state != self.soft_state).then_some(soft_state),
            hard_state: (hard_state != self.hard_state && !is_empty(&hard_state)).then_some(hard_state),
            read_states: std::mem::take(&mut raft.read_states),
            entries,
            snapshot: raft.log.unstable.next_snapshot().cloned(),
            committed_entries: raft.log.next_committed(allow_unstable),
            messages: std::mem::take(&mut raft.messages),
        };
        if self.async_storage_writes {
            ready.messages.extend(raft.storage_append(&ready));
            ready.messages.extend(raft.storage_apply(&ready.committed_entries));
        } else {
            self.queue_sync_responses(&mut ready);
        }
        self.accept_ready(&ready);
        ready
    }

    /// Without asynchronous writes, responses to peers go into `ready`, because the caller writes before it sends.
    /// Responses to this node wait for `advance`.
    fn queue_sync_responses(&mut self, ready: &mut Ready) {
        let raft = &mut self.raft;
        if !self.steps_on_advance.is_empty() {
            fatal!(raft.logger, "two accepted Ready structs without call to Advance");
        }
        let id = raft.id;
        let (own, others): (Vec<_>, Vec<_>) = std::mem::take(&mut raft.messages_after_append)
            .into_iter()
            .partition(|m| m.to() == id);
        ready.messages.extend(others);
        self.steps_on_advance = own;
        self.steps_on_advance.extend(raft.storage_append_response(ready));
        if !ready.committed_entries.is_empty() {
            self.steps_on_advance.push(raft.storage_apply_response(&ready.committed_entries));
        }
    }

    fn accept_ready(&mut self, ready: &Ready) {
        if let Some(state) = ready.soft_state {
            self.soft_state = state;
        }
        if let Some(state) = ready.hard_state {
            self.hard_state = state;
        }
        let log = &mut self.raft.log;
        log.unstable.accept_in_progress();
        if let Some(index) = last_index(&ready.committed_entries) {
            log.accept_applying(index, encoded_size(&ready.committed_entries), !self.async_storage_writes);
        }
    }

    /// Reports that the last `Ready` is complete. Do not call it with asynchronous storage writes, which use responses
    /// instead.
    pub fn advance(&mut self) {
        if self.async_storage_writes {
            fatal!(self.raft.logger, "Advance must not be called when using AsyncStorageWrites");
        }
        for message in std::mem::take(&mut self.steps_on_advance) {
            // These messages are the node's own, so an error needs no handling.
            let _ = self.raft.step(message);
        }
    }

    pub fn status(&self) -> Status {
        Status {
            basic: self.basic_status(),
            config: self.raft.tracker.config.clone(),
            progress: if self.raft.role == Role::Leader {
                self.raft.tracker.progress.clone()
            } else {
                Default::default()
            },
        }
    }

    /// Unlike [`RawNode::status`], it does not allocate.
    pub fn basic_status(&self) -> BasicStatus {
        BasicStatus {
            id: self.raft.id,
            hard_state: self.raft.hard_state(),
            soft_state: self.raft.soft_state(),
            applied: self.raft.log.applied,
            lead_transferee: self.raft.lead_transferee,
        }
    }

    /// The last index of the log, durable or not.
    pub fn last_index(&self) -> u64 {
        self.raft.log.last_index()
    }

    /// The term of the entry at [`RawNode::last_index`].
    pub fn last_term(&self) -> u64 {
        self.raft.log.last_id().term
    }

    /// The IDs of the voters, ascending.
    pub fn voters(&self) -> Vec<u64> {
        self.raft.tracker.voter_nodes()
    }

    /// Whether this node alone is a quorum.
    pub fn is_only_voter(&self) -> bool {
        self.raft.is_only_voter()
    }

    /// Whether this node and the other one are a quorum.
    pub fn is_quorum_with(&self, other: u64) -> bool {
        let is_either = |id| (id == self.raft.id || id == other).then_some(true);
        self.raft.tracker.config.voters.vote_result(is_either) == VoteResult::Won
    }

    /// Whether a leader's Raft log may hold a membership change that it has not applied.
    pub fn has_pending_conf_change(&self) -> bool {
        self.raft.has_pending_conf_change()
    }

    /// Not in Go raft. Whether that change is committed, so that other members may have applied it.
    pub fn is_applying_conf_change(&self) -> bool {
        self.raft.is_applying_conf_change()
    }

    /// Not in Go raft. Tells a follower that the leader of `term`, with which it forms a quorum, has synced up to `index`.
    /// It commits as far as its own Raft log is durable too, if that entry is from `term` (Raft paper, section 5.4.2).
    pub fn commit_synced(&mut self, term: u64, index: u64) {
        if self.raft.role == Role::Follower && self.raft.term == term {
            let index = index.min(self.raft.log.unstable.offset() - 1);
            self.raft.log.try_commit(EntryId { term, index });
        }
    }

    /// Not in Go raft. With asynchronous storage writes, `ready` also returns the committed entries up to `index` that are
    /// still being stored. Call it before each `has_ready`, because a `Ready` can replace uncommitted entries.
    pub fn apply_unstable_to(&mut self, index: u64) {
        self.raft.log.unstable_applies_to = index;
    }

    /// Whether this node is the only voter, and has no learners.
    pub fn is_only_member(&self) -> bool {
        self.is_only_voter() && self.raft.tracker.config.learners.is_empty()
    }

    /// On a leader, the progress of every member. Unlike [`RawNode::status`], it does not allocate.
    pub fn progress(&self) -> impl Iterator<Item = (u64, &Progress)> {
        let progress = (self.raft.role == Role::Leader).then_some(&self.raft.tracker.progress);
        progress.into_iter().flatten().map(|(id, progress)| (*id, progress))
    }

    /// All voters and learners. Their progress is meaningful only on a leader.
    pub fn members(&self) -> impl Iterator<Item = (u64, &Progress)> {
        self.raft.tracker.progress.iter().map(|(id, progress)| (*id, progress))
    }

    /// On a leader, sends `id` the entries that it lacks, as far as flow control and the storage allow.
    pub fn send_entries(&mut self, id: u64) {
        while self.raft.role == Role::Leader && self.raft.try_send_append(id, false) {}
    }

    /// Reports that the last message to `id` could not be sent.
    pub fn report_unreachable(&mut self, id: u64) {
        self.step_infallible(Message {
            from: Some(id),
            ..message(MessageType::MsgUnreachable, self.raft.id)
        });
    }

    /// Reports whether the snapshot for `id` was delivered.
    pub fn report_snapshot(&mut self, id: u64, ok: bool) {
        self.step_infallible(Message {
            from: Some(id),
            reject: Some(!ok),
            ..message(MessageType::MsgSnapStatus, self.raft.id)
        });
    }

    /// Asks the leader to transfer leadership to `transferee`.
    pub fn transfer_leader(&mut self, transferee: u64) {
        self.step_infallible(Message {
            from: Some(transferee),
            ..message(MessageType::MsgTransferLeader, self.raft.id)
        });
    }

    /// Makes a follower forget its leader, so that it can grant votes immediately. Use it when the leader is known to
    /// be down.
    ///
    /// # Errors
    /// Never. It returns a `Result` for consistency with the other steps.
    pub fn forget_leader(&mut self) -> Result<(), StepError> {
        self.raft.step(message(MessageType::MsgForgetLeader, self.raft.id))
    }

    /// Requests a read index, which appears in [`Ready::read_states`] with the same context. The request can be lost,
    /// so the caller must retry.
    pub fn read_index(&mut self, context: Bytes) {
        self.step_infallible(Message {
            entries: vec![Entry {
                data: Some(context),
                ..Entry::default()
            }],
            ..message(MessageType::MsgReadIndex, self.raft.id)
        });
    }

    /// Steps a local message whose type cannot fail.
    fn step_infallible(&mut self, message: Message) {
        let _ = self.raft.step(message);
    }

    pub fn storage(&self) -> &S {
        &self.raft.log.storage
    }

    pub fn storage_mut(&mut self) -> &mut S {
        &mut self.raft.log.storage
    }

    /// Overrides the randomized election timeout until the next reset, for test scripts.
    pub fn set_election_timeout(&mut self, ticks: u64) {
        self.raft.randomized_election_ticks = ticks;
    }
}

fn is_empty(state: &HardState) -> bool {
    state.term() == 0 && state.vote() == 0 && state.commit() == 0
}
