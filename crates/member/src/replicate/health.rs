//! Connects [`crate::fitness`] to Raft: supplies its observations, and carries out its actions.

use std::time::Duration;

use api::MemberId;
use api::pb::raftpb::{Message, MessageType};
use bytes::Bytes;
use raft::Role;
use world::recovery::{RecoveryPath, mark};

use super::{Effect, Effects, LogAck, PeerStatus, Replicator};
use crate::fitness::{Fitness, Observation, Settings, Transfer, TransferCause};

/// More than a jumbo frame.
const LARGE_WRITE_BYTES: u64 = 10_000;

/// The fitness state machine, and what the replicator measures for it.
pub(super) struct Health {
    pub fitness: Fitness,
    /// One WAL batch at a time is timed: this one, since then.
    timed_sync: Option<(LogAck, Duration)>,
    /// The tick from which a quarantined leader tries again to transfer leadership.
    next_damage_transfer: u64,
}

impl Replicator {
    /// Makes this member judge its fitness, and exchange reports with its peers. Call it before the first step.
    pub fn enable_fitness(&mut self, settings: Settings) {
        let (tick, election) = (self.intervals.tick, self.intervals.election);
        // Request IDs begin with the startup time.
        let fitness = Fitness::new(self.member, settings, tick, election, self.ids.next() & (u64::MAX >> 16));
        self.health = Some(Health {
            fitness,
            timed_sync: None,
            next_damage_transfer: 0,
        });
    }

    /// Reverses [`super::Input::Quarantine`].
    pub fn end_quarantine(&mut self) {
        self.with_fitness(Fitness::end_quarantine);
    }

    pub(super) fn fitness(&self) -> Option<&Fitness> {
        self.health.as_ref().map(|health| &health.fitness)
    }

    pub(super) fn with_fitness(&mut self, action: impl FnOnce(&mut Fitness)) {
        if let Some(health) = &mut self.health {
            action(&mut health.fitness);
        }
    }

    /// The best voter to take over from this leader. It needs [`Replicator::enable_fitness`].
    pub fn successor(&self) -> Option<MemberId> {
        self.fitness()?.successor(&self.observe())
    }

    pub(super) fn observe(&self) -> Observation {
        let members = self.node.members().map(|(id, progress)| PeerStatus {
            id: MemberId(id),
            matched: progress.matched,
            is_learner: progress.is_learner,
            is_active: progress.recent_active,
        });
        let forwarded_at = self.backlog.window.oldest_unlogged();
        Observation {
            leader: self.leader,
            term: self.term(),
            members: members.collect(),
            last_index: self.node.last_index(),
            commit: self.commit,
            applied: self.applied,
            is_settled_leader: self.role == Role::Leader && self.knows_commit_index() && self.has_accepting_leader(),
            sync_wait: self.intervals.tick * self.wal_writes.oldest_ticks(),
            forward_wait: forwarded_at.map_or(Duration::ZERO, |at| self.now.saturating_sub(at)),
            has_forwarded_large_write: self.backlog.window.largest_logged > LARGE_WRITE_BYTES,
            scheduling_delay: self.progress.scheduling_delay(),
        }
    }

    pub(super) fn tick_fitness(&mut self, effects: &mut Effects) {
        if self.health.is_none() || self.is_stopping() {
            return;
        }
        self.note_applied();
        let seen = self.observe();
        self.backlog.window.largest_logged = 0;
        let Some(Health { fitness, .. }) = &mut self.health else { return };
        let actions = fitness.tick(&seen);
        self.progress.set_fitness(fitness.verdict(), fitness.outlook(&seen));
        self.progress.set_longest_wait(actions.wait);
        effects.extend(actions.verdict.map(Effect::Verdict));
        effects.extend(actions.report.map(|report| Effect::Report(Box::new(report))));
        effects.extend(actions.check_paths.then_some(Effect::CheckPaths));
        if seen.members.len() == 1 {
            self.progress.set_current_at(self.now);
        }
        if actions.probe {
            self.probe();
        }
        if let Some(batch) = actions.sync.then(|| self.wal_writes.sync_hard_state()).flatten() {
            self.time_sync(batch.ack);
            effects.push(Effect::Append(batch));
        }
        if let Some(transfer) = actions.transfer {
            self.start_transfer(transfer, effects);
        }
    }

    /// Changes the fitness state, and tells the peers before a transfer that follows. Otherwise an arbiter that takes
    /// over would act on the old state at its first tick.
    pub(super) fn announce(&mut self, effects: &mut Effects, change: impl FnOnce(&mut Fitness)) {
        let Some(Health { fitness, .. }) = &mut self.health else { return };
        change(fitness);
        effects.extend(fitness.repeat_report().map(|report| Effect::Report(Box::new(report))));
    }

    /// Requests a read index apart from the clients' reads, which must not wait for a request that was lost.
    pub(super) fn probe(&mut self) {
        let Some(Health { fitness, .. }) = self.health.as_mut().filter(|_| !self.node.is_only_member()) else {
            return;
        };
        let id = self.ids.next();
        fitness.probe_sent(id, self.now);
        if self.leader != 0 && self.knows_commit_index() {
            self.node.read_index(Bytes::copy_from_slice(&id.to_be_bytes()));
        }
    }

    pub(super) fn note_read_index(&mut self, context: &[u8], index: u64) {
        let now = self.now;
        self.with_fitness(|fitness| fitness.probe_confirmed(context, index, now));
        self.note_applied();
    }

    pub(super) fn note_applied(&mut self) {
        // `self.applied` already includes a snapshot that is still being installed.
        let applied = self.progress.applied().0;
        if let Some(at) = self.health.as_mut().and_then(|health| health.fitness.applied(applied)) {
            self.progress.set_current_at(at);
        }
    }

    pub(super) fn time_sync(&mut self, ack: LogAck) {
        if let Some(health) = &mut self.health {
            health.timed_sync.get_or_insert((ack, self.now));
        }
    }

    pub(super) fn note_synced(&mut self, ack: LogAck) {
        let Some(health) = &mut self.health else { return };
        if let Some((_, since)) = health.timed_sync.take_if(|(timed, _)| *timed <= ack) {
            health.fitness.synced(self.now.saturating_sub(since));
        }
    }

    /// Whether the other voters have committed an entry that this leader has not synced, and no later entry is overdue.
    /// Without that proof, a successor might need this member's disk for its election, and the cluster would have no
    /// leader until the stall ends.
    pub(super) fn commits_without_own_wal(&self) -> bool {
        let mut progress = self.node.progress();
        let is_ahead_of_own_wal = progress.any(|(id, own)| id == self.member.0 && own.matched < self.commit);
        is_ahead_of_own_wal && !self.fitness().is_some_and(Fitness::is_commit_overdue)
    }

    /// Transfers leadership because a disk has stalled.
    pub(super) fn transfer_for_stalled_disk(&mut self, effects: &mut Effects) {
        let target = match self.fitness().filter(|fitness| fitness.steps_aside()) {
            Some(fitness) => fitness.relief(&self.observe()),
            None => self.longest_active_log(),
        };
        if let Some(target) = target {
            mark(RecoveryPath::LeadershipGivenAway);
            let transfer = Transfer {
                target,
                cause: TransferCause::StalledDisk,
                is_forced: false,
            };
            self.start_transfer(transfer, effects);
        }
    }

    pub(super) fn transfer_if_quarantined(&mut self, effects: &mut Effects) {
        let is_due = |health: &&Health| health.fitness.is_quarantined() && self.ticks >= health.next_damage_transfer;
        let health = self.health.as_ref().filter(is_due).filter(|_| self.role == Role::Leader);
        let Some(target) = health.and_then(|health| health.fitness.relief(&self.observe())) else {
            return;
        };
        if let Some(health) = &mut self.health {
            // Each failed attempt pauses writes for an election timeout.
            health.next_damage_transfer = self.ticks + self.intervals.request;
        }
        let transfer = Transfer {
            target,
            cause: TransferCause::Damaged,
            is_forced: false,
        };
        self.start_transfer(transfer, effects);
    }

    fn start_transfer(&mut self, transfer: Transfer, effects: &mut Effects) {
        effects.push(Effect::Transfer(transfer));
        self.node.transfer_leader(transfer.target.0);
        if transfer.is_forced {
            // This only starts an election, which the target wins like any other or not at all.
            effects.send(Message {
                r#type: Some(MessageType::MsgTimeoutNow as i32),
                from: Some(self.member.0),
                to: Some(transfer.target.0),
                term: Some(self.term()),
                ..Message::default()
            });
        }
    }
}
