//! The keys that a user may read or write, as a minimal set of ranges.

use bytes::Bytes;

/// Where a range of keys ends.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    /// Exclusive.
    Before(Bytes),
    Never,
}

impl End {
    /// Interprets etcd's `range_end`: empty means the single key, and a zero byte means all keys from `key` on.
    fn of(key: &[u8], range_end: &[u8]) -> End {
        match range_end {
            [] => End::Before([key, &[0]].concat().into()),
            [0] => End::Never,
            end => End::Before(Bytes::copy_from_slice(end)),
        }
    }
}

/// Sorted ranges that neither overlap nor touch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Ranges {
    ranges: Vec<(Bytes, End)>,
}

impl Ranges {
    /// The union of permissions, each given as its key and range end.
    pub(crate) fn union<'p>(permissions: impl Iterator<Item = (&'p [u8], &'p [u8])>) -> Ranges {
        // Databases of old etcd versions can hold permissions with an empty key, which have never granted anything.
        let mut all: Vec<(Bytes, End)> = permissions
            .filter(|(key, _)| !key.is_empty())
            .map(|(key, range_end)| (Bytes::copy_from_slice(key), End::of(key, range_end)))
            .filter(|(begin, end)| *end > End::Before(begin.clone()))
            .collect();
        all.sort_unstable();
        let mut ranges: Vec<(Bytes, End)> = Vec::with_capacity(all.len());
        for (begin, end) in all {
            match ranges.last_mut() {
                Some((_, last)) if *last >= End::Before(begin.clone()) => *last = end.max(last.clone()),
                _ => ranges.push((begin, end)),
            }
        }
        Ranges { ranges }
    }

    /// Whether the set contains every key of the requested range.
    pub(crate) fn covers(&self, key: &[u8], range_end: &[u8]) -> bool {
        let after = self.ranges.partition_point(|(begin, _)| begin.as_ref() <= key);
        let Some((_, end)) = after.checked_sub(1).map(|at| &self.ranges[at]) else {
            return false;
        };
        // A range that ends before it begins is empty, and needs only the permission for its first key.
        let begins_inside = match end {
            End::Before(end) => key < end.as_ref(),
            End::Never => true,
        };
        begins_inside && *end >= End::of(key, range_end)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn covers_single_keys_ranges_and_open_ranges() {
        let union = Ranges::union([(&b"a"[..], &b"c"[..]), (b"c", b""), (b"x", b"\0"), (b"", b"\0")].into_iter());
        for (key, end, covered) in [
            (&b"a"[..], &b""[..], true),
            (b"c", b"", true),
            (b"c\0", b"", false),
            (b"a", b"c\0", true),
            (b"a", b"d", false),
            (b"b", b"\0", false),
            (b"x", b"\0", true),
            (b"xyz", b"", true),
            (b"", b"\0", false),
            (b"\0", b"\0", false),
        ] {
            assert_eq!(union.covers(key, end), covered, "{key:?} {end:?}");
        }
        assert!(!Ranges::default().covers(b"a", b""));
    }

    /// All keys of one or two letters from "abc", sorted.
    fn universe() -> Vec<Vec<u8>> {
        let letters = b"abc";
        let pairs = letters.iter().flat_map(|one| letters.iter().map(move |two| vec![*one, *two]));
        let keys: BTreeSet<Vec<u8>> = letters.iter().map(|one| vec![*one]).chain(pairs).collect();
        keys.into_iter().collect()
    }

    fn is_in(key: &[u8], (begin, end): (&[u8], &[u8])) -> bool {
        match end {
            [] => key == begin,
            [0] => key >= begin,
            end => key >= begin && key < end,
        }
    }

    prop_compose! {
        fn range()(begin in 0usize..12, end in 0usize..14) -> (Vec<u8>, Vec<u8>) {
            let all = universe();
            let end = match end {
                12 => Vec::new(),
                13 => vec![0],
                at => all[at].clone(),
            };
            (all[begin].clone(), end)
        }
    }

    proptest! {
        /// Compares with a check of each single key. Other keys lie between two neighbors of the universe, so such a
        /// gap is covered only if one permission spans it, or several that touch.
        #[test]
        fn coverage_matches_a_check_of_each_key(given in proptest::collection::vec(range(), 0..6), asked in range()) {
            let union = Ranges::union(given.iter().map(|(begin, end)| (&begin[..], &end[..])));
            let (key, end) = (&asked.0[..], &asked.1[..]);
            prop_assume!(matches!(end, [] | [0]) || key < end);
            // Each gap is represented by two keys: its lower neighbor with a zero byte, and with a high byte, appended.
            let mut keys: BTreeSet<Vec<u8>> = universe().into_iter().collect();
            keys.extend(universe().into_iter().flat_map(|key| [[&key[..], &[0]].concat(), [&key[..], b"~"].concat()]));
            keys.insert(vec![0xff, 0xff]);
            let everywhere = keys.iter().filter(|key| is_in(key, (&asked.0, &asked.1))).all(|key| {
                given.iter().any(|(begin, end)| is_in(key, (begin, end)))
            });
            prop_assert_eq!(union.covers(key, end), everywhere, "{:?} in {:?}", asked, given);
        }
    }
}
