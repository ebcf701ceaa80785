//! An interval tree that finds the key ranges containing a key. It is a treap ordered by start key, in which each node
//! tracks the highest end in its subtree.
//!
//! The cost of a lookup depends on the tree's height and the number of ranges found. Priorities come from an RNG with a
//! fixed seed, so simulations are deterministic.

use bytes::Bytes;
use world::{Rng, SplitMix};

/// The end of a range.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum UpperBound {
    /// Exclusive.
    Before(Bytes),
    Unbounded,
}

impl UpperBound {
    pub(crate) fn is_above(&self, key: &[u8]) -> bool {
        match self {
            UpperBound::Before(end) => end.as_ref() > key,
            UpperBound::Unbounded => true,
        }
    }
}

const NONE: u32 = u32::MAX;

#[derive(Debug)]
struct Node {
    from: Bytes,
    until: UpperBound,
    value: u32,
    priority: u64,
    left: u32,
    right: u32,
    /// The node with the highest end in this subtree.
    furthest: u32,
}

#[derive(Debug)]
pub(super) struct IntervalTree {
    nodes: Vec<Node>,
    free: Vec<u32>,
    root: u32,
    rng: SplitMix,
}

impl Default for IntervalTree {
    fn default() -> IntervalTree {
        IntervalTree {
            nodes: Vec::new(),
            free: Vec::new(),
            root: NONE,
            rng: SplitMix(0),
        }
    }
}

impl IntervalTree {
    /// Calls `visit` with the value of every range that contains `key`.
    pub(crate) fn stab(&self, key: &[u8], visit: &mut dyn FnMut(u32)) {
        self.stab_subtree(self.root, key, visit);
    }

    fn stab_subtree(&self, at: u32, key: &[u8], visit: &mut dyn FnMut(u32)) {
        let mut at = at;
        while at != NONE {
            let node = &self.nodes[at as usize];
            if !self.nodes[node.furthest as usize].until.is_above(key) {
                return;
            }
            if node.from.as_ref() > key {
                at = node.left;
                continue;
            }
            self.stab_subtree(node.left, key, visit);
            if node.until.is_above(key) {
                visit(node.value);
            }
            at = node.right;
        }
    }

    /// The value of exactly this range.
    pub(crate) fn get(&self, from: &Bytes, until: &UpperBound) -> Option<u32> {
        let mut at = self.root;
        while at != NONE {
            let node = &self.nodes[at as usize];
            at = match (from, until).cmp(&(&node.from, &node.until)) {
                std::cmp::Ordering::Less => node.left,
                std::cmp::Ordering::Equal => return Some(node.value),
                std::cmp::Ordering::Greater => node.right,
            };
        }
        None
    }

    /// Adds a range, which must not be in the tree.
    pub(crate) fn insert(&mut self, from: Bytes, until: UpperBound, value: u32) {
        let priority = self.rng.next_u64();
        let (left, right) = self.split(self.root, &from, &until);
        let node = Node {
            from,
            until,
            value,
            priority,
            left: NONE,
            right: NONE,
            furthest: NONE,
        };
        let at = match self.free.pop() {
            Some(at) => {
                self.nodes[at as usize] = node;
                at
            }
            None => {
                self.nodes.push(node);
                u32::try_from(self.nodes.len() - 1).expect("more than 2^32 ranges")
            }
        };
        self.nodes[at as usize].furthest = at;
        let left = self.merge(left, at);
        self.root = self.merge(left, right);
    }

    /// Removes a range, which must be in the tree.
    pub(crate) fn remove(&mut self, from: &Bytes, until: &UpperBound) {
        self.root = self.remove_from_subtree(self.root, from, until);
    }

    fn remove_from_subtree(&mut self, at: u32, from: &Bytes, until: &UpperBound) -> u32 {
        assert!(at != NONE, "range is not in the tree");
        let node = &self.nodes[at as usize];
        let (left, right) = (node.left, node.right);
        match (from, until).cmp(&(&node.from, &node.until)) {
            std::cmp::Ordering::Less => self.nodes[at as usize].left = self.remove_from_subtree(left, from, until),
            std::cmp::Ordering::Greater => self.nodes[at as usize].right = self.remove_from_subtree(right, from, until),
            std::cmp::Ordering::Equal => {
                self.nodes[at as usize].from = Bytes::new();
                self.free.push(at);
                return self.merge(left, right);
            }
        }
        self.update_furthest(at);
        at
    }

    fn update_furthest(&mut self, at: u32) {
        let node = &self.nodes[at as usize];
        let below = [node.left, node.right]
            .into_iter()
            .filter(|child| *child != NONE)
            .map(|child| self.nodes[child as usize].furthest);
        let furthest = below.fold(at, |best, other| {
            if self.nodes[other as usize].until > self.nodes[best as usize].until {
                other
            } else {
                best
            }
        });
        self.nodes[at as usize].furthest = furthest;
    }

    /// Splits a subtree into the ranges that sort before this one and those that sort after it.
    fn split(&mut self, at: u32, from: &Bytes, until: &UpperBound) -> (u32, u32) {
        if at == NONE {
            return (NONE, NONE);
        }
        let node = &self.nodes[at as usize];
        assert!((&node.from, &node.until) != (from, until), "range is already in the tree");
        let parts = if (&node.from, &node.until) < (from, until) {
            let (left, right) = self.split(node.right, from, until);
            self.nodes[at as usize].right = left;
            (at, right)
        } else {
            let (left, right) = self.split(node.left, from, until);
            self.nodes[at as usize].left = right;
            (left, at)
        };
        self.update_furthest(at);
        parts
    }

    /// Joins two subtrees. All ranges in `right` must sort after those in `left`.
    fn merge(&mut self, left: u32, right: u32) -> u32 {
        if left == NONE || right == NONE {
            return if left == NONE { right } else { left };
        }
        let top = if self.nodes[left as usize].priority > self.nodes[right as usize].priority {
            self.nodes[left as usize].right = self.merge(self.nodes[left as usize].right, right);
            left
        } else {
            self.nodes[right as usize].left = self.merge(left, self.nodes[right as usize].left);
            right
        };
        self.update_furthest(top);
        top
    }
}
