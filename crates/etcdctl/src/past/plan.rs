//! The point that an undo proposes, and what it does to each key.

use std::collections::BTreeMap;

use api::pb::mvccpb::KeyValue;
use aws_lc_rs::digest;
use bytes::Bytes;
use etcdutl::Change;
use kubernetes::Object;

use super::objects;
use super::selection::Selection;
use super::source::{Search, Source, State};
use super::writer::Write;
use crate::exit::{ERROR, Exit};

const ONLY_LAST: &str = "this is only the last change. If the mistake began earlier, find that revision with etcdctl \
    history, and give the one before it as --to";
const ENCRYPTED: &str = "the value is encrypted at rest, so its last change may be only of its status, or the end of a \
    deletion that waited for a finalizer. In that case, choose an earlier revision from etcdctl history, and give it as --to";

/// Whether an undo without `--to` may revert this change.
fn is_candidate(change: &Change, only_deletions: bool) -> bool {
    let [before, after] = [&change.before, &change.after].map(|kv| kv.as_ref().map(|kv| &kv.value));
    match [before, after].map(|value| Object::read(value?)) {
        [Some(old), _] if old.is_being_deleted() => false,
        [_, Some(new)] if new.is_being_deleted() => true,
        _ if only_deletions => after.is_none(),
        [Some(old), Some(new)] => !new.differs_only_in_status(&old),
        _ => before != after,
    }
}

pub(super) struct Proposal {
    pub revision: i64,
    /// Why an earlier point may be the right one.
    pub doubts: Vec<String>,
}

/// When the deletion of a key began, and when that key was created.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Deletion {
    revision: i64,
    created: i64,
}

/// A tool can delete keys one by one. Advises the earliest point at which all keys still existed that were deleted later.
fn earlier_deletions(mut deletions: Vec<Deletion>, last: i64) -> Option<String> {
    deletions.sort_unstable();
    let (mut created, mut count, mut to) = (0, 0, 0);
    for deletion in deletions.iter().rev() {
        created = deletion.created.max(created);
        if deletion.revision <= created {
            break;
        }
        (count, to) = (count + usize::from(deletion.revision < last), deletion.revision - 1);
    }
    (count > 0).then(|| format!("{ONLY_LAST}. To get {count} more of the deleted keys back, add --to={to}"))
}

/// The revision before the last change through `through`, or before the deletion of the namespace began.
pub(super) fn propose(source: &Source, selection: &Selection, mut through: i64) -> Result<Proposal, Exit> {
    let namespace = selection
        .namespace()
        .map(|namespace| Selection::Key(namespace.key(selection.argument()).into()));
    let (watched, what) = namespace
        .as_ref()
        .map_or((selection, "change"), |key| (key, "deletion of the namespace"));
    if let Some(key) = namespace.as_ref().map(Selection::argument)
        && let Some(live) = source.state(selection, through)?.load(std::slice::from_ref(key))?.pop().flatten()
        && !objects::is_being_deleted(&live)
    {
        return Err(Exit::new(
            ERROR,
            "the namespace exists. To return its objects to an earlier point, give --to",
        ));
    }
    // The cluster first, and then the backup from its end, because a replay takes long.
    let mut starts = source.entry_points();
    starts.splice(..0, (!starts.is_empty()).then_some(1));
    let mut after = source.compacted(watched)?.min(through);
    loop {
        let (mut last, mut deleted) = (None, BTreeMap::new());
        let search = Search {
            selection: watched,
            after,
            through,
            only_deletions: false,
        };
        let period = source.changes(search, &mut |change| {
            if is_candidate(&change, namespace.is_some()) {
                match change.after.as_ref().is_none_or(objects::is_being_deleted) {
                    true => {
                        let created = change.before.as_ref().map_or(0, |kv| kv.create_revision);
                        deleted.insert(
                            change.key.clone(),
                            Deletion {
                                revision: change.revision,
                                created,
                            },
                        )
                    }
                    false => deleted.remove(&change.key),
                };
                last = Some(change);
            }
            Ok(())
        })?;
        let gap = period.gaps.iter().rfind(|gap| !gap.is_restore);
        let known_after = gap.map_or(period.after, |gap| gap.through);
        if let Some(last) = last.filter(|last| last.revision > known_after) {
            if namespace.is_some() && last.before.as_ref().is_none_or(|kv| Object::read(&kv.value).is_none()) {
                let text = "the namespace is encrypted at rest, so the start of its deletion is unknown: give --to";
                return Err(Exit::new(ERROR, text));
            }
            let mut doubts = Vec::from_iter(earlier_deletions(deleted.into_values().collect(), last.revision));
            if doubts.is_empty() && !matches!(selection, Selection::Key(_)) {
                doubts.push(ONLY_LAST.to_owned());
            }
            if last.before.is_some_and(|kv| kubernetes::encryption_key(&kv.value).is_some()) {
                doubts.push(ENCRYPTED.to_owned());
            }
            return Ok(Proposal {
                revision: last.revision - 1,
                doubts,
            });
        }
        through = known_after;
        let is_complete = known_after == after;
        let Some(start) = starts.iter().rfind(|start| **start < through && is_complete) else {
            let reason = source
                .lack_of_backup()
                .unwrap_or("the backup that can be read begins there, has a gap, or is a few seconds behind");
            let reason = if through > 1 {
                format!("; earlier ones are compacted, and {reason}")
            } else {
                String::new()
            };
            let is_directory = matches!(selection, Selection::Key(key) if key.ends_with(b"/"));
            let hint = if is_directory {
                ". For the keys under it, add --prefix"
            } else {
                ""
            };
            return Err(Exit::new(
                ERROR,
                format!("there is no {what} to undo after revision {through}{reason}{hint}"),
            ));
        };
        after = *start;
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Create,
    Overwrite,
    Delete,
    KeepLater,
    KeepChanged,
    SkipLeased,
}

impl Action {
    pub(super) fn label(self) -> &'static str {
        match self {
            Action::Create => "create",
            Action::Overwrite => "overwrite",
            Action::Delete => "delete",
            Action::KeepLater => "keep (created later; see --delete-later)",
            Action::KeepChanged => "keep (differs from --from)",
            Action::SkipLeased => "skip (had a lease; see --recreate-leased)",
        }
    }
}

pub(super) struct Step {
    pub key: Bytes,
    pub action: Action,
    /// At the point of the undo, and at the revision of the plan.
    pub then: Option<KeyValue>,
    pub now: Option<KeyValue>,
}

#[derive(Clone, Copy)]
pub(super) struct Requests {
    pub deletes_later: bool,
    pub recreates_leased: bool,
}

/// A write keeps the lease of the first version, or else gives the key that of the second.
fn lease_after(versions: [&Option<KeyValue>; 2]) -> i64 {
    versions
        .into_iter()
        .flatten()
        .map(|kv| kv.lease)
        .find(|lease| *lease != 0)
        .unwrap_or(0)
}

impl Step {
    fn new(key: Bytes, then: Option<KeyValue>, now: Option<KeyValue>, requests: Requests) -> Option<Step> {
        let has_lease = |kv: &KeyValue| kv.lease != 0;
        let action = match (&then, &now) {
            (None, None) => return None,
            (Some(then), Some(now)) if then.value == now.value => return None,
            (None, Some(_)) if requests.deletes_later => Action::Delete,
            (None, Some(_)) => Action::KeepLater,
            (Some(then), now)
                if has_lease(then) && !now.as_ref().is_some_and(has_lease) && !requests.recreates_leased =>
            {
                Action::SkipLeased
            }
            (Some(_), Some(_)) => Action::Overwrite,
            (Some(_), None) => Action::Create,
        };
        Some(Step { key, action, then, now })
    }

    pub(super) fn write(&self) -> Option<Write> {
        matches!(self.action, Action::Create | Action::Overwrite | Action::Delete).then(|| Write {
            key: self.key.clone(),
            value: self.then.as_ref().map(|kv| kv.value.clone()),
            lease: lease_after([&self.now, &self.then]),
            planned_at: Some(self.now.as_ref().map_or(0, |kv| kv.mod_revision)),
        })
    }
}

/// Spares the keys that are not as an undo to this state has left them.
pub(super) fn keep_changed(steps: &mut [Step], state: &State<'_>) -> Result<(), Exit> {
    let earlier = state.load(&Vec::from_iter(steps.iter().map(|step| step.key.clone())))?;
    for (step, earlier) in steps.iter_mut().zip(earlier) {
        let left = earlier.as_ref().map(|kv| (&kv.value, lease_after([&step.then, &earlier])));
        if left != step.now.as_ref().map(|kv| (&kv.value, kv.lease)) {
            step.action = Action::KeepChanged;
        }
    }
    Ok(())
}

/// Stands for the writes of a plan. The same two revisions mean other writes in another cluster, or after a restore.
pub(super) fn checksum(steps: &[Step]) -> String {
    let mut hash = digest::Context::new(&digest::SHA256);
    for Write {
        key,
        value,
        lease,
        planned_at,
    } in steps.iter().filter_map(Step::write)
    {
        hash.update(format!("{} {:?} {lease} {planned_at:?} ", key.len(), value.as_ref().map(Bytes::len)).as_bytes());
        hash.update(&key);
        hash.update(&value.unwrap_or_default());
    }
    String::from_iter(hash.finish().as_ref()[..4].iter().map(|byte| format!("{byte:02x}")))
}

/// A step for each selected key that differs between the two states, by key.
pub(super) fn steps(
    selection: &Selection,
    [then, now]: [&State<'_>; 2],
    requests: Requests,
) -> Result<Vec<Step>, Exit> {
    let mut revisions: BTreeMap<Bytes, [i64; 2]> = BTreeMap::new();
    for (side, state) in [then, now].into_iter().enumerate() {
        for kv in state.list(selection)? {
            revisions.entry(kv.key).or_default()[side] = kv.mod_revision;
        }
    }
    let keys = Vec::from_iter(revisions.into_iter().filter(|(_, [then, now])| then != now).map(|(key, _)| key));
    let values = then.load(&keys)?.into_iter().zip(now.load(&keys)?);
    let steps = keys.into_iter().zip(values);
    Ok(steps.filter_map(|(key, (then, now))| Step::new(key, then, now, requests)).collect())
}
