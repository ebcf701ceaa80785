//! The objects of one history, and what can be restored from them according to their names.

use std::io;

use crate::object::{FORMAT, HistoryName, Link, Meta, Object, Relation, SegmentObject, SnapshotObject};
use crate::target::{Item, Target};

/// The listing of a history's directory, in either format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct History {
    pub name: HistoryName,
    pub format: u32,
    pub meta: Option<Meta>,
    pub links: Vec<Link>,
    /// Sorted by index.
    pub snapshots: Vec<SnapshotObject>,
    /// Sorted by first index. They overlap after a merge or an uploader takeover.
    pub segments: Vec<SegmentObject>,
    /// Names that belong to no backup format.
    pub unknown: Vec<String>,
    /// The size of all objects at the time of the listing.
    pub bytes: u64,
}

/// A range of Raft indexes that no segment holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hole {
    pub first: u64,
    pub last: u64,
}

impl History {
    /// Lists every history of a target, oldest first.
    ///
    /// # Errors
    /// Listing the target failed.
    pub fn list_all(target: &Target) -> io::Result<Vec<History>> {
        let mut names: Vec<_> = target.dirs()?.iter().filter_map(|name| HistoryName::parse(name)).collect();
        names.sort_unstable();
        names.into_iter().map(|name| History::list(target, name)).collect()
    }

    /// # Errors
    /// Listing the target failed.
    pub fn list(target: &Target, name: HistoryName) -> io::Result<History> {
        Ok(History::of(name, &target.objects(name, "")?))
    }

    /// Deletes all of its objects. Repeat it after a failure.
    ///
    /// # Errors
    /// The store's error.
    pub fn delete(&self, target: &Target) -> io::Result<()> {
        let files = target.objects(self.name, "")?.into_iter().map(|item| item.name).collect();
        let mut paths: Vec<String> = deletion_order(files).iter().map(|file| format!("{}/{file}", self.name)).collect();
        // A store deletes many objects at once, in any order.
        let last = paths.pop();
        target.store().remove_all(&paths)?;
        target.store().remove_all(last.as_slice())?;
        target.store().remove_folder(&self.name.to_string())
    }

    pub fn of(name: HistoryName, items: &[Item]) -> History {
        let mut history = History {
            name,
            format: 1,
            meta: None,
            links: Vec::new(),
            snapshots: Vec::new(),
            segments: Vec::new(),
            unknown: Vec::new(),
            bytes: items.iter().map(|item| item.size).fold(0, u64::saturating_add),
        };
        for item in items {
            match Object::parse(item) {
                Some(object) => history.insert(object),
                None if item.name.starts_with(crate::object::CHECK) => {}
                None => history.unknown.push(item.name.clone()),
            }
        }
        history
    }

    pub(crate) fn insert(&mut self, object: Object) {
        let mut format = FORMAT;
        match object {
            Object::Segment(segment) => {
                format = if segment.summary().is_some() { FORMAT } else { 1 };
                let key = (segment.first, segment.last);
                let at = self.segments.partition_point(|other| (other.first, other.last) <= key);
                self.segments.insert(at, segment);
            }
            Object::Snapshot(snapshot) => {
                format = if snapshot.hash.is_some() { FORMAT } else { 1 };
                let key = (snapshot.index, snapshot.clock);
                let at = self.snapshots.partition_point(|other| (other.index, other.clock) <= key);
                self.snapshots.insert(at, snapshot);
            }
            Object::Meta(meta) => self.meta = Some(meta),
            Object::Link(link) => self.links.push(link),
            Object::Format(later) => format = later,
        }
        self.format = self.format.max(format);
    }

    /// Forgets the objects with these names.
    pub fn remove(&mut self, is_removed: impl Fn(&str) -> bool) {
        self.segments.retain(|segment| !is_removed(&segment.file));
        self.snapshots.retain(|snapshot| !is_removed(&snapshot.file));
        self.links.retain(|link| !is_removed(&link.to_string()));
        self.meta.take_if(|meta| is_removed(&meta.to_string()));
    }

    /// Whether it holds no data.
    pub fn is_empty(&self) -> bool {
        self.snapshots.is_empty() && self.segments.is_empty()
    }

    pub fn cluster(&self) -> Option<u64> {
        if self.format == 1 {
            Some(self.name.id)
        } else {
            self.meta.map(|meta| meta.cluster)
        }
    }

    /// The segment that ends last.
    pub fn last_segment(&self) -> Option<&SegmentObject> {
        self.segments.iter().max_by_key(|segment| segment.last)
    }

    /// The highest Raft index in any object.
    pub fn tip(&self) -> u64 {
        let snapshot = self.snapshots.last().map_or(0, |snapshot| snapshot.index);
        self.last_segment().map_or(0, |segment| segment.last).max(snapshot)
    }

    /// No recorded revision is higher than this.
    pub fn highest_revision(&self) -> i64 {
        let snapshot = self.snapshots.last();
        let mut highest = snapshot.map_or(0, |snapshot| snapshot.revision);
        if self.format == 1 {
            // Format 1 names no revisions of segments, but an entry creates at most one.
            let entries = self.tip() - snapshot.map_or(0, |snapshot| snapshot.index);
            highest = highest.saturating_add(i64::try_from(entries).unwrap_or(i64::MAX));
        }
        let summaries = self.segments.iter().filter_map(SegmentObject::summary);
        summaries.map(|summary| summary.revision).fold(highest, i64::max)
    }

    /// The same for several histories, or 0 for none.
    pub fn highest_revision_of<'h>(histories: impl IntoIterator<Item = &'h History>) -> i64 {
        histories.into_iter().map(History::highest_revision).max().unwrap_or(0)
    }

    /// The revision at `index` is at most this, by the names of the objects that end no later. An entry creates at most
    /// one revision, so this can be far below the revision in the name of a segment that ends within a backlog.
    pub fn revision_bound(&self, index: u64) -> Option<i64> {
        let snapshots = self.snapshots.iter().map(|snapshot| (snapshot.index, snapshot.revision));
        let segments = self
            .segments
            .iter()
            .filter_map(|segment| Some((segment.last, segment.summary()?.revision)));
        let bound = |(at, revision): (u64, i64)| Some(revision.saturating_add_unsigned(index.checked_sub(at)?));
        snapshots.chain(segments).filter_map(bound).min()
    }

    /// The fewest segments that hold the entries after `from`, up to the first gap.
    pub fn path(&self, from: u64) -> Vec<&SegmentObject> {
        cover(&self.segments, from, |segment| (segment.first, segment.last))
    }

    /// The last index that replay from `from` reaches.
    pub fn reach(&self, from: u64) -> u64 {
        self.path(from).last().map_or(from, |segment| segment.last)
    }

    /// The newest restorable index; `None` without a snapshot.
    pub fn restorable(&self) -> Option<u64> {
        self.snapshots.last().map(|snapshot| self.reach(snapshot.index))
    }

    /// Entries after the first snapshot that no segment holds. Members leave no gaps, so objects were lost.
    pub fn gaps(&self) -> Vec<Hole> {
        let Some(first) = self.snapshots.first() else { return Vec::new() };
        let (mut gaps, mut end) = (Vec::new(), first.index);
        for segment in &self.segments {
            if segment.first > end + 1 {
                let (first, last) = (end + 1, segment.first - 1);
                gaps.push(Hole { first, last });
            }
            end = end.max(segment.last);
        }
        gaps
    }

    /// The link to `parent` that vouches for the most entries.
    pub fn link_to(&self, parent: HistoryName) -> Option<&Link> {
        self.links
            .iter()
            .filter(|link| link.parent == parent)
            .max_by_key(|link| (link.tip, link.clock))
    }

    /// The link to its immediate parent.
    pub fn parent(&self) -> Option<&Link> {
        let direct = self.links.iter().filter(|link| link.relation != Relation::Replaces);
        direct.filter(|link| link.parent < self.name).max_by_key(|link| link.parent)
    }
}

/// An interrupted deletion leaves a history that has no snapshot, and still has its meta object.
pub(crate) fn deletion_order(mut files: Vec<String>) -> Vec<String> {
    let kinds = ["snapshot-", "log-", "parent-", "meta-"];
    files.sort_by_key(|file| kinds.iter().position(|kind| file.starts_with(kind)));
    files
}

/// Picks the fewest of `items`, which are sorted by first index, that cover the indexes after `from` without a gap.
pub(crate) fn cover<T>(items: &[T], from: u64, range: impl Fn(&T) -> (u64, u64)) -> Vec<&T> {
    let (mut path, mut end, mut rest) = (Vec::new(), from, items);
    loop {
        let (candidates, later) = rest.split_at(rest.partition_point(|item| range(item).0 <= end.saturating_add(1)));
        let Some(best) = candidates
            .iter()
            .max_by_key(|item| range(item).1)
            .filter(|item| range(item).1 > end)
        else {
            return path;
        };
        path.push(best);
        (end, rest) = (range(best).1, later);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sizes_in_a_listing_do_not_overflow() {
        let items = ["a", "b"].map(|name| Item {
            name: name.to_owned(),
            size: u64::MAX,
        });
        let name = HistoryName {
            id: 1,
            begun: crate::Moment::default(),
        };
        assert_eq!(History::of(name, &items).bytes, u64::MAX);
    }
}
