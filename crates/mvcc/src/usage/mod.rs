//! The size of the data by prefix. It is derived, never stored: summed at startup, then kept current by the writer and
//! by compactions.
//!
//! Invariants:
//!
//! - A row holds all records of its prefix, so it equals a scan of the database.
//! - The number of rows is bounded. Records without a row are counted in an overflow row, and no row is added next to an
//!   overflow row that is in use, because some records of the new prefix might be in there.

mod compacted;
mod meters;
mod prefix;

use std::collections::HashMap;

use api::pb::quorate::{SpaceResponse, SpaceRow};

pub(crate) use compacted::LeaseWidths;
pub use meters::Meters;
#[cfg(test)]
use prefix::MAX_PREFIX_BYTES;
pub use prefix::{row_under, usage_prefixes};

const MAX_FIRST_LEVEL: usize = 4096;
const MAX_SECOND_LEVEL: usize = 20_000;
/// The maximum number of rows in a response.
const MAX_ROWS: usize = 1000;

/// Bytes are the lengths of keys plus values. In a change, the numbers may be negative.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sizes {
    pub keys: i64,
    pub live_bytes: i64,
    /// Replaced versions and tombstones.
    pub history_bytes: i64,
}

impl Sizes {
    /// The change made by a new record of a key whose live version had `previous` bytes.
    pub(crate) fn of_record(bytes: u32, is_tombstone: bool, previous: Option<u32>) -> Sizes {
        let (bytes, replaced) = (i64::from(bytes), previous.map_or(0, i64::from));
        let live = if is_tombstone { 0 } else { bytes };
        Sizes {
            keys: i64::from(!is_tombstone) - i64::from(previous.is_some()),
            live_bytes: live - replaced,
            history_bytes: bytes - live + replaced,
        }
    }

    /// The change made by compacting a record away.
    pub(crate) fn of_compacted(bytes: u32) -> Sizes {
        Sizes {
            history_bytes: -i64::from(bytes),
            ..Sizes::default()
        }
    }

    fn add(&mut self, change: Sizes) {
        self.keys += change.keys;
        self.live_bytes += change.live_bytes;
        self.history_bytes += change.history_bytes;
    }

    fn is_empty(&self) -> bool {
        *self == Sizes::default()
    }

    fn row(self, name: String) -> SpaceRow {
        SpaceRow {
            name,
            keys: self.keys as u64,
            live_bytes: self.live_bytes as u64,
            history_bytes: self.history_bytes as u64,
            quota_permille: None,
        }
    }
}

#[derive(Debug, Default)]
struct Group {
    total: Sizes,
    /// By the part of the second-level prefix after the first-level one.
    rows: HashMap<Box<[u8]>, Sizes>,
    overflow: Sizes,
}

#[derive(Debug, Default)]
pub(crate) struct Usage {
    groups: HashMap<Box<[u8]>, Group>,
    overflow: Sizes,
    second_level: usize,
}

impl Usage {
    pub(crate) fn add(&mut self, key: &[u8], change: Sizes) {
        let (first, second) = usage_prefixes(key);
        let is_full = self.groups.len() >= MAX_FIRST_LEVEL || !self.overflow.is_empty();
        let group = match self.groups.get_mut(first) {
            Some(group) => group,
            None if is_full => return self.overflow.add(change),
            None => self.groups.entry(first.into()).or_default(),
        };
        self.second_level -= group.rows.len();
        group.add(&second[first.len()..], change, MAX_SECOND_LEVEL - self.second_level);
        self.second_level += group.rows.len();
        if group.total.is_empty() {
            self.groups.remove(first);
        }
    }

    /// Copies the rows that [`row_under`] assigns to the keys that start with `filter`.
    pub(crate) fn list(&self, filter: &[u8]) -> Listing {
        let (mut rows, mut other) = (Vec::new(), Sizes::default());
        if filter.is_empty() {
            other.add(self.overflow);
        }
        for (first, group) in &self.groups {
            if first.starts_with(filter) && first.len() > filter.len() {
                rows.push((first.to_vec(), group.total));
            } else if let Some(rest) = filter.strip_prefix(&**first) {
                let within = group.rows.iter().filter(|(second, _)| second.starts_with(rest));
                rows.extend(within.map(|(second, sizes)| ([&**first, second].concat(), *sizes)));
                if rest.is_empty() {
                    other.add(group.overflow);
                }
            }
        }
        Listing { rows, other }
    }
}

/// A copy of some rows, so that the writer does not wait while they are sorted.
pub(crate) struct Listing {
    rows: Vec<(Vec<u8>, Sizes)>,
    other: Sizes,
}

impl Listing {
    pub(crate) fn report(self, escape: fn(&[u8]) -> String) -> SpaceResponse {
        let Listing { mut rows, mut other } = self;
        let stored = |sizes: &Sizes| sizes.live_bytes + sizes.history_bytes;
        rows.sort_unstable_by(|a, b| stored(&b.1).cmp(&stored(&a.1)).then_with(|| a.0.cmp(&b.0)));
        rows.drain(rows.len().min(MAX_ROWS)..).for_each(|(_, sizes)| other.add(sizes));
        SpaceResponse {
            rows: rows.into_iter().map(|(name, sizes)| sizes.row(escape(&name))).collect(),
            other: Some(other.row(String::new())),
        }
    }
}

impl Group {
    fn add(&mut self, name: &[u8], change: Sizes, max_rows: usize) {
        self.total.add(change);
        let is_full = self.rows.len() >= max_rows || !self.overflow.is_empty();
        let row = match self.rows.get_mut(name) {
            Some(row) => row,
            None if is_full => return self.overflow.add(change),
            None => self.rows.entry(name.into()).or_default(),
        };
        row.add(change);
        if row.is_empty() {
            self.rows.remove(name);
            // Otherwise every group could keep the memory of a full table.
            if self.rows.capacity() > 4 * self.rows.len() {
                self.rows.shrink_to_fit();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(bytes: &[u8]) -> String {
        String::from_utf8_lossy(bytes).into_owned()
    }

    /// Tables and names, with the allocator's overhead.
    fn memory(usage: &Usage) -> usize {
        fn of<V>(map: &HashMap<Box<[u8]>, V>) -> usize {
            map.capacity() * 8 / 7 * (size_of::<(Box<[u8]>, V)>() + 1)
                + map.keys().map(|key| key.len() + 32).sum::<usize>()
        }
        of(&usage.groups) + usage.groups.values().map(|group| of(&group.rows) + 80).sum::<usize>()
    }

    #[test]
    fn a_million_prefixes_take_bounded_memory_and_lose_no_bytes() {
        let long = "x".repeat(MAX_PREFIX_BYTES - 20);
        for groups in [1, 4000, 1_000_000] {
            let mut usage = Usage::default();
            for n in 0..1_000_000 {
                usage.add(
                    format!("/{}/{long}{n}/key", n % groups).as_bytes(),
                    Sizes::of_record(10, false, None),
                );
            }
            assert!(memory(&usage) < 8 << 20, "{groups}: {}", memory(&usage));
            let report = usage.list(b"").report(text);
            assert_eq!(
                report.rows.iter().chain(&report.other).map(|row| row.live_bytes).sum::<u64>(),
                10_000_000
            );
        }
    }

    #[test]
    fn a_prefix_in_the_overflow_row_gets_no_row_of_its_own_until_that_is_empty() {
        let mut usage = Usage::default();
        let create = |usage: &mut Usage, key: &str| usage.add(key.as_bytes(), Sizes::of_record(10, false, None));
        let purge = |usage: &mut Usage, key: &str| {
            usage.add(key.as_bytes(), Sizes::of_record(3, true, Some(10)));
            usage.add(key.as_bytes(), Sizes::of_compacted(13));
        };
        (0..MAX_SECOND_LEVEL).for_each(|n| create(&mut usage, &format!("/a/{n}/k")));
        create(&mut usage, "/a/late/1");
        purge(&mut usage, "/a/0/k");
        create(&mut usage, "/a/late/2");
        assert_eq!(usage.list(b"/a/late/").report(text).rows, []);
        purge(&mut usage, "/a/late/1");
        purge(&mut usage, "/a/late/2");
        create(&mut usage, "/a/late/3");
        assert_eq!(usage.list(b"/a/late/").report(text).rows[0].keys, 1);
    }
}
