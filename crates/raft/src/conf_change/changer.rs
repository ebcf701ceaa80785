//! Applies changes to a copy of the configuration, and validates the result.

use api::pb::raftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2};

use super::{ChangeError, Plan, plan};
use crate::progress::{Config, Progress, ProgressMap, Tracker};

/// Computes new configurations from the active one, which it never modifies.
#[derive(Debug, Clone, Copy)]
pub struct Changer<'a> {
    pub tracker: &'a Tracker,
    /// The last index of the leader's log, from which new members are probed.
    pub last_index: u64,
}

/// A validated configuration, with the progress of its members.
pub(crate) type Changed = (Config, ProgressMap);

impl Changer<'_> {
    /// Applies `change` as a simple change, or by entering or leaving a joint configuration. See [`plan`].
    ///
    /// # Errors
    /// The change is invalid for the active configuration.
    pub(crate) fn apply(&self, change: &ConfChangeV2) -> Result<Changed, ChangeError> {
        match plan(change)? {
            Plan::Simple => self.simple(&change.changes),
            Plan::EnterJoint { auto_leave } => self.enter_joint(auto_leave, &change.changes),
            Plan::LeaveJoint => self.leave_joint(),
        }
    }

    /// From `(1 2 3)` to `(1 2 3)&&(1 2 3)`, with `changes` made to the incoming half.
    pub fn enter_joint(&self, auto_leave: bool, changes: &[ConfChangeSingle]) -> Result<Changed, ChangeError> {
        let mut draft = self.draft()?;
        if draft.config.voters.is_joint() {
            return Err(ChangeError::AlreadyJoint);
        }
        // Bootstrap fills an empty configuration by simple changes. It cannot become joint.
        if draft.config.voters.incoming.is_empty() {
            return Err(ChangeError::NoVotersToJoin);
        }
        draft.config.voters.outgoing = draft.config.voters.incoming.clone();
        draft.apply_all(changes)?;
        draft.config.auto_leave = auto_leave;
        draft.finish()
    }

    /// Drops the outgoing half and the members that were only in it. Members of `learners_next` become learners.
    pub fn leave_joint(&self) -> Result<Changed, ChangeError> {
        let mut draft = self.draft()?;
        if !draft.config.voters.is_joint() {
            return Err(ChangeError::NotJoint);
        }
        for id in std::mem::take(&mut draft.config.learners_next).iter() {
            draft.config.learners.insert(id);
            draft.progress.entry(id).and_modify(|progress| progress.is_learner = true);
        }
        for id in std::mem::take(&mut draft.config.voters.outgoing).iter() {
            if !draft.config.voters.incoming.contains(id) && !draft.config.learners.contains(id) {
                draft.progress.remove(&id);
            }
        }
        draft.config.auto_leave = false;
        draft.finish()
    }

    /// Applies changes that add or remove at most one voter in total, so every old majority overlaps every new one.
    pub fn simple(&self, changes: &[ConfChangeSingle]) -> Result<Changed, ChangeError> {
        let mut draft = self.draft()?;
        if draft.config.voters.is_joint() {
            return Err(ChangeError::SimpleInJoint);
        }
        draft.apply_all(changes)?;
        if self.tracker.config.voters.incoming.differing(&draft.config.voters.incoming) > 1 {
            return Err(ChangeError::TooManyVoters);
        }
        draft.finish()
    }

    fn draft(&self) -> Result<Draft<'_>, ChangeError> {
        let draft = Draft {
            changer: self,
            config: self.tracker.config.clone(),
            progress: self.tracker.progress.clone(),
        };
        check_invariants(&draft.config, &draft.progress)?;
        Ok(draft)
    }
}

/// A working copy, so that a rejected change has no effect.
struct Draft<'a> {
    changer: &'a Changer<'a>,
    config: Config,
    progress: ProgressMap,
}

impl Draft<'_> {
    fn finish(self) -> Result<Changed, ChangeError> {
        check_invariants(&self.config, &self.progress)?;
        Ok((self.config, self.progress))
    }

    fn apply_all(&mut self, changes: &[ConfChangeSingle]) -> Result<(), ChangeError> {
        for change in changes {
            let id = change.node_id.unwrap_or_default();
            // The application zeroes the node ID of a change that it has rejected.
            if id == 0 {
                continue;
            }
            let number = change.r#type.unwrap_or_default();
            match ConfChangeType::try_from(number).map_err(|_| ChangeError::UnknownType(number))? {
                ConfChangeType::ConfChangeAddNode => self.make_voter(id),
                ConfChangeType::ConfChangeAddLearnerNode => self.make_learner(id),
                ConfChangeType::ConfChangeRemoveNode => self.remove(id),
                // Only carries application data.
                ConfChangeType::ConfChangeUpdateNode => {}
            }
        }
        if self.config.voters.incoming.is_empty() {
            return Err(ChangeError::RemovedAllVoters);
        }
        Ok(())
    }

    fn make_voter(&mut self, id: u64) {
        match self.progress.get_mut(&id) {
            Some(progress) => progress.is_learner = false,
            None => self.init_progress(id, false),
        }
        self.config.learners.remove(id);
        self.config.learners_next.remove(id);
        self.config.voters.incoming.insert(id);
    }

    /// A voter of the outgoing half goes to `learners_next`: it votes until the joint configuration is left.
    fn make_learner(&mut self, id: u64) {
        let Some(progress) = self.progress.get_mut(&id) else {
            self.init_progress(id, true);
            self.config.learners.insert(id);
            return;
        };
        if progress.is_learner {
            return;
        }
        self.config.voters.incoming.remove(id);
        if self.config.voters.outgoing.contains(id) {
            self.config.learners_next.insert(id);
        } else {
            progress.is_learner = true;
            self.config.learners.insert(id);
        }
    }

    fn remove(&mut self, id: u64) {
        self.config.voters.incoming.remove(id);
        self.config.learners.remove(id);
        self.config.learners_next.remove(id);
        // A voter of the outgoing half still votes, so it keeps its progress.
        if !self.config.voters.outgoing.contains(id) {
            self.progress.remove(&id);
        }
    }

    fn init_progress(&mut self, id: u64, is_learner: bool) {
        // Probe from the leader's last index, although the new member's log is probably empty. Its rejection carries a
        // hint.
        let next = self.changer.last_index.max(1);
        let mut progress = Progress::new(next, self.changer.tracker.inflights(), is_learner);
        // Otherwise CheckQuorum could depose the leader before the new member has had time to respond.
        progress.recent_active = true;
        self.progress.insert(id, progress);
    }
}

/// Checks the invariants that hold before and after every change.
fn check_invariants(config: &Config, progress: &ProgressMap) -> Result<(), ChangeError> {
    let is_learner = |id| progress.get(&id).is_some_and(|progress| progress.is_learner);
    let (voters, learners, next) = (&config.voters, &config.learners, &config.learners_next);
    if let Some(id) = voters
        .ids()
        .chain(learners.iter())
        .chain(next.iter())
        .find(|id| !progress.contains_key(id))
    {
        return Err(ChangeError::NoProgress(id));
    }
    for id in next.iter() {
        if !voters.outgoing.contains(id) {
            return Err(ChangeError::NextLearnerNotOutgoing(id));
        }
        if is_learner(id) {
            return Err(ChangeError::NextLearnerLearns(id));
        }
    }
    for id in learners.iter() {
        if voters.outgoing.contains(id) {
            return Err(ChangeError::LearnerIsOutgoing(id));
        }
        if voters.incoming.contains(id) {
            return Err(ChangeError::LearnerIsIncoming(id));
        }
        if !is_learner(id) {
            return Err(ChangeError::LearnerNotMarked(id));
        }
    }
    if !voters.is_joint() {
        if !next.is_empty() {
            return Err(ChangeError::NextLearnersOutsideJoint);
        }
        if config.auto_leave {
            return Err(ChangeError::AutoLeaveOutsideJoint);
        }
    }
    Ok(())
}
