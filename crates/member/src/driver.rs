//! The order in which effects are carried out, shared by the server and the simulator.

use std::time::Duration;

use api::pb::raftpb::Snapshot;
use api::{MemberId, RaftIndex};

use crate::apply::{Applier, ApplyError, ApplyEvent, ApplyOutcome, RequestResult};
use crate::duties::Duties;
use crate::progress::Progress;
use crate::replicate::{Committed, Effect, Input, ReadContext};
use crate::snapshot::{DiskSnapshot, Incoming};

/// The interval between two [`ApplyCommand::Duty`] commands.
pub const DUTY_INTERVAL: Duration = Duration::from_millis(500);

/// Work for the applier. Commands run in the order in which they are queued.
pub enum ApplyCommand {
    Entries(Vec<Committed>),
    /// Reads that wait for this index, whose entries are queued before them.
    Reads(RaftIndex, Vec<ReadContext>),
    /// Replace the database with the one that the leader sent.
    Install(Snapshot),
    /// The request with this ID exceeds the backend quota. It gets its error once the NOSPACE alarm is raised.
    Full(u64),
    /// Run the periodic work of the applier and of [`Duties`].
    Duty,
}

/// Splits an effect of the replicator into an effect that the caller runs first, and a command that it then queues for
/// the applier. Reads whose index is already applied bypass the applier.
pub fn route_effect(effect: Effect, progress: &Progress) -> (Option<Effect>, Option<ApplyCommand>) {
    match effect {
        Effect::Apply(entries) => (None, Some(ApplyCommand::Entries(entries))),
        Effect::InstallSnapshot(snapshot) => (None, Some(ApplyCommand::Install(snapshot))),
        Effect::ReadAt(index, reads) if index > progress.applied() => (None, Some(ApplyCommand::Reads(index, reads))),
        // Only the leader expires leases. `Duty` starts or stops that now, without waiting for the next interval.
        Effect::BecameLeader(_) | Effect::LeaderChanged(..) => (Some(effect), Some(ApplyCommand::Duty)),
        effect => (Some(effect), None),
    }
}

/// An effect of an [`ApplyCommand`]. The caller carries these out in order.
pub enum ApplyEffect {
    /// For the log and the metrics.
    Report(ApplyEvent),
    /// The received database is open, and about to replace this member's.
    SnapshotOpened,
    /// All state comes from a snapshot now, including the membership.
    Restored,
    /// The member with this ID was added, promoted, removed or given new peer URLs.
    MemberChanged(MemberId),
    /// Queue this for the replicator.
    Replicate(Input),
    /// Deliver this result to its waiting caller.
    Answer(RequestResult),
    /// Wake the callers that have a result, then the watchers.
    Notify,
    ReleaseReads(RaftIndex, Vec<ReadContext>),
    Compact(mvcc::CompactJob),
    SaveSnapshot(DiskSnapshot),
    /// This member has applied its own removal.
    Removed,
    /// This member's attributes are applied, so it may serve clients. Emitted repeatedly.
    Ready,
}

/// The state machines of the apply thread.
pub struct ApplyStage<'a> {
    pub applier: &'a mut Applier,
    pub duties: &'a mut Duties,
    pub progress: &'a Progress,
    /// Reused between commands.
    pub outcome: &'a mut ApplyOutcome,
}

impl ApplyStage<'_> {
    /// Runs one command.
    ///
    /// # Errors
    /// The member cannot continue, and must exit.
    pub fn run(
        &mut self,
        command: ApplyCommand,
        now: &impl Fn() -> Duration,
        emit: &mut impl FnMut(ApplyEffect),
    ) -> Result<(), ApplyError> {
        let was_ready = self.duties.is_published();
        match command {
            ApplyCommand::Duty => return self.run_duties(now(), emit),
            ApplyCommand::Reads(index, reads) => {
                emit(ApplyEffect::ReleaseReads(index, reads));
                return Ok(());
            }
            ApplyCommand::Entries(entries) => {
                self.applier.apply(now(), &entries, self.outcome)?;
                // Renewals wait for a new leader's first entry, and must not also wait for the next duty.
                self.duties.follow_leadership(now());
            }
            ApplyCommand::Full(request) => self.applier.refuse_for_space(request, now(), self.outcome),
            ApplyCommand::Install(snapshot) => {
                let mut opened = || emit(ApplyEffect::SnapshotOpened);
                self.applier.install(&Incoming::new(snapshot), &mut opened, self.outcome)?;
                self.duties.restored(now());
                emit(ApplyEffect::Restored);
            }
        }
        self.emit_outcome(emit);
        // Any entry may be the one that makes a starting member ready, or that expired leases have waited for.
        if !was_ready || self.duties.can_revoke_more(now()) {
            self.run_duties(now(), emit)?;
        }
        Ok(())
    }

    fn emit_outcome(&mut self, emit: &mut impl FnMut(ApplyEffect)) {
        let outcome = &mut *self.outcome;
        outcome.facts.drain(..).for_each(|event| emit(ApplyEffect::Report(event)));
        // Before the responses: a client that learns of a membership change may request the next one at once, and Raft
        // drops a change while it believes that another is pending.
        let conf_changes = std::mem::take(&mut outcome.conf_changes);
        for change in conf_changes.iter().flat_map(|change| &change.changes) {
            emit(ApplyEffect::MemberChanged(MemberId(change.node_id.unwrap_or(0))));
        }
        emit(ApplyEffect::Replicate(Input::Applied(outcome.applied, conf_changes)));
        // Also before them: a defragmentation that the client requests next must find the compaction, and wait for it.
        outcome.compactions.drain(..).for_each(|job| emit(ApplyEffect::Compact(job)));
        outcome.answers.drain(..).for_each(|result| emit(ApplyEffect::Answer(result)));
        emit(ApplyEffect::Notify);
        if !outcome.proposals.is_empty() {
            emit(ApplyEffect::Replicate(Input::Propose(std::mem::take(&mut outcome.proposals))));
        }
        if let Some(snapshot) = outcome.snapshot.take() {
            emit(ApplyEffect::SaveSnapshot(snapshot));
        }
        if std::mem::take(&mut outcome.removed_self) {
            emit(ApplyEffect::Removed);
        }
    }

    fn run_duties(&mut self, now: Duration, emit: &mut impl FnMut(ApplyEffect)) -> Result<(), ApplyError> {
        self.applier.tick(now, self.outcome)?;
        // Emit now, because there may be no further entry.
        self.emit_outcome(emit);
        self.duties.follow_leadership(now);
        // While a long WAL is replayed, proposals may be rejected, and each would be retried only after its timeout.
        if !self.progress.is_overloaded() {
            let mut proposals = Vec::new();
            self.duties.step(now, &mut proposals);
            if !proposals.is_empty() {
                emit(ApplyEffect::Replicate(Input::Propose(proposals)));
            }
        }
        if self.duties.is_published() {
            emit(ApplyEffect::Ready);
        }
        Ok(())
    }
}
