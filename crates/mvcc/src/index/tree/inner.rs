//! The inner nodes of the B+tree: child lookup, splits and merges.

use super::{Act, Child, Inner, MERGED, Mend, Node, WIDTH};

impl Inner {
    /// The index of the child whose key range contains `key`.
    pub fn child_of(&self, key: &[u8]) -> usize {
        match self.separators.search(key) {
            Ok(at) => at + 1,
            Err(at) => at,
        }
    }

    pub fn begins_at_or_above(&self, child: usize, end: &[u8]) -> bool {
        child > self.separators.search(end).unwrap_or_else(|at| at)
    }

    pub fn change<T>(&mut self, key: &[u8], act: &mut Act<'_, T>) -> Mend<T> {
        let at = self.child_of(key);
        let mut mend = self.children[at].change(key, act);
        if let Some((separator, right)) = mend.split.take() {
            self.separators.insert(at, &separator);
            self.children.insert(at + 1, right);
            mend.split = (self.children.len() > WIDTH).then(|| self.split(at + 1));
        }
        mend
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
    pub fn tidy(&mut self, first: usize, end: usize) {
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
        if self.children[at].node.width() + self.children[at + 1].node.width() > MERGED {
            return;
        }
        let right = self.children.remove(at + 1);
        let separator = self.separators.key(at);
        self.separators.remove(at);
        self.children[at].live += right.live;
        match (&mut self.children[at].node, right.node) {
            (Node::Leaf(left), Node::Leaf(mut right)) => {
                let (len, more) = (left.keys.len(), right.keys.len());
                left.keys.append(&right.keys);
                left.versions[len..len + more].swap_with_slice(&mut right.versions[..more]);
            }
            (Node::Inner(left), Node::Inner(right)) => {
                left.separators.insert(left.separators.len(), &separator);
                left.separators.append(&right.separators);
                left.children.extend(right.children);
            }
            _ => unreachable!("neighbours have the same height"),
        }
    }
}
