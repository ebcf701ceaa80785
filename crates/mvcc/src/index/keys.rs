//! The sorted keys of one B+tree node, laid out for fast search.
//!
//! The common prefix is stored once. The first eight bytes of each suffix (its *head*) are also kept in an array of
//! integers, so a search touches few cache lines, most of them in parallel, and compares suffixes only where heads are
//! equal. Memory latency dominates a search in a large index, hence the inline arrays and the single allocation for all
//! bytes.

use std::cmp::Ordering;
use std::ops::Range;

/// The maximum number of keys.
pub(super) const CAPACITY: usize = 64;
/// The number of heads that are compared together.
const BLOCK: usize = 8;

/// The location of a key's suffix in `bytes`.
#[derive(Clone, Copy, Debug, Default)]
struct Span {
    offset: u32,
    len: u32,
}

#[derive(Debug)]
pub(super) struct SortedKeys {
    len: usize,
    prefix_len: usize,
    /// The prefix, then the suffixes in insertion order.
    bytes: Vec<u8>,
    /// Bytes in `bytes` that belong to removed keys.
    garbage: usize,
    /// The head of each suffix, in key order. Unused slots hold `u64::MAX`.
    heads: [u64; CAPACITY],
    spans: [Span; CAPACITY],
}

/// The first eight bytes as a big-endian integer, padded with zeros. Heads that differ compare like their strings.
fn head(suffix: &[u8]) -> u64 {
    match suffix.first_chunk::<8>() {
        Some(chunk) => u64::from_be_bytes(*chunk),
        None => {
            let mut padded = [0; 8];
            padded[..suffix.len()].copy_from_slice(suffix);
            u64::from_be_bytes(padded)
        }
    }
}

fn common_len(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(x, y)| x == y).count()
}

impl Default for SortedKeys {
    fn default() -> SortedKeys {
        SortedKeys {
            len: 0,
            prefix_len: 0,
            bytes: Vec::new(),
            garbage: 0,
            heads: [u64::MAX; CAPACITY],
            spans: [Span::default(); CAPACITY],
        }
    }
}

impl SortedKeys {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    fn prefix(&self) -> &[u8] {
        &self.bytes[..self.prefix_len]
    }

    fn suffix(&self, at: usize) -> &[u8] {
        let Span { offset, len } = self.spans[at];
        &self.bytes[offset as usize..][..len as usize]
    }

    /// Returns the position of `key`, or else its insertion position, like `slice::binary_search`.
    pub(super) fn search(&self, key: &[u8]) -> Result<usize, usize> {
        let Some(suffix) = key.strip_prefix(self.prefix()) else {
            return Err(if key < self.prefix() { 0 } else { self.len });
        };
        let head = head(suffix);
        let mut low = self.heads_below(head).min(self.len);
        if low == self.len || self.heads[low] != head {
            return Err(low);
        }
        let mut high = low + self.heads[low..self.len].partition_point(|h| *h == head);
        while low < high {
            let middle = low.midpoint(high);
            match self.suffix(middle).cmp(suffix) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }

    /// Counts the heads less than `head`: first by block, then within one block, which keeps the loads independent of
    /// each other.
    fn heads_below(&self, head: u64) -> usize {
        let blocks = (1..CAPACITY / BLOCK)
            .map(|block| usize::from(self.heads[block * BLOCK] < head))
            .sum::<usize>();
        let start = blocks * BLOCK;
        start
            + self.heads[start..start + BLOCK]
                .iter()
                .map(|h| usize::from(*h < head))
                .sum::<usize>()
    }

    /// Visits the keys in `range` while `visit` returns true. Returns whether it visited all of them.
    pub(super) fn visit(
        &self,
        range: Range<usize>,
        scratch: &mut Vec<u8>,
        mut visit: impl FnMut(usize, &[u8]) -> bool,
    ) -> bool {
        scratch.clear();
        scratch.extend_from_slice(self.prefix());
        for at in range {
            scratch.truncate(self.prefix_len);
            scratch.extend_from_slice(self.suffix(at));
            if !visit(at, scratch) {
                return false;
            }
        }
        true
    }

    pub(super) fn key(&self, at: usize) -> Vec<u8> {
        [self.prefix(), self.suffix(at)].concat()
    }

    /// Inserts `key` at the position that [`SortedKeys::search`] returned. The list must not be full.
    pub(super) fn insert(&mut self, at: usize, key: &[u8]) {
        assert!(self.len < CAPACITY, "node is full");
        if self.len == 0 {
            *self = SortedKeys {
                prefix_len: key.len(),
                bytes: key.to_vec(),
                ..SortedKeys::default()
            };
        }
        let common = common_len(self.prefix(), key);
        if common < self.prefix_len {
            *self = self.rebuilt(0..self.len, common);
        }
        let suffix = &key[common..];
        if self.bytes.capacity() - self.bytes.len() < suffix.len() {
            // Grow in small steps: doubling would leave a third of the memory unused.
            self.bytes.reserve_exact(suffix.len().max(self.bytes.len() / 8));
        }
        // The request size limit keeps keys far below 4 GiB.
        let offset = u32::try_from(self.bytes.len()).expect("keys of a node exceed 4 GiB");
        let len = u32::try_from(suffix.len()).expect("key exceeds 4 GiB");
        self.bytes.extend_from_slice(suffix);
        self.heads.copy_within(at..self.len, at + 1);
        self.spans.copy_within(at..self.len, at + 1);
        self.heads[at] = head(suffix);
        self.spans[at] = Span { offset, len };
        self.len += 1;
    }

    pub(super) fn remove(&mut self, at: usize) {
        assert!(at < self.len, "no such key in the node");
        self.garbage += self.spans[at].len as usize;
        self.heads.copy_within(at + 1..self.len, at);
        self.spans.copy_within(at + 1..self.len, at);
        self.len -= 1;
        self.heads[self.len] = u64::MAX;
        if self.garbage * 2 > self.bytes.len() {
            *self = self.with_longest_prefix(0..self.len);
        }
    }

    /// Splits off the keys from `at` on. Each half gets its longest common prefix.
    pub(super) fn split_off(&mut self, at: usize) -> SortedKeys {
        let right = self.with_longest_prefix(at..self.len);
        *self = self.with_longest_prefix(0..at);
        right
    }

    /// Appends the keys of `right`, which must all be greater than those here.
    pub(super) fn append(&mut self, right: &SortedKeys) {
        let mut scratch = Vec::new();
        right.visit(0..right.len, &mut scratch, |_, key| {
            self.insert(self.len, key);
            true
        });
    }

    /// Copies `range`, with its longest common prefix.
    fn with_longest_prefix(&self, range: Range<usize>) -> SortedKeys {
        if range.is_empty() {
            return SortedKeys::default();
        }
        let extra = common_len(self.suffix(range.start), self.suffix(range.end - 1));
        self.rebuilt(range, self.prefix_len + extra)
    }

    /// A copy of `range` with a prefix of `prefix_len` bytes, which the keys must share.
    fn rebuilt(&self, range: Range<usize>, prefix_len: usize) -> SortedKeys {
        // The bytes that move from the suffixes to the prefix, or the other way.
        let cut = prefix_len.saturating_sub(self.prefix_len);
        let moved_prefix = &self.prefix()[prefix_len.min(self.prefix_len)..];
        let suffix_bytes: usize = self.spans[range.clone()]
            .iter()
            .map(|s| s.len as usize + moved_prefix.len() - cut)
            .sum();
        let mut new = SortedKeys {
            len: range.len(),
            prefix_len,
            bytes: Vec::with_capacity(prefix_len + suffix_bytes),
            ..SortedKeys::default()
        };
        new.bytes.extend_from_slice(&self.prefix()[..prefix_len.min(self.prefix_len)]);
        new.bytes.extend_from_slice(&self.suffix(range.start)[..cut]);
        for (to, from) in range.enumerate() {
            let offset = new.bytes.len();
            new.bytes.extend_from_slice(moved_prefix);
            new.bytes.extend_from_slice(&self.suffix(from)[cut..]);
            let suffix = &new.bytes[offset..];
            new.heads[to] = head(suffix);
            new.spans[to] = Span {
                offset: offset as u32,
                len: suffix.len() as u32,
            };
        }
        new
    }
}

/// The shortest key `k` with `left < k <= right`.
pub(super) fn separator<'a>(left: &[u8], right: &'a [u8]) -> &'a [u8] {
    assert!(left < right, "keys out of order");
    &right[..common_len(left, right) + 1]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_distinguishes_keys_with_equal_heads() {
        let mut keys = SortedKeys::default();
        let mut model: Vec<Vec<u8>> = vec![
            b"".to_vec(),
            b"\0".to_vec(),
            b"\0\0".to_vec(),
            b"/registry/pods/a".to_vec(),
            b"/registry/pods/ab".to_vec(),
            b"/registry/pods/b".to_vec(),
            b"/registry/pods/b\0".to_vec(),
            b"/registry/pods/b\0\0\0\0\0\0\0\0\0".to_vec(),
            b"\xff".to_vec(),
            b"\xff\xff".to_vec(),
            vec![0xff; 8],
            vec![0xff; 9],
        ];
        for key in model.iter().rev() {
            let at = keys.search(key).unwrap_err();
            keys.insert(at, key);
        }
        model.sort();
        for (i, key) in model.iter().enumerate() {
            assert_eq!(keys.search(key), Ok(i));
            assert_eq!(&keys.key(i), key);
        }
        assert_eq!(keys.search(b"/registry/pods/aa"), Err(4));
        assert_eq!(keys.search(&[0xff; 10]), Err(12));
        let right = keys.split_off(3);
        assert_eq!(keys.len(), 3);
        assert_eq!(right.search(b"/registry/pods/b"), Ok(2));
        assert_eq!(right.search(b""), Err(0));
        keys.append(&right);
        for (i, key) in model.iter().enumerate() {
            assert_eq!(keys.search(key), Ok(i));
        }
        while keys.len() > 1 {
            keys.remove(1);
            model.remove(1);
            assert_eq!(keys.key(keys.len() - 1), model[model.len() - 1]);
        }
    }

    #[test]
    fn separator_is_the_shortest_key_in_between() {
        assert_eq!(separator(b"abc", b"abd"), b"abd");
        assert_eq!(separator(b"abc", b"b123"), b"b");
        assert_eq!(separator(b"a", b"a\0\0"), b"a\0");
        assert_eq!(separator(b"", b"\0"), b"\0");
    }
}
