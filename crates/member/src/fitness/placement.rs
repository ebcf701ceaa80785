//! When a leader transfers leadership without a command. `successor` chooses the target, and `limiter` sets the pace.

use std::time::Duration;

use api::MemberId;

use super::successor::TransferCause;
use super::{Fitness, Observation, Reason};
use crate::replication::PeerStatus;

/// An automatic leadership transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transfer {
    pub target: MemberId,
    pub cause: TransferCause,
    /// The target cannot be brought up to date, so it must campaign with the Raft log that it has.
    pub is_forced: bool,
}

#[derive(Debug, Default)]
pub(super) struct Placement {
    /// `None` unless this member leads.
    tenure: Option<Tenure>,
    /// The transfer that was not yet due when this member stepped down for lack of a quorum.
    overtaken: Option<Transfer>,
    /// When this member last forced a transfer.
    pub forced_at: Option<Duration>,
}

/// The state of one period of leadership.
#[derive(Debug, Default)]
struct Tenure {
    term: u64,
    commit: u64,
    /// When the commit index last advanced, or was the end of the Raft log.
    commit_current_at: Duration,
    /// The commit index is sampled every few heartbeats. This is the sample before the last.
    older_commit: u64,
    sampled_commit: u64,
    sampled_at: Duration,
    wanted: Option<Wanted>,
}

/// A transfer that has been advisable, for the same cause, at every tick.
#[derive(Clone, Copy, Debug)]
struct Wanted {
    transfer: Transfer,
    since: Duration,
    /// A faulty leader delays its responses to all members. That raises their jitter, and with it
    /// [`Fitness::patience`], so the fault would postpone its own transfer. This is the patience when the fault began.
    patience: Duration,
}

impl Placement {
    pub(crate) fn tick(&mut self, seen: &Observation, own_id: u64, clock: Duration, tick: Duration) {
        if seen.leader != own_id {
            let ended = self.tenure.take().filter(|tenure| seen.leader == 0 && seen.term == tenure.term);
            self.overtaken = ended.and_then(|tenure| Some(tenure.wanted?.transfer));
            return;
        }
        let tenure = self.tenure.get_or_insert_with(|| Tenure {
            term: seen.term,
            commit_current_at: clock,
            older_commit: seen.last_index,
            sampled_commit: seen.last_index,
            sampled_at: clock,
            ..Tenure::default()
        });
        if seen.commit > tenure.commit || seen.commit == seen.last_index {
            tenure.commit = seen.commit;
            tenure.commit_current_at = clock;
        }
        if clock >= tenure.sampled_at + 3 * tick {
            tenure.older_commit = std::mem::replace(&mut tenure.sampled_commit, seen.commit);
            tenure.sampled_at = clock;
        }
    }

    /// How long this leader has had entries without committing any.
    pub(crate) fn commit_wait(&self, clock: Duration) -> Duration {
        self.tenure
            .as_ref()
            .map_or(Duration::ZERO, |tenure| clock - tenure.commit_current_at)
    }

    /// Whether a follower has all that was committed a few heartbeats ago. Under load, a distant one never has more.
    pub(crate) fn is_caught_up(&self, follower: &PeerStatus) -> bool {
        self.tenure
            .as_ref()
            .is_some_and(|tenure| follower.matched >= tenure.older_commit.min(tenure.commit))
    }
}

impl Fitness {
    /// Lets `target` lead for a while, whatever the priorities are.
    pub(crate) fn pin(&mut self, target: MemberId) {
        self.limiter.pin(target, self.settings.delays.pin);
    }

    /// A leader has told this member to take over. If that leader is of unknown status, such as etcd, it cannot report
    /// whether an operator ran `move-leader`. This member assumes so, and pins itself unless it is an arbiter.
    pub(crate) fn asked_to_lead(&mut self, leader: MemberId) {
        if self.peers.last(leader.0).is_none() && self.settings.priority > 0 {
            self.pin(MemberId(self.id));
        }
    }

    /// The transfer by which a leader with a stalled disk or damaged data gives up leadership now.
    pub(crate) fn step_down(&mut self, seen: &Observation, cause: TransferCause) -> Option<Transfer> {
        let transfer = self.transfer(seen, cause)?;
        self.limiter.admits(cause).then_some(transfer)
    }

    fn transfer(&self, seen: &Observation, cause: TransferCause) -> Option<Transfer> {
        let successor = self.successor(seen, Reason::Automatic(cause))?;
        Some(Transfer {
            target: successor.id,
            cause,
            is_forced: successor.is_forced,
        })
    }

    /// The transfer that would help now, before any delay or rate limit.
    fn advisable(&self, seen: &Observation) -> Option<Transfer> {
        let steps_aside = self.settings.steps_aside;
        if steps_aside && self.cannot_replicate(seen) {
            return self.transfer(seen, TransferCause::CannotReplicate);
        }
        if !seen.is_settled_leader {
            return None;
        }
        let is_pinned = self.limiter.is_pinned(self.id);
        if self.settings.priority == 0 && !is_pinned {
            return self.transfer(seen, TransferCause::Arbiter);
        }
        let causes = [
            steps_aside.then_some(TransferCause::Reach),
            (steps_aside && self.pace.slowness().is_some()).then_some(TransferCause::Slow),
            (!is_pinned).then_some(TransferCause::Priority),
        ];
        causes.into_iter().flatten().find_map(|cause| self.transfer(seen, cause))
    }

    fn cannot_replicate(&self, seen: &Observation) -> bool {
        let reached = seen.voters().filter(|id| *id == self.id || self.peers.reaches(*id)).count();
        let unknown = seen.voters().filter(|id| *id != self.id && self.peers.last(*id).is_none()).count();
        // When a new stream replaces a blocked one, a few entries commit, which resets the commit wait although the
        // fault remains. The followers still report that they wait, so that counts too.
        let do_followers_wait = self.served(seen).voters + unknown < seen.quorum();
        reached < seen.quorum() && (do_followers_wait || self.placement.commit_wait(self.clock) >= self.election)
    }

    /// Decides whether to transfer leadership now.
    pub(super) fn place(&mut self, seen: &Observation) -> Option<Transfer> {
        let transfer = match self.placement.overtaken.take() {
            // This member has just stepped down. Without its transfer, the followers would wait for an election timeout.
            Some(transfer) if transfer.cause == TransferCause::CannotReplicate => Transfer {
                is_forced: true,
                ..transfer
            },
            _ => self.due_transfer(seen)?,
        };
        if !self.limiter.admits(transfer.cause) {
            return None;
        }
        if transfer.is_forced {
            self.placement.forced_at = Some(self.clock);
        }
        Some(transfer)
    }

    /// The transfer that has been advisable for long enough, before the rate limit.
    fn due_transfer(&mut self, seen: &Observation) -> Option<Transfer> {
        let earlier = self.placement.tenure.as_mut()?.wanted.take();
        let transfer = self.advisable(seen)?;
        let wanted = match earlier {
            Some(earlier) if earlier.transfer.cause == transfer.cause => Wanted { transfer, ..earlier },
            _ => Wanted {
                transfer,
                since: self.clock,
                patience: self.patience(),
            },
        };
        self.placement.tenure.as_mut()?.wanted = Some(wanted);
        let waited = self.clock - wanted.since;
        let is_due = match transfer.cause {
            TransferCause::Arbiter => true,
            // The candidate may have the same fault as this leader. Its report would show that within half an election
            // timeout, so the leader waits at least that long.
            TransferCause::CannotReplicate => {
                let outage = self.placement.commit_wait(self.clock).max(waited + self.election);
                outage >= wanted.patience && waited >= self.election / 2
            }
            TransferCause::Reach => waited >= wanted.patience,
            _ => waited >= self.election,
        };
        is_due.then_some(transfer)
    }
}
