//! A sort that orders equal elements exactly as Go's `sort.Sort` does.
//!
//! A range sorted by version, lease or revision often has ties. etcd leaves their order to `sort.Sort`, which is
//! unstable but deterministic: pattern-defeating quicksort, seeded with the length. Range responses and the encoding of
//! a role's permissions match etcd's only with the same sequence of comparisons and swaps. This module is therefore
//! that algorithm (Orson Peters' pdqsort, in the variant of Go 1.19 and later). Use it for nothing else.

/// Runs up to this length use insertion sort, which is stable.
const MAX_INSERTION_LEN: usize = 12;
/// From this length on, the pivot is a median of three medians, and nearly sorted runs are worth shifting.
const MIN_NINTHER_LEN: usize = 50;
/// The maximum number of out-of-order pairs that `partial_insertion_sort` fixes.
const MAX_SHIFTS: usize = 5;

/// Sorts like Go's `sort.Sort` with this `Less`.
pub fn go_sort<T>(items: &mut [T], less: impl FnMut(&T, &T) -> bool) {
    let length = items.len();
    if length <= 1 {
        return;
    }
    Sorter { items, less }.pdqsort(0, length, usize::BITS - length.leading_zeros());
}

struct Sorter<'a, T, L> {
    items: &'a mut [T],
    less: L,
}

#[derive(PartialEq)]
enum SortedHint {
    Ascending,
    Descending,
    Mixed,
}

impl<T, L: FnMut(&T, &T) -> bool> Sorter<'_, T, L> {
    fn less(&mut self, a: usize, b: usize) -> bool {
        (self.less)(&self.items[a], &self.items[b])
    }

    fn swap(&mut self, a: usize, b: usize) {
        self.items.swap(a, b);
    }

    /// Sorts `[from, to)`. Falls back to heapsort after `bad_pivots` more unbalanced partitions.
    fn pdqsort(&mut self, mut from: usize, mut to: usize, mut bad_pivots: u32) {
        let (mut balanced, mut partitioned) = (true, true);
        loop {
            let length = to - from;
            if length <= MAX_INSERTION_LEN {
                return self.insertion_sort(from, to);
            }
            if bad_pivots == 0 {
                return self.heap_sort(from, to);
            }
            if !balanced {
                self.break_patterns(from, length);
                bad_pivots -= 1;
            }
            let (mut pivot, mut hint) = self.choose_pivot(from, to);
            if hint == SortedHint::Descending {
                self.items[from..to].reverse();
                pivot = (to - 1) - (pivot - from);
                hint = SortedHint::Ascending;
            }
            if balanced && partitioned && hint == SortedHint::Ascending && self.partial_insertion_sort(from, to) {
                return;
            }
            // The element before `from` is at most every element here. If it is not less than the pivot, the pivot is
            // the minimum: move its equals to the front, and continue with the rest.
            if from > 0 && !self.less(from - 1, pivot) {
                from = self.partition_equal(from, to, pivot);
                continue;
            }
            let (middle, was_partitioned) = self.partition(from, to, pivot);
            partitioned = was_partitioned;
            let (left, right) = (middle - from, to - middle);
            balanced = left.min(right) >= length / 8;
            // Recurse into the shorter side, so that the stack depth stays logarithmic.
            if left < right {
                self.pdqsort(from, middle, bad_pivots);
                from = middle + 1;
            } else {
                self.pdqsort(middle + 1, to, bad_pivots);
                to = middle;
            }
        }
    }

    fn insertion_sort(&mut self, from: usize, to: usize) {
        for i in from + 1..to {
            let mut j = i;
            while j > from && self.less(j, j - 1) {
                self.swap(j, j - 1);
                j -= 1;
            }
        }
    }

    fn heap_sort(&mut self, from: usize, to: usize) {
        let length = to - from;
        for root in (0..=(length - 1) / 2).rev() {
            self.sift_down(root, length, from);
        }
        for end in (0..length).rev() {
            self.swap(from, from + end);
            self.sift_down(0, end, from);
        }
    }

    fn sift_down(&mut self, mut root: usize, end: usize, first: usize) {
        loop {
            let mut child = 2 * root + 1;
            if child >= end {
                return;
            }
            if child + 1 < end && self.less(first + child, first + child + 1) {
                child += 1;
            }
            if !self.less(first + root, first + child) {
                return;
            }
            self.swap(first + root, first + child);
            root = child;
        }
    }

    /// Partitions around the pivot at `from`: elements that satisfy `left` go left, and those that satisfy `right` go
    /// right. Returns the first index of the right part, and whether no swap was needed.
    fn partition_by(
        &mut self,
        from: usize,
        to: usize,
        left: fn(&mut Self, usize, usize) -> bool,
        right: fn(&mut Self, usize, usize) -> bool,
    ) -> (usize, bool) {
        let (mut i, mut j) = (from + 1, to - 1);
        let mut no_swaps = true;
        loop {
            while i <= j && left(self, i, from) {
                i += 1;
            }
            while i <= j && right(self, j, from) {
                j -= 1;
            }
            if i > j {
                return (i, no_swaps);
            }
            self.swap(i, j);
            no_swaps = false;
            i += 1;
            j -= 1;
        }
    }

    /// Partitions into the elements less than the pivot, the pivot, and the rest. Returns the pivot's index, and
    /// whether the run was already partitioned.
    fn partition(&mut self, from: usize, to: usize, pivot: usize) -> (usize, bool) {
        self.swap(from, pivot);
        let (right, no_swaps) = self.partition_by(from, to, |s, i, p| s.less(i, p), |s, j, p| !s.less(j, p));
        self.swap(right - 1, from);
        (right - 1, no_swaps)
    }

    /// Partitions into the elements equal to the pivot and the greater ones; none is less. Returns the index of the
    /// first greater one.
    fn partition_equal(&mut self, from: usize, to: usize, pivot: usize) -> usize {
        self.swap(from, pivot);
        self.partition_by(from, to, |s, i, p| !s.less(p, i), |s, j, p| s.less(p, j)).0
    }

    /// Fixes a few adjacent out-of-order pairs. Returns true if the run is then sorted.
    fn partial_insertion_sort(&mut self, from: usize, to: usize) -> bool {
        let mut i = from + 1;
        for _ in 0..MAX_SHIFTS {
            while i < to && !self.less(i, i - 1) {
                i += 1;
            }
            if i == to {
                return true;
            }
            if to - from < MIN_NINTHER_LEN {
                return false;
            }
            self.swap(i, i - 1);
            if i - from >= 2 {
                // As in Go, this runs to the start of the whole slice, not of the run. No element before the run is
                // greater.
                for j in (1..i).rev() {
                    if !self.less(j, j - 1) {
                        break;
                    }
                    self.swap(j, j - 1);
                }
            }
            if to - i >= 2 {
                for j in i + 1..to {
                    if !self.less(j, j - 1) {
                        break;
                    }
                    self.swap(j, j - 1);
                }
            }
        }
        false
    }

    /// Breaks up patterns that cause bad pivots, using a xorshift RNG seeded with the length.
    fn break_patterns(&mut self, from: usize, length: usize) {
        let mut random = length as u64;
        let mask = (1u64 << (usize::BITS - length.leading_zeros())) - 1;
        let middle = from + (length / 4) * 2;
        for index in middle - 1..=middle + 1 {
            random ^= random << 13;
            random ^= random >> 7;
            random ^= random << 17;
            let mut other = (random & mask) as usize;
            if other >= length {
                other -= length;
            }
            self.swap(index, from + other);
        }
    }

    fn choose_pivot(&mut self, from: usize, to: usize) -> (usize, SortedHint) {
        let length = to - from;
        let quarter = length / 4;
        let (mut i, mut j, mut k) = (from + quarter, from + quarter * 2, from + quarter * 3);
        let mut swaps = 0;
        if length >= MIN_NINTHER_LEN {
            i = self.median(i - 1, i, i + 1, &mut swaps);
            j = self.median(j - 1, j, j + 1, &mut swaps);
            k = self.median(k - 1, k, k + 1, &mut swaps);
        }
        j = self.median(i, j, k, &mut swaps);
        let hint = match swaps {
            0 => SortedHint::Ascending,
            12 => SortedHint::Descending,
            _ => SortedHint::Mixed,
        };
        (j, hint)
    }

    fn median(&mut self, mut a: usize, mut b: usize, mut c: usize, swaps: &mut u32) -> usize {
        self.order(&mut a, &mut b, swaps);
        self.order(&mut b, &mut c, swaps);
        self.order(&mut a, &mut b, swaps);
        b
    }

    fn order(&mut self, a: &mut usize, b: &mut usize, swaps: &mut u32) {
        if self.less(*b, *a) {
            *swaps += 1;
            std::mem::swap(a, b);
        }
    }
}
