//! The checks before a membership change is proposed (`docs/internals/peer-protocol.md#membership-changes`).
//!
//! Invariant under `--strict-reconfig-check`: an accepted change does not take a working quorum away. The one
//! exception is the second voter of a cluster, which could not be added otherwise.

use std::time::Duration;

use api::{Error, MemberId};

use super::Member;
use crate::replication::{ReplicationStatus, Uptime};

/// How long a connection must have been up for its member to count as connected.
pub const STABLE_AFTER: Duration = Duration::from_secs(5);
/// The share of the leader's Raft log that a learner needs for promotion.
const READY_SHARE: f64 = 0.9;

/// Why a change is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    NotEnoughStarted,
    NotEnoughConnected,
    NotLeader,
    /// Raft does not know the member, though another member may have applied its addition.
    UnknownLearner,
    LearnerNotReady,
}

impl From<Rejection> for Error {
    fn from(rejection: Rejection) -> Error {
        match rejection {
            Rejection::NotEnoughStarted => Error::MemberNotEnoughStarted,
            Rejection::NotEnoughConnected => Error::Unhealthy,
            Rejection::NotLeader => Error::NotLeader,
            Rejection::UnknownLearner => Error::MemberNotFound,
            Rejection::LearnerNotReady => Error::LearnerNotReady,
        }
    }
}

/// The cluster as the local member sees it now.
pub struct Guards<'a> {
    pub local: MemberId,
    pub members: Vec<Member>,
    pub uptime: Uptime<'a>,
    /// `--strict-reconfig-check`
    pub strict: bool,
    /// [`STABLE_AFTER`], except in short simulations.
    pub stable_after: Duration,
}

impl Guards<'_> {
    fn voters(&self) -> impl Iterator<Item = &Member> + Clone {
        self.members.iter().filter(|member| !member.is_learner)
    }

    fn is_up(&self, id: MemberId) -> bool {
        id == self.local || (self.uptime)(id).is_some()
    }

    fn connected_voters(&self) -> usize {
        let is_stable = |id| id == self.local || (self.uptime)(id).is_some_and(|up| up > self.stable_after);
        self.voters().filter(|member| is_stable(member.id())).count()
    }

    /// The number of voters, and how many of them have ever started.
    fn count(&self, without: Option<MemberId>) -> (usize, usize) {
        let voters = self.voters().filter(|member| Some(member.id()) != without);
        (voters.clone().count(), voters.filter(|member| member.is_started()).count())
    }

    /// # Errors
    /// The new member, which has not started, would leave no quorum.
    pub fn check_add(&self, is_learner: bool) -> Result<(), Rejection> {
        let (voters, started) = self.count(None);
        if !self.strict {
            Ok(())
        } else if !is_learner && (voters, started) != (1, 1) && started < quorum(voters + 1) {
            Err(Rejection::NotEnoughStarted)
        } else if voters > 1 && self.connected_voters() < quorum(voters + 1) {
            Err(Rejection::NotEnoughConnected)
        } else {
            Ok(())
        }
    }

    /// # Errors
    /// The other voters would have no quorum.
    pub fn check_remove(&self, id: MemberId) -> Result<(), Rejection> {
        let (others, started) = self.count(Some(id));
        if !self.strict || self.members.iter().any(|member| member.id() == id && member.is_learner) {
            Ok(())
        } else if started < quorum(others) {
            Err(Rejection::NotEnoughStarted)
        } else if self.is_up(id) && self.connected_voters() <= quorum(others) {
            // A voter that is down is not part of the working quorum, so removing it is always safe.
            Err(Rejection::NotEnoughConnected)
        } else {
            Ok(())
        }
    }

    /// # Errors
    /// This member does not lead, the learner lags, or its vote would leave no quorum.
    pub fn check_promote(&self, id: MemberId, status: &ReplicationStatus) -> Result<(), Rejection> {
        let matched = |id| status.peers.iter().find(|peer| peer.id == id).map(|peer| peer.matched as f64);
        let own = matched(self.local).filter(|_| status.leader == self.local);
        let own = own.ok_or(Rejection::NotLeader)?;
        let (voters, started) = self.count(None);
        let is_down_learner = !self.is_up(id) && self.voters().all(|voter| voter.id() != id);
        if matched(id).ok_or(Rejection::UnknownLearner)? < READY_SHARE * own {
            Err(Rejection::LearnerNotReady)
        } else if self.strict && started + 1 < quorum(voters + 1) {
            Err(Rejection::NotEnoughStarted)
        } else if self.strict && is_down_learner && self.spare_voters_after_add().is_none() {
            // It has caught up and then failed. etcd promotes it, and loses its quorum.
            Err(Rejection::LearnerNotReady)
        } else {
            Ok(())
        }
    }

    /// How many more voters may fail until a new voter has started; `None` if there is no quorum until then.
    pub fn spare_voters_after_add(&self) -> Option<usize> {
        let up = self.voters().filter(|member| self.is_up(member.id())).count();
        up.checked_sub(quorum(self.voters().count() + 1))
    }
}

fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::PeerStatus;

    /// Member 1 checks. `v` is a connected voter, `V` one that has not started, `d` one that is down, `l` a learner and
    /// `x` a learner that is down.
    fn with<T>(text: &str, check: impl FnOnce(Guards<'_>, &ReplicationStatus) -> T) -> T {
        let member = |(position, kind): (usize, char)| Member {
            id: position as u64 + 1,
            name: if kind == 'V' { String::new() } else { "m".to_owned() },
            is_learner: "lx".contains(kind),
            ..Member::default()
        };
        let members: Vec<Member> = text.chars().enumerate().map(member).collect();
        let peer = |member: &Member| PeerStatus {
            id: member.id(),
            matched: 100,
            is_learner: member.is_learner,
            is_active: true,
        };
        let status = ReplicationStatus {
            term: api::Term(1),
            leader: MemberId(1),
            last: api::RaftIndex(100),
            committed: api::RaftIndex(100),
            peers: members.iter().map(peer).collect(),
        };
        let uptime = |id: MemberId| (!b"dx".contains(&text.as_bytes()[id.0 as usize - 1])).then_some(Duration::MAX);
        let guards = Guards {
            local: MemberId(1),
            members,
            uptime: &uptime,
            strict: true,
            stable_after: STABLE_AFTER,
        };
        check(guards, &status)
    }

    fn promote_last(text: &str) -> Result<(), Rejection> {
        with(text, |guards, status| guards.check_promote(MemberId(text.len() as u64), status))
    }

    #[test]
    fn a_new_voter_raises_the_quorum_before_it_starts() {
        for (text, spare) in [("v", None), ("vv", Some(0)), ("vvv", Some(0)), ("vvvv", Some(1)), ("vvd", None)] {
            assert_eq!(with(text, |guards, _| guards.spare_voters_after_add()), spare, "{text}");
        }
    }

    #[test]
    fn a_learner_that_is_down_is_promoted_only_if_a_quorum_remains() {
        assert_eq!(promote_last("vx"), Err(Rejection::LearnerNotReady));
        assert_eq!(promote_last("vvdx"), Err(Rejection::LearnerNotReady));
        assert_eq!(promote_last("vvvx"), Ok(()));
    }

    #[test]
    fn guards_keep_a_quorum() {
        for (text, add, promote) in [
            ("v", true, true),
            ("V", false, false),
            ("vv", true, true),
            ("vV", false, true),
            ("vvv", true, true),
            ("vvV", false, true),
            ("vvd", false, true),
            ("vVV", false, false),
            ("vvvv", true, true),
            ("vvvV", true, true),
            ("vvvvv", true, true),
            ("vvvvV", true, true),
            ("vvvVV", false, true),
            ("vvl", true, true),
        ] {
            assert_eq!(with(text, |guards, _| guards.check_add(false)).is_ok(), add, "add to {text}");
            assert_eq!(promote_last(&format!("{text}l")).is_ok(), promote, "promote in {text}");
        }
        for (text, id, remove) in [
            ("v", 1, false),
            ("vv", 2, true),
            ("vV", 2, true),
            ("vV", 1, false),
            ("vvV", 3, true),
            ("vvV", 1, false),
            ("vvv", 1, true),
            ("vvd", 2, false),
            ("vvd", 3, true),
            ("vvvv", 1, true),
            ("vvvV", 1, true),
            ("vvVV", 1, false),
        ] {
            let allowed = with(text, |guards, _| guards.check_remove(MemberId(id))).is_ok();
            assert_eq!(allowed, remove, "remove {id} of {text}");
        }
    }

    #[test]
    fn a_learner_needs_most_of_the_raft_log_for_its_promotion() {
        for (matched, expected) in [(89, Err(Rejection::LearnerNotReady)), (90, Ok(()))] {
            with("vvvl", |guards, status| {
                let mut status = status.clone();
                status.peers[3].matched = matched;
                assert_eq!(guards.check_promote(MemberId(4), &status), expected);
            });
        }
    }
}
