//! `backup verify`: reads every object, and checks that the segments and snapshots of a history form one Raft log.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use ::backup::{History, Point, SegmentObject, Target};
use compat::sizes;

use super::download::{self, Unreadable};
use super::{Catalog, target_error};
use crate::progress::Progress;
use crate::{Failure, log};

/// A history in which nothing is corrupt or missing.
#[derive(Debug, serde::Serialize)]
pub struct Intact {
    history: String,
    objects: usize,
    size: u64,
}

impl std::fmt::Display for Intact {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        writeln!(
            out,
            "{} is intact: {} objects, {}",
            self.history,
            self.objects,
            sizes::text(self.size)
        )
    }
}

/// Verifies a backup.
///
/// # Errors
/// Objects are corrupt or missing, each listed on its own line, or the target cannot be read.
pub fn verify_backup(url: &str) -> Result<Vec<Intact>, Failure> {
    verify_target(super::open(url, log::log_line)?)
}

/// As [`verify_backup`], for a target that is already open.
///
/// # Errors
/// As [`verify_backup`].
pub fn verify_target(target: Target) -> Result<Vec<Intact>, Failure> {
    let catalog = Catalog::open(target)?;
    let (mut intact, mut faults, mut unread) = (Vec::new(), Vec::new(), None);
    let histories = catalog.histories();
    for history in &histories {
        // After a key rotation, the given key may decrypt only the later histories.
        let Ok(mut found) = check(&catalog.target, history).map_err(|failure| _ = unread.get_or_insert(failure)) else {
            continue;
        };
        // A history with a successor may be in the middle of its deletion.
        let has_successor = catalog
            .all
            .iter()
            .any(|other| other.name > history.name && other.link_to(history.name).is_some());
        if history.snapshots.is_empty() && !has_successor {
            found.push(format!(
                "{}/{} has no snapshot: nothing can be restored from it",
                catalog.target, history.name
            ));
        }
        if found.is_empty() {
            intact.push(Intact {
                history: history.name.to_string(),
                objects: history.snapshots.len() + history.segments.len(),
                size: history.bytes,
            });
        }
        faults.extend(found);
    }
    if let Some(failure) = unread {
        let others = intact.iter().map(Intact::to_string).collect::<String>() + &faults.join("\n");
        return Err(if others.is_empty() {
            failure
        } else {
            failure.advise(others.trim_end().to_owned())
        });
    } else if faults.is_empty() {
        return Ok(intact);
    }
    Err(Failure::new(format!(
        "{} objects are corrupt or missing\n{}",
        faults.len(),
        faults.join("\n")
    )))
}

fn check(target: &Target, history: &History) -> Result<Vec<String>, Failure> {
    let name = history.name;
    let (mut faults, mut has_changed) = (Vec::new(), false);
    let mut record = |unreadable| match unreadable {
        Unreadable::Missing(_) => {
            has_changed = true;
            ControlFlow::Continue(())
        }
        Unreadable::Corrupt(text) => {
            faults.push(text);
            ControlFlow::Continue(())
        }
        Unreadable::Fatal(text) => ControlFlow::Break(Failure::new(text)),
    };
    let (mut done, mut progress) = (0, Progress::default());
    let all = (history.snapshots.len() + history.segments.len()) as u64;
    for snapshot in &history.snapshots {
        let read = download::snapshot(target, name, snapshot, &mut |_| Ok(()));
        if let Some(ControlFlow::Break(failure)) = read.err().map(&mut record) {
            return Err(failure);
        }
        done += 1;
        progress.show_percent("reading", done, all);
    }
    let (named, mut conflicts) = (named_hashes(history), BTreeSet::new());
    let contradicts = |point: &Point| {
        named
            .get(&point.index)
            .is_some_and(|hashes| hashes.iter().any(|h| *h != point.hash))
    };
    let objects: Vec<&SegmentObject> = history.segments.iter().collect();
    let read = download::segments(target, name, &objects, |object, segment| {
        done += 1;
        progress.show_percent("reading", done, all);
        match (segment, object.points()) {
            (Err(unreadable), _) => record(unreadable)?,
            (Ok(segment), Some([from, _])) => {
                let points = segment.entries.iter().scan(from, |point, entry| {
                    *point = point.after(entry);
                    Some(*point)
                });
                conflicts.extend([from].into_iter().chain(points).find(contradicts).map(|point| point.index));
            }
            (Ok(_), None) => {}
        }
        ControlFlow::Continue(())
    });
    if let ControlFlow::Break(failure) = read {
        return Err(failure);
    }
    faults.extend(
        conflicts
            .first()
            .map(|index| format!("{target}/{name}: two clusters wrote to it, from index {index}")),
    );
    faults.extend(missing_entries(target, history, has_changed)?);
    for unknown in &history.unknown {
        faults.push(format!("{target}/{name}/{} is not a backup object", unknown.escape_debug()));
    }
    Ok(faults)
}

/// Members merge and expire objects meanwhile, so entries are missing only if a new listing has a gap too.
pub(super) fn missing_entries(target: &Target, history: &History, has_changed: bool) -> Result<Vec<String>, Failure> {
    if !has_changed && history.gaps().is_empty() {
        return Ok(Vec::new());
    }
    let (name, gaps) = (history.name, History::list(target, history.name).map_err(target_error)?.gaps());
    Ok(gaps
        .iter()
        .map(|gap| format!("{target}/{name}: the entries {} to {} are missing", gap.first, gap.last))
        .collect())
}

/// The running hashes that object names state, by index.
fn named_hashes(history: &History) -> BTreeMap<u64, Vec<u64>> {
    let of_segments = history.segments.iter().filter_map(SegmentObject::points).flatten();
    let mut hashes: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
    for point in of_segments.chain(history.snapshots.iter().filter_map(|snapshot| snapshot.point())) {
        hashes.entry(point.index).or_default().push(point.hash);
    }
    hashes
}
