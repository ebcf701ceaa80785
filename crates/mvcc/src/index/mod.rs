//! The key index: an ordered in-memory map from each key to its revisions, like etcd's `treeIndex`.
//!
//! The writer records each new revision here, and gets the key's create revision and version. Readers look up which
//! revision of a key to fetch. There is one writer and many readers; a long read releases the lock after each bounded
//! slice of keys. The index holds no values, and never accesses the database.

mod counts;
mod generations;
mod keys;
mod recent;
#[cfg(test)]
mod tests;
mod tree;
mod versions;

use std::ops::ControlFlow;

use api::Revision;
use parking_lot::RwLock;

use crate::usage::Sizes;

use recent::RecentChanges;
use tree::{Tree, Visit, Walk};
use versions::Versions;

/// Keys that a walk visits before it releases the lock.
const SLICE_KEYS: usize = 512;

/// The keys that a request's `key` and `range_end` select.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyRange<'a> {
    pub from: &'a [u8],
    pub until: Until<'a>,
}

/// The end of a [`KeyRange`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Until<'a> {
    /// Only `from`.
    Single,
    /// From `from` up to this key, exclusive. Empty if this key is not greater than `from`.
    Before(&'a [u8]),
    /// All keys from `from` on.
    Unbounded,
}

impl<'a> KeyRange<'a> {
    /// Interprets a request's fields: an empty `range_end` selects only `key`, and a single zero byte means no upper
    /// bound.
    pub fn of(key: &'a [u8], range_end: &'a [u8]) -> KeyRange<'a> {
        let until = match range_end {
            [] => Until::Single,
            [0] => Until::Unbounded,
            end => Until::Before(end),
        };
        KeyRange { from: key, until }
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        match self.until {
            Until::Single => key == self.from,
            Until::Before(end) => self.from <= key && key < end,
            Until::Unbounded => self.from <= key,
        }
    }
}

/// The state of a key at a revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyRevision {
    /// The key's last change at or below the requested revision. Its value is stored under this revision.
    pub modified: Revision,
    /// The create revision: the main revision at which the key's generation began.
    pub created: i64,
    /// The number of changes in the generation, up to and including `modified`.
    pub version: i64,
    /// Whether that change attached the key to a lease. The lease ID is only in the stored key-value pair.
    pub leased: bool,
}

/// The effect of a put on its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PutOutcome {
    /// `create_revision` of the new key-value pair.
    pub created: i64,
    /// `version` of the new key-value pair.
    pub version: i64,
    /// The revision of the previous value, if the key existed.
    pub previous: Option<Revision>,
}

/// The error for deleting a key that does not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("mvcc: revision not found")]
pub(crate) struct NoSuchKey;

/// The revisions at or below a compact revision that survive the compaction, sorted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeepSet {
    pub(crate) sorted: Vec<Revision>,
}

impl KeepSet {
    pub(crate) fn contains(&self, revision: Revision) -> bool {
        self.sorted.binary_search(&revision).is_ok()
    }
    pub(crate) fn is_empty(&self) -> bool {
        self.sorted.is_empty()
    }
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.sorted.len()
    }
    #[cfg(test)]
    pub(crate) fn iter(&self) -> impl Iterator<Item = Revision> + '_ {
        self.sorted.iter().copied()
    }
}

/// The progress of an index compaction.
#[derive(Debug)]
pub(crate) struct Compaction {
    revision: i64,
    /// The first key of the next slice, or `None` when the compaction is done.
    next: Option<Vec<u8>>,
    kept: Vec<Revision>,
    obsolete: tree::Obsolete,
}

impl Compaction {
    /// What the last step has removed: each change with its key, and whether it is a tombstone.
    pub(crate) fn removed(&self) -> impl Iterator<Item = (&[u8], KeyRevision, bool)> {
        self.obsolete
            .iter()
            .flat_map(|(key, removed)| removed.changes().map(|(change, is_tombstone)| (&key[..], change, is_tombstone)))
    }

    /// The revisions that were kept. Call it only after [`KeyIndex::compact_step`] has returned true.
    pub(crate) fn into_kept(mut self) -> KeepSet {
        assert!(self.next.is_none(), "compaction is not finished");
        self.kept.sort_unstable();
        KeepSet { sorted: self.kept }
    }
}

/// A record of the `key` bucket, as startup reads it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Stored {
    Put { created: i64, version: i64, leased: bool },
    Tombstone,
}

#[derive(Debug, Default)]
struct State {
    tree: Tree,
    /// The highest main revision in the index.
    newest: i64,
    recent: RecentChanges,
}

/// The key index. All methods take `&self`, but only one writer at a time may put or delete. Compaction may run
/// concurrently.
#[derive(Debug, Default)]
pub(crate) struct KeyIndex {
    state: RwLock<State>,
    counts: counts::Counts,
}

impl KeyIndex {
    pub(crate) fn new() -> KeyIndex {
        KeyIndex::default()
    }

    /// Records a put, with the length of the key plus its value. Also returns the previous length. `revision` must be
    /// greater than all earlier revisions of the key.
    pub(crate) fn put(&self, key: &[u8], revision: Revision, leased: bool, size: u32) -> (PutOutcome, Option<u32>) {
        let mut state = self.state.write();
        let (outcome, previous_size) = state.tree.put(key, revision, leased, size);
        state.newest = state.newest.max(revision.main);
        if outcome.previous.is_none() {
            state.recent.record_create(revision.main, key);
        }
        (outcome, previous_size)
    }

    /// The length of the key plus its newest value, if the key exists.
    pub(crate) fn size(&self, key: &[u8]) -> Option<u32> {
        self.state.read().tree.get(key)?.live_size()
    }

    /// Visits the live keys of a range with their sizes, in order and under the lock, while `visit` returns true.
    pub(crate) fn sizes(&self, range: KeyRange<'_>, visit: &mut dyn FnMut(&[u8], u32) -> bool) {
        if range.until == Until::Single {
            return self.size(range.from).into_iter().for_each(|size| _ = visit(range.from, size));
        }
        self.walk_keys(range, Some(i64::MAX), &mut |key, versions| {
            versions.live_size().is_none_or(|size| visit(key, size))
        });
    }

    /// Records a delete, and returns the revision of the deleted value.
    pub(crate) fn tombstone(&self, key: &[u8], revision: Revision) -> Result<Revision, NoSuchKey> {
        let mut state = self.state.write();
        let before = state.tree.tombstone(key, revision)?;
        state.newest = state.newest.max(revision.main);
        state.recent.record_delete(revision.main, key);
        Ok(before)
    }

    /// The key as of main revision `at`, including all of its sub revisions.
    pub(crate) fn get(&self, key: &[u8], at: i64) -> Option<KeyRevision> {
        self.state.read().tree.get(key)?.get(at)
    }

    /// Visits the keys that exist at `at` in order, until `limit` (0 for none) is reached or `visit` breaks. Returns
    /// the number of keys visited.
    ///
    /// `visit` runs under the index lock, so it must be quick. The lock is released every few hundred keys, and a
    /// concurrent compaction beyond `at` can then remove keys. The caller must check the compact revision afterwards.
    pub(crate) fn range(
        &self,
        range: KeyRange<'_>,
        at: i64,
        limit: usize,
        visit: &mut dyn FnMut(&[u8], KeyRevision) -> ControlFlow<()>,
    ) -> usize {
        if range.until == Until::Single {
            let found = self.get(range.from, at);
            let _ = found.map(|found| visit(range.from, found));
            return usize::from(found.is_some());
        }
        let mut visited = 0;
        self.walk_keys(range, Some(at), &mut |key, versions| {
            let Some(found) = versions.get(at) else { return true };
            visited += 1;
            visit(key, found).is_continue() && visited != limit
        });
        visited
    }

    /// As [`KeyIndex::range`], but saves reassembling the keys. For callers that fetch the stored pairs anyway.
    pub(crate) fn revisions(
        &self,
        range: KeyRange<'_>,
        at: i64,
        limit: usize,
        visit: &mut dyn FnMut(KeyRevision) -> ControlFlow<()>,
    ) -> usize {
        if range.until == Until::Single {
            return self.range(range, at, limit, &mut |_, found| visit(found));
        }
        let mut visited = 0;
        self.walk(range, Some(at), |versions| {
            let Some(found) = versions.get(at) else { return true };
            visited += 1;
            visit(found).is_continue() && visited != limit
        });
        visited
    }

    /// Visits the versions of each key in a range, in slices. With `at`, it may skip keys that do not exist at that
    /// revision.
    fn walk(&self, range: KeyRange<'_>, at: Option<i64>, mut visit: impl FnMut(&Versions) -> bool) {
        self.walk_slices(range, at, |state, from, end, live_only| {
            state.tree.visit(from, end, live_only, SLICE_KEYS, Visit::Versions(&mut visit))
        });
    }

    /// As [`KeyIndex::walk`], with the keys.
    fn walk_keys(&self, range: KeyRange<'_>, at: Option<i64>, visit: &mut dyn FnMut(&[u8], &Versions) -> bool) {
        self.walk_slices(range, at, |state, from, end, live_only| {
            state.tree.visit(from, end, live_only, SLICE_KEYS, Visit::Keys(visit))
        });
    }

    fn walk_slices(
        &self,
        range: KeyRange<'_>,
        at: Option<i64>,
        mut slice: impl FnMut(&State, &[u8], Option<&[u8]>, bool) -> Walk,
    ) {
        let end = match range.until {
            Until::Single => unreachable!("single keys use a point lookup"),
            Until::Before(end) if end <= range.from => return,
            Until::Before(end) => Some(end),
            Until::Unbounded => None,
        };
        let mut from = std::borrow::Cow::Borrowed(range.from);
        loop {
            let state = self.state.read();
            let live_only = at.is_some_and(|at| at >= state.newest);
            match slice(&state, &from, end, live_only) {
                Walk::Resume(next) => from = next.into(),
                Walk::Done | Walk::Stopped => return,
            }
        }
    }

    /// Counts the keys of a range that exist at `at`. At the newest revision, this takes logarithmic time. For a recent
    /// revision, it also scans the keys created or deleted since; for an older one, it walks the range, or only the
    /// previous page of a paged list.
    pub(crate) fn count(&self, range: KeyRange<'_>, at: i64) -> u64 {
        {
            let state = self.state.read();
            let newest = state.tree.count(range.from, range.until);
            if at >= state.newest {
                return newest;
            }
            if let Some(net_created) = state.recent.net_created_since(at, range) {
                return newest.checked_add_signed(-net_created).expect("more keys created than exist");
            }
        }
        self.counts.count(range, at, |range| {
            self.revisions(range, at, 0, &mut |_| ControlFlow::Continue(())) as u64
        })
    }

    /// The key's revisions from main revision `from` on. Of several in one main revision, only the last is returned.
    #[cfg(test)]
    pub(crate) fn since(&self, key: &[u8], from: i64) -> Vec<Revision> {
        self.state.read().tree.get(key).map_or(Vec::new(), |versions| versions.since(from))
    }

    /// The first main revision from `from` on at which a key in one of the ranges changed, or `i64::MAX` if none did.
    /// `None` if the ranges and their keys, deleted ones included, are more than `max_visits`.
    pub(crate) fn next_change(
        &self,
        ranges: &mut dyn Iterator<Item = KeyRange<'_>>,
        from: i64,
        max_visits: usize,
    ) -> Option<i64> {
        let (mut next, mut visits) = (i64::MAX, 0);
        for range in ranges {
            visits += 1;
            let mut visit = |versions: &Versions| {
                next = next.min(versions.next_change(from).unwrap_or(i64::MAX));
                visits += 1;
                visits <= max_visits
            };
            if range.until == Until::Single {
                if let Some(versions) = self.state.read().tree.get(range.from) {
                    visit(versions);
                }
            } else {
                self.walk(range, None, &mut visit);
            }
            if visits > max_visits {
                return None;
            }
        }
        Some(next)
    }

    /// Starts removing the revisions that are unreadable once `revision` is the compact revision.
    pub(crate) fn start_compaction(&self, revision: i64) -> Compaction {
        Compaction {
            revision,
            next: Some(Vec::new()),
            kept: Vec::new(),
            obsolete: Vec::new(),
        }
    }

    /// Compacts about `max_keys` keys under the lock. Returns true when the compaction is done.
    pub(crate) fn compact_step(&self, compaction: &mut Compaction, max_keys: usize) -> bool {
        let Compaction {
            revision,
            next,
            kept,
            obsolete,
        } = compaction;
        obsolete.clear();
        let Some(from) = next.take() else { return true };
        if let Walk::Resume(key) =
            self.state
                .write()
                .tree
                .compact(&from, *revision, max_keys, &mut |r| kept.push(r), obsolete)
        {
            *next = Some(key);
        }
        next.is_none()
    }

    /// The keep set for HashKV at `revision`: what a compaction would keep, without tombstones
    /// (`docs/internals/data-directory.md#hashes`). Does not change the index.
    pub(crate) fn keep(&self, revision: i64) -> KeepSet {
        let mut sorted = Vec::new();
        self.walk(ALL, None, |versions| {
            sorted.extend(versions.keep(revision));
            true
        });
        sorted.sort_unstable();
        KeepSet { sorted }
    }

    /// Rebuilds the index from the records of the `key` bucket, which must be in bucket order, each with its size. As
    /// in etcd, a tombstone for a key that is already deleted is ignored. `account` gets each record's change in usage.
    pub(crate) fn restore<'k>(
        &self,
        entries: impl Iterator<Item = (&'k [u8], Revision, Stored, u32)>,
        mut account: impl FnMut(&[u8], Sizes),
    ) {
        let mut state = self.state.write();
        for (key, revision, stored, size) in entries {
            state.newest = state.newest.max(revision.main);
            let mut is_ignored = false;
            let previous = state.tree.modify(key, &mut |versions| {
                let Some(versions) = versions else {
                    let mut versions = Versions::restored(revision, stored);
                    versions.set_size(size);
                    return (None, Some(versions));
                };
                let previous = versions.live_size();
                versions.set_size(size);
                match stored {
                    Stored::Put { leased, .. } => _ = versions.put(revision, leased),
                    Stored::Tombstone => is_ignored = versions.tombstone(revision).is_err(),
                }
                (previous, None)
            });
            // A compaction subtracts only what the index has.
            if !is_ignored {
                account(key, Sizes::of_record(size, matches!(stored, Stored::Tombstone), previous));
            }
        }
        let newest = state.newest;
        state.recent.reset(newest);
    }

    /// The number of keys, including deleted ones that are not yet compacted.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.state.read().tree.len()
    }

    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The number of keys that exist at the newest revision.
    pub(crate) fn live_len(&self) -> usize {
        self.state.read().tree.live() as usize
    }
}

/// All keys, including the empty one.
const ALL: KeyRange<'static> = KeyRange {
    from: b"",
    until: Until::Unbounded,
};
