//! Reads a tree in slices for background work. A write to the WAL may queue behind a slice, so each is small.

use std::ops::Range;

use crate::error::PageFault;
use crate::page::{MAX_DEPTH, NodeRef, PageId};
use crate::version::Version;
use crate::{Bucket, Element, PageError};

/// The maximum that a slice has in flight. A larger leaf gets its own slice.
pub(crate) const MAX_REQUESTS: usize = 16;
const MAX_BYTES: usize = 1 << 20;
/// Reading a gap of this size is cheaper than a second request.
const GAP_BYTES: usize = 32 << 10;

/// The keys that a node's ancestors allow it: at least `min`, and less than `max`.
#[derive(Clone, Copy, Default)]
pub struct Bounds<'a> {
    pub min: &'a [u8],
    pub max: Option<&'a [u8]>,
}

impl<'a> Bounds<'a> {
    /// `branch` has these bounds, and has passed [`Version::check_node`].
    pub(crate) fn of_child(self, branch: &NodeRef<'a>, index: usize) -> Bounds<'a> {
        Bounds {
            min: branch.key(index).unwrap_or_default(),
            max: if index + 1 < branch.count {
                branch.key(index + 1)
            } else {
                self.max
            },
        }
    }
}

impl Version {
    /// Checks that a node's keys are within it, in order, and within its bounds.
    pub(crate) fn check_node(&self, node: &NodeRef<'_>, bounds: Bounds<'_>) -> Result<(), PageError> {
        if node.count == 0 && !node.is_leaf {
            return Err(self.element_fault(node, 0));
        }
        let mut previous = bounds.min;
        for index in 0..node.count {
            let key = node.key(index).ok_or_else(|| self.element_fault(node, index))?;
            let is_ordered = if index == 0 { previous <= key } else { previous < key };
            if !is_ordered || bounds.max.is_some_and(|max| key >= max) || (node.is_leaf && key.is_empty()) {
                return Err(self.fault(node.id, PageFault::Other(format!("key {index} is empty or out of order"))));
            }
            previous = key;
        }
        Ok(())
    }

    /// The elements of a leaf in a bucket that has no nested buckets.
    pub(crate) fn elements<'a>(&self, leaf: &NodeRef<'a>) -> Result<Vec<Element<'a>>, PageError> {
        if !leaf.is_leaf {
            return Err(self.fault(leaf.id, PageFault::Other("a branch is at the depth of the leaves".to_owned())));
        }
        let element = |index| match leaf.leaf(index) {
            Some(element) if !element.is_bucket() => Ok((element.key, element.value)),
            Some(_) => Err(self.fault(leaf.id, PageFault::Other(format!("value {index} is marked as a bucket")))),
            None => Err(self.element_fault(leaf, index)),
        };
        (0..leaf.count).map(element).collect()
    }

    /// Prefetches the first of these pages, as many as fit into a slice. Returns their number.
    pub(crate) fn prefetch_slice(&self, pages: impl Iterator<Item = PageId>) -> usize {
        let gap = (GAP_BYTES / self.handle.page_size) as u64;
        let mut requests: Vec<Range<PageId>> = Vec::new();
        let mut count = 0;
        // The reader reports a page that is out of bounds.
        for id in pages.map(|id| id.min(self.meta.mark - 1)) {
            match requests.last_mut() {
                Some(last) if (last.end..=last.end + gap).contains(&id) => last.end = id + 1,
                _ => requests.push(id..id + 1),
            }
            count += 1;
            let pages: u64 = requests.iter().map(|request| request.end - request.start).sum();
            if requests.len() == MAX_REQUESTS || pages as usize * self.handle.page_size >= MAX_BYTES {
                break;
            }
        }
        requests.into_iter().for_each(|request| self.prefetch(request));
        count
    }
}

/// The content of adjacent leaves.
pub struct LeafSlice<'t> {
    pub elements: Vec<Element<'t>>,
    /// The key at which the next slice begins.
    pub next: Option<&'t [u8]>,
}

impl<'t> Bucket<'t> {
    /// Reads the first page of the leaf for `from`, and of a slice of its next siblings. It checks their ancestors.
    pub(crate) fn leaves_from(&self, from: &[u8]) -> Result<Vec<(NodeRef<'t>, Bounds<'t>)>, PageError> {
        let (version, mut node, mut bounds) = (self.version, self.root_node()?, Bounds::default());
        if node.is_leaf {
            return Ok(vec![(node, bounds)]);
        }
        for _ in 0..MAX_DEPTH {
            version.check_node(&node, bounds)?;
            let first = node.child_for(from).map_err(|index| version.element_fault(&node, index))?;
            let child = version.node(node.child(first))?;
            if child.is_leaf {
                let count = version.prefetch_slice((first..node.count).map(|index| node.child(index)));
                let leaf = |index| Ok((version.node(node.child(index))?, bounds.of_child(&node, index)));
                return (first..first + count).map(leaf).collect();
            }
            (node, bounds) = (child, bounds.of_child(&node, first));
        }
        Err(version.cycle_fault(node.id, MAX_DEPTH as u64))
    }

    /// Reads one slice of the elements from `from` on, and checks that a lookup would find each of them.
    pub fn checked_slice(&self, from: &[u8]) -> Result<LeafSlice<'t>, PageError> {
        let version = self.version;
        let (mut leaves, mut bytes) = (Vec::new(), 0);
        for (leaf, bounds) in self.leaves_from(from)? {
            bytes += leaf.bytes().len();
            if bytes > MAX_BYTES && !leaves.is_empty() {
                break;
            }
            version.prefetch(leaf.id + 1..leaf.id + (leaf.bytes().len() / version.handle.page_size) as u64);
            leaves.push((leaf, bounds));
        }
        let (mut elements, mut next) = (Vec::new(), None);
        for (leaf, bounds) in leaves {
            version.check_node(&leaf, bounds)?;
            elements.extend(version.elements(&leaf)?.into_iter().filter(|(key, _)| *key >= from));
            next = bounds.max;
        }
        Ok(LeafSlice { elements, next })
    }
}
