//! Protects a forced member from the old members that it has never heard of.
//!
//! `--force-new-cluster` keeps the cluster ID, and can remove only the members that it knows. One that joined while
//! this member was down may still lead the old cluster, and would overwrite the new Raft log. But a member that lags
//! must follow an unknown leader too. So it does that only after long enough for an old member to notice its successor.

use super::Replicator;

/// For how many election timeouts strangers must keep sending, while no known member leads.
const PROBATION_ELECTIONS: u64 = 5;

#[derive(Default)]
pub(super) struct Strangers {
    are_distrusted: bool,
    /// The ticks of the first and the last message of the current probation.
    heard: Option<(u64, u64)>,
}

impl Replicator {
    /// For a member that has been forced into a new cluster. Call it before the first step.
    pub fn distrust_strangers(&mut self) {
        self.strangers.are_distrusted = true;
    }

    pub(super) fn ignores_stranger(&mut self, from: u64) -> bool {
        let is_known = |id: u64| self.node.members().any(|(member, _)| member == id);
        if !self.strangers.are_distrusted || is_known(from) {
            return false;
        }
        if is_known(self.leader) {
            self.strangers.heard = None;
            return true;
        }
        let probation = PROBATION_ELECTIONS * u64::from(self.intervals.election);
        let first = match self.strangers.heard {
            Some((first, last)) if self.ticks < last + probation => first,
            _ => self.ticks,
        };
        self.strangers.heard = Some((first, self.ticks));
        self.ticks < first + probation
    }
}
