//! Lets the member with the newest Raft log win the first election after a start.
//!
//! Any quorum has every committed entry, unless its disks were rolled back, as to images of different ages. The oldest
//! member can then elect the second oldest, and the newest would have to exit. So until it has known a leader, a
//! pre-candidate gives every voter a moment to object, and a voter with a newer Raft log objects by campaigning.
//!
//! This only delays and starts pre-votes, which Raft tolerates at any time. The delay is bounded, because a voter that
//! objects may be unable to win.

use std::collections::BTreeMap;

use api::pb::raftpb::{Message, MessageType};
use raft::Role;

use super::Replicator;

/// How long a voter has to object.
const OBJECTION_TICKS: u32 = 2;

/// The responses to this member's pre-votes that Raft has not seen yet.
#[derive(Debug, Default)]
pub(super) struct FirstElection {
    grants: BTreeMap<u64, Message>,
    has_objection: bool,
    /// Since the first response.
    ticks: u32,
}

impl Replicator {
    /// Returns the message if Raft is to get it now.
    pub(super) fn hold_early_grant(&mut self, message: Message) -> Option<Message> {
        if !self.elections.is_first_with_pre_votes() || self.leaving {
            return Some(message);
        }
        let role = self.node.basic_status().soft_state.role;
        let is_older = (message.log_term(), message.index()) < (self.node.last_term(), self.node.last_index());
        match (message.r#type(), role) {
            (MessageType::MsgPreVote, Role::Follower | Role::PreCandidate) if is_older => drop(self.node.campaign()),
            (MessageType::MsgPreVoteResp, Role::PreCandidate) if message.reject() => self.first.has_objection = true,
            (MessageType::MsgPreVoteResp, Role::PreCandidate) => {
                self.first.grants.insert(message.from(), message);
                if self.first.grants.len() + 1 >= self.node.voters().len() {
                    self.release_grants();
                }
                return None;
            }
            _ => {}
        }
        Some(message)
    }

    pub(super) fn tick_first_election(&mut self) {
        let first = &mut self.first;
        if first.grants.is_empty() && !first.has_objection {
            return;
        }
        first.ticks += 1;
        let limit = if first.has_objection {
            self.intervals.election
        } else {
            OBJECTION_TICKS
        };
        if first.ticks >= limit {
            self.release_grants();
        }
    }

    /// Raft ignores them unless this member is still a pre-candidate.
    fn release_grants(&mut self) {
        for grant in std::mem::take(&mut self.first).grants.into_values() {
            let _ = self.node.step(grant);
        }
    }
}
