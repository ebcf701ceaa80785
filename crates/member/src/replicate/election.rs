//! When a follower starts an election, and the cause and duration of each election.
//!
//! Raft waits a random one to two election timeouts. With fast failover, a follower that has lost its leader starts a
//! pre-vote at a time set by its rank instead. Invariants:
//!
//! - Only pre-votes start early. A member that still hears the leader ignores them, so a term ends only if a quorum has
//!   lost the leader.
//! - Everything here is a campaign or a dropped message, which Raft tolerates at any time. Clocks affect only speed.
//! - Priorities and timeouts set only the order of campaigns. No member refuses a vote because of them.
//! - Staggering ends with the term, or 1.5 election timeouts after the leader's last message. Raft's randomized timer
//!   runs throughout, and handles all later rounds.

use std::time::Duration;

use api::pb::raftpb::{Message, MessageType};
use api::{MemberId, Term};
use raft::Role;

use super::{Effect, Effects, Replicator};

/// Consecutive ranks campaign a heartbeat interval divided by this apart.
const RANKS_PER_TICK: u32 = 4;
/// A member that should not lead lets the others campaign for this many rounds first.
const RELUCTANT_ROUNDS: u32 = 2;

/// Why a member needed a new leader, as that member saw it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ElectionCause {
    /// The member had known no leader since it started.
    Startup,
    /// The leader's stream ended, and it refused a new connection.
    LeaderDisconnected,
    /// The leader sent nothing for an election timeout.
    LeaderTimeout,
    LeaderTransfer,
    /// The member led, and stepped down because no quorum responded.
    QuorumLost,
    /// Other members began a new term before this one noticed a failure.
    HigherTerm,
}

impl ElectionCause {
    pub const ALL: [ElectionCause; 6] = [
        ElectionCause::Startup,
        ElectionCause::LeaderDisconnected,
        ElectionCause::LeaderTimeout,
        ElectionCause::LeaderTransfer,
        ElectionCause::QuorumLost,
        ElectionCause::HigherTerm,
    ];

    /// Whether the member saw the election begin, so that its duration is meaningful.
    pub fn has_known_start(self) -> bool {
        self != ElectionCause::HigherTerm
    }

    /// The name in logs and metrics.
    pub fn name(self) -> &'static str {
        match self {
            ElectionCause::Startup => "startup",
            ElectionCause::LeaderDisconnected => "leader-disconnected",
            ElectionCause::LeaderTimeout => "leader-timeout",
            ElectionCause::LeaderTransfer => "leader-transfer",
            ElectionCause::QuorumLost => "quorum-lost",
            ElectionCause::HigherTerm => "higher-term",
        }
    }
}

/// A finished election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Election {
    pub cause: ElectionCause,
    pub leader: MemberId,
    pub term: Term,
    /// From when this member noticed the cause; after a timeout, from the old leader's last message.
    pub took: Duration,
}

#[derive(Debug)]
pub(super) struct Elections {
    pre_vote: bool,
    /// The newest leader that this member has known, or 0. `term` is that leader's term.
    leader: u64,
    term: u64,
    heard_at: Duration,
    /// Counted in ticks, so that a member that was paused does not blame its leader.
    silent_ticks: u32,
    pending: Option<Pending>,
    candidacy: Option<Candidacy>,
}

/// Why and since when a new leader is needed.
#[derive(Clone, Copy, Debug)]
struct Pending {
    cause: ElectionCause,
    since: Duration,
}

/// This member's part in a staggered election.
#[derive(Debug)]
struct Candidacy {
    next_campaign: Duration,
    round: Duration,
    /// The candidates that this member has yielded to. It yields only once to each, because a better candidate may be
    /// unable to win.
    yielded_to: Vec<u64>,
    /// The candidates with a lower ID that this member has outranked. It does so only once for each, because they may
    /// not know its rank.
    outranked: Vec<u64>,
    /// The pre-votes for the latest campaign are not counted.
    has_yielded: bool,
}

impl Elections {
    pub(crate) fn new(pre_vote: bool, term: u64) -> Elections {
        Elections {
            pre_vote,
            leader: 0,
            term,
            heard_at: Duration::ZERO,
            silent_ticks: 0,
            pending: Some(Pending {
                cause: ElectionCause::Startup,
                since: Duration::ZERO,
            }),
            candidacy: None,
        }
    }

    pub(crate) fn knows(&self, leader: u64, term: u64) -> bool {
        self.leader == leader && self.term == term
    }

    /// Records why a new leader is needed, unless an earlier cause is still pending.
    fn need_leader(&mut self, cause: ElectionCause, since: Duration) {
        self.pending.get_or_insert(Pending { cause, since });
    }

    pub(crate) fn is_first_with_pre_votes(&self) -> bool {
        self.leader == 0 && self.pre_vote
    }

    pub(crate) fn is_campaigning(&self) -> bool {
        self.candidacy.is_some()
    }

    /// Records that the leader of this term is alive.
    pub(crate) fn heard(&mut self, term: u64, now: Duration) {
        self.heard_at = now;
        self.silent_ticks = 0;
        self.candidacy = None;
        if term == self.term {
            self.pending = None;
        }
    }
}

impl Replicator {
    /// Whether the leader was lost so recently that callers should wait for its successor.
    pub(super) fn is_failing_over(&self) -> bool {
        let elections = &self.elections;
        let limit = self.intervals.election + self.intervals.election.div_ceil(2);
        self.fast_failover && elections.leader != 0 && elections.silent_ticks < limit && !self.is_stopping()
    }

    fn may_stagger(&self) -> bool {
        // Without a pre-vote, an early campaign would raise the term and depose a healthy leader.
        self.elections.pre_vote && self.is_failing_over() && self.term() == self.elections.term
    }

    /// Runs before Raft's own tick, which may start a campaign.
    pub(super) fn tick_elections(&mut self, effects: &mut Effects) {
        if self.role == Role::Leader {
            return self.elections.heard(self.term(), self.now);
        }
        // A reluctant member lets the others campaign first. But a candidate that cannot win may keep starting terms,
        // each of which restarts Raft's timer here. So this member holds back for only three election timeouts.
        if self.is_reluctant() && self.elections.silent_ticks < 3 * self.intervals.election {
            // Later than any random timeout of the others, and different for each member and term.
            let election = u64::from(self.intervals.election);
            let offset = self.member.0.rotate_right(self.term() as u32) % election;
            self.node.set_election_timeout(2 * election + offset);
        }
        self.elections.silent_ticks = self.elections.silent_ticks.saturating_add(1);
        if self.elections.silent_ticks == self.intervals.election {
            let heard_at = self.elections.heard_at;
            self.elections.need_leader(ElectionCause::LeaderTimeout, heard_at);
            // The other followers tick at other moments, and ignore pre-votes until a full timeout has passed.
            self.stagger(self.now.max(heard_at + self.intervals.tick * self.intervals.election), effects);
        }
    }

    pub(super) fn is_reluctant(&self) -> bool {
        self.fitness().is_some_and(|fitness| fitness.is_reluctant(&self.node.voters()))
    }

    /// Orders candidates with equal Raft logs: the lowest goes first.
    fn rank(&self, id: u64) -> impl Ord + use<> {
        (self.fitness().map(|fitness| fitness.rank(id)), id)
    }

    pub(super) fn peer_gone(&mut self, peer: MemberId, effects: &mut Effects) {
        self.with_fitness(|fitness| fitness.peer_gone(peer));
        if peer.0 != self.elections.leader || peer == self.member {
            return;
        }
        self.elections.need_leader(ElectionCause::LeaderDisconnected, self.now);
        if self.may_stagger() {
            let _ = self.node.forget_leader();
            self.stagger(self.now, effects);
        }
    }

    /// Schedules this member's campaigns. The voter with the lowest rank goes first, at `start`.
    fn stagger(&mut self, start: Duration, effects: &mut Effects) {
        if !self.may_stagger() || self.elections.candidacy.is_some() {
            return;
        }
        let mut voters = self.node.voters();
        voters.retain(|id| *id != self.elections.leader);
        voters.sort_by_key(|id| self.rank(*id));
        let Some(rank) = voters.iter().position(|id| *id == self.member.0) else {
            return;
        };
        let spacing = self.intervals.tick / RANKS_PER_TICK;
        let round = spacing * RANKS_PER_TICK.max(voters.len() as u32);
        let delay = if self.is_reluctant() {
            RELUCTANT_ROUNDS * round
        } else {
            Duration::ZERO
        };
        self.elections.candidacy = Some(Candidacy {
            next_campaign: start + delay + spacing * rank as u32,
            round,
            yielded_to: Vec::new(),
            outranked: Vec::new(),
            has_yielded: false,
        });
        self.campaign_if_due(effects);
    }

    pub(super) fn campaign_if_due(&mut self, effects: &mut Effects) {
        if !self.may_stagger() {
            self.elections.candidacy = None;
        }
        if self.elections.candidacy.as_ref().is_some_and(|own| own.next_campaign <= self.now) {
            self.campaign();
        }
        let next = self.elections.candidacy.as_ref().map(|own| own.next_campaign - self.now);
        effects.extend(next.map(Effect::WakeAfter));
    }

    /// Starts a pre-vote. Returns false if Raft does not let this member campaign now.
    fn campaign(&mut self) -> bool {
        if let Some(own) = &mut self.elections.candidacy {
            own.next_campaign = self.now + own.round;
            own.has_yielded = false;
        }
        let _ = self.node.campaign();
        self.node.basic_status().soft_state.role == Role::PreCandidate
    }

    /// Whether to pass this election message to Raft. Network delay may exceed the spacing of the ranks, so two
    /// pre-candidates settle which of them continues: the one with the newer Raft log, else the one with the lower rank.
    pub(super) fn admits_vote(&mut self, message: &Message, kind: MessageType) -> bool {
        let is_transfer = kind == MessageType::MsgTimeoutNow || !message.context().is_empty();
        if is_transfer && message.term() >= self.term() {
            self.elections.need_leader(ElectionCause::LeaderTransfer, self.now);
        }
        let from = message.from();
        if kind == MessageType::MsgTimeoutNow && message.term() == self.term() {
            self.with_fitness(|fitness| fitness.asked_to_lead(MemberId(from)));
        }
        let is_this_election = self.may_stagger() && message.term() == self.term() + 1;
        let logs = (message.log_term(), message.index()).cmp(&(self.node.last_term(), self.node.last_index()));
        let is_better = logs.then(self.rank(self.member.0).cmp(&self.rank(from))).is_gt();
        // Five voters still have a quorum without the old leader and this member. So there, a reluctant member need
        // not compete with a worse candidate.
        let is_dispensable = self.is_reluctant() && self.node.voters().len() > 4;
        if !is_this_election {
            return true;
        }
        let Some(own) = &mut self.elections.candidacy else {
            return true;
        };
        match kind {
            MessageType::MsgPreVoteResp => message.reject() || !own.has_yielded,
            MessageType::MsgPreVote if is_better && !own.yielded_to.contains(&from) => {
                own.yielded_to.push(from);
                own.has_yielded = true;
                own.next_campaign = own.next_campaign.max(self.now + own.round + self.intervals.tick / RANKS_PER_TICK);
                true
            }
            MessageType::MsgPreVote if is_dispensable || logs.is_eq() && own.outranked.contains(&from) => true,
            // The sender has lost the leader too, so it would vote for this member now.
            MessageType::MsgPreVote if !is_better && !own.has_yielded => {
                if logs.is_eq() && from < self.member.0 {
                    own.outranked.push(from);
                }
                !self.campaign()
            }
            _ => true,
        }
    }

    /// Raft has no leader any more. `self.role` is still the role from before.
    pub(super) fn leader_lost(&mut self) {
        if self.role == Role::Leader && self.term() == self.elections.term {
            // This leader has stepped down, because no quorum responded for an election timeout. It is probably
            // partitioned, so it skips the fast failover, in which callers would wait for a successor.
            self.elections.silent_ticks = u32::MAX;
            self.elections.pending = Some(Pending {
                cause: ElectionCause::QuorumLost,
                since: self.now,
            });
        }
        self.elections.need_leader(ElectionCause::HigherTerm, self.now);
    }

    /// Reports an election once its winner is known.
    pub(super) fn finish_election(&mut self, effects: &mut Effects) {
        let term = self.term();
        if self.leader == 0 || self.elections.knows(self.leader, term) {
            return;
        }
        if term > self.elections.term {
            let Pending { cause, since } = self.elections.pending.unwrap_or(Pending {
                cause: ElectionCause::HigherTerm,
                since: self.now,
            });
            effects.push(Effect::Elected(Election {
                cause,
                leader: MemberId(self.leader),
                term: Term(term),
                took: self.now.saturating_sub(since),
            }));
        }
        self.elections.leader = self.leader;
        self.elections.term = term;
        self.elections.heard(term, self.now);
    }
}
