//! Divides the directories into the cluster to recover and the others, and refuses if that could hide later writes.

use api::ClusterId;
use lifecycle::{Assessment, Plan, Predecessor};
use member::State;
use world::DynDisk;

use super::choice::{Choice, cluster_id, latest_members};
use super::lost_result::LostResult;
use super::survivor::lineage;
use super::{Recover, RecoverOptions, divergence, refusals, report};
use crate::Failure;

pub(crate) struct Directories<'a> {
    pub ours: Vec<&'a Assessment>,
    pub foreign: Vec<&'a Assessment>,
    /// `None` if none of ours has a usable database.
    pub choice: Option<Choice>,
    /// The members of our cluster.
    pub state: State,
    pub lost_result: Option<LostResult>,
    /// What each directory holds, for the operator.
    pub report: String,
}

impl<'a> Directories<'a> {
    /// The first of `all` is the `--data-dir`.
    pub(crate) fn divide(
        disk: &DynDisk,
        all: &'a [Assessment],
        request: &Recover,
        options: &RecoverOptions,
    ) -> Result<Directories<'a>, Failure> {
        let ours = same_cluster(disk, all);
        let is_ours = |found: &Assessment| ours.iter().any(|own| std::ptr::eq(*own, found));
        let choice = Plan::select(&ours).map(|plan| Choice::new(plan, &ours));
        let state = choice.as_ref().map_or_else(|| latest_members(&ours), Choice::all_members);
        let divided = Directories {
            foreign: all.iter().filter(|found| !is_ours(found)).collect(),
            lost_result: if choice.is_none() { LostResult::find(&ours) } else { None },
            report: report::directories(all, &ours, &state),
            ours,
            choice,
            state,
        };
        let Directories { ours, foreign, report, .. } = &divided;
        if let Some((later, reason)) = divided.later_cluster(disk, &all[0]) {
            return Err(refusals::later_cluster(later, reason, foreign, request, options, report));
        }
        if let Some(reason) = divided.choice.as_ref().and_then(|choice| divergence::find(disk, ours, choice)) {
            return Err(refusals::divergent(disk, &reason, ours, request, options, report));
        }
        Ok(divided)
    }

    /// A foreign directory whose cluster may have replaced ours, and the reason.
    fn later_cluster(&self, disk: &DynDisk, first: &Assessment) -> Option<(&'a Assessment, &'static str)> {
        let (ours, cluster) = (&self.ours, cluster_id(&self.ours));
        if let Some(successor) = self.foreign.iter().find(|found| succeeds(disk, found, cluster, &self.state)) {
            return Some((successor, "was already recovered from this cluster"));
        }
        // A member that was added after a recovery has no lineage, and a restored one may have none.
        let revision = |found: &Assessment| found.database.as_ref().map_or(0, |base| base.revision);
        // Without its database, the result of a recovery would seem to be behind its originals.
        let compares_revisions = self.lost_result.is_none();
        let is_ahead = |found: &Assessment| {
            (compares_revisions && ours.iter().all(|own| revision(own) < revision(found)))
                || ours.iter().all(|own| repeats(disk, own, found) && found.overview.log.last.term > 1)
        };
        let later = self.foreign.iter().find(|found| std::ptr::eq(**found, first) || is_ahead(found))?;
        Some((later, "belongs to another cluster, which may be the later one"))
    }
}

/// A repeated recovery gets another cluster ID. Until it starts, its member's ID proves that it has the data with which
/// the `earlier` result began.
fn repeats(disk: &DynDisk, found: &Assessment, earlier: &Assessment) -> bool {
    found.overview.log.last.term <= 1
        && earlier.overview.member() == found.overview.member()
        && lineage(disk, found).is_some_and(|lineage| {
            !lineage.is_forced() && lineage.predecessors.first().is_some_and(|latest| !latest.is_restored)
        })
}

/// The directories that belong to the same cluster as the first one whose WAL names a cluster ID.
pub(crate) fn same_cluster<'a>(disk: &DynDisk, found: &'a [Assessment]) -> Vec<&'a Assessment> {
    let cluster_of = |found: &Assessment| found.overview.log.identity.map(|(cluster, _)| cluster);
    let cluster = found.iter().find_map(cluster_of);
    let identified = found.iter().filter(|found| cluster.is_some() && cluster_of(found) == cluster);
    let known: Vec<&u64> = identified.clone().flat_map(|found| found.overview.members.members.keys()).collect();
    let is_repetition = |found: &Assessment| identified.clone().any(|own| repeats(disk, found, own));
    let belongs = |found: &&Assessment| match (cluster_of(found), &found.overview.members.members) {
        (Some(its_cluster), _) => Some(its_cluster) == cluster || is_repetition(found),
        // Without a WAL there is no cluster ID, so a database is matched by its member IDs.
        (None, members) => members.is_empty() || known.is_empty() || known.iter().any(|id| members.contains_key(id)),
    };
    found.iter().filter(belongs).collect()
}

/// Whether this directory of another cluster was recovered from `cluster`, and may have had a leader since.
fn succeeds(disk: &DynDisk, found: &Assessment, cluster: Option<ClusterId>, state: &State) -> bool {
    let log = &found.overview.log;
    let Some(lineage) = lineage(disk, found) else { return false };
    let is_predecessor = |it: &Predecessor| match it.cluster.zip(cluster) {
        Some((recorded, cluster)) => recorded == cluster.0,
        None => state.members.contains_key(&it.member),
    };
    (log.last.term > 1 || !log.has_end) && lineage.predecessors.iter().any(is_predecessor)
}
