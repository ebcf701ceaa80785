//! Compares the surviving data with the cluster's continuous backup, which may hold later writes.

use backup::state::{Bookmark, State};
use backup::{History, Target};
use member::internal::assessment::{Assessment, Plan};
use world::DynDisk;

use super::Options;
use super::choice::Choice;
use crate::backup::{Catalog, end, summary};
use crate::print::shell_word;
use crate::restore::Until;

pub(super) const IS_AHEAD: &str = "the backup holds writes that these directories lack";

#[derive(Default)]
pub(super) struct Comparison {
    /// A line of the report.
    pub text: String,
    /// The backup state of the new cluster.
    pub origin: Option<State>,
    /// The history to restore instead, unless `--ignore-backup` is set.
    pub ahead: Option<Ahead>,
    /// `text` lists several histories, of which only the operator knows the current one.
    pub is_ambiguous: bool,
    /// The backup has or may have writes that the directories lack, whatever the flags are.
    pub may_be_ahead: bool,
}

pub(super) struct Ahead {
    /// Quoted for a shell.
    pub url: String,
    pub summary: String,
    /// It has branched off before the end of the directories' data.
    pub is_fork: bool,
}

/// A backup's URL without credentials.
pub(super) fn printable(url: &str) -> Option<String> {
    Target::open(url).ok().map(|target| format!("{target}{}", target.parameters()))
}

/// `choice` is `None` if the directories hold no usable data.
pub(super) fn compare(disk: &DynDisk, ours: &[&Assessment], choice: Option<&Choice>, options: &Options) -> Comparison {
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
    let verified = states.iter().find_map(|state| state.verified.clone());
    let named = states.first().map(|state| format!("{}{}", state.target, state.parameters));
    let histories = match options.backup.clone().or(named) {
        Some(url) => list(&url, ours, verified.as_ref()),
        None => match problem {
            Some(problem) => Err(problem),
            None => {
                let advice = "If the cluster had --backup-to, compare with that backup: add --backup=URL.\n";
                let text = if may_have_lost_writes { advice } else { "" }.to_owned();
                return Comparison {
                    text,
                    ..Comparison::default()
                };
            }
        },
    };
    let (committed, last) = plan.map_or((0, 0), |plan| (plan.committed(), plan.last.index));
    let (mut instead, mut may_be_ahead) = (None, false);
    let rivals = histories.as_ref().ok().and_then(Histories::describe_rivals);
    // The new cluster continues the backup's history only up to the index at which their data is known to be equal.
    let (text, index) = match &histories {
        Err(problem) if may_have_lost_writes => {
            let advice = "It may hold later writes: check with etcdutl backup list, or recover again with --backup=URL";
            (format!("Warning: the backup could not be read: {problem}. {advice}.\n"), committed)
        }
        Err(problem) => (format!("The backup could not be read: {problem}.\n"), last),
        Ok(Histories { own, .. }) if rivals.is_some() => {
            let mut text = rivals.clone().unwrap_or_default();
            let name = verified.as_ref().and_then(Bookmark::name);
            if let Some(history) = own.iter().find(|history| Some(history.name) == name) {
                let verdict = match is_ahead(disk, history, plan, committed) {
                    true => "holds writes that they lack",
                    false => "holds no later write",
                };
                text += &format!("These directories belong to {}, which {verdict}.\n", history.name);
            }
            (text, committed)
        }
        Ok(Histories { target, own, successors }) => {
            match furthest(own.iter().filter(|history| is_ahead(disk, history, plan, committed)), successors) {
                None => (format!("The backup at {target} holds no later write.\n"), last),
                Some(ahead) if successors.is_empty() && plan.is_some_and(|plan| ends_before(ahead, plan)) => {
                    may_be_ahead = true;
                    let text = format!(
                        "Warning: the backup at {target} has entries that these directories lack, but restores only a lower \
                         revision ({}). It has a gap, or is from before a restore.\n",
                        summary(ahead)
                    );
                    (text, committed)
                }
                Some(ahead) => {
                    may_be_ahead = true;
                    let url = shell_word(format!("{target}/{}{}", ahead.name, target.parameters()));
                    let text = format!("Warning: {IS_AHEAD}. They stay at {url} until you delete it.\n");
                    if !options.ignores_backup && !ahead.snapshots.is_empty() {
                        instead = Some(Ahead {
                            url,
                            summary: summary(ahead),
                            is_fork: branch_point(ahead, own).is_some_and(|index| index < last),
                        });
                    }
                    (text, committed)
                }
            }
        }
    };
    let newest = histories.ok().and_then(|listed| Some(listed.own.last()?.name));
    // Without a parent, a later restore would ask which history is meant.
    let origin = newest.or_else(|| verified?.name()).map(|history| {
        let mut state = State::restored_from(Bookmark::new(history, index));
        state.is_recovered = true;
        state
    });
    Comparison {
        text,
        origin,
        ahead: instead,
        is_ambiguous: rivals.is_some(),
        may_be_ahead: may_be_ahead || rivals.is_some(),
    }
}

/// The histories of a target that concern this cluster, oldest first.
struct Histories {
    target: Target,
    /// Those that record this cluster's Raft log.
    own: Vec<History>,
    /// Those of clusters that were restored or recovered from it.
    successors: Vec<History>,
}

impl Histories {
    /// A warning, if a restore could not choose among them. Their Raft indexes are then not comparable.
    fn describe_rivals(&self) -> Option<String> {
        let all = self.own.iter().chain(&self.successors);
        let catalog = Catalog {
            target: self.target.clone(),
            all: all.filter(|history| !history.snapshots.is_empty()).cloned().collect(),
        };
        (catalog.all.len() > 1 && catalog.select(Until::Newest).is_err()).then(|| {
            let list = catalog.describe(&catalog.histories());
            format!("Warning: any of several backup histories may hold later writes. {list}\n")
        })
    }
}

/// The index at which `history` left this cluster's, unless it is one of those.
fn branch_point(history: &History, own: &[History]) -> Option<u64> {
    if own.iter().any(|own| own.name == history.name) {
        return None;
    }
    own.iter().filter_map(|own| history.link_to(own.name)).map(|link| link.index).max()
}

/// Whether a restore would lose writes that the database has.
fn ends_before(history: &History, plan: &Plan) -> bool {
    matches!(end(history), Some((_, Some(revision))) if revision < plan.base.revision)
}

/// The history from which the most data can be restored.
fn furthest<'h>(ahead: impl Iterator<Item = &'h History>, successors: &'h [History]) -> Option<&'h History> {
    let own = ahead.max_by_key(|history| (!history.snapshots.is_empty(), history.tip()));
    own.into_iter()
        .chain(successors)
        .max_by_key(|history| !history.snapshots.is_empty())
}

fn list(url: &str, ours: &[&Assessment], verified: Option<&Bookmark>) -> Result<Histories, String> {
    let target = Target::open(url)?;
    let mut all = History::list_all(&target).map_err(|error| error.to_string())?;
    let own = verified
        .and_then(Bookmark::name)
        .and_then(|name| all.iter().find(|history| history.name == name));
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
    let (own, mut successors): (Vec<_>, Vec<_>) = all.into_iter().partition(|history| history.cluster() == cluster);
    successors.retain(|history| own.iter().any(|own| history.link_to(own.name).is_some()));
    match own.is_empty() {
        true => Err(format!("{target} holds no history of this cluster")),
        false => Ok(Histories { target, own, successors }),
    }
}

/// Whether the history has entries that the chosen WAL lacks. Hashes are compared, because a deposed leader's WAL can
/// be the longer one and still lack what its successor committed.
fn is_ahead(disk: &DynDisk, history: &History, plan: Option<&Plan>, committed: u64) -> bool {
    let is_in_wal = || {
        let [from, end] = history.last_segment()?.points()?;
        let mut point = from;
        for leg in &plan?.legs {
            let read = leg.read(disk, point.index, end.index.min(leg.until), &mut |entry| {
                point = point.after(entry);
                Ok(())
            });
            read.ok()?;
        }
        Some(end.index == history.tip() && point == end)
    };
    history.tip() > committed && is_in_wal() != Some(true)
}

#[cfg(test)]
mod tests {
    use backup::object::{Link, Meta, Point, Relation, SnapshotObject};
    use backup::{HistoryName, Moment};

    use super::*;

    #[test]
    fn only_the_histories_of_this_cluster_and_its_successors_are_compared() {
        let dir = tempfile::tempdir().unwrap();
        let create = |seconds: i64, cluster: u64, parent: Option<HistoryName>| {
            let name = HistoryName {
                begun: Moment { seconds },
                id: 1,
            };
            let snapshot = SnapshotObject::name(Point { index: 1, hash: 1 }, name.begun, 1, 1);
            let mut files = vec![snapshot, Meta { cluster, recipients: 0 }.to_string()];
            if let Some(parent) = parent {
                let link = Link {
                    parent,
                    relation: Relation::Restored,
                    index: 1,
                    tip: 1,
                    clock: 1,
                };
                files.push(link.to_string());
            }
            let path = dir.path().join(name.to_string());
            std::fs::create_dir(&path).unwrap();
            for file in files {
                std::fs::write(path.join(file), "only the name is read").unwrap();
            }
            name
        };
        let _earlier_with_same_id = create(1, 7, None);
        let own = create(2, 7, None);
        let successor = create(3, 8, Some(own));
        let _unrelated = create(4, 9, None);

        let url = format!("file://{}", dir.path().display());
        let listed = list(&url, &[], Some(&Bookmark::new(own, 1))).unwrap();
        let names = |histories: &[History]| histories.iter().map(|history| history.name).collect::<Vec<_>>();
        assert_eq!(names(&listed.own), [own]);
        assert_eq!(names(&listed.successors), [successor]);
    }
}
