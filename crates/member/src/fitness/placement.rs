//! Which member should lead: the leader's automatic transfers, the target of any other transfer, and the order of
//! candidates in an election.

use std::cmp::Reverse;
use std::time::Duration;

use api::MemberId;

use super::report::{Transfers, micros};
use super::{DEFAULT_PRIORITY, Fitness, Observation, Report};
use crate::replicate::PeerStatus;

/// The interval between automatic transfers doubles with each one, at most this often.
const MAX_BACKOFF_DOUBLINGS: u32 = 4;
/// The backoff ends after this many of its intervals without a transfer.
const BACKOFF_RESET_INTERVALS: u32 = 4;
/// While no write commits, the usual interval would cost more than any transfer. It is then this many election timeouts,
/// and twice as many after two transfers in a row.
pub const OUTAGE_ELECTIONS: u32 = 5;
/// For this many election timeouts after it has given up leadership, a member lets the others campaign first.
const ABSTAIN_ELECTIONS: u32 = 10;

/// Why a leader transfers leadership without a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferCause {
    /// Its entries do not commit, and its paths to a quorum lose large packets.
    CannotReplicate,
    /// The target reaches more members.
    Reach,
    Slow,
    Priority,
    /// It has priority 0.
    Arbiter,
    StalledDisk,
    Damaged,
}

impl TransferCause {
    pub const ALL: [TransferCause; 7] = [
        TransferCause::CannotReplicate,
        TransferCause::Reach,
        TransferCause::Slow,
        TransferCause::Priority,
        TransferCause::Arbiter,
        TransferCause::StalledDisk,
        TransferCause::Damaged,
    ];

    /// The name in logs and metrics.
    pub fn name(self) -> &'static str {
        match self {
            TransferCause::CannotReplicate => "cannot-replicate",
            TransferCause::Reach => "reach",
            TransferCause::Slow => "slow",
            TransferCause::Priority => "priority",
            TransferCause::Arbiter => "arbiter",
            TransferCause::StalledDisk => "stalled-disk",
            TransferCause::Damaged => "damaged",
        }
    }
}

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
    transfers: Transfers,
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
    /// The commit index at the last two checkpoints, older first, and the time of the last.
    checkpoints: ([u64; 2], Duration),
    wanted: Option<Wanted>,
    /// An arbiter's attempts to transfer leadership, and the earliest time of the next.
    attempts: (u32, Duration),
}

/// A transfer that has been advisable, for the same cause, at every tick.
#[derive(Clone, Copy, Debug)]
struct Wanted {
    transfer: Transfer,
    since: Duration,
    /// The patience at that time. Afterward, the leader's own fault adds to all members' jitter.
    patience: Duration,
}

impl Placement {
    pub fn transfers(&self) -> Transfers {
        self.transfers
    }

    pub fn adopt(&mut self, transfers: &Transfers) {
        if transfers.serial > self.transfers.serial {
            self.transfers = *transfers;
        }
    }

    pub fn tick(&mut self, seen: &Observation, own_id: u64, clock: Duration, tick: Duration) {
        self.transfers.age_us = self.transfers.age_us.saturating_add(micros(tick));
        self.transfers.pin_left_us = self.transfers.pin_left_us.saturating_sub(micros(tick));
        if seen.leader != own_id {
            let ended = self.tenure.take().filter(|tenure| seen.leader == 0 && seen.term == tenure.term);
            self.overtaken = ended.and_then(|tenure| Some(tenure.wanted?.transfer));
            return;
        }
        let tenure = self.tenure.get_or_insert_with(|| Tenure {
            term: seen.term,
            commit_current_at: clock,
            checkpoints: ([seen.last_index; 2], clock),
            ..Tenure::default()
        });
        if seen.commit > tenure.commit || seen.commit == seen.last_index {
            (tenure.commit, tenure.commit_current_at) = (seen.commit, clock);
        }
        let ([_, newer], at) = tenure.checkpoints;
        if clock >= at + 3 * tick {
            tenure.checkpoints = ([newer, seen.commit], clock);
        }
    }

    /// How long this leader has had entries without committing any.
    pub fn commit_wait(&self, clock: Duration) -> Duration {
        self.tenure
            .as_ref()
            .map_or(Duration::ZERO, |tenure| clock - tenure.commit_current_at)
    }

    /// Whether a follower has all that was committed a few heartbeats ago. Under load, a distant one never has more.
    fn is_caught_up(&self, follower: &PeerStatus) -> bool {
        self.tenure
            .as_ref()
            .is_some_and(|tenure| follower.matched >= tenure.checkpoints.0[0].min(tenure.commit))
    }

    fn backoff(&self, interval: Duration) -> Duration {
        match self.transfers.streak {
            0 => Duration::ZERO,
            streak => interval * (1 << MAX_BACKOFF_DOUBLINGS.min(streak - 1)),
        }
    }

    /// Counts a transfer, unless the last one is too recent.
    fn try_count(&mut self, cause: TransferCause, interval: Duration, election: Duration) -> bool {
        let (age, backoff) = (Duration::from_micros(self.transfers.age_us), self.backoff(interval));
        let pause = match cause {
            TransferCause::CannotReplicate => interval.min(OUTAGE_ELECTIONS * election * self.transfers.streak.min(2)),
            _ => backoff,
        };
        if age < pause {
            return false;
        }
        let streak = if age >= BACKOFF_RESET_INTERVALS * backoff {
            0
        } else {
            self.transfers.streak
        };
        self.transfers = Transfers {
            serial: self.transfers.serial.saturating_add(1),
            streak: streak.saturating_add(1),
            age_us: 0,
            ..self.transfers
        };
        true
    }
}

/// A voter whose status is known, and that is in contact with the leader.
struct Candidate<'a> {
    id: u64,
    report: &'a Report,
    /// The voters, and all members, of known status that it would serve as the leader.
    served: (usize, usize),
    /// It reaches a quorum, and every member of unknown status that the leader reaches.
    is_connected: bool,
    /// The leader reaches it, and it is caught up.
    is_ready: bool,
}

impl Fitness {
    /// Lets `target` lead for a while, whatever the priorities are.
    pub fn pin(&mut self, target: MemberId) {
        let transfers = &mut self.placement.transfers;
        transfers.serial = transfers.serial.saturating_add(1);
        (transfers.pinned, transfers.pin_left_us) = (target.0, micros(self.settings.delays.pin));
    }

    /// A leader has told this member to take over. One of unknown status cannot say whether an operator asked for it.
    pub fn asked_to_lead(&mut self, leader: MemberId) {
        if self.peers.last(leader.0).is_none() && self.settings.priority > 0 {
            self.pin(MemberId(self.id));
        }
    }

    /// Orders the candidates of an election: the lowest goes first.
    pub fn rank(&self, id: u64) -> (bool, Reverse<u32>, Duration) {
        let (is_slow, priority, election) = match self.peers.last(id) {
            _ if id == self.id => (self.pace.slowness().is_some(), self.settings.priority, self.election),
            Some(report) => (report.is_slow, report.priority, report.election()),
            None => (false, DEFAULT_PRIORITY, self.election),
        };
        let is_quarantined = self
            .peers
            .last(id)
            .map_or(id == self.id && self.is_quarantined, |report| report.is_quarantined);
        (
            priority == 0 || is_quarantined || is_slow && self.settings.steps_aside,
            Reverse(priority),
            election,
        )
    }

    /// Whether this member should campaign only after the other voters have failed.
    pub fn is_reluctant(&self, voters: &[u64]) -> bool {
        let (_, _, election) = self.rank(self.id);
        let is_preferred = |id: &u64| {
            let (_, Reverse(priority), other_election) = self.rank(*id);
            match self.settings.priority {
                _ if self.is_quarantined => *id != self.id,
                0 => priority > 0,
                own => priority >= own && 2 * other_election <= election,
            }
        };
        voters.iter().any(is_preferred) || self.is_recent(self.placement.forced_at, ABSTAIN_ELECTIONS)
    }

    fn candidates<'a>(&'a self, seen: &'a Observation) -> impl Iterator<Item = Candidate<'a>> {
        seen.members.iter().filter(|member| !member.is_learner).filter_map(move |member| {
            let (id, report) = (member.id.0, self.peers.in_contact(member.id.0).filter(|report| report.can_lead)?);
            let reaches = |other: &u64| *other == id || report.reaches.contains(other);
            let mut unknown = self.peers.reached().filter(|other| self.peers.last(*other).is_none());
            Some(Candidate {
                id,
                report,
                served: count(seen, |other| other == id || reaches(&other) && report.hears.contains(&other)),
                is_connected: seen.voters().filter(reaches).count() >= seen.quorum() && unknown.all(|id| reaches(&id)),
                is_ready: self.peers.reaches(id) && self.placement.is_caught_up(member),
            })
        })
    }

    /// The members of known status that this leader serves. One that makes progress counts, whatever its path check says.
    fn served(&self, seen: &Observation) -> (usize, usize) {
        let is_served = |id| {
            self.peers
                .in_contact(id)
                .is_some_and(|report| !report.is_waiting || self.peers.reaches(id))
        };
        count(seen, |id| id == self.id || is_served(id))
    }

    /// The transfer that would help now, before any delay or rate limit.
    fn advisable(&self, seen: &Observation) -> Option<Transfer> {
        let best = |cause, is_eligible: &dyn Fn(&Candidate<'_>) -> bool| {
            let eligible = self
                .candidates(seen)
                .filter(|candidate| candidate.is_connected && is_eligible(candidate));
            // A forced candidate wins only with a Raft log that is as long as a quorum's.
            let log = |candidate: &Candidate<'_>| {
                if candidate.is_ready {
                    u64::MAX
                } else {
                    candidate.report.last_index
                }
            };
            let best = eligible
                .max_by_key(|candidate| (log(candidate), candidate.served, Reverse(self.rank(candidate.id))))?;
            Some(Transfer {
                target: MemberId(best.id),
                cause,
                is_forced: !best.is_ready,
            })
        };
        let (own, served) = (self.settings.priority, self.served(seen));
        let is_pinned = self.placement.transfers.pinned == self.id && self.placement.transfers.pin_left_us > 0;
        let reached_voters = seen.voters().filter(|id| *id == self.id || self.peers.reaches(*id)).count();
        // A stream that replaces a blocked one lets a few entries commit, but the followers keep waiting.
        let unknown = seen.voters().filter(|id| *id != self.id && self.peers.last(*id).is_none()).count();
        let is_stalled = self.placement.commit_wait(self.clock) >= self.election || served.0 + unknown < seen.quorum();
        if self.settings.steps_aside && is_stalled && reached_voters < seen.quorum() {
            return best(TransferCause::CannotReplicate, &|_| true);
        }
        if !seen.is_settled_leader {
            return None;
        }
        if own == 0 && !is_pinned {
            let is_unknown = |member: &&PeerStatus| {
                let is_ready = self.peers.reaches(member.id.0) && self.placement.is_caught_up(member);
                !member.is_learner && is_ready && self.peers.last(member.id.0).is_none()
            };
            let unknown = seen.members.iter().filter(is_unknown).max_by_key(|member| member.matched);
            let transfer = best(TransferCause::Arbiter, &|other| other.is_ready && other.report.priority > 0);
            return transfer.or(unknown.map(|member| Transfer {
                target: member.id,
                cause: TransferCause::Arbiter,
                is_forced: false,
            }));
        }
        let is_willing = |other: &Candidate<'_>| {
            let is_distant = other.report.election() >= 2 * self.election && other.report.priority <= own;
            other.report.priority > 0 && !other.report.is_slow && !is_distant
        };
        let is_as_good = |other: &Candidate<'_>, calm: Duration| {
            is_willing(other)
                && other.is_ready
                && other.report.is_fit
                && other.served >= served
                && other.report.calm() >= calm
        };
        let by_fitness = || {
            // With an older Raft log, a forced target would depose this leader and then lose.
            let can_be_forced =
                |other: &Candidate<'_>| !self.peers.reaches(other.id) && other.report.last_index >= seen.commit;
            let is_better = |other: &Candidate<'_>| other.served > served && (other.is_ready || can_be_forced(other));
            let is_slow = self.pace.slowness().is_some();
            best(TransferCause::Reach, &|other| is_willing(other) && is_better(other))
                .or_else(|| best(TransferCause::Slow, &|other| is_slow && is_as_good(other, self.election)))
        };
        let stable = self.settings.delays.stable * self.election;
        let by_priority = || {
            best(TransferCause::Priority, &|other| {
                !is_pinned && other.report.priority > own && is_as_good(other, stable)
            })
        };
        self.settings.steps_aside.then(by_fitness).flatten().or_else(by_priority)
    }

    /// Decides whether to transfer leadership now.
    pub(super) fn place(&mut self, seen: &Observation) -> Option<Transfer> {
        let overtaken = self.placement.overtaken.take();
        // Otherwise the followers would wait for an election timeout.
        let overtaken = overtaken.filter(|transfer| transfer.cause == TransferCause::CannotReplicate);
        let transfer = match overtaken {
            Some(transfer) => Transfer {
                is_forced: true,
                ..transfer
            },
            None => self.due_transfer(seen)?,
        };
        let interval = self.settings.delays.transfer_interval;
        if transfer.cause != TransferCause::Arbiter
            && !self.placement.try_count(transfer.cause, interval, self.election)
        {
            return None;
        }
        if transfer.is_forced {
            self.placement.forced_at = Some(self.clock);
        }
        Some(transfer)
    }

    /// The transfer that has been advisable for long enough, before the rate limit.
    fn due_transfer(&mut self, seen: &Observation) -> Option<Transfer> {
        self.placement.tenure.as_ref()?;
        let (advisable, clock, election) = (self.advisable(seen), self.clock, self.election);
        let (patience, commit_wait) = (self.patience(), self.placement.commit_wait(clock));
        let tenure = self.placement.tenure.as_mut()?;
        let earlier = tenure.wanted.take();
        let transfer = advisable?;
        let (since, patience) = earlier
            .filter(|wanted| wanted.transfer.cause == transfer.cause)
            .map_or((clock, patience), |wanted| (wanted.since, wanted.patience));
        tenure.wanted = Some(Wanted { transfer, since, patience });
        let is_due = match transfer.cause {
            TransferCause::Arbiter if clock < tenure.attempts.1 => false,
            TransferCause::Arbiter => {
                // Each failed attempt pauses writes for an election timeout.
                let attempts = MAX_BACKOFF_DOUBLINGS.min(tenure.attempts.0 + 1);
                tenure.attempts = (attempts, clock + election * (2 << attempts));
                true
            }
            // After half an election timeout, the candidate's own report would show a fault that it shares.
            TransferCause::CannotReplicate => {
                commit_wait.max(clock - since + election) >= patience && clock >= since + election / 2
            }
            TransferCause::Reach => clock >= since + patience,
            _ => clock >= since + election,
        };
        is_due.then_some(transfer)
    }

    /// The best voter to take over from this leader, which is stopping. `None` if every voter is known to be unable,
    /// or if this member no longer leads: Raft would forward the transfer, which would depose the new leader.
    pub fn successor(&self, seen: &Observation) -> Option<MemberId> {
        self.best_voter(seen, |member, report| report.can_lead || member.matched >= seen.commit)
            .filter(|_| seen.leader == self.id)
    }

    /// As [`Fitness::successor`], for a leader that is stalled or damaged: not a member that is known to be so too.
    pub fn relief(&self, seen: &Observation) -> Option<MemberId> {
        self.best_voter(seen, |_, report| report.can_lead)
    }

    fn best_voter(&self, seen: &Observation, is_able: impl Fn(&PeerStatus, &Report) -> bool) -> Option<MemberId> {
        let judge = |member: &PeerStatus| {
            let id = member.id.0;
            let (is_fit, served) = match self.peers.last(id) {
                None if member.is_active || self.peers.reaches(id) => (true, 0),
                None => return None,
                Some(_) => {
                    let report = self.peers.fresh(id).filter(|report| is_able(member, report))?;
                    (
                        report.can_lead && report.is_fit,
                        report.reaches.iter().filter(|other| **other != self.id).count(),
                    )
                }
            };
            let (is_last_resort, priority, election) = self.rank(id);
            let order = (!is_last_resort, Reverse(priority), Reverse(election), served, member.matched);
            Some(((self.placement.is_caught_up(member), is_fit, order), member.id))
        };
        let others = seen.members.iter().filter(|member| !member.is_learner && member.id.0 != self.id);
        others.filter_map(judge).max().map(|(_, id)| id)
    }
}

/// The voters, and all members, that meet a condition.
fn count(seen: &Observation, is_counted: impl Fn(u64) -> bool) -> (usize, usize) {
    let members = seen.members.iter().filter(|member| is_counted(member.id.0));
    (members.clone().filter(|member| !member.is_learner).count(), members.count())
}
