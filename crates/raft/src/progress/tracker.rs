//! The active configuration, the progress of its members, and the votes of the current election.

use std::collections::BTreeMap;
use std::fmt;

use api::pb::raftpb::ConfState;

use super::{Inflights, Progress, ProgressMap};
use crate::quorum::{Joint, Majority, VoteResult};

/// The voters and learners. `conf_change` keeps the two sets disjoint.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Config {
    pub voters: Joint,
    /// Whether the leader proposes to leave the joint configuration once it is applied. False if not joint.
    pub auto_leave: bool,
    pub learners: Majority,
    /// Voters of the outgoing half that become learners when the joint configuration is left. Until then they still
    /// vote.
    pub learners_next: Majority,
}

impl fmt::Display for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "voters={}", self.voters)?;
        if !self.learners.is_empty() {
            write!(f, " learners={}", self.learners)?;
        }
        if !self.learners_next.is_empty() {
            write!(f, " learners_next={}", self.learners_next)?;
        }
        if self.auto_leave {
            f.write_str(" autoleave")?;
        }
        Ok(())
    }
}

/// The vote counts and the result of an election so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Tally {
    pub granted: usize,
    pub rejected: usize,
    pub result: VoteResult,
}

/// Configuration, progress and votes.
#[derive(Debug, Clone)]
pub struct Tracker {
    pub config: Config,
    pub progress: ProgressMap,
    pub votes: BTreeMap<u64, bool>,
    max_inflight: usize,
    max_inflight_bytes: u64,
}

impl Tracker {
    /// Creates a tracker without members. The limits are those of [`Inflights::new`].
    pub fn new(max_inflight: usize, max_inflight_bytes: u64) -> Self {
        Tracker {
            config: Config::default(),
            progress: ProgressMap::new(),
            votes: BTreeMap::new(),
            max_inflight,
            max_inflight_bytes,
        }
    }

    /// A tracker with the same limits and no members, to build a configuration in.
    pub(crate) fn emptied(&self) -> Self {
        Tracker::new(self.max_inflight, self.max_inflight_bytes)
    }

    /// An empty window with this tracker's limits.
    pub(crate) fn inflights(&self) -> Inflights {
        Inflights::new(self.max_inflight, self.max_inflight_bytes)
    }

    /// Resets every member's progress, to be probed from `next`.
    pub(crate) fn reset_progress(&mut self, next: u64) {
        let (max_count, max_bytes) = (self.max_inflight, self.max_inflight_bytes);
        for progress in self.progress.values_mut() {
            *progress = Progress::new(next, Inflights::new(max_count, max_bytes), progress.is_learner);
        }
    }

    pub(crate) fn conf_state(&self) -> ConfState {
        let list = |ids: &Majority| ids.iter().collect();
        ConfState {
            voters: list(&self.config.voters.incoming),
            voters_outgoing: list(&self.config.voters.outgoing),
            learners: list(&self.config.learners),
            learners_next: list(&self.config.learners_next),
            auto_leave: Some(self.config.auto_leave),
        }
    }

    /// Whether there is exactly one voter, and the configuration is not joint.
    pub(crate) fn is_singleton(&self) -> bool {
        self.config.voters.incoming.len() == 1 && !self.config.voters.is_joint()
    }

    /// The highest index that a quorum has acknowledged.
    pub(crate) fn committed(&self) -> u64 {
        self.config
            .voters
            .committed_index(|id| self.progress.get(&id).map(|progress| progress.matched))
    }

    /// Whether a quorum has responded since `recent_active` was last cleared.
    pub(crate) fn quorum_active(&self) -> bool {
        let active = |id| {
            self.progress
                .get(&id)
                .filter(|progress| !progress.is_learner)
                .map(|progress| progress.recent_active)
        };
        self.config.voters.vote_result(active) == VoteResult::Won
    }

    /// Voters of both halves, ascending.
    pub(crate) fn voter_nodes(&self) -> Vec<u64> {
        self.config.voters.ids().collect()
    }

    pub(crate) fn reset_votes(&mut self) {
        self.votes.clear();
    }

    /// Only a member's first vote in an election counts.
    pub(crate) fn record_vote(&mut self, id: u64, granted: bool) {
        self.votes.entry(id).or_insert(granted);
    }

    /// Counts the votes, except those of learners and removed members.
    pub(crate) fn tally_votes(&self) -> Tally {
        let cast = |wanted: bool| {
            let counts =
                |&(id, progress): &(&u64, &Progress)| !progress.is_learner && self.votes.get(id) == Some(&wanted);
            self.progress.iter().filter(counts).count()
        };
        Tally {
            granted: cast(true),
            rejected: cast(false),
            result: self.config.voters.vote_result(|id| self.votes.get(&id).copied()),
        }
    }
}
