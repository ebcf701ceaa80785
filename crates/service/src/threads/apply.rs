//! Drives the applier: runs `member::ApplyStage` and its effects, which respond to callers and notify watchers.
//! It runs on the `apply` thread, or for a few short entries inline on the WAL or peer thread that committed them.

use std::sync::Arc;
use std::time::Instant;

use api::MemberId;
use api::pb::raftpb::Snapshot;
use crossbeam_channel::Sender;
use member::{
    Applier, ApplyCommand, ApplyEffect, ApplyError, ApplyOutcome, ApplyStage, Committed, Duties, Incoming, Input,
    PACED_BYTES, Proposal, Request, is_short_and_warm,
};
use telemetry::log::{self, field};
use tokio::sync::{oneshot, watch};
use world::cold;

use super::compact::CompactionQueue;
use super::fatal;
use crate::node::{Commits, Damage, Departure, Local, Node, Proposer, Reads, TransportSlot};
use crate::queues::{ApplyQueue, Batch, CommitCommand, Machine, RaftCommand, RaftQueue, Wakeups};
use crate::report::{changes, quotas};

/// The maximum number of entries that another thread applies inline. Larger batches go to the apply thread.
const MAX_INLINE_ENTRIES: usize = 16;

fn is_large(entries: &[Committed]) -> bool {
    entries.iter().map(|entry| entry.data.len()).sum::<usize>() > PACED_BYTES
}

/// Whether the commands are cheap enough to run inline.
fn all_short(local: &Local, commands: &[ApplyCommand]) -> bool {
    let mut count = 0;
    commands.iter().all(|command| match command {
        ApplyCommand::Entries(entries) => {
            count += entries.len();
            count <= MAX_INLINE_ENTRIES
                && !is_large(entries)
                && entries.iter().all(|entry| is_short_and_warm(entry, &local.store))
        }
        ApplyCommand::Reads(..) => true,
        ApplyCommand::Install(_) | ApplyCommand::Full(_) | ApplyCommand::Duty => false,
    })
}

/// Lets the WAL's and the peers' threads apply a few short entries, which is cheaper than waking the apply thread.
pub(crate) struct InlineApplier {
    local: Arc<Local>,
    commits: Arc<Commits>,
    queue: Arc<ApplyQueue>,
}

impl InlineApplier {
    pub(crate) fn new(node: &Node) -> InlineApplier {
        InlineApplier {
            local: node.local.clone(),
            commits: node.commits.clone(),
            queue: node.apply.clone(),
        }
    }

    /// Runs a `step` of the replicator, and applies the entries that it commits if they are short and the applier is
    /// idle.
    pub(crate) fn step_and_apply(&self, step: impl FnOnce()) {
        // While the database lags, the applier blocks on the commit thread, which must not happen on this one.
        let applier = if self.commits.must_commit_before_applying() {
            None
        } else {
            self.queue.claim()
        };
        step();
        if let Some(applier) = applier {
            cold::assume_cached(|| {
                applier.drive_if(|commands| cold::if_cached(|| all_short(&self.local, commands)) == Some(true))
            });
        }
    }
}

/// Whether one of the member's own proposals is a lease expiry. The member revokes leases for no other reason.
fn is_expiry(proposal: &Proposal) -> bool {
    member::decode_request(proposal.data.clone()).is_ok_and(|entry| matches!(entry.request, Request::LeaseRevoke(_)))
}

pub(super) struct ApplyMachine {
    pub applier: Applier,
    pub duties: Duties,
    pub outcome: ApplyOutcome,
    /// The revision of the prefix quotas that were logged last.
    pub logged_quotas: i64,
    /// An entry depends on damaged data. Nothing more is applied until a restart.
    pub is_halted: bool,
    pub outputs: Outputs,
}

/// The destinations of the applier's effects.
pub(super) struct Outputs {
    pub local: Arc<Local>,
    pub raft: Arc<RaftQueue>,
    pub transport: Arc<TransportSlot>,
    pub commits: Arc<Commits>,
    pub proposer: Arc<Proposer>,
    pub reads: Arc<Reads>,
    pub damage: Arc<Damage>,
    pub departure: Arc<Departure>,
    pub audit: Option<Arc<audit::Audit>>,
    pub commit: Sender<CommitCommand>,
    pub compact: Arc<CompactionQueue>,
    /// Wakes the thread that sends events to many watchers.
    pub watch: Sender<()>,
    pub ready: watch::Sender<bool>,
    pub wakeups: Wakeups,
    /// Holds the applied index back from the replicator until the callers and watchers have been served.
    pub applied: Option<Batch<RaftCommand>>,
    /// Whether a result of the current batch was already passed to a caller. Only the first wakeup of a batch is timed.
    pub has_responded: bool,
    /// Disconnects when the applier has stopped.
    pub _running: Sender<()>,
}

impl Machine for ApplyMachine {
    type Command = ApplyCommand;

    fn run_batch(&mut self, commands: &mut Vec<ApplyCommand>) {
        for command in commands.drain(..) {
            if self.is_halted {
                continue;
            }
            if matches!(command, ApplyCommand::Entries(_)) {
                self.outputs.wait_for_committer();
            }
            match command {
                ApplyCommand::Install(snapshot) => self.install(snapshot),
                ApplyCommand::Entries(entries) if is_large(&entries) && self.outputs.commits.is_near_quota() => {
                    let applied = member::paced_parts(entries).into_iter().try_for_each(|part| {
                        self.outputs.wait_for_committer();
                        self.run(ApplyCommand::Entries(part))
                    });
                    applied.unwrap_or_else(|error| self.halt(&error));
                }
                command => self.run(command).unwrap_or_else(|error| self.halt(&error)),
            }
        }
    }

    /// The database can begin to lag during this batch. The batch is small, so only the next one waits.
    fn run_inline(&mut self, commands: &mut Vec<ApplyCommand>) {
        for command in commands.drain(..) {
            if !self.is_halted {
                self.run(command).unwrap_or_else(|error| self.halt(&error));
            }
        }
    }
}

impl ApplyMachine {
    /// A member of a cluster goes on voting, and waits for its repair.
    fn halt(&mut self, error: &ApplyError) {
        let Outputs { local, damage, .. } = &self.outputs;
        if !(error.is_damage() && damage.notice() && local.has_other_voters()) {
            fatal("failed to apply", error);
        }
        log::error(
            "stopped applying entries until this member is repaired",
            &[field("error", error.to_string())],
        );
        local.backend.confirm_damage();
        self.is_halted = true;
    }

    fn run(&mut self, command: ApplyCommand) -> Result<(), ApplyError> {
        let local = self.outputs.local.clone();
        if matches!(command, ApplyCommand::Duty) {
            quotas::log_change(&local.prefix_quotas.table(), &mut self.logged_quotas);
            if let Some(audit) = &self.outputs.audit {
                audit.tick(local.now());
            }
        }
        let mut stage = ApplyStage {
            applier: &mut self.applier,
            duties: &mut self.duties,
            progress: &local.progress,
            outcome: &mut self.outcome,
        };
        stage.run(command, &|| local.now(), &mut |effect| self.outputs.run_effect(effect))?;
        // If the commit thread's queue is not empty, `Full` is redundant: the queued command also commits.
        if local.backend.should_commit() && self.outputs.commit.is_empty() {
            let _ = self.outputs.commit.send(CommitCommand::Full);
        }
        Ok(())
    }

    fn install(&mut self, snapshot: Snapshot) {
        let (local, incoming, started) = (self.outputs.local.clone(), Incoming::new(snapshot.clone()), Instant::now());
        let fields = [
            field("current-snapshot-index", local.progress.snapshots.index()),
            field("current-applied-index", local.progress.applied().0),
            field("incoming-leader-snapshot-index", incoming.index().0),
            field("incoming-leader-snapshot-term", incoming.term().0),
        ];
        log::info("applying snapshot", &fields);
        local.metrics.server_snapshot_apply_in_progress_total.set(1);
        world::fail::point("applyBeforeOpenSnapshot");
        if let Err(error) = self.run(ApplyCommand::Install(snapshot)) {
            fatal("failed to apply a received snapshot", &error);
        }
        local.metrics.server_snapshot_apply_in_progress_total.set(0);
        log::info("applied snapshot", &[&fields[..], &[field("took", started.elapsed())]].concat());
    }
}

impl Outputs {
    /// Blocks while too much applied data is not yet written to the database file. Committed Raft entries then queue up
    /// for the applier, and new writes are rejected once that backlog exceeds its limit.
    fn wait_for_committer(&self) {
        debug_assert_eq!(std::thread::current().name(), Some("apply"), "no other thread may wait here");
        while self.commits.must_commit_before_applying() {
            let (done, committed) = oneshot::channel();
            if self.commit.send(CommitCommand::Commit(done)).is_err() || committed.blocking_recv().is_err() {
                return;
            }
        }
    }

    fn run_effect(&mut self, effect: ApplyEffect) {
        let Outputs {
            local,
            raft,
            commits,
            proposer,
            reads,
            departure,
            audit,
            ..
        } = self;
        match effect {
            ApplyEffect::Report(fact) => changes::log_applied(local, &fact),
            ApplyEffect::SnapshotOpened => log::info("applySnapshot: opened snapshot backend", &[]),
            ApplyEffect::Restored => self.update_all_peers(),
            ApplyEffect::MemberChanged(id) => self.update_peer(id),
            // Only queued here. The `Notify` effect that follows steps the replicator, after the callers and watchers.
            ApplyEffect::Replicate(input @ Input::Applied(..)) => {
                let batch = self.applied.get_or_insert_with(|| raft.batch());
                batch.push(RaftCommand::Input(input));
            }
            ApplyEffect::Replicate(input) => {
                if let (Input::Propose(proposals), Some(audit)) = (&input, audit.as_ref()) {
                    let expiries = proposals.iter().filter(|proposal| is_expiry(proposal));
                    expiries.for_each(|proposal| audit.track_expiry(proposal.id.0));
                }
                raft.execute(RaftCommand::Input(input));
            }
            ApplyEffect::Answer(response) => {
                if let Some(waiter) = proposer.take_waiter(response.id) {
                    if !std::mem::replace(&mut self.has_responded, true) {
                        local.recorder.stages.begin_send(response.id, local.now());
                    }
                    self.wakeups.proposal(waiter, response.result);
                }
            }
            ApplyEffect::Notify => {
                self.has_responded = false;
                self.wakeups.flush();
                let hub = local.store.watch_hub();
                if hub.has_high_fanout() {
                    // If the channel is full, the `watch` thread already has a wakeup pending.
                    let _ = self.watch.try_send(());
                } else {
                    hub.dispatch();
                }
                drop(self.applied.take());
            }
            ApplyEffect::ReleaseReads(_, ready) => reads.release(ready, &mut self.wakeups),
            ApplyEffect::Compact(job) => {
                commits.begin_compaction();
                self.compact.add(job);
            }
            ApplyEffect::SaveSnapshot(snapshot) => drop(self.commit.send(CommitCommand::Snapshot(snapshot))),
            ApplyEffect::Removed => {
                log::warn("this member was removed from the cluster: stopping", &[]);
                departure.mark_removed();
            }
            ApplyEffect::Ready if *self.ready.borrow() => {}
            ApplyEffect::Ready => {
                changes::log_published(local);
                self.ready.send_replace(true);
            }
        }
    }

    fn update_all_peers(&self) {
        let Some(transport) = self.transport.get() else { return };
        let members = self.local.cluster.members();
        let ids = transport.peers().into_iter().chain(members.iter().map(|member| member.id()));
        ids.for_each(|id| self.update_peer(id));
        changes::log_recovered_members(&self.local, &members);
    }

    /// Adds, updates or removes a peer in the transport, to match the membership.
    fn update_peer(&self, id: MemberId) {
        let Some(transport) = self.transport.get().filter(|_| id != self.local.member_id) else {
            return;
        };
        let updated = match self.local.cluster.member(id) {
            Some(member) => transport
                .add_peer(id, &member.peer_urls)
                .and_then(|()| transport.update_peer(id, &member.peer_urls)),
            None => {
                transport.remove_peer(id);
                Ok(())
            }
        };
        if let Err(error) = updated {
            // Not fatal: every member has applied the same URLs, and validating them was the proposer's job.
            log::error(
                "a member has invalid peer URLs",
                &[field("member-id", id.to_string()), field("error", error.to_string())],
            );
        }
    }
}
