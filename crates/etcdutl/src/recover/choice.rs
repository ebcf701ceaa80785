//! Weighs a plan against the cluster's voters: whether they can resume, and whether acknowledged writes may be lost.
//!
//! A write is acknowledged once a quorum of voters has it in their WALs. So a surviving WAL has it, unless the lost
//! voters are a quorum by themselves.

use api::{ClusterId, MemberId};
use lifecycle::{Assessment, Overview, Plan};
use member::{Member, State};

pub(crate) struct Choice {
    pub plan: Plan,
    /// The membership as of the plan's last entry, or a later one that a file shows.
    pub state: State,
    /// The membership without the changes that are not known to be committed. Either one may have been in force.
    settled: State,
    /// The voters whose directories are intact.
    pub intact: Vec<MemberId>,
    /// The last index of the most advanced of those.
    intact_until: u64,
    /// The voters whose WALs are usable to their ends, and were not created again.
    covered: Vec<MemberId>,
    /// A member has stopped for a recovered cluster.
    pub is_superseded: bool,
    /// The highest index that any file shows to have been committed.
    pub committed: u64,
}

pub(crate) fn cluster_id(found: &[&Assessment]) -> Option<ClusterId> {
    found.iter().find_map(|found| Some(found.overview.log.identity?.0))
}

/// The plan that begins at a damaged database, if it may hold changes to keys that the `trusted` plan lacks.
pub(crate) fn further_but_damaged(found: &[&Assessment], trusted: Option<&Plan>) -> Option<Plan> {
    let damaged = Plan::select_from(found, |_| true).filter(|plan| plan.base.doubt.is_some())?;
    let Some(trusted) = trusted else { return Some(damaged) };
    let has_same_keys = damaged.last.index == damaged.base.last.index && damaged.base.revision == trusted.base.revision;
    (trusted.last.index < damaged.last.index && !has_same_keys).then_some(damaged)
}

/// The membership in the directory that has got furthest, whether or not its data is usable.
pub(crate) fn latest_members(found: &[&Assessment]) -> State {
    let known = found
        .iter()
        .map(|found| &found.overview)
        .filter(|found| !found.members.members.is_empty());
    known
        .max_by_key(|found| found.committed)
        .map(|found| found.members.clone())
        .unwrap_or_default()
}

/// Whether a member has run according to `state`, but its WAL has only the entries of a bootstrap or a restore. Such a
/// directory was created again after a loss, so it says nothing about the writes that the member acknowledged.
pub(crate) fn was_emptied(found: &Overview, state: &State) -> bool {
    let member = found.member().and_then(|id| state.members.get(&id.0));
    member.is_some_and(|member| !member.client_urls.is_empty()) && found.log.last.term <= 1
}

fn voters(state: &State) -> impl Iterator<Item = &Member> {
    state.members.values().filter(|member| !member.is_learner)
}

fn quorum(state: &State) -> usize {
    voters(state).count() / 2 + 1
}

impl Choice {
    pub(crate) fn new(plan: Plan, found: &[&Assessment]) -> Choice {
        let committed = found.iter().map(|found| found.overview.committed).max().unwrap_or(0);
        let state = if committed > plan.last.index {
            latest_members(found)
        } else {
            plan.members(plan.last.index)
        };
        let settled = if committed > plan.last.index {
            state.clone()
        } else {
            plan.members(plan.committed())
        };
        let is_voter = |id: MemberId| voters(&state).chain(voters(&settled)).any(|member| member.id() == id);
        let voters = found
            .iter()
            .filter(|found| found.overview.member().is_some_and(is_voter) && !was_emptied(&found.overview, &state));
        let intact = voters.clone().filter(|found| found.is_intact()).map(|found| &found.overview);
        let mut ids: Vec<MemberId> = intact.clone().filter_map(Overview::member).collect();
        ids.sort_unstable();
        ids.dedup();
        let is_covered =
            |found: &&Overview| found.log.has_end && !found.has_lost_entries() && found.log.last <= plan.last;
        let covered = voters.map(|found| &found.overview).filter(is_covered);
        // A quorum cannot lack a committed entry. If it does, those WALs are not the ones that acknowledged the writes.
        let lacking = covered.clone().filter(|found| found.log.last.index < committed).count();
        let is_contradicted = lacking >= quorum(&state);
        let covered = if is_contradicted {
            Vec::new()
        } else {
            covered.filter_map(Overview::member).collect()
        };
        Choice {
            covered,
            is_superseded: found.iter().any(|found| found.overview.is_superseded),
            intact: ids,
            intact_until: intact.map(|found| found.log.last.index).max().unwrap_or(0),
            committed,
            plan,
            state,
            settled,
        }
    }

    /// Includes the members whose removal is not known to be committed, because they may still run.
    pub(crate) fn all_members(&self) -> State {
        let mut state = self.state.clone();
        for (id, member) in &self.settled.members {
            state.members.entry(*id).or_insert_with(|| member.clone());
        }
        state
    }

    pub(crate) fn voters(&self) -> usize {
        voters(&self.state).count()
    }

    pub(crate) fn quorum(&self) -> usize {
        quorum(&self.state)
    }

    /// Whether the intact members can resume as the original cluster, with every committed entry.
    pub(crate) fn has_quorum(&self) -> bool {
        let resumes =
            |state: &State| voters(state).filter(|member| self.intact.contains(&member.id())).count() >= quorum(state);
        resumes(&self.state) && resumes(&self.settled) && !self.is_superseded && self.intact_until >= self.committed
    }

    /// The voters whose WALs are lost, if they are a quorum.
    pub(crate) fn lost_quorum(&self) -> Option<Vec<&Member>> {
        [&self.state, &self.settled].into_iter().find_map(|state| {
            let lost: Vec<&Member> = voters(state).filter(|member| !self.covered.contains(&member.id())).collect();
            (lost.len() >= quorum(state)).then_some(lost)
        })
    }

    /// Whether a committed entry is out of reach, or the lost voters are a quorum that may have committed more.
    pub(crate) fn may_have_lost_writes(&self) -> bool {
        self.committed > self.plan.last.index || self.is_superseded || self.lost_quorum().is_some()
    }
}
