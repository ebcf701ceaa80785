//! Counts at old revisions. Each page of a list reports how many keys are left, and walking them all for each page would
//! take quadratic time. A revision's keys never change, so a page subtracts from the count of an earlier one.

use std::collections::VecDeque;

use parking_lot::Mutex;

use super::{KeyRange, Until};

const MAX_LISTS: usize = 256;
/// Walking fewer keys is too cheap to displace another list.
const MIN_KEYS: u64 = 256;
const MAX_KEY_BYTES: usize = 4096;

#[derive(Debug)]
struct Counted {
    at: i64,
    from: Vec<u8>,
    end: Option<Vec<u8>>,
    keys: u64,
}

/// The least recently used comes first.
#[derive(Debug, Default)]
pub(super) struct Counts(Mutex<VecDeque<Counted>>);

impl Counts {
    /// `walk` counts the keys of a range at the revision `at`, which must be complete.
    pub(crate) fn count(&self, range: KeyRange<'_>, at: i64, mut walk: impl FnMut(KeyRange<'_>) -> u64) -> u64 {
        let end = match range.until {
            Until::Before(end) if range.from < end => Some(end),
            Until::Unbounded => None,
            Until::Before(_) | Until::Single => return walk(range),
        };
        let keys = match self.take_nearest(at, range.from, end) {
            // A count is wrong only at a compacted revision, where the caller discards it.
            Some(known) => known.keys.saturating_sub(walk(KeyRange {
                from: &known.from,
                until: Until::Before(range.from),
            })),
            None => walk(range),
        };
        if keys >= MIN_KEYS && range.from.len().max(end.map_or(0, <[u8]>::len)) <= MAX_KEY_BYTES {
            let mut lists = self.0.lock();
            if lists.len() == MAX_LISTS {
                lists.pop_front();
            }
            lists.push_back(Counted {
                at,
                from: range.from.to_vec(),
                end: end.map(<[u8]>::to_vec),
                keys,
            });
        }
        keys
    }

    fn take_nearest(&self, at: i64, from: &[u8], end: Option<&[u8]>) -> Option<Counted> {
        let mut lists = self.0.lock();
        let fitting = lists
            .iter()
            .enumerate()
            .filter(|(_, it)| it.at == at && it.end.as_deref() == end && *it.from <= *from);
        let (position, _) = fitting.max_by_key(|(_, it)| &it.from)?;
        lists.remove(position)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interleaved_lists_each_walk_their_keys_about_twice() {
        let (counts, mut walked) = (Counts::default(), 0);
        let lists = [(1, 8000_u16), (2, 8000), (1, 6000)];
        for from in (0..6000_u16).step_by(100) {
            for (at, end) in lists {
                let exact = |range: KeyRange<'_>| {
                    (0..9000_u16).step_by(at).filter(|key| range.contains(&key.to_be_bytes())).count() as u64
                };
                let (from, end) = (from.to_be_bytes(), end.to_be_bytes());
                let range = KeyRange::of(&from, &end);
                let count = counts.count(range, at as i64, |range| {
                    walked += exact(range);
                    exact(range)
                });
                assert_eq!(count, exact(range));
            }
        }
        assert!(walked <= 2 * (8000 + 4000 + 6000), "{walked}");
    }
}
