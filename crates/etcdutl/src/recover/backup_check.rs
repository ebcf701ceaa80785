//! Compares the surviving data with the cluster's continuous backup, which may hold later writes.

use backup::object::Point;
use backup::state::{Bookmark, State};
use backup::{History, Target};
use world::DynDisk;

use super::Options;
use super::choice::Choice;
use super::survivor::{Survivor, read_wal};
use crate::Failure;
use crate::backup::summary;
use crate::print::shell_word;

pub(super) struct Comparison {
    /// A line of the report.
    pub text: String,
    /// The backup state of the new cluster.
    pub origin: Option<State>,
}

/// # Errors
/// The backup holds writes that the chosen data lacks, and `--ignore-backup` is not set.
pub(super) fn compare(
    disk: &DynDisk,
    ours: &[&Survivor],
    choice: &Choice<'_>,
    options: &Options,
) -> Result<Comparison, Failure> {
    let mut states = Vec::new();
    let mut problem = None;
    for survivor in [choice.database].iter().chain(ours) {
        let member = survivor.dir.join("member");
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
                let text = if choice.may_have_lost_writes() { advice } else { "" }.to_owned();
                return Ok(Comparison { text, origin: None });
            }
        },
    };
    let log = choice.log.and_then(|survivor| survivor.log.as_ref().ok());
    let consistent_index = choice.database.database.as_ref().map_or(0, |database| database.last.index);
    let committed = log
        .map_or(0, |log| log.committed)
        .max(consistent_index)
        .min(choice.last_entry.index);
    // The new cluster continues the backup's history only up to the index at which their data is known to be equal.
    let (text, index) = match &histories {
        Err(problem) if choice.may_have_lost_writes() => {
            let advice = "It may hold later writes: check with etcdutl backup list, or recover again with --backup=URL";
            (format!("Warning: the backup could not be read: {problem}. {advice}.\n"), committed)
        }
        Err(problem) => (format!("The backup could not be read: {problem}.\n"), choice.last_entry.index),
        Ok(Histories { target, own, successors }) => {
            match furthest(own.iter().filter(|history| is_ahead(disk, history, choice, committed)), successors) {
                None => (format!("The backup at {target} holds no later write.\n"), choice.last_entry.index),
                Some(ahead) => {
                    let url = shell_word(format!("{target}/{}{}", ahead.name, target.parameters()));
                    let (text, summary) = ("the backup holds writes that these directories lack", summary(ahead));
                    if !options.ignores_backup && !ahead.snapshots.is_empty() {
                        return Err(Failure::new(text).advise(format!(
                        "It reaches {summary}. To keep those writes, restore it instead:\n  etcdutl snapshot restore \
                         {url}\nTo recover without them, add --ignore-backup"
                    )));
                    }
                    (format!("Warning: {text}. They stay at {url} until you delete it.\n"), committed)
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
    Ok(Comparison { text, origin })
}

/// The histories of a target that concern this cluster, oldest first.
struct Histories {
    target: Target,
    /// Those that record this cluster's Raft log.
    own: Vec<History>,
    /// Those of clusters that were restored or recovered from it.
    successors: Vec<History>,
}

/// The history from which the most data can be restored.
fn furthest<'h>(ahead: impl Iterator<Item = &'h History>, successors: &'h [History]) -> Option<&'h History> {
    let own = ahead.max_by_key(|history| (!history.snapshots.is_empty(), history.tip()));
    own.into_iter()
        .chain(successors)
        .max_by_key(|history| !history.snapshots.is_empty())
}

fn list(url: &str, ours: &[&Survivor], verified: Option<&Bookmark>) -> Result<Histories, String> {
    let target = Target::open(url)?;
    let mut all = History::list_all(&target).map_err(|error| error.to_string())?;
    let own = verified
        .and_then(Bookmark::name)
        .and_then(|name| all.iter().find(|history| history.name == name));
    let own = own.cloned();
    let cluster = ours.iter().find_map(|survivor| Some(survivor.identity?.0.0));
    let cluster = cluster.or_else(|| own.as_ref()?.cluster());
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
fn is_ahead(disk: &DynDisk, history: &History, choice: &Choice<'_>, committed: u64) -> bool {
    let is_in_wal = || {
        let [from, end] = history.last_segment()?.points()?;
        let all = read_wal(disk, &choice.log?.wal_dir, Some(from.index)).ok()?.1.entries;
        let same_range = all.iter().filter(|entry| (from.index + 1..=end.index).contains(&entry.index()));
        Some(end.index == history.tip() && same_range.fold(from, Point::after) == end)
    };
    history.tip() > committed && is_in_wal() != Some(true)
}

#[cfg(test)]
mod tests {
    use backup::object::{Link, Meta, Relation, SnapshotObject};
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
