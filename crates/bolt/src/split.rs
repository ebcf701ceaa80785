//! Chooses where to split a node's entries into pages.

use crate::page::{ELEMENT, HEADER};

/// The minimum number of keys in each part of a split (bbolt's `MinKeysPerPage`).
const MIN_KEYS: usize = 2;

/// Splits a node's entries into parts of `(start, end, bytes)`, by bbolt's rule: while more than four entries remain
/// and they do not fit in one page, fill a page up to `fill` with at least two, and leave at least two.
pub(crate) fn split(
    data: impl Iterator<Item = usize> + Clone,
    count: usize,
    page_size: usize,
    fill: f32,
) -> Vec<(usize, usize, usize)> {
    let threshold = (page_size as f32 * fill) as usize;
    let mut sizes = data.clone().map(|bytes| ELEMENT + bytes);
    let mut remaining: usize = HEADER + data.map(|bytes| ELEMENT + bytes).sum::<usize>();
    let mut parts = Vec::with_capacity(remaining / threshold.max(1) + 1);
    let mut from = 0;
    while count - from > 2 * MIN_KEYS && remaining >= page_size {
        let mut size = HEADER;
        let mut taken = 0;
        // Peek at the sizes, because the first entry that does not fit starts the next page.
        let mut ahead = sizes.clone();
        while taken + 1 < count - from - MIN_KEYS {
            let next = ahead.next().expect("every entry has a size");
            if taken >= MIN_KEYS && size + next > threshold {
                break;
            }
            size += next;
            taken += 1;
        }
        sizes.nth(taken - 1);
        parts.push((from, from + taken, size));
        from += taken;
        remaining -= size - HEADER;
    }
    parts.push((from, count, remaining));
    parts
}

/// Splits multi-page leaves further, where that needs almost no extra pages. A change rewrites the entire leaf, so a
/// large value that shares one is rewritten whenever its neighbor is added or compacted.
pub(crate) fn separate_large(
    leaves: Vec<(usize, usize, usize)>,
    size_of: impl Fn(usize) -> usize,
    page_size: usize,
) -> Vec<(usize, usize, usize)> {
    /// A split may add one page in this many.
    const TOLERANCE: usize = 32;
    let pages = |bytes: usize| bytes.div_ceil(page_size);
    let mut separated = Vec::with_capacity(leaves.len());
    for (mut from, until, mut bytes) in leaves {
        let mut before = HEADER;
        for at in from + 1..until {
            if bytes <= page_size {
                break;
            }
            before += ELEMENT + size_of(at - 1);
            let after = bytes - before + HEADER;
            if pages(before) + pages(after) <= pages(bytes) + pages(bytes) / TOLERANCE {
                separated.push((from, at, before));
                (from, bytes, before) = (at, after, HEADER);
            }
        }
        separated.push((from, until, bytes));
    }
    separated
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_values_get_their_own_leaves_where_that_costs_no_space() {
        let leaves = |sizes: &[usize]| {
            let together = split(sizes.iter().copied(), sizes.len(), 4096, 0.9);
            let apart = separate_large(together, |at| sizes[at], 4096);
            for (from, until, bytes) in &apart {
                assert_eq!(
                    *bytes,
                    HEADER + sizes[*from..*until].iter().map(|size| ELEMENT + size).sum::<usize>()
                );
            }
            apart.iter().map(|(from, until, _)| until - from).collect::<Vec<_>>()
        };
        assert_eq!(leaves(&[8000; 4]), [1, 1, 1, 1]);
        assert_eq!(leaves(&[10_000; 4]), [2, 2], "five pages hold two of them, and three pages one");
        assert_eq!(leaves(&[1_000_000, 100, 1_000_000]), [1, 1, 1]);
        assert_eq!(leaves(&[100; 20]), [20]);
        assert_eq!(leaves(&[]), [0]);
    }

    #[test]
    fn up_to_four_entries_are_never_split() {
        assert_eq!(split([5000, 5000, 5000, 5000].into_iter(), 4, 4096, 0.5).len(), 1);
        assert_eq!(split([].into_iter(), 0, 4096, 0.5), vec![(0, 0, 16)]);
    }

    #[test]
    fn parts_are_contiguous_and_respect_fill() {
        let sizes = vec![529; 1000];
        for (fill, per_page) in [(0.5, 3), (0.9, 6)] {
            let parts = split(sizes.iter().copied(), sizes.len(), 4096, fill);
            let mut at = 0;
            for (index, (from, until, bytes)) in parts.iter().enumerate() {
                assert_eq!(*from, at);
                assert_eq!(*bytes, 16 + (until - from) * (16 + 529));
                if index + 1 < parts.len() {
                    assert_eq!(until - from, per_page);
                }
                at = *until;
            }
            assert_eq!(at, 1000);
        }
    }

    #[test]
    fn every_part_has_at_least_two_keys() {
        for (from, until, _) in split(vec![3000; 9].into_iter(), 9, 4096, 0.5) {
            assert!(until - from >= 2);
        }
    }
}
