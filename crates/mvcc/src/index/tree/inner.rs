//! The inner nodes of the B+tree: child lookup, splits and merges.

use super::{Child, Fixup, Inner, MAX_MERGED_WIDTH, MAX_WIDTH, Node, UpdateFn};

impl Inner {
    /// The index of the child whose key range contains `key`.
    pub(crate) fn child_of(&self, key: &[u8]) -> usize {
        match self.separators.search(key) {
            Ok(at) => at + 1,
            Err(at) => at,
        }
    }

    pub(crate) fn begins_at_or_above(&self, child: usize, end: &[u8]) -> bool {
        child > self.separators.search(end).unwrap_or_else(|at| at)
    }

    pub(crate) fn modify<T>(&mut self, key: &[u8], update: &mut UpdateFn<'_, T>) -> Fixup<T> {
        let at = self.child_of(key);
        let mut fixup = self.children[at].modify(key, update);
        if let Some((separator, right)) = fixup.split.take() {
            self.separators.insert(at, &separator);
            self.children.insert(at + 1, right);
            fixup.split = (self.children.len() > MAX_WIDTH).then(|| self.split(at + 1));
        }
        fixup
    }

    fn split(&mut self, inserted: usize) -> (Vec<u8>, Child) {
        let len = self.children.len();
        let middle = if inserted + 1 == len { len - 1 } else { len / 2 };
        let children = self.children.split_off(middle);
        let separators = self.separators.split_off(middle);
        let separator = self.separators.key(middle - 1);
        self.separators.remove(middle - 1);
        (
            separator,
            Child {
                live: 0,
                node: Node::Inner(Box::new(Inner { separators, children })),
            },
        )
    }

    /// Removes empty children and merges small neighbors, after `first..end` were compacted.
    pub(crate) fn rebalance(&mut self, first: usize, end: usize) {
        for at in (first..end).rev() {
            if self.children[at].node.width() == 0 {
                self.children.remove(at);
                if self.separators.len() > 0 {
                    self.separators.remove(at.saturating_sub(1));
                }
            } else if at + 1 < self.children.len() {
                self.merge(at);
            }
        }
        if first > 0 && first < self.children.len() {
            self.merge(first - 1);
        }
    }

    /// Merges child `at + 1` into child `at`, if their combined width allows it.
    fn merge(&mut self, at: usize) {
        if self.children[at].node.width() + self.children[at + 1].node.width() > MAX_MERGED_WIDTH {
            return;
        }
        let right = self.children.remove(at + 1);
        let separator = self.separators.key(at);
        self.separators.remove(at);
        self.children[at].live += right.live;
        match (&mut self.children[at].node, right.node) {
            (Node::Leaf(left), Node::Leaf(mut right)) => {
                let (len, right_len) = (left.keys.len(), right.keys.len());
                left.keys.append(&right.keys);
                left.versions[len..len + right_len].swap_with_slice(&mut right.versions[..right_len]);
            }
            (Node::Inner(left), Node::Inner(right)) => {
                left.separators.insert(left.separators.len(), &separator);
                left.separators.append(&right.separators);
                left.children.extend(right.children);
            }
            _ => unreachable!("siblings have the same height"),
        }
    }
}
