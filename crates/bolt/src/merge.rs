//! Merges adjacent leaves that deletes have left half empty, for [`Db::reclaim`](crate::Db::reclaim). bbolt achieves
//! this only by copying the file.
//!
//! Each step resumes where the last one ended, and examines a bounded number of pages. A merge is an ordinary change in
//! a transaction: the leaves are combined in memory, and the commit splits them into pages again.

use std::sync::Arc;

use crate::error::PageFault;
use crate::page::{MAX_DEPTH, NodeRef, PageId};
use crate::reclaim::{MAX_READ_BYTES, PATH_PAGES};
use crate::split::split;
use crate::tree::{Body, Child, Tree};
use crate::{Bucket, PageError, ReadTx, TxError, WriteTx};

/// The fill factor of merged leaves, as in a file that etcd has defragmented.
const FILL: f32 = 0.9;
/// A merge must save at least one page in this many.
const MIN_SAVING_DIVISOR: usize = 16;

/// The position of the merge pass: everything before this key of this top-level bucket has been examined.
#[derive(Clone, Default)]
pub(crate) struct MergeCursor {
    bucket: Vec<u8>,
    key: Vec<u8>,
    pub done: bool,
}

/// Adjacent single-page leaves with the same parent.
struct LeafGroup {
    /// The parent's separator key for the first leaf.
    key: Vec<u8>,
    leaves: Vec<PageId>,
    /// The size of each of their entries, in bytes.
    sizes: Vec<usize>,
    /// The key at which the next group begins, or `None` at the end of the bucket.
    next: Option<Vec<u8>>,
}

impl WriteTx<'_> {
    /// Merges about `max_pages` leaves, as far as free pages allow. Returns the number of leaves merged.
    pub(crate) fn merge_leaves(&mut self, position: &mut MergeCursor, max_pages: u64) -> Result<u64, PageError> {
        let version = Arc::clone(&self.tree.base);
        let tx = ReadTx { version };
        let mut room = self.writer.freelist.free_pages().saturating_sub(PATH_PAGES);
        let (mut merged, mut examined) = (0, 0);
        while merged < max_pages && examined * tx.page_size() < MAX_READ_BYTES {
            let Some(bucket) = position.bucket(&tx)? else { break };
            let max_leaves = room.min(max_pages.max(8)) as usize;
            if max_leaves < 2 {
                // The commit frees more pages, unless nothing was merged.
                position.done = merged == 0;
                break;
            }
            let Some(group) = LeafGroup::find(&bucket, &position.key, max_leaves)? else {
                position.next_bucket();
                continue;
            };
            examined += group.leaves.len() + 1;
            if group.saves_enough(tx.page_size()) {
                self.merge_group(&position.bucket, &group)?;
                merged += group.leaves.len() as u64;
                room = room.saturating_sub(group.leaves.len() as u64 + PATH_PAGES);
            }
            match group.next {
                // The pass would examine the same leaves forever.
                Some(key) if key <= position.key => {
                    let fault = PageFault::Other("the keys of a branch below it are out of order".to_owned());
                    return Err(tx.version.fault(bucket.root_page(), fault));
                }
                Some(key) => position.key = key,
                None => position.next_bucket(),
            }
        }
        Ok(merged)
    }

    fn merge_group(&mut self, name: &[u8], group: &LeafGroup) -> Result<(), PageError> {
        let opened = match self.open_path(&[name]) {
            Ok(opened) => opened.expect("a bucket that was just read"),
            Err(TxError::Page(error)) => return Err(error),
            Err(error) => unreachable!("opening a bucket fails only with page errors: {error}"),
        };
        let bucket = &mut self.buckets[opened];
        (bucket.dirty, bucket.fill) = (true, FILL);
        self.tree.merge_siblings(&mut bucket.root, &group.key, &group.leaves)
    }
}

impl Tree {
    /// Merges adjacent leaves. `key` leads to the first.
    fn merge_siblings(&mut self, root: &mut Child, key: &[u8], leaves: &[PageId]) -> Result<(), PageError> {
        let mut path = Vec::new();
        self.path_to(root, key, &mut path)?;
        let [.., (parent, first), _] = path[..] else {
            return Err(self.misplaced_page_error(leaves[0]));
        };
        // In a corrupt file, the key may lead to different leaves.
        let Body::Branch(entries) = &self.nodes[parent].body else {
            unreachable!("a leaf has no children")
        };
        let found = entries[first..].iter().map(|entry| match entry.child {
            Child::Page(page) => page,
            Child::Node(node) => self.nodes[node].page.map_or(0, |run| run.start),
        });
        if !found.take(leaves.len()).eq(leaves.iter().copied()) {
            return Err(self.misplaced_page_error(leaves[0]));
        }
        (1..leaves.len()).try_for_each(|_| self.merge(parent, first))
    }

    fn misplaced_page_error(&self, page: PageId) -> PageError {
        self.base.fault(page, PageFault::Other("its key leads to another page".to_owned()))
    }
}

impl MergeCursor {
    /// Reads the first pages of about `count` leaves from here on, and calls `pause` after each slice.
    pub(crate) fn load_leaves(
        mut self,
        tx: &ReadTx,
        mut count: usize,
        pause: &mut dyn FnMut(),
    ) -> Result<(), PageError> {
        while count > 0
            && let Some(bucket) = self.bucket(tx)?
        {
            let leaves = bucket.leaves_from(&self.key)?;
            count = count.saturating_sub(leaves.len());
            match leaves.last().and_then(|(_, bounds)| bounds.max) {
                Some(key) => self.key = key.to_vec(),
                None => self.next_bucket(),
            }
            pause();
        }
        Ok(())
    }

    /// The bucket at or after the cursor, or `None` after the last one.
    fn bucket<'t>(&mut self, tx: &'t ReadTx) -> Result<Option<Bucket<'t>>, PageError> {
        let mut cursor = tx.root().cursor();
        let mut element = cursor.seek(&self.bucket)?;
        while element.is_some() && !cursor.at_bucket() {
            element = cursor.next()?;
        }
        let Some((name, _)) = element else {
            self.done = true;
            return Ok(None);
        };
        if name != self.bucket {
            self.bucket = name.to_vec();
            self.key.clear();
        }
        tx.bucket(name)
    }

    fn next_bucket(&mut self) {
        // The smallest name greater than this one.
        self.bucket.push(0);
        self.key.clear();
    }
}

impl LeafGroup {
    /// The group of at most `max_leaves` leaves that starts at the leaf for `key`, or `None` if the bucket is a single
    /// leaf.
    fn find(bucket: &Bucket<'_>, key: &[u8], max_leaves: usize) -> Result<Option<LeafGroup>, PageError> {
        let version = bucket.version;
        let mut node = bucket.root_node()?;
        let mut next = None;
        for _ in 0..MAX_DEPTH {
            if node.is_leaf {
                return Ok(None);
            }
            if node.count == 0 {
                return Err(version.element_fault(&node, 0));
            }
            let index = node.child_for(key).map_err(|index| version.element_fault(&node, index))?;
            let child = version.node(node.child(index))?;
            if child.is_leaf {
                return LeafGroup::from_branch(bucket, &node, index, next, max_leaves).map(Some);
            }
            if index + 1 < node.count {
                next = Some(separator(bucket, &node, index + 1)?);
            }
            node = child;
        }
        Err(version.cycle_fault(node.id, MAX_DEPTH as u64))
    }

    fn from_branch(
        bucket: &Bucket<'_>,
        branch: &NodeRef<'_>,
        first: usize,
        next: Option<Vec<u8>>,
        max_leaves: usize,
    ) -> Result<LeafGroup, PageError> {
        let version = bucket.version;
        let (mut leaves, mut sizes) = (Vec::new(), Vec::new());
        while first + leaves.len() < branch.count && leaves.len() < max_leaves {
            let leaf = version.node(branch.child(first + leaves.len()))?;
            if !leaf.is_leaf || leaf.bytes().len() > version.handle.page_size {
                break;
            }
            for index in 0..leaf.count {
                let entry = leaf.leaf(index).ok_or_else(|| version.element_fault(&leaf, index))?;
                sizes.push(entry.key.len() + entry.value.len());
            }
            leaves.push(leaf.id);
        }
        let after = first + leaves.len().max(1);
        let next = match after < branch.count {
            true => Some(separator(bucket, branch, after)?),
            false => next,
        };
        let key = separator(bucket, branch, first)?;
        Ok(LeafGroup { key, leaves, sizes, next })
    }

    fn saves_enough(&self, page_size: usize) -> bool {
        let parts = split(self.sizes.iter().copied(), self.sizes.len(), page_size, FILL);
        let pages: usize = parts.iter().map(|(_, _, bytes)| bytes.div_ceil(page_size)).sum();
        pages + (self.leaves.len() / MIN_SAVING_DIVISOR).max(1) <= self.leaves.len()
    }
}

fn separator(bucket: &Bucket<'_>, branch: &NodeRef<'_>, index: usize) -> Result<Vec<u8>, PageError> {
    let key = branch.key(index).ok_or_else(|| bucket.version.element_fault(branch, index))?;
    Ok(key.to_vec())
}
