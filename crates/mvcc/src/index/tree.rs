//! The B+tree of the key index. Each child pointer stores the number of live keys in its subtree, so counting a range
//! takes logarithmic time.
//!
//! An update descends recursively, and returns splits and count changes to the parents. Long walks (ranges, compaction)
//! stop at the end of a leaf when their budget is spent, and return the key to resume from, so the index lock is never
//! held for long.

#[cfg(test)]
mod check;
mod inner;

use api::Revision;

use super::keys::{CAPACITY, SortedKeys, separator};
use super::versions::Versions;
use super::{NoSuchKey, PutOutcome, Until};

/// The maximum number of keys in a leaf, or of children in an inner node. A node has one more just before it splits.
const MAX_WIDTH: usize = CAPACITY - 1;
/// Compaction merges two adjacent nodes if their combined width is at most this.
const MAX_MERGED_WIDTH: usize = MAX_WIDTH * 3 / 4;

#[derive(Debug)]
pub(super) struct Tree {
    root: Child,
    len: usize,
}

#[derive(Debug)]
struct Child {
    /// The number of live keys in this subtree.
    live: u64,
    node: Node,
}

#[derive(Debug)]
enum Node {
    Leaf(Box<Leaf>),
    Inner(Box<Inner>),
}

/// Keys and versions share one allocation, because a lookup in a large index is bound by the number of memory pages
/// that it touches.
#[derive(Debug)]
struct Leaf {
    keys: SortedKeys,
    /// One per key. The remaining slots are vacant.
    versions: [Versions; CAPACITY],
}

/// `children[i]` holds the keys from `separators[i - 1]`, inclusive, to `separators[i]`, exclusive.
#[derive(Debug)]
struct Inner {
    separators: SortedKeys,
    children: Vec<Child>,
}

/// Updates a key's versions in place. For a key that is not in the tree, it gets `None`, and may return versions to
/// insert.
type UpdateFn<'a, T> = dyn FnMut(Option<&mut Versions>) -> (T, Option<Versions>) + 'a;

/// The result of an update, with the changes that the parent nodes must apply.
struct Fixup<T> {
    result: T,
    live_delta: i64,
    added: bool,
    split: Option<(Vec<u8>, Child)>,
}

/// How a walk with a budget ended.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Walk {
    /// The walk reached the end of the subtree or of the range.
    Done,
    /// The visitor stopped, or the range ended inside a leaf.
    Stopped,
    /// The budget is spent. Resume from this key.
    Resume(Vec<u8>),
}

impl Default for Tree {
    fn default() -> Tree {
        Tree {
            root: Child {
                live: 0,
                node: Node::Leaf(Box::default()),
            },
            len: 0,
        }
    }
}

impl Tree {
    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn live(&self) -> u64 {
        self.root.live
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&Versions> {
        let mut node = &self.root.node;
        loop {
            match node {
                Node::Inner(inner) => node = &inner.children[inner.child_of(key)].node,
                Node::Leaf(leaf) => return leaf.keys.search(key).ok().map(|at| &leaf.versions[at]),
            }
        }
    }

    /// Also returns the size that the key had.
    pub(super) fn put(&mut self, key: &[u8], revision: Revision, leased: bool, size: u32) -> (PutOutcome, Option<u32>) {
        self.modify(key, &mut |versions| match versions {
            Some(versions) => {
                let previous = versions.live_size();
                versions.set_size(size);
                ((versions.put(revision, leased), previous), None)
            }
            None => {
                let mut versions = Versions::first(revision, leased);
                versions.set_size(size);
                let outcome = PutOutcome {
                    created: revision.main,
                    version: 1,
                    previous: None,
                };
                ((outcome, None), Some(versions))
            }
        })
    }

    pub(super) fn tombstone(&mut self, key: &[u8], revision: Revision) -> Result<Revision, NoSuchKey> {
        self.modify(key, &mut |versions| {
            (versions.ok_or(NoSuchKey).and_then(|v| v.tombstone(revision)), None)
        })
    }

    /// Runs `update` on the key's versions, and inserts the key if `update` returns new ones.
    pub(super) fn modify<T>(&mut self, key: &[u8], update: &mut UpdateFn<'_, T>) -> T {
        let fixup = self.root.modify(key, update);
        self.len += usize::from(fixup.added);
        if let Some((key, right)) = fixup.split {
            let mut separators = SortedKeys::default();
            separators.insert(0, &key);
            let live = self.root.live + right.live;
            let left = std::mem::replace(&mut self.root, Tree::default().root);
            let inner = Inner {
                separators,
                children: vec![left, right],
            };
            self.root = Child {
                live,
                node: Node::Inner(Box::new(inner)),
            };
        }
        fixup.result
    }

    /// Counts the keys of a range that exist at the newest revision.
    pub(super) fn count(&self, from: &[u8], until: Until<'_>) -> u64 {
        match until {
            Until::Single => u64::from(self.get(from).is_some_and(Versions::live)),
            Until::Before(end) if end <= from => 0,
            Until::Before(end) => self.root.count(Some(from), Some(end)),
            Until::Unbounded => self.root.count(Some(from), None),
        }
    }

    /// Visits about `budget` keys of `[from, end)`. `live_only` skips subtrees without live keys.
    pub(super) fn visit(
        &self,
        from: &[u8],
        end: Option<&[u8]>,
        live_only: bool,
        budget: usize,
        visit: Visit<'_>,
    ) -> Walk {
        let mut visitor = Visitor {
            end,
            live_only,
            remaining: budget,
            scratch: Vec::new(),
            visit,
        };
        self.root.visit(Some(from), &mut visitor)
    }

    /// Compacts about `budget` keys from `from` on. Never returns `Walk::Stopped`.
    pub(super) fn compact(
        &mut self,
        from: &[u8],
        at: i64,
        budget: usize,
        kept: &mut dyn FnMut(Revision),
        obsolete: &mut Obsolete,
    ) -> Walk {
        let mut compactor = Compactor {
            at,
            remaining: budget,
            removed: 0,
            kept,
            obsolete,
        };
        let walk = self.root.compact(Some(from), &mut compactor);
        self.len -= compactor.removed;
        while let Node::Inner(inner) = &mut self.root.node {
            match inner.children.len() {
                0 => *self = Tree::default(),
                1 => self.root = inner.children.remove(0),
                _ => break,
            }
        }
        walk
    }
}

struct Visitor<'a, 'v> {
    end: Option<&'a [u8]>,
    live_only: bool,
    remaining: usize,
    scratch: Vec<u8>,
    visit: Visit<'v>,
}

/// A walk's callback. `Versions` is cheaper, because the keys need not be reassembled.
pub(super) enum Visit<'a> {
    Keys(&'a mut dyn FnMut(&[u8], &Versions) -> bool),
    Versions(&'a mut dyn FnMut(&Versions) -> bool),
}

struct Compactor<'a> {
    at: i64,
    remaining: usize,
    removed: usize,
    kept: &'a mut dyn FnMut(Revision),
    obsolete: &'a mut Obsolete,
}

/// Keys, each with the revisions that a compaction has removed.
pub(super) type Obsolete = Vec<(Vec<u8>, super::generations::Generations)>;

impl Child {
    fn modify<T>(&mut self, key: &[u8], update: &mut UpdateFn<'_, T>) -> Fixup<T> {
        let mut fixup = match &mut self.node {
            Node::Leaf(leaf) => leaf.modify(key, update),
            Node::Inner(inner) => inner.modify(key, update),
        };
        self.live = self.live.checked_add_signed(fixup.live_delta).expect("live key count underflows");
        if let Some((_, right)) = &mut fixup.split {
            right.live = right.node.count_live();
            self.live -= right.live;
        }
        fixup
    }

    fn count(&self, from: Option<&[u8]>, end: Option<&[u8]>) -> u64 {
        if from.is_none() && end.is_none() {
            return self.live;
        }
        match &self.node {
            Node::Leaf(leaf) => {
                let range = leaf.between(from, end);
                leaf.versions()[range].iter().filter(|v| v.live()).count() as u64
            }
            Node::Inner(inner) => {
                let first = from.map_or(0, |key| inner.child_of(key));
                let last = end.map_or(inner.children.len() - 1, |key| inner.child_of(key));
                if first == last {
                    return inner.children[first].count(from, end);
                }
                let between: u64 = inner.children[first + 1..last].iter().map(|child| child.live).sum();
                inner.children[first].count(from, None) + between + inner.children[last].count(None, end)
            }
        }
    }

    fn visit(&self, from: Option<&[u8]>, visitor: &mut Visitor<'_, '_>) -> Walk {
        match &self.node {
            Node::Leaf(leaf) => leaf.visit(from, visitor),
            Node::Inner(inner) => {
                let first = from.map_or(0, |key| inner.child_of(key));
                for (i, child) in inner.children.iter().enumerate().skip(first) {
                    if i > first && visitor.end.is_some_and(|end| inner.begins_at_or_above(i, end)) {
                        return Walk::Done;
                    }
                    if i > first && visitor.remaining == 0 {
                        return Walk::Resume(inner.separators.key(i - 1));
                    }
                    if visitor.live_only && child.live == 0 {
                        continue;
                    }
                    match child.visit(if i == first { from } else { None }, visitor) {
                        Walk::Done => {}
                        other => return other,
                    }
                }
                Walk::Done
            }
        }
    }

    fn compact(&mut self, from: Option<&[u8]>, compactor: &mut Compactor<'_>) -> Walk {
        let inner = match &mut self.node {
            Node::Leaf(leaf) => {
                leaf.compact(from, compactor);
                return Walk::Done;
            }
            Node::Inner(inner) => inner,
        };
        let first = from.map_or(0, |key| inner.child_of(key));
        let mut walk = Walk::Done;
        let mut end = first;
        while end < inner.children.len() {
            if end > first && compactor.remaining == 0 {
                walk = Walk::Resume(inner.separators.key(end - 1));
                break;
            }
            walk = inner.children[end].compact(if end == first { from } else { None }, compactor);
            end += 1;
            if walk != Walk::Done {
                break;
            }
        }
        inner.rebalance(first, end);
        walk
    }
}

impl Node {
    fn count_live(&self) -> u64 {
        match self {
            Node::Leaf(leaf) => leaf.versions().iter().filter(|v| v.live()).count() as u64,
            Node::Inner(inner) => inner.children.iter().map(|child| child.live).sum(),
        }
    }

    fn width(&self) -> usize {
        match self {
            Node::Leaf(leaf) => leaf.keys.len(),
            Node::Inner(inner) => inner.children.len(),
        }
    }
}

impl Default for Leaf {
    fn default() -> Leaf {
        Leaf {
            keys: SortedKeys::default(),
            versions: [Versions::VACANT; CAPACITY],
        }
    }
}

impl Leaf {
    fn versions(&self) -> &[Versions] {
        &self.versions[..self.keys.len()]
    }

    fn modify<T>(&mut self, key: &[u8], update: &mut UpdateFn<'_, T>) -> Fixup<T> {
        let at = match self.keys.search(key) {
            Ok(at) => {
                let versions = &mut self.versions[at];
                let before = versions.live();
                let (result, _) = update(Some(versions));
                let live = i64::from(versions.live()) - i64::from(before);
                return Fixup {
                    result,
                    live_delta: live,
                    added: false,
                    split: None,
                };
            }
            Err(at) => at,
        };
        let (result, new_versions) = update(None);
        let Some(versions) = new_versions else {
            return Fixup {
                result,
                live_delta: 0,
                added: false,
                split: None,
            };
        };
        let live = i64::from(versions.live());
        self.keys.insert(at, key);
        let len = self.keys.len();
        self.versions[at..len].rotate_right(1);
        self.versions[at] = versions;
        let split = (len > MAX_WIDTH).then(|| self.split(at));
        Fixup {
            result,
            live_delta: live,
            added: true,
            split,
        }
    }

    /// Splits in the middle. If the new key is the last one, only that key moves, so ascending inserts leave full
    /// leaves.
    fn split(&mut self, inserted: usize) -> (Vec<u8>, Child) {
        let len = self.keys.len();
        let middle = if inserted + 1 == len { len - 1 } else { len / 2 };
        let separator = separator(&self.keys.key(middle - 1), &self.keys.key(middle)).to_vec();
        let mut right = Box::new(Leaf {
            keys: self.keys.split_off(middle),
            ..Leaf::default()
        });
        self.versions[middle..len].swap_with_slice(&mut right.versions[..len - middle]);
        (
            separator,
            Child {
                live: 0,
                node: Node::Leaf(right),
            },
        )
    }

    fn between(&self, from: Option<&[u8]>, end: Option<&[u8]>) -> std::ops::Range<usize> {
        let position = |key| self.keys.search(key).unwrap_or_else(|at| at);
        let start = from.map_or(0, position);
        start..end.map_or(self.keys.len(), position).max(start)
    }

    fn visit(&self, from: Option<&[u8]>, visitor: &mut Visitor<'_, '_>) -> Walk {
        let range = self.between(from, visitor.end);
        let at_end = range.end < self.keys.len();
        visitor.remaining = visitor.remaining.saturating_sub(range.len());
        let Visitor { scratch, visit, .. } = visitor;
        let visited_all = match visit {
            Visit::Keys(visit) => self.keys.visit(range, scratch, |at, key| visit(key, &self.versions[at])),
            Visit::Versions(visit) => self.versions[range].iter().all(visit),
        };
        match (visited_all, at_end) {
            // The visitor stopped or the range ends in this leaf, so skip the later leaves.
            (false, _) | (true, true) => Walk::Stopped,
            (true, false) => Walk::Done,
        }
    }

    fn compact(&mut self, from: Option<&[u8]>, compactor: &mut Compactor<'_>) {
        compactor.remaining = compactor.remaining.saturating_sub(self.keys.len());
        // Keys before `from` were compacted by an earlier slice, before this leaf was merged or split.
        let mut at = self.between(from, None).start;
        while at < self.keys.len() {
            let live = self.versions[at].live();
            compactor
                .obsolete
                .extend(self.versions[at].obsolete(compactor.at).map(|found| (self.keys.key(at), found)));
            if self.versions[at].compact(compactor.at, compactor.kept) {
                at += 1;
                continue;
            }
            assert!(!live, "compaction removes a live key");
            self.versions[at..self.keys.len()].rotate_left(1);
            self.keys.remove(at);
            self.versions[self.keys.len()] = Versions::VACANT;
            compactor.removed += 1;
        }
    }
}
