//! Which member should lead next: the target of every transfer that names none, and the order in an election.

use std::cmp::Reverse;
use std::time::Duration;

use api::MemberId;

use super::{DEFAULT_PRIORITY, Fitness, Observation, Report};
use crate::replication::PeerStatus;

/// For this many election timeouts after it has given up leadership, a member lets the others campaign first.
const ABSTAIN_ELECTIONS: u32 = 10;

/// Why a leader looks for a successor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    /// It shuts down, or is removed.
    Leaving,
    Automatic(TransferCause),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Successor {
    pub id: MemberId,
    /// It cannot be brought up to date, so it must campaign with the Raft log that it has.
    pub is_forced: bool,
}

/// A member's position in an election: the lowest campaigns first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    /// It is an arbiter, quarantined or slow.
    is_last_resort: bool,
    priority: Reverse<u32>,
    election: Duration,
}

/// The members of known status that a leader serves, or would serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Served {
    pub voters: usize,
    members: usize,
}

impl Served {
    fn count(seen: &Observation, is_served: impl Fn(u64) -> bool) -> Served {
        let served = seen.members.iter().filter(|member| is_served(member.id.0));
        Served {
            voters: served.clone().filter(|member| !member.is_learner).count(),
            members: served.count(),
        }
    }
}

/// Orders the eligible voters: the greatest is the successor. The fields are in order of importance.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Merit {
    /// The last index of a forced candidate, which wins only with a Raft log as long as a quorum's. Otherwise the maximum.
    forced_index: u64,
    is_caught_up: bool,
    is_fit: bool,
    is_willing: bool,
    /// Only for a transfer that is meant to serve more members.
    reach: Option<Served>,
    rank: Reverse<Rank>,
    served: Served,
    has_report: bool,
    matched: u64,
}

/// Another voter that is alive.
struct Candidate<'a> {
    member: &'a PeerStatus,
    /// `None` if its status is unknown, as for etcd.
    report: Option<&'a Report>,
    served: Served,
    /// The leader reaches it, and it is caught up.
    is_ready: bool,
}

impl Fitness {
    /// The best voter to take over from this member. `None` if no voter is eligible for this reason, or if this member
    /// does not lead: Raft would forward the transfer, which would depose the new leader.
    pub(crate) fn successor(&self, seen: &Observation, reason: Reason) -> Option<Successor> {
        if seen.leader != self.id {
            return None;
        }
        let is_for_reach = matches!(reason, Reason::Automatic(TransferCause::CannotReplicate | TransferCause::Reach));
        let voters = seen.members.iter().filter(|member| !member.is_learner && member.id.0 != self.id);
        let best = voters
            .filter_map(|member| self.candidate(seen, member))
            .filter(|candidate| self.is_eligible(seen, candidate, reason))
            .max_by_key(|candidate| self.merit(candidate, is_for_reach))?;
        Some(Successor {
            id: best.member.id,
            is_forced: is_for_reach && !best.is_ready,
        })
    }

    fn candidate<'a>(&'a self, seen: &Observation, member: &'a PeerStatus) -> Option<Candidate<'a>> {
        let id = member.id.0;
        let report = self.peers.fresh(id);
        let served = match report {
            Some(report) => Served::count(seen, |other| {
                other == id || report.reaches.contains(&other) && report.hears.contains(&other)
            }),
            // Nothing shows that a member of unknown status would serve more or fewer members than this one.
            None if self.peers.last(id).is_none() && (member.is_active || self.peers.reaches(id)) => self.served(seen),
            None => return None,
        };
        Some(Candidate {
            member,
            report,
            served,
            is_ready: self.peers.reaches(id) && self.placement.is_caught_up(member),
        })
    }

    fn is_eligible(&self, seen: &Observation, candidate: &Candidate<'_>, reason: Reason) -> bool {
        use TransferCause::{Arbiter, CannotReplicate, Damaged, Priority, Reach, Slow, StalledDisk};
        let Some(report) = candidate.report else {
            // A member of unknown status takes over only from a leader that must not lead.
            return match reason {
                Reason::Leaving | Reason::Automatic(StalledDisk | Damaged) => true,
                Reason::Automatic(Arbiter) => candidate.is_ready,
                Reason::Automatic(CannotReplicate | Reach | Slow | Priority) => false,
            };
        };
        let Reason::Automatic(cause) = reason else {
            // A leader may leave shortly after an election, before any voter has reported that it can lead. So a voter
            // that has all committed entries is eligible too.
            return report.can_lead || candidate.member.matched >= seen.commit;
        };
        let id = candidate.member.id.0;
        let own_priority = self.settings.priority;
        let is_connected = self.is_connected(seen, id, report);
        let is_distant = report.election() >= 2 * self.election && report.priority <= own_priority;
        let is_willing = is_connected && report.priority > 0 && !report.is_slow && !is_distant;
        let is_as_good = is_willing && candidate.is_ready && report.is_fit && candidate.served >= self.served(seen);
        // With an older Raft log, a forced target would depose this leader and then lose.
        let can_be_forced = !self.peers.reaches(id) && report.last_index >= seen.commit;
        let is_stable = report.calm() >= self.settings.delays.stable * self.election;
        report.can_lead
            && match cause {
                StalledDisk | Damaged => true,
                CannotReplicate => is_connected,
                Arbiter => is_connected && candidate.is_ready && report.priority > 0,
                Reach => is_willing && candidate.served > self.served(seen) && (candidate.is_ready || can_be_forced),
                Slow => is_as_good && report.calm() >= self.election,
                Priority => is_as_good && is_stable && report.priority > own_priority,
            }
    }

    /// Whether a voter hears this leader, and reaches a quorum and every member of unknown status that this leader reaches.
    fn is_connected(&self, seen: &Observation, id: u64, report: &Report) -> bool {
        let reaches = |other: &u64| *other == id || report.reaches.contains(other);
        let mut unknown = self.peers.reached().filter(|other| self.peers.last(*other).is_none());
        self.peers.in_contact(id).is_some()
            && seen.voters().filter(reaches).count() >= seen.quorum()
            && unknown.all(|other| reaches(&other))
    }

    fn merit(&self, candidate: &Candidate<'_>, is_for_reach: bool) -> Merit {
        let is_forced = is_for_reach && !candidate.is_ready;
        let rank = self.rank(candidate.member.id.0);
        Merit {
            forced_index: match candidate.report {
                Some(report) if is_forced => report.last_index,
                _ => u64::MAX,
            },
            is_caught_up: !is_forced && self.placement.is_caught_up(candidate.member),
            is_fit: candidate.report.is_none_or(|report| report.can_lead && report.is_fit),
            is_willing: !rank.is_last_resort,
            reach: is_for_reach.then_some(candidate.served),
            rank: Reverse(rank),
            served: candidate.served,
            has_report: candidate.report.is_some(),
            matched: candidate.member.matched,
        }
    }

    /// The members that this leader serves. One that makes progress counts, whatever its path check says.
    pub(super) fn served(&self, seen: &Observation) -> Served {
        let is_served = |id| {
            self.peers
                .in_contact(id)
                .is_some_and(|report| !report.is_waiting || self.peers.reaches(id))
        };
        Served::count(seen, |id| id == self.id || is_served(id))
    }

    pub(crate) fn rank(&self, id: u64) -> Rank {
        let rank = |priority: u32, election, is_quarantined: bool, is_slow: bool| Rank {
            is_last_resort: priority == 0 || is_quarantined || is_slow && self.settings.steps_aside,
            priority: Reverse(priority),
            election,
        };
        if id == self.id {
            return rank(
                self.settings.priority,
                self.election,
                self.is_quarantined,
                self.pace.slowness().is_some(),
            );
        }
        match self.peers.last(id) {
            Some(report) => rank(report.priority, report.election(), report.is_quarantined, report.is_slow),
            None => rank(DEFAULT_PRIORITY, self.election, false, false),
        }
    }

    /// Whether this member should campaign only after the other voters have failed.
    pub(crate) fn is_reluctant(&self, voters: &[u64]) -> bool {
        let is_preferred = |id: &u64| {
            let other = self.rank(*id);
            let Reverse(other_priority) = other.priority;
            if self.is_quarantined {
                *id != self.id
            } else if self.settings.priority == 0 {
                other_priority > 0
            } else {
                other_priority >= self.settings.priority && 2 * other.election <= self.election
            }
        };
        voters.iter().any(is_preferred) || self.is_recent(self.placement.forced_at, ABSTAIN_ELECTIONS)
    }
}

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
