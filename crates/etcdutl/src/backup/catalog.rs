//! A target's histories, their lineage, and which one holds a restore point. If that is ambiguous, the operator must
//! choose.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use ::backup::{FORMAT, History, HistoryName, Mark, Match, Point, Relation, Target, format_millis, is_request};
use api::pb::raftpb::Entry;

use super::download::{self, Unreadable};
use super::{Until, list, target_error, time};
use crate::Failure;

/// At most this many segments of each history are compared to show that two record the same Raft log.
const COMPARED_SEGMENTS: usize = 8;

pub(crate) struct Catalog {
    pub target: Target,
    /// Every history of the target, also if the URL names one. Oldest first.
    pub all: Vec<History>,
}

/// A history and a restore point in it. `until` is never a time: that has been resolved to a Raft index.
#[derive(Clone)]
pub(crate) struct Selection {
    pub target: Target,
    pub history: History,
    pub until: Until,
    /// The revision that the marks give for the requested time. The replay must arrive at it.
    pub dated_revision: Option<i64>,
    /// The errors of the unusable objects that a replay has done without.
    pub bypassed: RefCell<Vec<String>>,
}

impl Selection {
    /// No entry after this one is selected.
    pub(super) fn last_index(&self) -> u64 {
        match self.until {
            Until::Index(index) => index,
            _ => self.history.tip(),
        }
    }
}

impl Catalog {
    pub(crate) fn open(target: Target) -> Result<Catalog, Failure> {
        let all = History::list_all(&target.with_history(None)).map_err(target_error)?;
        let catalog = Catalog { target, all };
        let histories = catalog.histories();
        if let Some(later) = histories.iter().find(|history| history.format > FORMAT) {
            let text = format!("{}/{} has backup format {}", catalog.target, later.name, later.format);
            return Err(Failure::new(text).advise("Read it with a later release of etcdutl"));
        }
        match catalog.target.history() {
            _ if !histories.is_empty() => Ok(catalog),
            Some(name) => Err(Failure::new(format!("{}/{name} holds no backup", catalog.target))),
            None => Err(Failure::new(format!("{} holds no backup", catalog.target))),
        }
    }

    /// The histories that the URL refers to and that hold data.
    pub(crate) fn histories(&self) -> Vec<&History> {
        let is_named = |history: &&History| self.target.history().is_none_or(|name| name == history.name);
        self.all
            .iter()
            .filter(is_named)
            .filter(|history| !history.is_empty() || history.format > FORMAT)
            .collect()
    }

    pub(crate) fn select(&self, until: Until) -> Result<Selection, Failure> {
        let histories = self.histories();
        if !are_related(&histories) {
            return Err(self.ambiguous("it holds unrelated histories", &histories));
        }
        let mut dated_revision = None;
        let (history, until) = match until {
            Until::Newest => (self.newest(&histories)?, until),
            Until::Time(time) => {
                let (history, mark) = self.at_time(&histories, time)?;
                dated_revision = mark.revision;
                (history, Until::Index(mark.index))
            }
            Until::Revision(revision) => {
                let begins = |history: &History| history.snapshots.first().is_some_and(|s| s.revision <= revision);
                (
                    self.unique_history(&histories, until, |history| {
                        begins(history) && revision <= history.highest_revision()
                    })?,
                    until,
                )
            }
            Until::Index(index) => {
                let begins = |history: &History| history.snapshots.first().is_some_and(|s| s.index <= index);
                (
                    self.unique_history(&histories, until, |history| begins(history) && index <= history.tip())?,
                    until,
                )
            }
        };
        Ok(Selection {
            target: self.target.clone(),
            history: history.clone(),
            until,
            dated_revision,
            bypassed: RefCell::default(),
        })
    }

    /// The latest restore point of one cluster. `current` is the history that it says it writes, if any.
    pub(crate) fn select_cluster(&self, cluster: u64, current: &str) -> Result<Selection, Failure> {
        let mut histories = self.histories();
        histories.retain(|history| history.cluster() == Some(cluster));
        // Before its first snapshot, it still leads to its parents.
        let is_current = |it: &&History| it.name.to_string() == current && self.target.history().is_none();
        let history = match self.all.iter().find(is_current) {
            Some(history) => history,
            None if histories.is_empty() => {
                return Err(Failure::new(format!("{} holds no backup of the cluster {cluster:x}", self.target)));
            }
            None => self.newest(&histories)?,
        };
        Ok(Selection {
            target: self.target.clone(),
            history: history.clone(),
            until: Until::Newest,
            dated_revision: None,
            bypassed: RefCell::default(),
        })
    }

    /// The histories whose changes have led to the selected one, oldest first, each until its last such entry.
    pub(crate) fn lineage(&self, selection: Selection) -> Vec<Selection> {
        let histories = self.histories();
        let parent_of = |child: &Selection| {
            let link = child.history.parent()?;
            let parent = histories.iter().find(|history| history.name == link.parent)?;
            let last = match link.relation {
                Relation::Continues => link.tip.min(child.last_index()).min(parent.tip()),
                // A survivor can have had entries that the parent lacks. A replay then ends early, as at any hole.
                Relation::Restored | Relation::Replaces => link.index,
            };
            Some(Selection {
                target: self.target.clone(),
                history: (*parent).clone(),
                until: Until::Index(last),
                dated_revision: None,
                bypassed: RefCell::default(),
            })
        };
        let mut lineage = Vec::from_iter(std::iter::successors(Some(selection), parent_of));
        lineage.reverse();
        lineage
    }

    fn newest<'h>(&self, histories: &[&'h History]) -> Result<&'h History, Failure> {
        let is_replaced = |old: &History| histories.iter().any(|new| replaces(new, old));
        let current: Vec<&History> = histories.iter().copied().filter(|history| !is_replaced(history)).collect();
        match self.without_duplicates(&current)[..] {
            [only] if only.snapshots.is_empty() => {
                let text = format!("{}/{} has no snapshot: nothing can be restored from it", self.target, only.name);
                Err(Failure::new(text).advise(self.describe(histories)))
            }
            [only] => Ok(only),
            ref several => Err(self.ambiguous("more than one history may be the current one", several)),
        }
    }

    fn unique_history<'h>(
        &self,
        histories: &[&'h History],
        until: Until,
        holds: impl Fn(&History) -> bool,
    ) -> Result<&'h History, Failure> {
        let holders: Vec<&History> = histories.iter().copied().filter(|history| holds(history)).collect();
        match self.without_duplicates(&holders)[..] {
            [] => Err(Failure::new(format!("{until} is not in the backup")).advise(format!(
                "Without a --to flag, the latest restore point is used. {}",
                self.describe(histories)
            ))),
            [only] => Ok(only),
            ref several => Err(self.ambiguous(&format!("{until} is in more than one history"), several)),
        }
    }

    pub(super) fn at_time<'h>(&self, histories: &[&'h History], time: u64) -> Result<(&'h History, Mark), Failure> {
        let mut found = Vec::new();
        for history in histories {
            let matches = match time::find(&self.target, history, time) {
                Err(Unreadable::Missing(_)) => time::find(
                    &self.target,
                    &History::list(&self.target, history.name).map_err(target_error)?,
                    time,
                ),
                matches => matches,
            };
            found.push((history.name, matches?));
        }
        let matches = |history: &History| &found.iter().find(|(name, _)| *name == history.name).expect("searched").1;
        let history = self.unique_history(histories, Until::Time(time), |history| !matches(history).is_empty())?;
        let (shown, flag) = (format_millis(time), |mark: &Mark| match mark.revision {
            Some(revision) => {
                let revision = history.revision_bound(mark.index).map_or(revision, |bound| bound.min(revision));
                format!("--to-index={} (revision {revision}, {})", mark.index, format_millis(mark.time))
            }
            None => format!("--to-index={} ({})", mark.index, format_millis(mark.time)),
        });
        let (text, choices): (_, Vec<String>) = match &matches(history)[..] {
            [only] if only.is_certain => return Ok((history, only.before.clone())),
            [Match { before, after, .. }] => (
                format!("the state at {shown} is not known: the uploader was down or partitioned at that time"),
                [before].into_iter().chain(after).map(flag).collect(),
            ),
            several => (
                format!("the uploader's clock showed {shown} more than once"),
                several.iter().map(|found| flag(&found.before)).collect(),
            ),
        };
        Err(Failure::new(text).advise(format!(
            "Choose a restore point of {}/{}{}, or find a revision with etcdutl backup history:\n  {}",
            self.target,
            history.name,
            self.target.parameters(),
            choices.join("\n  ")
        )))
    }

    /// Of several histories that record one Raft log, keeps the one that reaches furthest.
    fn without_duplicates<'h>(&self, histories: &[&'h History]) -> Vec<&'h History> {
        let order = |history: &History| (history.tip(), !history.snapshots.is_empty(), history.name);
        let is_covered = |shorter: &History| {
            histories
                .iter()
                .any(|longer| order(longer) > order(shorter) && self.is_prefix(shorter, longer))
        };
        histories.iter().copied().filter(|history| !is_covered(history)).collect()
    }

    /// Whether `longer` records the same Raft log as all of `shorter`.
    fn is_prefix(&self, shorter: &History, longer: &History) -> bool {
        let links = [longer.link_to(shorter.name), shorter.link_to(longer.name)];
        let continued = links.into_iter().flatten().filter(|link| link.relation == Relation::Continues);
        match continued.map(|link| link.tip).max() {
            None => false,
            Some(tip) if shorter.tip() <= tip => true,
            // Both have grown since, as during a rolling upgrade. A copy of the cluster would look the same.
            Some(_) => match self.last_request(shorter) {
                Some(request) => self.holds(longer, &request),
                None => self.reproduces(longer, shorter) == Some(true),
            },
        }
    }

    /// Whether the entries of `longer` give the hashes in the names of the last segments of `shorter`, over at least one
    /// request. This needs no key of `shorter`.
    fn reproduces(&self, longer: &History, shorter: &History) -> Option<bool> {
        let mut last = shorter.tip();
        for _ in 0..COMPARED_SEGMENTS {
            let [from, end] = shorter.segments.iter().rfind(|segment| segment.last == last)?.points()?;
            let mut entries = BTreeMap::new();
            for object in longer.path(from.index).into_iter().take_while(|object| object.first <= last) {
                let read = download::segment(&self.target, longer.name, object).ok()?.entries;
                entries.extend(read.into_iter().map(|entry| (entry.index(), entry)));
            }
            let compared = || entries.range(from.index + 1..=last).map(|(_, entry)| entry);
            let is_equal = compared().fold(from, Point::after) == end;
            if !is_equal || compared().any(is_request) {
                return Some(is_equal);
            }
            last = from.index;
        }
        None
    }

    fn last_request(&self, history: &History) -> Option<Entry> {
        let mut history = history.clone();
        // Members of an earlier release replace their newest segment twice a second.
        for _ in 0..COMPARED_SEGMENTS {
            let object = history.last_segment()?.clone();
            match download::segment(&self.target, history.name, &object) {
                Ok(segment) => match segment.entries.into_iter().rfind(is_request) {
                    Some(request) => return Some(request),
                    None => history.remove(|file| file == object.file),
                },
                Err(Unreadable::Missing(_)) => history = History::list(&self.target, history.name).ok()?,
                Err(_) => return None,
            }
        }
        None
    }

    fn holds(&self, history: &History, entry: &Entry) -> bool {
        let index = entry.index.unwrap_or(0);
        let read = |history: &History| {
            let object = history
                .segments
                .iter()
                .rfind(|segment| (segment.first..=segment.last).contains(&index))?;
            download::segment(&self.target, history.name, object).ok()
        };
        let segment = read(history).or_else(|| read(&History::list(&self.target, history.name).ok()?));
        segment.is_some_and(|segment| segment.entries.contains(entry))
    }

    fn ambiguous(&self, reason: &str, candidates: &[&History]) -> Failure {
        let advice = format!(
            "Use the URL of the history that you want. To delete one that is no longer needed, run etcdutl backup retire URL.\n{}",
            self.describe(candidates)
        );
        Failure::new(format!("{}: {reason}", self.target)).advise(advice)
    }

    pub(crate) fn describe(&self, histories: &[&History]) -> String {
        let (target, parameters) = (&self.target, self.target.parameters());
        let line = |history: &&History| format!("  {target}/{}{parameters}: {}", history.name, list::summary(history));
        format!("The backup holds:\n{}", histories.iter().map(line).collect::<Vec<_>>().join("\n"))
    }
}

/// Whether `new` was restored from `old` or its descendants, and `old` has not been written since.
fn replaces(new: &History, old: &History) -> bool {
    new.link_to(old.name)
        .is_some_and(|link| link.relation != Relation::Continues && old.tip() <= link.tip)
}

/// Whether links connect all of them.
fn are_related(histories: &[&History]) -> bool {
    let mut family: BTreeSet<HistoryName> = histories.iter().take(1).map(|history| history.name).collect();
    loop {
        let size = family.len();
        for history in histories {
            let names = || history.links.iter().map(|link| link.parent).chain([history.name]);
            if names().any(|name| family.contains(&name)) {
                family.extend(names());
            }
        }
        if family.len() == size {
            return histories.iter().all(|history| family.contains(&history.name));
        }
    }
}
