//! Lets a follower commit without the leader's commit message.
//! `docs/internals/consensus.md#early-commit` has the argument, and `tests/suites/model` checks it.
//!
//! Invariants:
//!
//! - A leader announces only what it has synced, only to a voter that forms a quorum with it, and never while its Raft
//!   log holds an unapplied membership change.
//! - Nor does it announce while another voter lacks support, or while a compaction or a change of permissions, alarms
//!   or versions is unapplied. Requests that need no read index would otherwise miss what a follower has just acknowledged.
//! - A follower commits only an entry of the leader's term that is announced, and that it has synced too.
//! - Every read index covers all that was announced when its request reached the leader.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use api::pb::raftpb::{Message, MessageType};
use raft::{ProgressState, Role};

use super::entries::Position;
use super::{Effects, Replicator};

/// In `reject_hint` of a MsgHeartbeatResp or a MsgReadIndex, where Raft does not use it: the sender commits early.
const COMMITS_EARLY: u64 = 2;
/// Further requests are dropped, and their senders retry.
const MAX_WAITING_REQUESTS: usize = 256;

#[derive(Debug, Default)]
pub(super) struct EarlyCommit {
    is_enabled: bool,
    /// The newest announcement that this member has received.
    received: Position,
    leading: Leading,
}

#[derive(Debug, Default)]
struct Leading {
    /// The highest index that any follower was told.
    announced: u64,
    /// The followers that commit early, and the index that each was told.
    followers: BTreeMap<u64, u64>,
    /// The members whose last heartbeat response lacked the declaration.
    unsupporting: BTreeSet<u64>,
    waiting: VecDeque<WaitingRequest>,
    /// This step handles a follower's acknowledgement.
    is_acknowledged: bool,
}

/// A peer's read index request, which waits until this leader has committed `announced`.
#[derive(Debug)]
struct WaitingRequest {
    announced: u64,
    request: Message,
}

impl EarlyCommit {
    pub(crate) fn role_changed(&mut self) {
        self.leading = Leading::default();
    }

    /// Entries up to this index may have been acknowledged to clients, although this leader has not committed them.
    pub(crate) fn announced(&self) -> u64 {
        self.leading.announced
    }

    /// Takes each message from a peer in this member's term, before Raft does.
    pub(crate) fn note(&mut self, message: &Message) {
        let leading = &mut self.leading;
        match message.r#type() {
            MessageType::MsgAppResp => leading.is_acknowledged = !message.reject(),
            MessageType::MsgHeartbeatResp if self.is_enabled && message.reject_hint() & COMMITS_EARLY != 0 => {
                leading.followers.entry(message.from()).or_default();
                leading.unsupporting.remove(&message.from());
            }
            MessageType::MsgHeartbeatResp => {
                leading.followers.remove(&message.from());
                leading.unsupporting.insert(message.from());
            }
            _ => {}
        }
    }

    /// Whether an append only tells a follower a commit index that it reaches alone. Raft sends the empty appends that
    /// reveal lost ones after heartbeats and rejections, so those stay.
    pub(crate) fn is_redundant(&self, message: &Message) -> bool {
        let was_told = || {
            self.leading
                .followers
                .get(&message.to())
                .is_some_and(|told| message.commit() <= *told)
        };
        self.leading.is_acknowledged
            && message.r#type() == MessageType::MsgApp
            && message.entries.is_empty()
            && was_told()
    }

    pub(crate) fn declare_support(&self, message: &mut Message, member: u64) {
        // A former leader forwards the requests of other members.
        let is_own = self.is_enabled && message.from() == member;
        if is_own && matches!(message.r#type(), MessageType::MsgHeartbeatResp | MessageType::MsgReadIndex) {
            message.reject_hint = Some(COMMITS_EARLY);
        }
    }
}

/// An announcement is a heartbeat with an index, which a member that does not expect it takes for an ordinary one.
pub(super) fn is_announcement(message: &Message) -> bool {
    message.r#type() == MessageType::MsgHeartbeat && message.index() != 0
}

impl Replicator {
    /// Turns early commits on, both as a leader and as a follower. Call it before the first step.
    pub fn enable_early_commit(&mut self) {
        self.early.is_enabled = true;
    }

    pub(super) fn receive_announcement(&mut self, message: &Message) {
        if self.early.is_enabled && message.term() == self.term() {
            let announced = Position {
                term: message.term(),
                index: message.index(),
            };
            self.early.received = self.early.received.max(announced);
        }
    }

    pub(super) fn commit_early(&mut self) {
        let Position { term, index } = self.early.received;
        self.node.commit_synced(term, index);
    }

    /// Runs at the end of each step.
    pub(super) fn announce_sync(&mut self, effects: &mut Effects) {
        self.early.leading.is_acknowledged = false;
        if self.role != Role::Leader || self.early.leading.followers.is_empty() {
            return;
        }
        let own = self.node.progress().find(|(id, _)| *id == self.member.0);
        let synced = own.map_or(0, |(_, own)| own.matched);
        let state = self.node.basic_status().hard_state;
        if synced <= state.commit() || !self.knows_commit_index() || self.node.has_pending_conf_change() {
            return;
        }
        let leading = &mut self.early.leading;
        let is_mixed = self
            .node
            .progress()
            .any(|(id, progress)| !progress.is_learner && leading.unsupporting.contains(&id));
        if is_mixed || self.backlog.changes_rules() {
            return;
        }
        for (id, progress) in self.node.progress() {
            let Some(told) = leading.followers.get_mut(&id).filter(|told| **told < synced) else {
                continue;
            };
            // Reads wait for every announced entry. If a lagging follower were told of entries that it has not been
            // sent, reads could have to wait until it has caught up.
            let was_sent = progress.state == ProgressState::Replicate && progress.next > synced;
            if !was_sent || progress.is_learner || !self.node.is_quorum_with(id) {
                continue;
            }
            *told = synced;
            leading.announced = synced;
            effects.send(Message {
                r#type: Some(MessageType::MsgHeartbeat as i32),
                from: Some(self.member.0),
                to: Some(id),
                term: state.term,
                index: Some(synced),
                ..Message::default()
            });
        }
    }

    /// Serves a peer's read index request.
    ///
    /// An announced entry may yet be lost with its leader, and etcd would wait for its index until further writes
    /// reach it. So only a follower that commits early is told of such entries, and other requests wait here.
    pub(super) fn receive_read_index_request(&mut self, request: Message, effects: &mut Effects) {
        let announced = self.early.announced();
        if announced <= self.commit {
            self.serve_read_index(request, effects);
        } else if request.reject_hint() & COMMITS_EARLY != 0 && self.is_confirmed_by(&request) {
            effects.send(Message {
                reject_hint: Some(announced),
                ..self.read_index_response(request)
            });
        } else if self.early.leading.waiting.len() < MAX_WAITING_REQUESTS {
            self.early.leading.waiting.push_back(WaitingRequest { announced, request });
        }
    }

    pub(super) fn serve_waiting_requests(&mut self, effects: &mut Effects) {
        let committed = self.node.basic_status().hard_state.commit();
        while let Some(waiting) = self.early.leading.waiting.pop_front_if(|waiting| waiting.announced <= committed) {
            self.serve_read_index(waiting.request, effects);
        }
    }

    /// Raises the read index of clients' reads to what the leader had announced. Fitness probes use the commit index,
    /// because this member does not lag for lack of entries that no quorum has.
    pub(super) fn cover_announced(&self, response: &mut Message) {
        if response.entries.first().is_some_and(|entry| self.reads.is_in_flight(entry.data())) {
            response.index = Some(response.index().max(response.reject_hint()));
        }
    }
}
