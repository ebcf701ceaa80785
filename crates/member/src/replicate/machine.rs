//! The replicator's main loop: connects Raft to the WAL, the applier, the peers and linearizable reads.
//!
//! Raft runs with asynchronous storage writes, so it requests WAL writes and applies by message. Each such message
//! becomes an effect, and its completion returns as an input.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use api::pb::raftpb::{self, ConfChangeType, Message, MessageType};
use api::{LeaseId, MemberId, RaftIndex, Term};
use raft::{LOCAL_APPEND_THREAD, LOCAL_APPLY_THREAD, RawNode, Ready, Role};
use world::recovery::{Way, takes};

use super::backlog::Backlog;
use super::departure::Departure;
use super::election::Elections;
use super::entries::{self, committed, entry_kind};
use super::reads::Reads;
use super::retention::Retention;
use super::retry::Attempts;
use super::start::{Intervals, check, initial_storage};
use super::storage::LogStorage;
use super::wal_writes::WalWrites;
use super::{Effect, Effects, Input, LogAck, Proposal, ReadContext, Refusal, ReplicationStatus, Start, StartError};
use crate::admission::FairQueue;
use crate::limits::{
    MAX_APPLYING_BYTES, MAX_INFLIGHT_BYTES, MAX_INFLIGHT_MESSAGES, MAX_MESSAGE_BYTES, WRITE_BUDGET_BYTES,
};
use crate::propose::RequestIds;
use crate::stats::Progress;

/// The state machine that orders proposals through Raft. One thread drives it at a time.
pub struct Replicator {
    pub(super) member: MemberId,
    pub(super) node: RawNode<LogStorage>,
    pub(super) wal_writes: WalWrites,
    reads: Reads,
    pub(super) queue: FairQueue,
    pub(super) longest_wait: Option<Duration>,
    pub(super) backlog: Backlog,
    pub(super) fast_failover: bool,
    pub(super) elections: Elections,
    pub(super) attempts: Attempts,
    pub(super) write_budget: u64,
    pub(super) now: Duration,
    /// The tick from which a stalled database may cause another leadership transfer.
    next_stall_transfer: u64,
    /// For each batch at the applier: its last index, and the responses that Raft expects once it is applied.
    applying: VecDeque<(u64, Vec<Message>)>,
    /// Proposals that no leader could accept yet, each with its arrival tick. They wait until the request timeout.
    pub(super) deferred: VecDeque<(u64, Proposal)>,
    pub(super) leader: u64,
    pub(super) role: Role,
    /// While this member leads: the index of the first committed entry of its term. Until it has one, a leader does not
    /// know the cluster's commit index.
    pub(super) first_commit_in_term: Option<u64>,
    /// While this is the only member: the last index that another member may have received.
    alone_after: Option<u64>,
    pub(super) commit: u64,
    /// The index and term of the last entry passed to the applier.
    last_dispatched: (u64, u64),
    pub(super) applied: u64,
    /// The index of the newest snapshot received from a leader.
    received_snapshot_index: u64,
    /// The process is shutting down.
    leaving: bool,
    /// This member has applied its own removal.
    removed: bool,
    /// The index of the entry that removes this member, or 0.
    pub(super) own_removal: u64,
    pub(super) departure: Departure,
    /// Members whose removal was already committed at startup, as after `--force-new-cluster`. Raft counts them until
    /// that is applied, but their history may have diverged, so their messages are ignored.
    pub(super) removed_at_startup: Vec<u64>,
    /// The kinds of invalid peer messages that have been reported for logging.
    pub(super) reported_problems: Vec<&'static str>,
    /// The election timer has been fast-forwarded, which happens once per process.
    has_fast_forwarded: bool,
    pub(super) retention: Retention,
    pub(super) ticks: u64,
    pub(super) intervals: Intervals,
    ids: Arc<RequestIds>,
    pub(super) progress: Arc<Progress>,
}

impl Replicator {
    /// Builds a follower that knows no leader. The first step passes the entries that are already committed to the
    /// applier.
    ///
    /// # Errors
    /// The WAL's hard state, snapshot and entries are inconsistent.
    pub fn new(start: Start, progress: Arc<Progress>) -> Result<Replicator, StartError> {
        check(&start)?;
        let intervals = Intervals::new(&start);
        let (snapshot_index, snapshot_term) = start.snapshot;
        let hard_state = raftpb::HardState {
            term: Some(start.hard_state.term.unwrap_or(0).max(snapshot_term.0)),
            vote: Some(start.hard_state.vote.unwrap_or(0)),
            commit: Some(start.committed()),
        };
        let storage = initial_storage(&start, hard_state)?;
        let removed_at_startup = entries::removed(&start.entries, hard_state.commit());
        let config = raft::Config {
            election_ticks: u64::from(start.election_ticks),
            heartbeat_ticks: 1,
            async_storage_writes: true,
            applied: snapshot_index.0,
            max_size_per_msg: MAX_MESSAGE_BYTES,
            max_committed_size_per_ready: MAX_APPLYING_BYTES,
            max_inflight_msgs: MAX_INFLIGHT_MESSAGES,
            max_inflight_bytes: MAX_INFLIGHT_BYTES,
            check_quorum: true,
            pre_vote: start.pre_vote,
            logger: start.logger,
            seed: start.seed,
            ..raft::Config::new(start.member.0)
        };
        let node = RawNode::new(config, storage).map_err(|error| StartError::Raft(error.to_string()))?;
        progress.set_term(Term(hard_state.term.unwrap_or(0)));
        progress.set_committed(RaftIndex(hard_state.commit.unwrap_or(0)));
        progress.set_snapshot_index(snapshot_index.0);
        progress.note_snapshot_recorded(snapshot_index.0);
        Ok(Replicator {
            member: start.member,
            node,
            wal_writes: WalWrites::new(start.hard_state, hard_state.commit()),
            reads: Reads::default(),
            queue: FairQueue::default(),
            longest_wait: None,
            backlog: Backlog::new(progress.clone()),
            fast_failover: true,
            elections: Elections::new(start.pre_vote, hard_state.term()),
            attempts: Attempts::default(),
            write_budget: WRITE_BUDGET_BYTES,
            now: Duration::ZERO,
            next_stall_transfer: 0,
            applying: VecDeque::new(),
            deferred: VecDeque::new(),
            leader: 0,
            role: Role::Follower,
            first_commit_in_term: None,
            alone_after: None,
            commit: hard_state.commit.unwrap_or(0),
            last_dispatched: (snapshot_index.0, snapshot_term.0),
            applied: snapshot_index.0,
            received_snapshot_index: snapshot_index.0,
            leaving: false,
            removed: false,
            own_removal: 0,
            departure: Departure::default(),
            removed_at_startup,
            reported_problems: Vec::new(),
            has_fast_forwarded: false,
            retention: Retention::new(start.catch_up_entries, start.catch_up_bytes),
            ticks: 0,
            intervals,
            ids: start.ids,
            progress,
        })
    }

    /// Turns off staggered elections and the retry of lost writes. Call it before the first step.
    pub fn disable_fast_failover(&mut self) {
        self.fast_failover = false;
        self.progress.note_untracked_write(Duration::MAX);
    }

    /// Processes one input, and appends the resulting effects to `effects`.
    pub fn step(&mut self, input: Input, effects: &mut Effects) {
        match input {
            Input::Tick => self.tick(effects),
            Input::FromPeer(message) => self.handle_message(*message, effects),
            Input::Propose(proposals) => self.propose(proposals, effects),
            Input::Submit(writes) => self.submit(writes, effects),
            Input::Cancel(id) => self.cancel(id),
            Input::DatabaseStalled => self.database_stalled(),
            Input::LogSynced(ack) => self.synced(ack, effects),
            Input::Applied(index, conf_changes) => self.applied(index, &conf_changes, effects),
            Input::Read(context) | Input::Confirm(context, _) if self.is_stopping() => {
                effects.push(Effect::RefuseReads(vec![context]))
            }
            Input::Read(context) => self.reads.push(context),
            Input::Confirm(context, leases) => self.confirm(context, &leases),
            Input::PeerActive => self.fast_forward_election(),
            Input::PeerUnreachable(member) => self.node.report_unreachable(member.0),
            Input::PeerGone(member) => self.peer_gone(member, effects),
            Input::Wake => self.campaign_if_due(effects),
            Input::Unsent(message) => self.unsent(*message),
            Input::SnapshotSent(member, received) => self.snapshot_sent(member, received),
            Input::SnapshotSaved(record) => self.snapshot_saved(record, effects),
            Input::WalRead(read, entries) => self.wal_read(read, entries),
            Input::TransferLeader(member) => self.node.transfer_leader(member.0),
            Input::Leave => self.leave(effects),
        }
        self.drain_ready(effects);
    }

    pub(super) fn term(&self) -> u64 {
        self.node.basic_status().hard_state.term()
    }

    /// This member's Raft status and, on a leader, the progress of its peers.
    pub fn status(&self) -> ReplicationStatus {
        ReplicationStatus::of(&self.node)
    }

    fn tick(&mut self, effects: &mut Effects) {
        self.ticks += 1;
        effects.extend(self.reads.tick(self.intervals.read_retry).map(Effect::ReadLate));
        let waited = self.wal_writes.tick();
        let stalled = waited >= self.intervals.election;
        if waited == self.intervals.election {
            effects.push(Effect::LogStalled);
        }
        let try_again = self.ticks.is_multiple_of(u64::from(self.intervals.election));
        if self.role == Role::Leader && (stalled && try_again || self.removed && self.has_accepting_leader()) {
            self.transfer_leadership();
        }
        // Retry the proposals that could not be sent: the leader may be reachable again.
        self.propose_deferred(effects);
        self.expire_deferred(effects);
        self.release_lost_writes();
        self.attempts.expire(self.now);
        self.tick_elections(effects);
        if !self.leaving {
            self.node.tick();
            if self.leader == 0 && self.role == Role::Follower && self.node.is_only_voter() {
                // The only voter need not wait for an election timeout.
                let _ = self.node.campaign();
            }
        }
        // Write a commit index that no batch has included. This needs no sync.
        effects.extend(self.wal_writes.flush_hard_state().map(Effect::Append));
        self.tick_retention(effects);
    }

    /// Whether this member was removed or is shutting down, so that clients must use another one.
    pub(super) fn is_stopping(&self) -> bool {
        self.leaving || self.removed
    }

    /// Transfers leadership to the active voter with the longest Raft log. A leader does so when its disk stalls, or
    /// after its removal, when it would only keep the others from electing a new one.
    fn transfer_leadership(&mut self) {
        let status = self.status();
        let healthy = status
            .peers
            .iter()
            .filter(|peer| peer.is_active && !peer.is_learner && peer.id != self.member);
        if let Some(best) = healthy.max_by_key(|peer| peer.matched) {
            takes(Way::LeadershipGivenAway);
            self.node.transfer_leader(best.id.0);
        }
    }

    fn database_stalled(&mut self) {
        if self.role == Role::Leader && self.ticks >= self.next_stall_transfer {
            // If every disk is stalled, leadership must not move at every tick.
            self.next_stall_transfer = self.ticks + self.intervals.request;
            self.transfer_leadership();
        }
    }

    /// A leader that has applied all entries of earlier terms, and all that grant or revoke these leases, already
    /// knows their state.
    fn confirm(&mut self, context: ReadContext, leases: &[LeaseId]) {
        self.reads.push(context);
        let is_current = self.first_commit_in_term.is_some_and(|first| first <= self.applied);
        if is_current && !leases.iter().any(|lease| self.progress.is_lease_changing(*lease)) {
            self.reads.skip_apply(context);
        }
    }

    /// At startup, advances the election timer once a peer is reachable, so that only about the random part of the
    /// timeout remains. etcd's `--initial-election-tick-advance` does the same.
    fn fast_forward_election(&mut self) {
        if self.has_fast_forwarded || self.leader != 0 {
            return;
        }
        self.has_fast_forwarded = true;
        for _ in 2..self.intervals.election {
            self.node.tick();
        }
    }

    fn synced(&mut self, ack: LogAck, effects: &mut Effects) {
        let durable = self.wal_writes.synced(ack);
        if let Some(snapshot) = durable.snapshot {
            let metadata = snapshot.metadata.as_ref();
            self.last_dispatched = metadata.map_or((0, 0), |m| (m.index.unwrap_or(0), m.term.unwrap_or(0)));
            self.applied = self.last_dispatched.0;
            self.progress.set_snapshot_index(self.applied);
            self.progress.note_snapshot_recorded(self.applied);
            effects.push(Effect::InstallSnapshot(snapshot));
        }
        self.deliver(durable.responses, effects);
    }

    /// Delivers the messages that waited for the WAL, to the local Raft node or to peers.
    fn deliver(&mut self, responses: Vec<Message>, effects: &mut Effects) {
        for response in responses {
            if response.to == Some(self.member.0) {
                // A local response is never invalid, but may be stale.
                let _ = self.node.step(response);
            } else {
                effects.send(response);
            }
        }
    }

    fn applied(&mut self, index: RaftIndex, conf_changes: &[raftpb::ConfChangeV2], effects: &mut Effects) {
        assert!(index.0 <= self.commit, "applied {} of {} committed entries", index.0, self.commit);
        // If Raft has restored a snapshot meanwhile, it already has the membership of a later index.
        let changes = if index.0 > self.received_snapshot_index {
            conf_changes
        } else {
            &[]
        };
        let removes = |change: &raftpb::ConfChangeSingle| {
            change.node_id == Some(self.member.0) && change.r#type == Some(ConfChangeType::ConfChangeRemoveNode as i32)
        };
        let removed = conf_changes.iter().flat_map(|change| &change.changes).any(removes);
        for change in changes {
            // The applier has validated each change against the same membership. Raft rejects the removal of the last
            // voter, which does not matter because this member is then stopping.
            if let Err(error) = self.node.apply_conf_change(change)
                && !removed
            {
                effects.push(Effect::Stop(format!(
                    "Raft rejected a membership change that was already applied: {error}. If no other member is \
                     serving, start this one with --force-new-cluster: it keeps its data"
                )));
            }
        }
        self.applied = self.applied.max(index.0);
        while let Some((_, responses)) = self.applying.pop_front_if(|(last, _)| *last <= index.0) {
            for response in responses {
                let _ = self.node.step(response);
            }
        }
        self.evict_applied();
        if removed {
            self.removed = true;
            self.reject_waiting(effects);
        }
        self.settle_writes(index.0, effects);
        if !self.deferred.is_empty() {
            self.propose_deferred(effects);
        }
    }

    /// Rejects all queued proposals and reads, so that their clients retry on another member.
    fn reject_waiting(&mut self, effects: &mut Effects) {
        let deferred: Vec<Proposal> = self.deferred.drain(..).map(|(_, proposal)| proposal).collect();
        self.refuse(&deferred, Refusal::Stopped, effects);
        while let Some(write) = self.queue.pop() {
            self.refuse_one(write.id(), Refusal::Stopped, effects);
        }
        let reads = self.reads.take_all();
        if !reads.is_empty() {
            effects.push(Effect::RefuseReads(reads));
        }
    }

    fn leave(&mut self, effects: &mut Effects) {
        self.leaving = true;
        effects.extend(self.wal_writes.flush_hard_state().map(Effect::Append));
        self.reject_waiting(effects);
    }

    /// Processes Raft's `Ready`s until none is left, then publishes the new state.
    fn drain_ready(&mut self, effects: &mut Effects) {
        loop {
            self.admit_queued(effects);
            self.request_read_index(effects);
            if !self.node.has_ready() {
                break;
            }
            let ready = self.node.ready();
            self.handle_ready(ready, effects);
        }
        self.read_for_lagging(effects);
        self.finish_departure(effects);
        self.finish_election(effects);
        self.publish();
    }

    fn request_read_index(&mut self, effects: &mut Effects) {
        // Without a leader, reads wait; a new leader gets the request at once. A leader that has committed nothing in
        // its term does not know what earlier terms acknowledged. Raft waits for that commit itself, except if there is
        // only one voter.
        if self.leader == 0 || !self.knows_commit_index() {
            return;
        }
        if self.reads.is_due(self.now) {
            let committed = self.node.basic_status().hard_state.commit();
            let context = self.reads.start_request(self.ids.next(), committed, self.now);
            self.node.read_index(context);
        } else if !self.elections.is_campaigning() {
            // There is only one timer, and the election has priority.
            effects.extend(self.reads.timer(self.now).map(Effect::WakeAfter));
        }
    }

    fn handle_ready(&mut self, ready: Ready, effects: &mut Effects) {
        if let Some(state) = ready.soft_state {
            self.update_soft_state(state, effects);
        }
        let mut vote_requests = Vec::new();
        for mut message in ready.messages {
            self.announce_fences(&mut message);
            match message.to.unwrap_or(0) {
                _ if message.r#type == Some(MessageType::MsgVote as i32) => vote_requests.push(message),
                LOCAL_APPEND_THREAD => self.append(message, effects),
                LOCAL_APPLY_THREAD => {
                    if let Some(message) = self.withhold(message) {
                        self.apply(message, effects);
                    }
                }
                _ if message.r#type == Some(MessageType::MsgSnap as i32) => {
                    self.retention.snapshots_in_flight += 1;
                    effects.push(Effect::SendSnapshot(message));
                }
                _ => effects.send(message),
            }
        }
        if !vote_requests.is_empty() {
            // Request votes only after the new term is durable. Otherwise the others' votes alone could elect this
            // member. If a power loss then erased the term, they would vote for it again, and one term would have two
            // histories.
            let when_durable = Message {
                responses: vote_requests,
                ..Message::default()
            };
            self.append(when_durable, effects);
        }
        for state in ready.read_states {
            let confirmed = self.reads.handle_response(&state.request_ctx, state.index, self.term(), self.now);
            if !confirmed.is_empty() {
                effects.read_at(RaftIndex(self.applied), confirmed);
            }
        }
        self.release_reads(effects);
    }

    pub(super) fn release_reads(&mut self, effects: &mut Effects) {
        // A follower may learn of an index before it learns that it is committed.
        let (index, term) = self.last_dispatched;
        for (index, contexts) in self.reads.take_ready(index, term) {
            effects.read_at(RaftIndex(index), contexts);
        }
    }

    fn update_soft_state(&mut self, state: raft::SoftState, effects: &mut Effects) {
        if state.lead == 0 && self.leader != 0 {
            self.leader_lost();
        }
        if state.role != self.role {
            self.first_commit_in_term = None;
            self.reads.require_apply();
        }
        self.role = state.role;
        if state.lead == self.leader {
            return;
        }
        self.leader = state.lead;
        self.backlog.window.release_lost(self.now);
        if self.leader != 0 {
            // Each connection reset makes a follower forget its leader for a moment, which is no leader change.
            if !(self.fast_failover && self.elections.knows(self.leader, self.term())) {
                self.progress.saw_leader(self.now);
            }
            // A read index response from the previous leader may never arrive.
            self.reads.requeue();
            self.propose_deferred(effects);
        }
        effects.push(Effect::LeaderChanged(MemberId(self.leader), Term(self.term())));
    }

    fn append(&mut self, request: Message, effects: &mut Effects) {
        if let Some(snapshot) = &request.snapshot {
            self.forget_hidden_writes(snapshot.metadata.as_ref().map_or(u64::MAX, |m| m.term()));
            self.received_snapshot_index = snapshot.metadata.as_ref().and_then(|m| m.index).unwrap_or(0);
            self.backlog.truncate(0);
            // A snapshot older than the stored one is ignored.
            let _ = self.node.storage_mut().apply_snapshot(snapshot.clone());
        }
        // Raft reads these entries from storage only after they are durable. Until then it uses its unstable log.
        if let Err(error) = self.node.storage_mut().append(&request.entries) {
            effects.push(Effect::Stop(format!(
                "Raft appended entries that do not continue the Raft log: {error}"
            )));
            return;
        }
        self.backlog.append(&request.entries);
        self.track_own_removal(&request.entries);
        match self.wal_writes.prepare_batch(request) {
            Ok(batch) => effects.push(Effect::Append(batch)),
            Err(responses) => self.deliver(responses, effects),
        }
    }

    pub(super) fn apply(&mut self, request: Message, effects: &mut Effects) {
        let mut entries = Vec::with_capacity(request.entries.len());
        for entry in &request.entries {
            let Some(kind) = entry_kind(entry) else {
                effects.push(Effect::Stop(format!(
                    "entry {} of the Raft log has type {}, which no version of etcd proposes",
                    entry.index.unwrap_or(0),
                    entry.r#type.unwrap_or(0)
                )));
                return;
            };
            entries.push(committed(entry, kind));
        }
        let Some(last) = entries.last() else { return };
        let (index, term) = (last.index, last.term);
        let own = entries.iter().find(|entry| entry.term.0 == self.term()).map(|entry| entry.index.0);
        self.commit = self.commit.max(index.0);
        self.last_dispatched = (index.0, term.0);
        self.applying.push_back((index.0, request.responses));
        effects.push(Effect::Apply(entries));
        if self.role == Role::Leader && self.first_commit_in_term.is_none() && own.is_some() {
            self.first_commit_in_term = own;
            effects.push(Effect::BecameLeader(term));
        }
    }

    /// Publishes this member's state to other threads through [`Progress`].
    fn publish(&mut self) {
        let hard_state = self.node.basic_status().hard_state;
        self.commit = self.commit.max(hard_state.commit());
        self.progress.set_term(Term(hard_state.term()));
        self.progress.set_committed(RaftIndex(self.commit));
        self.progress.set_queued_write_bytes(self.queue.bytes());
        self.progress.set_write_window_bytes(self.backlog.window.size());
        // Before the leader, so that no thread sees neither.
        self.progress.set_failing_over(self.is_failing_over());
        // A removed member reports no leader, even if it still leads.
        self.progress.set_leader(if self.removed { 0 } else { self.leader });
        // Another member may apply an entry first, and acknowledge it: a learner that applies its promotion, or a
        // voter that is being removed.
        let last_shared = || self.alone_after.unwrap_or_else(|| self.node.last_index());
        self.alone_after = self.node.is_only_member().then(last_shared);
        let is_current = [self.first_commit_in_term, self.alone_after]
            .iter()
            .all(|at| at.is_some_and(|at| at <= self.applied));
        self.progress
            .set_reads_are_local(is_current && !self.is_stopping() && self.role == Role::Leader);
    }
}

impl std::fmt::Debug for Replicator {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Replicator")
            .field("member", &self.member)
            .field("role", &self.role)
            .field("leader", &self.leader)
            .field("commit", &self.commit)
            .field("applied", &self.applied)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
#[path = "tests/mod.rs"]
mod tests;
