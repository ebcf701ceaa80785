//! Visits every reachable page once, and reports the faults that bbolt rejects. Used by `check`, and to rebuild the
//! freelist on open.

use std::ops::Range;

use crate::fault::{Fault, Hex, PageCounts, Stack, page_fault};
use crate::page::{BRANCH, BUCKET_FLAG, Header, LEAF, MAX_DEPTH, NodeRef, PageId};
use crate::version::{Root, Version};

/// A bitmap of page IDs below a high-water mark.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct PageSet(Vec<u64>);

impl PageSet {
    pub(crate) fn new(mark: PageId) -> PageSet {
        PageSet(vec![0; usize::try_from(mark.div_ceil(64)).expect("the length fits in usize")])
    }

    /// All pages below the mark except `ids`.
    pub(crate) fn all_except(ids: &[PageId], mark: PageId) -> PageSet {
        let mut set = PageSet::new(mark);
        set.0.fill(u64::MAX);
        ids.iter().for_each(|id| set.0[(id / 64) as usize] &= !(1 << (id % 64)));
        set
    }

    /// Returns whether the page was already in the set, the opposite of `HashSet::insert`.
    pub(crate) fn insert(&mut self, id: PageId) -> bool {
        let (word, bit) = (&mut self.0[(id / 64) as usize], 1 << (id % 64));
        let was = *word & bit != 0;
        *word |= bit;
        was
    }

    pub(crate) fn set_range(&mut self, mut pages: Range<PageId>, inside: bool) {
        while !pages.is_empty() {
            let len = (64 - pages.start % 64).min(pages.end - pages.start);
            let (word, bits) = (
                &mut self.0[(pages.start / 64) as usize],
                u64::MAX >> (64 - len) << (pages.start % 64),
            );
            *word = if inside { *word | bits } else { *word & !bits };
            pages.start += len;
        }
    }

    pub(crate) fn contains(&self, id: PageId) -> bool {
        self.0.get((id / 64) as usize).is_some_and(|word| word & (1 << (id % 64)) != 0)
    }

    /// The runs in `from..to` that are not in the set, as first page and length.
    pub(crate) fn gaps(&self, from: PageId, to: PageId) -> impl Iterator<Item = (PageId, u64)> {
        let mut at = from;
        std::iter::from_fn(move || {
            let start = self.next(at, to, false);
            at = self.next(start, to, true);
            (start < to).then(|| (start, at - start))
        })
    }

    /// The runs in `from..to` that are in the set.
    pub(crate) fn runs(&self, from: PageId, to: PageId) -> impl Iterator<Item = (PageId, u64)> {
        let mut at = from;
        std::iter::from_fn(move || {
            let start = self.next(at, to, true);
            at = self.next(start, to, false);
            (start < to).then(|| (start, at - start))
        })
    }

    /// The first page from `at` on that is in the set (`inside`), or that is not; `to` if there is none.
    fn next(&self, mut at: PageId, to: PageId, inside: bool) -> PageId {
        while at < to {
            let word = self.0[(at / 64) as usize];
            let word = (if inside { word } else { !word }) >> (at % 64);
            if word != 0 {
                return (at + u64::from(word.trailing_zeros())).min(to);
            }
            at = (at / 64 + 1) * 64;
        }
        to
    }
}

/// Whether a walk continues after a fault.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum WalkControl {
    Continue,
    Stop,
}

/// A traversal that never enters a page twice, so it terminates on any file.
pub(crate) struct Walk<'v, 'w, F: FnMut(Fault) -> WalkControl> {
    version: &'v Version,
    freed: Option<&'w PageSet>,
    report: F,
    reached: PageSet,
    counts: PageCounts,
    /// Nested buckets to walk. A list avoids recursion, whose depth the file would control.
    buckets: Vec<Root<'v>>,
    stack: Vec<PageId>,
    stopped: bool,
    /// Pages that were reached before are no faults, and are not read. That would make readahead wasteful.
    skips_pages: bool,
    /// A bucket to skip, directly nested in the first one walked.
    skipped_bucket: Option<&'static [u8]>,
    /// Receives the entries of the first bucket walked.
    visit: Option<Visit<'w, 'v>>,
}

/// Called with a key and its value.
pub(crate) type Visit<'w, 'v> = &'w mut dyn FnMut(&'v [u8], &'v [u8]);

impl<'v, 'w, F: FnMut(Fault) -> WalkControl> Walk<'v, 'w, F> {
    pub(crate) fn new(version: &'v Version, freed: Option<&'w PageSet>, report: F) -> Self {
        let mut reached = PageSet::new(version.meta.mark.max(2));
        reached.insert(0);
        reached.insert(1);
        Walk {
            version,
            freed,
            report,
            reached,
            counts: PageCounts::default(),
            buckets: Vec::new(),
            stack: Vec::new(),
            stopped: false,
            skips_pages: false,
            skipped_bucket: None,
            visit: None,
        }
    }

    /// Marks these pages as reached, so that the walk does not enter them.
    pub(crate) fn skip_pages(&mut self, pages: &PageSet) {
        self.skips_pages = true;
        let reached = &mut self.reached.0;
        reached.resize(reached.len().max(pages.0.len()), 0);
        reached.iter_mut().zip(&pages.0).for_each(|(reached, known)| *reached |= known);
    }

    /// Marks the pages of a stored freelist as reached.
    pub(crate) fn mark_freelist(&mut self, id: PageId) {
        if let Ok((header, _)) = self.version.raw(id) {
            (id..=id + u64::from(header.overflow)).for_each(|id| {
                self.reached.insert(id);
            });
            self.counts.freelist += 1;
            self.counts.overflow += u64::from(header.overflow);
        }
    }

    /// Skips this top-level bucket.
    pub(crate) fn skip_bucket(&mut self, bucket: Option<&'static [u8]>) {
        self.skipped_bucket = bucket;
    }

    /// Continues an earlier walk with the bucket that it skipped.
    pub(crate) fn resume(&mut self, reached: PageSet, root: Root<'v>, visit: Visit<'w, 'v>) {
        self.reached = reached;
        self.visit_bucket(root, visit);
    }

    pub(crate) fn visit_bucket(&mut self, root: Root<'v>, visit: Visit<'w, 'v>) {
        self.visit = Some(visit);
        self.buckets_from(root);
    }

    /// Walks all buckets from the root down.
    pub(crate) fn tree(&mut self) {
        self.buckets_from(Root::Page(self.version.meta.root));
    }

    fn buckets_from(&mut self, root: Root<'v>) {
        self.buckets.push(root);
        while let Some(root) = self.buckets.pop() {
            match root {
                Root::Page(id) => {
                    self.page(id, None, None);
                    debug_assert!(self.stack.is_empty());
                }
                Root::Inline(node) => {
                    self.leaf(&node, None, None);
                }
            }
            (self.skipped_bucket, self.visit) = (None, None);
            if self.stopped {
                return;
            }
        }
    }

    /// Returns the reached pages, their counts, and whether the walk completed.
    pub(crate) fn finish(self) -> (PageSet, PageCounts, bool) {
        (self.reached, self.counts, !self.stopped)
    }

    fn fault(&mut self, fault: Fault) {
        if !self.stopped && (self.report)(fault) == WalkControl::Stop {
            self.stopped = true;
        }
    }

    fn stack_to(&self, page: PageId) -> Stack {
        Stack(self.stack.iter().copied().chain([page]).collect())
    }

    /// Walks a page and its subtree, whose keys must be in `min..max`. Returns the highest key found.
    fn page(&mut self, id: PageId, min: Option<&'v [u8]>, max: Option<&'v [u8]>) -> Option<&'v [u8]> {
        if self.stopped || self.skips_pages && self.reached.contains(id) {
            return None;
        }
        let (header, data) = match self.version.raw(id) {
            Ok(page) => page,
            Err(error) => {
                self.fault(page_fault(&error, &self.stack_to(id).0));
                return None;
            }
        };
        if !self.reach(id, &header) {
            return None;
        }
        let node = match self.version.node_of(id, &header, data) {
            Ok(node) => node,
            Err(error) if header.flags == BRANCH || header.flags == LEAF => {
                self.fault(page_fault(&error, &self.stack_to(id).0));
                return None;
            }
            Err(_) => {
                self.fault(Fault::UnexpectedType {
                    page: id,
                    flags: header.flags,
                });
                return None;
            }
        };
        if self.stack.len() >= MAX_DEPTH {
            let error = self.version.cycle_fault(id, MAX_DEPTH as u64);
            self.fault(page_fault(&error, &self.stack_to(id).0));
            return None;
        }
        self.stack.push(id);
        let highest = if node.is_leaf {
            self.leaf(&node, min, max)
        } else {
            self.branch(&node, min, max)
        };
        self.stack.pop();
        highest
    }

    /// Marks a page as reached. Returns whether to enter it.
    fn reach(&mut self, id: PageId, header: &Header) -> bool {
        let mut twice = false;
        for page in id..=id + u64::from(header.overflow) {
            if self.reached.insert(page) {
                twice = true;
                let stack = self.stack_to(id);
                self.fault(Fault::MultipleReferences { page, stack });
            }
        }
        self.counts.overflow += u64::from(header.overflow);
        match header.flags {
            BRANCH => self.counts.branch += 1,
            LEAF => self.counts.leaf += 1,
            _ => {}
        }
        if self.freed.is_some_and(|freed| freed.contains(id)) {
            self.fault(Fault::ReachableFreed { page: id });
        } else if header.flags != BRANCH && header.flags != LEAF {
            let (kind, stack) = (Header::kind(header.flags), self.stack_to(id));
            self.fault(Fault::InvalidType { page: id, kind, stack });
        }
        !twice && !self.stopped
    }

    fn branch(&mut self, node: &NodeRef<'v>, min: Option<&'v [u8]>, max: Option<&'v [u8]>) -> Option<&'v [u8]> {
        if node.count == 0 {
            let error = self.version.element_fault(node, 0);
            self.fault(page_fault(&error, &self.stack));
        }
        let mut highest = min;
        let mut found = None;
        for index in 0..node.count {
            let Some(key) = node.key(index) else {
                let error = self.version.element_fault(node, index);
                self.fault(page_fault(&error, &self.stack));
                return found;
            };
            self.check_key_order(node.child(index), "branch", index, key, highest, max);
            let next = if index + 1 < node.count { node.key(index + 1) } else { max };
            if !self.skips_pages {
                self.version.read_ahead(node, index, index == 0);
            }
            found = self.page(node.child(index), Some(key), next);
            if self.stopped {
                return None;
            }
            highest = found;
        }
        found
    }

    fn leaf(&mut self, node: &NodeRef<'v>, min: Option<&'v [u8]>, max: Option<&'v [u8]>) -> Option<&'v [u8]> {
        let mut previous = min;
        for index in 0..node.count {
            let Some(leaf) = node.leaf(index) else {
                let error = self.version.element_fault(node, index);
                self.fault(page_fault(&error, &self.stack));
                return None;
            };
            if leaf.key.is_empty() {
                self.fault(Fault::EmptyKey { page: node.id, index });
            }
            self.check_key_order(node.id, "leaf", index, leaf.key, previous, max);
            if leaf.flags & BUCKET_FLAG != 0 {
                match self.version.bucket_root(node.id, leaf.value) {
                    Ok(_) if self.skipped_bucket == Some(leaf.key) => {}
                    Ok((root, _)) => self.buckets.push(root),
                    Err(error) => self.fault(page_fault(&error, &self.stack)),
                }
            }
            if let Some(visit) = &mut self.visit {
                visit(leaf.key, leaf.value);
            }
            if self.stopped {
                return None;
            }
            previous = Some(leaf.key);
        }
        if node.count > 0 { previous } else { None }
    }

    #[inline]
    fn check_key_order(
        &mut self,
        page: PageId,
        kind: &'static str,
        index: usize,
        key: &[u8],
        previous: Option<&[u8]>,
        max: Option<&[u8]>,
    ) {
        let is_ordered = match previous {
            Some(previous) if index == 0 => previous <= key,
            Some(previous) => previous < key,
            None => true,
        };
        if !is_ordered || max.is_some_and(|max| key >= max) {
            self.report_key_order(page, kind, index, key, previous, max);
        }
    }

    #[cold]
    fn report_key_order(
        &mut self,
        page: PageId,
        kind: &'static str,
        index: usize,
        key: &[u8],
        previous: Option<&[u8]>,
        max: Option<&[u8]>,
    ) {
        let stack = || Stack(self.stack.clone());
        let hex = |bytes: &[u8]| Hex(bytes.to_vec());
        let mut faults = Vec::new();
        if let Some(previous) = previous {
            if index == 0 && previous > key {
                let (key, ancestor) = (hex(key), hex(previous));
                let stack = stack();
                faults.push(Fault::FirstKeyTooLow {
                    page,
                    kind,
                    key,
                    ancestor,
                    stack,
                });
            } else if index > 0 && previous >= key {
                let found = if previous == key { '=' } else { '<' };
                let (key, previous, stack) = (hex(key), hex(previous), stack());
                faults.push(Fault::KeyOrder {
                    page,
                    kind,
                    index,
                    key,
                    found,
                    previous,
                    stack,
                });
            }
        }
        if let Some(next) = max.filter(|max| key >= *max) {
            let (key, next, stack) = (hex(key), hex(next), stack());
            faults.push(Fault::KeyTooHigh {
                page,
                kind,
                index,
                key,
                next,
                stack,
            });
        }
        faults.into_iter().for_each(|fault| self.fault(fault));
    }
}
