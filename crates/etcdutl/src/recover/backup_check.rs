//! Compares the surviving data with the cluster's continuous backup, which may hold later writes.
//!
//! Raft indexes and revisions are comparable only within one history: a restore or a forced start reuses them. So a
//! restore is advised only if nothing suggests a second history. Otherwise the operator must choose.

use backup::{Bookmark, History, HistoryName, State, Target};
use lifecycle::{Assessment, Plan};
use world::DynDisk;

use super::RecoverOptions;
use super::choice::Choice;
use super::survivor::was_forced;
use crate::backup::{Catalog, end, summary};
use crate::print::shell_word;
use crate::restore::Until;

pub(super) const IS_AHEAD: &str = "the backup holds writes that these directories lack";

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) enum Verdict {
    /// No backup is known, or it holds no later write.
    #[default]
    NothingLater,
    /// It may hold later writes, but cannot be read or restored.
    Unusable,
    /// This history continues the directories' data. Its URL is quoted for a shell.
    Ahead { url: String, summary: String },
    /// Either side may hold writes that the other lacks.
    Undecided,
}

#[derive(Default)]
pub(super) struct Comparison {
    pub verdict: Verdict,
    /// Its part of the report.
    pub text: String,
    /// The backup state of the new cluster.
    pub origin: Option<State>,
    /// The highest one in the backup, if that may have later writes; otherwise 0.
    pub revision: i64,
}

/// A backup's URL without credentials.
pub(super) fn printable(url: &str) -> Option<String> {
    Target::open(url).ok().map(|target| format!("{target}{}", target.parameters()))
}

/// `choice` is `None` if the directories hold no usable data.
pub(super) fn compare(
    disk: &DynDisk,
    ours: &[&Assessment],
    choice: Option<&Choice>,
    options: &RecoverOptions,
) -> Comparison {
    let (plan, may_have_lost_writes) =
        (choice.map(|choice| &choice.plan), choice.is_none_or(Choice::may_have_lost_writes));
    let mut states = Vec::new();
    let mut problem = None;
    for config in plan
        .iter()
        .map(|plan| &plan.owner)
        .chain(ours.iter().map(|found| &found.overview.config))
    {
        let member = config.member_dir();
        match State::load(disk, &member) {
            Ok(state) => states.extend(Some(state).filter(|state| !state.target.is_empty())),
            Err(error) => problem = Some(format!("{}: {error}", State::path(&member).display())),
        }
    }
    let verified = states.iter().find_map(|state| state.verified.as_ref()?.name());
    let named = states.first().map(|state| format!("{}{}", state.target, state.parameters));
    let histories = match (options.backup.clone().or(named), problem) {
        (Some(url), _) => list(&url, ours, verified),
        (None, Some(problem)) => Err(problem),
        (None, None) => {
            let advice = "If the cluster had --backup-to, compare with that backup: add --backup=URL.\n";
            return Comparison {
                text: if may_have_lost_writes { advice } else { "" }.to_owned(),
                ..Comparison::default()
            };
        }
    };
    let (verdict, text) = match &histories {
        Ok(histories) => histories.judge(disk, ours, plan),
        Err(problem) => {
            let advice = "It may hold later writes: check with etcdutl backup list, or recover again with --backup=URL. \
                          After --in-place, undo it first";
            (
                Verdict::Unusable,
                format!("Warning: the backup could not be read: {problem}. {advice}.\n"),
            )
        }
    };
    // The new cluster continues the backup's history only up to the index at which their data is known to be equal.
    let is_equal = verdict == Verdict::NothingLater || (histories.is_err() && !may_have_lost_writes);
    let index = plan.map_or(0, |plan| if is_equal { plan.last.index } else { plan.committed() });
    let all = histories
        .iter()
        .flat_map(|it| it.own.iter().chain(&it.successors).chain(&it.strangers));
    let revision = if is_equal { 0 } else { History::highest_revision_of(all) };
    let newest = histories.ok().and_then(|listed| listed.newest_proven());
    // Without a parent, a later restore would ask which history is meant.
    let origin = newest.or(verified).map(|history| {
        let mut state = State::restored_from(Bookmark::new(history, index));
        state.is_recovered = true;
        state
    });
    Comparison {
        verdict,
        text,
        origin,
        revision,
    }
}

/// The histories of a target that may concern this cluster, oldest first.
struct Histories {
    target: Target,
    /// The one that a directory has compared with its WAL. It may have expired.
    verified: Option<HistoryName>,
    /// Those with this cluster's ID.
    own: Vec<History>,
    /// Those of clusters that were restored or recovered from it.
    successors: Vec<History>,
    /// Later ones without a link. A cluster that was restored from a snapshot file has none.
    strangers: Vec<History>,
}

impl Histories {
    fn judge(&self, disk: &DynDisk, ours: &[&Assessment], plan: Option<&Plan>) -> (Verdict, String) {
        let target = &self.target;
        let ahead = furthest(self.own.iter().filter(|history| is_ahead(disk, history, plan)), &self.successors);
        let doubt = self.doubt(plan).or_else(|| self.doubt_about(disk, ahead?, ours, plan?));
        if let Some(doubt) = doubt {
            let catalog = self.catalog();
            let mut text = format!("Warning: {doubt}. {}\n", catalog.describe(&catalog.histories()));
            if let Some(history) = self.own.iter().find(|history| Some(history.name) == self.verified) {
                let finding = match is_ahead(disk, history, plan) {
                    true => "holds writes that they lack",
                    false => "holds no later write",
                };
                text += &format!("These directories last matched {}, which {finding}.\n", history.name);
            }
            let can_restore = !catalog.all.is_empty();
            return (if can_restore { Verdict::Undecided } else { Verdict::Unusable }, text);
        }
        let Some(ahead) = ahead else {
            return (Verdict::NothingLater, format!("The backup at {target} holds no later write.\n"));
        };
        let url = shell_word(format!("{target}/{}{}", ahead.name, target.parameters()));
        let text = format!("Warning: {IS_AHEAD}. They stay at {url} until you delete it.\n");
        if ahead.snapshots.is_empty() {
            return (Verdict::Unusable, text);
        }
        let mut summary = summary(ahead);
        if ahead.restorable() < Some(ahead.tip()) {
            summary += &format!(
                ", and up to revision {} if these directories can fill its gaps",
                ahead.highest_revision()
            );
        }
        (Verdict::Ahead { url, summary }, text)
    }

    /// Those that can be restored.
    fn catalog(&self) -> Catalog {
        let all = self.own.iter().chain(&self.successors).chain(&self.strangers);
        Catalog {
            target: self.target.clone(),
            all: all.filter(|history| !history.snapshots.is_empty()).cloned().collect(),
        }
    }

    /// Whether a history with this cluster's ID began after the verified one, and does not continue it.
    fn is_unlinked(&self, history: &History) -> bool {
        self.verified
            .is_some_and(|name| history.name > name && history.link_to(name).is_none())
    }

    fn newest_proven(&self) -> Option<HistoryName> {
        Some(self.own.iter().rfind(|history| !self.is_unlinked(history))?.name)
    }

    /// Why the target's Raft indexes may not be comparable with those of the directories.
    fn doubt(&self, plan: Option<&Plan>) -> Option<&'static str> {
        let catalog = self.catalog();
        if catalog.all.len() > 1 && catalog.select(Until::Newest).is_err() {
            return Some("any of several backup histories may hold later writes");
        }
        let is_foreign =
            |history: &History| self.is_unlinked(history) || plan.is_some_and(|plan| outruns(history, plan));
        (!self.strangers.is_empty() || self.own.iter().any(is_foreign))
            .then_some("the backup is of another cluster, which may have replaced this one")
    }

    /// Why a restore of the history `ahead` may lose writes of the directories.
    fn doubt_about(&self, disk: &DynDisk, ahead: &History, ours: &[&Assessment], plan: &Plan) -> Option<&'static str> {
        if let Some(index) = branch_point(ahead, &self.own) {
            return (index < plan.last.index).then_some(
                "a cluster was restored or recovered from this one, and these directories hold writes that it lacks",
            );
        }
        if ahead.highest_revision() < plan.base.revision {
            return Some("the backup has entries that these directories lack, but reaches only a lower revision");
        }
        let is_restored = self.verified.is_none() && ours.iter().any(|found| found.overview.log.is_restored);
        (is_restored || ours.iter().any(|found| was_forced(disk, found)))
            .then_some("this cluster was restored or forced, and the backup may be from before that")
    }
}

/// The index at which `history` left this cluster's, unless it is one of those.
fn branch_point(history: &History, own: &[History]) -> Option<u64> {
    if own.iter().any(|own| own.name == history.name) {
        return None;
    }
    own.iter().filter_map(|own| history.link_to(own.name)).map(|link| link.index).max()
}

/// Whether it has more revisions than the directories' Raft log could have produced. An entry creates at most one.
fn outruns(history: &History, plan: &Plan) -> bool {
    let entries = history.tip().saturating_sub(plan.base.last.index);
    matches!(end(history), Some((_, Some(revision))) if revision > plan.base.revision.saturating_add_unsigned(entries))
}

/// The history from which the most data can be restored.
fn furthest<'h>(ahead: impl Iterator<Item = &'h History>, successors: &'h [History]) -> Option<&'h History> {
    let own = ahead.max_by_key(|history| (!history.snapshots.is_empty(), history.tip()));
    own.into_iter()
        .chain(successors)
        .max_by_key(|history| !history.snapshots.is_empty())
}

fn list(url: &str, ours: &[&Assessment], verified: Option<HistoryName>) -> Result<Histories, String> {
    let target = Target::open(url)?;
    let mut all = History::list_all(&target).map_err(|error| error.to_string())?;
    let own = all.iter().find(|history| Some(history.name) == verified);
    let own = own.cloned();
    let cluster = ours.iter().find_map(|survivor| Some(survivor.overview.log.identity?.0.0));
    let cluster = cluster.or_else(|| own.as_ref()?.cluster());
    // If no file names the cluster any more, the operator's URL does, unless several clusters share it.
    let is_only = |newest: &&History| {
        all.iter()
            .all(|it| it.cluster() == newest.cluster() || newest.link_to(it.name).is_some())
    };
    let cluster = cluster.or_else(|| all.last().filter(is_only)?.cluster());
    // An earlier cluster with the same flags had the same ID.
    let is_earlier = |history: &History| {
        own.as_ref()
            .is_some_and(|own| history.name < own.name && own.link_to(history.name).is_none())
    };
    all.retain(|history| !history.is_empty() && !is_earlier(history));
    let (own, others): (Vec<_>, Vec<_>) = all.into_iter().partition(|history| history.cluster() == cluster);
    let is_successor = |history: &History| own.iter().any(|own| history.link_to(own.name).is_some());
    let (successors, mut strangers): (Vec<_>, Vec<_>) = others.into_iter().partition(is_successor);
    let since = verified.or(own.first().map(|history| history.name));
    strangers.retain(|history| Some(history.name) > since);
    if own.is_empty() && strangers.is_empty() {
        return Err(format!("{target} holds no history of this cluster"));
    }
    Ok(Histories {
        target,
        verified,
        own,
        successors,
        strangers,
    })
}

/// Whether the history has entries that the chosen WAL lacks. Hashes are compared, because a deposed leader's WAL can
/// be the longer one and still lack what its successor committed.
fn is_ahead(disk: &DynDisk, history: &History, plan: Option<&Plan>) -> bool {
    plan.is_none_or(|plan| history.tip() > plan.committed() && has_last_segment(disk, history, plan) != Some(true))
}

/// Whether the plan's WALs have the same entries as the end of the history. `None` if they cannot be compared.
pub(super) fn has_last_segment(disk: &DynDisk, history: &History, plan: &Plan) -> Option<bool> {
    let [mut point, end] = history.last_segment()?.points()?;
    for leg in &plan.legs {
        let read = leg.read(disk, point.index, end.index.min(leg.until), &mut |entry| {
            point = point.after(entry);
            Ok(())
        });
        read.ok()?;
    }
    (point.index == history.tip()).then_some(point == end)
}

#[cfg(test)]
mod tests;
