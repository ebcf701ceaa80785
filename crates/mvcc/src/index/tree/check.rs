//! The tree's invariant check, for tests.

use super::{Child, Node, Tree};

impl Tree {
    /// Panics unless the key order, live counts and leaf depths are consistent.
    pub(in crate::index) fn check(&self) {
        fn walk(
            child: &Child,
            low: Option<&[u8]>,
            high: Option<&[u8]>,
            depth: usize,
            depths: &mut Vec<usize>,
        ) -> usize {
            assert_eq!(child.live, child.node.count_live());
            match &child.node {
                Node::Leaf(leaf) => {
                    depths.push(depth);
                    for at in 0..leaf.keys.len() {
                        let key = leaf.keys.key(at);
                        assert!(low.is_none_or(|low| *low <= *key) && high.is_none_or(|high| *key < *high));
                        assert!(at == 0 || leaf.keys.key(at - 1) < key);
                    }
                    leaf.keys.len()
                }
                Node::Inner(inner) => {
                    assert_eq!(inner.separators.len() + 1, inner.children.len());
                    let separators: Vec<_> = (0..inner.separators.len()).map(|at| inner.separators.key(at)).collect();
                    let mut len = 0;
                    for (i, child) in inner.children.iter().enumerate() {
                        let low = if i == 0 { low } else { Some(separators[i - 1].as_slice()) };
                        let high = separators.get(i).map(Vec::as_slice).or(high);
                        len += walk(child, low, high, depth + 1, depths);
                    }
                    len
                }
            }
        }
        let mut depths = Vec::new();
        assert_eq!(walk(&self.root, None, None, 0, &mut depths), self.len);
        assert!(depths.windows(2).all(|pair| pair[0] == pair[1]), "leaves are at different depths");
    }
}
