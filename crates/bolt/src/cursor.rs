//! Iteration over a bucket in key order.
//!
//! A corrupt file cannot cause an endless loop: a path has at most [`MAX_DEPTH`] levels, and a scan in one direction is
//! bounded by the file's page count.

use crate::page::{Leaf, MAX_DEPTH, NodeRef};
use crate::{Bucket, PageError};

/// A key and its value. For a nested bucket, the value is empty.
pub type Element<'t> = (&'t [u8], &'t [u8]);

/// A forward scan starts readahead after this many pages.
const READAHEAD_AFTER_PAGES: u64 = 256;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Forward,
    Backward,
}

/// A position in a bucket. The returned slices live as long as the transaction.
pub struct Cursor<'t> {
    bucket: Bucket<'t>,
    /// The nodes from the root to the leaf, each with its current index. Empty before the first move.
    stack: Vec<(NodeRef<'t>, usize)>,
    direction: Direction,
    /// Pages entered since the last seek or change of direction.
    entered: u64,
    /// Readahead starts at this value of `entered`.
    read_ahead_from: u64,
    at_bucket: bool,
}

impl<'t> Cursor<'t> {
    pub(crate) fn new(bucket: Bucket<'t>) -> Cursor<'t> {
        Cursor {
            bucket,
            stack: Vec::with_capacity(6),
            direction: Direction::Forward,
            entered: 0,
            // Readahead itself waits for branch pages.
            read_ahead_from: if bucket.is_warm_only { u64::MAX } else { READAHEAD_AFTER_PAGES },
            at_bucket: false,
        }
    }

    /// Moves to the first element whose key is at least `key`. Returns `None` if there is none.
    pub fn seek(&mut self, key: &[u8]) -> Result<Option<Element<'t>>, PageError> {
        self.restart(Direction::Forward)?;
        loop {
            let (node, index) = self.stack.last_mut().expect("restart pushed the root");
            if node.is_leaf {
                let found = node.lower_bound(key);
                *index = found.map_err(|at| self.bucket.version.element_fault(node, at))?.0;
                break;
            }
            *index = node.child_for(key).map_err(|at| self.bucket.version.element_fault(node, at))?;
            self.enter_child()?;
        }
        let (node, index) = self.stack.last().expect("a leaf");
        if *index < node.count { self.current() } else { self.next() }
    }

    pub fn first(&mut self) -> Result<Option<Element<'t>>, PageError> {
        self.restart(Direction::Forward)?;
        self.descend()?;
        if self.stack.last().expect("a leaf").0.count == 0 {
            return self.next();
        }
        self.current()
    }

    pub fn last(&mut self) -> Result<Option<Element<'t>>, PageError> {
        self.restart(Direction::Backward)?;
        self.descend()?;
        if self.stack.last().expect("a leaf").0.count == 0 {
            return self.prev();
        }
        self.current()
    }

    /// Moves to the next element; `None` at the end, where the cursor stays on the last one.
    #[allow(clippy::should_implement_trait)] // bbolt's name; a cursor is fallible and bidirectional
    pub fn next(&mut self) -> Result<Option<Element<'t>>, PageError> {
        if self.stack.is_empty() {
            return self.first();
        }
        self.set_direction(Direction::Forward);
        loop {
            let Some(level) = self.stack.iter().rposition(|(node, index)| index + 1 < node.count) else {
                return Ok(None);
            };
            self.stack.truncate(level + 1);
            self.stack[level].1 += 1;
            self.descend()?;
            if self.stack.last().expect("a leaf").0.count > 0 {
                return self.current();
            }
        }
    }

    /// Moves to the previous element; `None` at the beginning, where the cursor stays on the first one.
    pub fn prev(&mut self) -> Result<Option<Element<'t>>, PageError> {
        self.set_direction(Direction::Backward);
        loop {
            let Some(level) = self.stack.iter().rposition(|(_, index)| *index > 0) else {
                return Ok(None);
            };
            self.stack.truncate(level + 1);
            self.stack[level].1 -= 1;
            self.descend()?;
            if self.stack.last().expect("a leaf").0.count > 0 {
                return self.current();
            }
        }
    }

    /// Whether the last returned element is a nested bucket.
    pub fn at_bucket(&self) -> bool {
        self.at_bucket
    }

    /// Resets the cursor to the root's first or last element.
    fn restart(&mut self, direction: Direction) -> Result<(), PageError> {
        self.stack.clear();
        self.direction = direction;
        self.entered = 0;
        let root = self.bucket.root_node()?;
        self.push(root);
        Ok(())
    }

    fn set_direction(&mut self, direction: Direction) {
        if self.direction != direction {
            self.direction = direction;
            self.entered = 0;
        }
    }

    #[inline]
    fn push(&mut self, node: NodeRef<'t>) {
        let index = match self.direction {
            Direction::Forward => 0,
            Direction::Backward => node.count.saturating_sub(1),
        };
        self.stack.push((node, index));
    }

    /// Descends from the top of the stack to a leaf, through first or last children depending on the direction.
    #[inline]
    fn descend(&mut self) -> Result<(), PageError> {
        while !self.stack.last().expect("the cursor stack is not empty").0.is_leaf {
            self.enter_child()?;
        }
        Ok(())
    }

    #[inline]
    fn enter_child(&mut self) -> Result<(), PageError> {
        let version = self.bucket.version;
        let (node, index) = self.stack.last().expect("the cursor stack is not empty");
        if *index >= node.count {
            return Err(version.element_fault(node, *index));
        }
        let child = node.child(*index);
        self.entered += 1;
        if self.stack.len() >= MAX_DEPTH || self.entered > version.meta.mark + MAX_DEPTH as u64 {
            return Err(version.cycle_fault(child, version.meta.mark));
        }
        if self.entered >= self.read_ahead_from && self.direction == Direction::Forward {
            self.read_ahead();
        }
        let child = self.bucket.node(child)?;
        self.push(child);
        Ok(())
    }

    fn read_ahead(&self) {
        // The first call includes the parent branch, which prefetches the children of this branch and its next
        // siblings.
        let is_first = self.entered == self.read_ahead_from;
        let levels = if is_first { 2 } else { 1 };
        for (branch, index) in &self.stack[self.stack.len().saturating_sub(levels)..] {
            self.bucket.version.read_ahead(branch, *index, is_first || *index == 0);
        }
    }

    #[inline]
    fn current(&mut self) -> Result<Option<Element<'t>>, PageError> {
        let (node, index) = self.stack.last().expect("the cursor is positioned on an element");
        let leaf: Leaf<'t> = node.leaf(*index).ok_or_else(|| self.bucket.version.element_fault(node, *index))?;
        self.at_bucket = leaf.is_bucket();
        Ok(Some((leaf.key, if self.at_bucket { &[] } else { leaf.value })))
    }
}
