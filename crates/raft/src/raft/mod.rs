//! The Raft state machine of one node. `step` dispatches each message by term and role to the other submodules.
//!
//! Outgoing messages collect in two queues, which `RawNode` drains. Vote and append responses wait in
//! `messages_after_append` until the state that they promise is durable.

mod conf;
mod election;
mod heartbeat;
mod propose;
mod random;
mod read_index;
mod replication;
mod snapshot;
mod step;
mod storage;
mod transfer;

use std::ops::Bound;
use std::sync::Arc;

use api::pb::raftpb::{HardState, Message, MessageType};

use crate::conf_change::{equivalent, restore};
use crate::config::ConfigError;
use crate::log::{EntryId, RaftLog, Storage};
use crate::logger::{Logger, info};
use crate::message::kind_of;
use crate::progress::Tracker;
use crate::{Config, NONE, ReadState, Role, SoftState};
use random::Random;
use read_index::ReadOnly;

pub(crate) struct Raft<S> {
    pub id: u64,
    pub term: u64,
    pub vote: u64,
    pub log: RaftLog<S>,
    pub tracker: Tracker,
    pub role: Role,
    is_learner: bool,
    pub lead: u64,
    /// The target of the leadership transfer in progress, or 0.
    pub lead_transferee: u64,
    /// Messages that may be sent immediately.
    pub messages: Vec<Message>,
    /// Messages to send once all currently unstable state is durable. Some are addressed to this node.
    pub messages_after_append: Vec<Message>,
    pub read_states: Vec<ReadState>,
    read_only: ReadOnly,
    /// Read index requests that arrived before the leader's first commit in its term.
    pending_reads: Vec<Message>,
    /// An upper bound on the index of the latest configuration change. Another is allowed only once this index is
    /// applied.
    pending_conf_index: u64,
    /// Payload bytes in the uncommitted tail of a leader's log; may be too low, never too high.
    uncommitted_size: u64,
    election_elapsed: u64,
    heartbeat_elapsed: u64,
    pub randomized_election_ticks: u64,
    random: Random,
    pub config: Config,
    pub logger: Arc<dyn Logger>,
}

impl<S: Storage> Raft<S> {
    /// Creates a follower from the stored state.
    pub(crate) fn new(config: Config, storage: S) -> Result<Raft<S>, ConfigError> {
        let config = config.validate()?;
        let logger = Arc::clone(&config.logger);
        let (hard_state, conf_state) = storage.initial_state()?;
        let log = RaftLog::new(storage, Arc::clone(&logger), config.max_committed_size_per_ready)?;
        let mut raft = Raft {
            id: config.id,
            term: 0,
            vote: NONE,
            log,
            tracker: Tracker::new(config.max_inflight_msgs, config.max_inflight_bytes),
            role: Role::Follower,
            is_learner: false,
            lead: NONE,
            lead_transferee: NONE,
            messages: Vec::new(),
            messages_after_append: Vec::new(),
            read_states: Vec::new(),
            read_only: ReadOnly::default(),
            pending_reads: Vec::new(),
            pending_conf_index: 0,
            uncommitted_size: 0,
            election_elapsed: 0,
            heartbeat_elapsed: 0,
            randomized_election_ticks: 0,
            random: Random::new(config.seed, config.id),
            config,
            logger,
        };
        let last = raft.log.last_id();
        let (members, progress) = restore(&raft.tracker, last.index, &conf_state)
            .map_err(|error| ConfigError::Stored(format!("unable to restore config {conf_state:?}: {error}")))?;
        let restored = raft.switch_to_config(members, progress);
        if !equivalent(&conf_state, &restored) {
            return Err(ConfigError::Stored(format!(
                "ConfStates not equivalent: {conf_state:?}, {restored:?}"
            )));
        }
        raft.load_state(&hard_state)?;
        raft.become_follower(raft.term, NONE);
        raft.log_startup(last);
        Ok(raft)
    }

    fn load_state(&mut self, hard_state: &HardState) -> Result<(), ConfigError> {
        if *hard_state != HardState::default() {
            let (commit, committed, last) = (hard_state.commit(), self.log.committed, self.log.last_index());
            if commit < committed || commit > last {
                return Err(ConfigError::Stored(format!(
                    "{:x} state.commit {commit} is out of range [{committed}, {last}]",
                    self.id
                )));
            }
            self.log.committed = commit;
            self.term = hard_state.term();
            self.vote = hard_state.vote();
        }
        let applied = self.config.applied;
        if applied > 0 {
            if applied < self.log.applied || applied > self.log.committed {
                return Err(ConfigError::Stored(format!(
                    "applied({applied}) is out of range [prevApplied({}), committed({})]",
                    self.log.applied, self.log.committed
                )));
            }
            self.log.applied_to(applied, 0);
        }
        Ok(())
    }

    fn log_startup(&self, last: EntryId) {
        let peers: Vec<String> = self.tracker.voter_nodes().iter().map(|id| format!("{id:x}")).collect();
        info!(
            self.logger,
            "newRaft {:x} [peers: [{}], term: {}, commit: {}, applied: {}, lastindex: {}, lastterm: {}]",
            self.id,
            peers.join(","),
            self.term,
            self.log.committed,
            self.log.applied,
            last.index,
            last.term
        );
    }

    pub(crate) fn soft_state(&self) -> SoftState {
        SoftState {
            lead: self.lead,
            role: self.role,
        }
    }

    pub(crate) fn hard_state(&self) -> HardState {
        HardState {
            term: Some(self.term),
            vote: Some(self.vote),
            commit: Some(self.log.committed),
        }
    }

    /// Advances the logical clock by one tick.
    pub(crate) fn tick(&mut self) {
        match self.role {
            Role::Leader => self.tick_heartbeat(),
            Role::Follower | Role::Candidate | Role::PreCandidate => self.tick_election(),
        }
    }

    /// Queues a message, and sets its term. Vote messages already have a term, and forwarded requests have none.
    ///
    /// Vote and append responses wait until the unstable state is durable, because they make promises about it.
    /// Rejections may depend on that state too.
    fn send(&mut self, mut message: Message) {
        use MessageType::*;
        let kind = kind_of(&message).expect("local messages have a known type");
        if message.from() == NONE {
            message.from = Some(self.id);
        }
        match kind {
            MsgVote | MsgVoteResp | MsgPreVote | MsgPreVoteResp => {
                assert!(message.term() != 0, "term should be set when sending {}", kind.as_str_name());
            }
            // Without a term, the leader treats forwarded requests as local ones.
            MsgProp | MsgReadIndex => message.term = None,
            _ => message.term = Some(self.term),
        }
        if matches!(kind, MsgAppResp | MsgVoteResp | MsgPreVoteResp) {
            self.messages_after_append.push(message);
        } else {
            assert!(
                message.to() != self.id,
                "message should not be self-addressed when sending {}",
                kind.as_str_name()
            );
            self.messages.push(message);
        }
    }

    /// Resets the state for a role transition. The vote is cleared only if the term changes.
    fn reset(&mut self, term: u64) {
        if self.term != term {
            self.term = term;
            self.vote = NONE;
        }
        self.lead = NONE;
        self.election_elapsed = 0;
        self.heartbeat_elapsed = 0;
        self.reset_election_timeout();
        self.abort_leader_transfer();
        self.tracker.reset_votes();
        let last = self.log.last_index();
        self.tracker.reset_progress(last + 1);
        if let Some(own) = self.tracker.progress.get_mut(&self.id) {
            own.matched = last;
        }
        self.pending_conf_index = 0;
        self.uncommitted_size = 0;
        self.read_only = ReadOnly::default();
    }

    fn reset_election_timeout(&mut self) {
        let ticks = self.config.election_ticks;
        self.randomized_election_ticks = ticks + self.random.below(ticks);
    }

    /// The peer with the next higher ID. This allows iteration without holding a borrow or allocating.
    fn peer_after(&self, id: Option<u64>) -> Option<u64> {
        let from = id.map_or(Bound::Unbounded, Bound::Excluded);
        self.tracker
            .progress
            .range((from, Bound::Unbounded))
            .map(|(id, _)| *id)
            .find(|id| *id != self.id)
    }

    /// Calls `visit` with each of the other members.
    fn for_each_peer(&mut self, mut visit: impl FnMut(&mut Self, u64)) {
        let mut peer = self.peer_after(None);
        while let Some(id) = peer {
            visit(self, id);
            peer = self.peer_after(Some(id));
        }
    }
}
