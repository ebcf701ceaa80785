//! Configuration changes: adding and removing voters and learners.
//!
//! This module only computes the new configuration or an error. The node switches to it when the entry is applied. A
//! simple change affects one voter at a time, and joint consensus any number (Raft thesis, section 4.3).

mod changer;
mod restore;

use api::pb::raftpb::{ConfChange, ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2};

pub use changer::Changer;
pub(crate) use restore::{equivalent, restore};

/// Why a change is rejected. The messages match Go raft's, because its test scripts print them.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    #[error("config is already joint")]
    AlreadyJoint,
    #[error("can't make a zero-voter config joint")]
    NoVotersToJoin,
    #[error("can't leave a non-joint config")]
    NotJoint,
    #[error("can't apply simple config change in joint config")]
    SimpleInJoint,
    #[error("more than one voter changed without entering joint config")]
    TooManyVoters,
    #[error("removed all voters")]
    RemovedAllVoters,
    #[error("unexpected conf type {0}")]
    UnknownType(i32),
    #[error("unknown transition: {0}")]
    UnknownTransition(i32),
    #[error("no progress for {0}")]
    NoProgress(u64),
    #[error("{0} is in LearnersNext, but not Voters[1]")]
    NextLearnerNotOutgoing(u64),
    /// A member of `learners_next` is already marked as a learner.
    #[error("{0} is in LearnersNext, but is already marked as learner")]
    NextLearnerLearns(u64),
    #[error("{0} is in Learners and Voters[1]")]
    LearnerIsOutgoing(u64),
    #[error("{0} is in Learners and Voters[0]")]
    LearnerIsIncoming(u64),
    #[error("{0} is in Learners, but is not marked as learner")]
    LearnerNotMarked(u64),
    #[error("cfg.LearnersNext must be nil when not joint")]
    NextLearnersOutsideJoint,
    #[error("AutoLeave must be false when not joint")]
    AutoLeaveOutsideJoint,
}

/// How a change is applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Plan {
    /// Changes at most one voter, without joint consensus.
    Simple,
    /// Enters a joint configuration. With `auto_leave`, the leader then proposes to leave it.
    EnterJoint {
        auto_leave: bool,
    },
    LeaveJoint,
}

/// Classifies `change`. With the `Auto` transition, an empty change leaves the joint configuration, and more than one
/// change enters it.
///
/// # Errors
/// `ChangeError::UnknownTransition` for a transition that this version does not know.
pub(crate) fn plan(change: &ConfChangeV2) -> Result<Plan, ChangeError> {
    let number = change.transition.unwrap_or_default();
    let transition = ConfChangeTransition::try_from(number).map_err(|_| ChangeError::UnknownTransition(number))?;
    Ok(match (transition, change.changes.len()) {
        (ConfChangeTransition::Auto, 0) => Plan::LeaveJoint,
        (ConfChangeTransition::Auto, 1) => Plan::Simple,
        (ConfChangeTransition::Auto | ConfChangeTransition::JointImplicit, _) => Plan::EnterJoint { auto_leave: true },
        (ConfChangeTransition::JointExplicit, _) => Plan::EnterJoint { auto_leave: false },
    })
}

/// Converts a `ConfChange` to the equivalent `ConfChangeV2`.
pub fn to_v2(change: &ConfChange) -> ConfChangeV2 {
    ConfChangeV2 {
        transition: None,
        changes: vec![ConfChangeSingle {
            r#type: Some(change.r#type.unwrap_or_default()),
            node_id: Some(change.node_id.unwrap_or_default()),
        }],
        context: change.context.clone(),
    }
}

fn single(kind: ConfChangeType, id: u64) -> ConfChangeSingle {
    ConfChangeSingle {
        r#type: Some(kind as i32),
        node_id: Some(id),
    }
}

#[cfg(test)]
mod tests;
