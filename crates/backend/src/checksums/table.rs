//! The checksum of each stored revision, in revision order.
//!
//! A table is immutable. The next commit's table shares all segments that the commit does not change.

use std::sync::Arc;

use api::Revision;

use crate::RevisionKey;

const SEGMENT_ENTRIES: usize = 1024;

/// A [`RevisionKey`] in 12 bytes, with the same order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position(pub [u32; 3]);

impl Position {
    /// `mvcc` accepts no negative revision, and no sub revision of 2^31 or more.
    pub(crate) fn of(RevisionKey { revision, tombstone }: RevisionKey) -> Position {
        let sub = (revision.sub as u32) << 1 | u32::from(tombstone);
        Position([(revision.main >> 32) as u32, revision.main as u32, sub])
    }

    pub(crate) fn key(self) -> RevisionKey {
        let Position([high, low, sub]) = self;
        RevisionKey {
            revision: Revision::new(i64::from(high) << 32 | i64::from(low), i64::from(sub >> 1)),
            tombstone: sub & 1 == 1,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub position: Position,
    /// The CRC-32C of the record's key and value, which HashKV also concatenates.
    pub record: u32,
    /// See [`super::Checksums::header`].
    pub header: u32,
    /// The length of the key and the value. Version 1 of the file lacks it: startup takes it from the database.
    pub len: u32,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Table {
    /// None is empty.
    segments: Vec<Arc<[Entry]>>,
    /// The last position of each segment, so that a search touches only one of them.
    ends: Vec<Position>,
}

impl Table {
    /// `added` follows all entries. Both lists are sorted.
    pub(crate) fn changed(&self, added: &[Entry], mut deleted: &[Position]) -> Table {
        let mut table = Table::default();
        let old = self.segments.iter().cloned().zip(self.ends.iter().copied());
        let new = added
            .chunks(SEGMENT_ENTRIES)
            .map(|chunk| (Arc::from(chunk), chunk[chunk.len() - 1].position));
        for (mut segment, mut end) in old.chain(new) {
            let here;
            (here, deleted) = deleted.split_at(deleted.partition_point(|position| *position <= end));
            if !here.is_empty() {
                let is_kept = |entry: &&Entry| here.binary_search(&entry.position).is_err();
                segment = segment.iter().filter(is_kept).copied().collect();
                let Some(last) = segment.last() else { continue };
                end = last.position;
            }
            if let Some(before) = table.segments.pop_if(|before| before.len() + segment.len() <= SEGMENT_ENTRIES) {
                table.ends.pop();
                segment = before.iter().chain(&segment[..]).copied().collect();
            }
            table.segments.push(segment);
            table.ends.push(end);
        }
        table
    }

    pub(crate) fn len(&self) -> usize {
        self.segments.iter().map(|segment| segment.len()).sum()
    }

    pub(crate) fn last(&self) -> Option<Position> {
        self.ends.last().copied()
    }

    /// The entries at and after `from`.
    pub(crate) fn from(&self, from: Position) -> Entries<'_> {
        let mut segments = self.segments[self.ends.partition_point(|end| *end < from)..].iter();
        let first = segments.next().map_or(&[][..], |segment| segment);
        Entries {
            rest: &first[first.partition_point(|entry| entry.position < from)..],
            segments,
        }
    }

    pub(crate) fn entries(&self) -> Entries<'_> {
        self.from(Position([0; 3]))
    }
}

#[derive(Clone)]
pub(crate) struct Entries<'t> {
    rest: &'t [Entry],
    segments: std::slice::Iter<'t, Arc<[Entry]>>,
}

impl<'t> Iterator for Entries<'t> {
    type Item = &'t Entry;

    fn next(&mut self) -> Option<&'t Entry> {
        if self.rest.is_empty() {
            self.rest = self.segments.next()?;
        }
        self.rest.split_off_first()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn position(main: u32) -> Position {
        Position([0, main, 0])
    }

    #[test]
    fn positions_keep_the_order_of_their_keys() {
        let keys = [
            (1, 0, false),
            (1, 0, true),
            (1, 1, false),
            (1, i64::from(i32::MAX), true),
            (1 << 40, 0, false),
        ];
        let keys = keys.map(|(main, sub, tombstone)| RevisionKey {
            revision: Revision::new(main, sub),
            tombstone,
        });
        assert!(keys.map(Position::of).is_sorted_by(|a, b| a < b));
        assert_eq!(keys.map(|key| Position::of(key).key()), keys);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn a_table_equals_a_sorted_set(commits in prop::collection::vec((0..3000_u32, 0..9000_u32, 1..4_usize), 1..8)) {
            let (mut table, mut model, mut next) = (Table::default(), BTreeSet::new(), 0);
            for (count, from, step) in commits {
                let entry = |main| Entry { position: position(main), record: main, header: 0, len: 0 };
                let added: Vec<Entry> = (next..next + count).map(entry).collect();
                model.extend(next..next + count);
                next += count;
                let deleted: Vec<u32> = (from / 2..from).step_by(step).filter(|main| model.remove(main)).collect();
                table = table.changed(&added, &deleted.into_iter().map(position).collect::<Vec<_>>());
                prop_assert!(table.from(position(from)).map(|entry| entry.record).eq(model.range(from..).copied()));
                prop_assert!(table.entries().map(|entry| entry.record).eq(model.iter().copied()));
                prop_assert_eq!((table.len(), table.last()), (model.len(), model.last().copied().map(position)));
            }
        }
    }
}
