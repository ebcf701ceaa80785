//! Proves where the leaves of a bucket lie without reading them, so that a transaction can free them unread.
//!
//! No checksum covers a branch, and a wrong page number or length would free live pages. The proof is that the leaves,
//! with the lengths that the caller predicts, and all other nodes cover each used page of the file exactly once.

use std::ops::Range;
use std::sync::Arc;

use crate::freelist::Run;
use crate::leaves::Place;
use crate::page::{MAX_DEPTH, PageId};
use crate::tree::{Body, Child, Tree};
use crate::{Db, PageError, ReadTx, UsedPages};

/// The branches that one step reads together.
const STEP_BRANCHES: usize = 16;

struct Unvisited {
    page: PageId,
    /// 1 if its children are leaves.
    height: usize,
    /// The first key after its subtree.
    until: Option<Vec<u8>>,
}

pub struct Survey {
    tx: ReadTx,
    unclaimed: UsedPages,
    branches: Vec<Unvisited>,
}

impl Survey {
    /// Begins with the last commit. `None` if the bucket has no branch, or the other buckets are corrupt.
    pub fn begin(db: &Db, name: &[u8]) -> Option<Survey> {
        let (tx, unclaimed) = db.used_pages_with_commit();
        let leaves = tx.bucket(name).ok()??.leaves().filter(|leaves| leaves.depth > 0)?;
        let branches = vec![Unvisited {
            page: leaves.root,
            height: leaves.depth,
            until: None,
        }];
        let (tree, mut others) = (Tree::new(Arc::clone(&tx.version), Vec::new()), Vec::new());
        tree.collect_pages(Child::Page(tx.version.meta.root), |nested| nested == name, &mut others)
            .ok()?;
        let mut survey = Survey { tx, unclaimed, branches };
        others.into_iter().try_for_each(|run| survey.claim(run.start, run.len))?;
        Some(survey)
    }

    pub fn txid(&self) -> u64 {
        self.tx.txid()
    }

    fn claim(&mut self, start: PageId, len: u64) -> Option<()> {
        let pages = start..start.checked_add(len).filter(|end| *end <= self.tx.version.meta.mark)?;
        pages
            .clone()
            .all(|page| self.unclaimed.set.contains(page))
            .then(|| self.unclaimed.set(pages, false))
    }

    /// Visits some leaves, in no particular order. `bytes_of` predicts each one's size. Returns whether the proof is
    /// complete, or `None` if it has failed.
    pub fn step(&mut self, bytes_of: &mut dyn FnMut(&Place<'_>) -> Option<u64>) -> Option<bool> {
        let version = Arc::clone(&self.tx.version);
        let page_size = version.handle.page_size as u64;
        let stored_len = |page| Some(version.node(page).ok()?.bytes().len() as u64 / page_size);
        let next = self.branches.split_off(self.branches.len().saturating_sub(STEP_BRANCHES));
        next.iter().for_each(|branch| version.prefetch(branch.page..branch.page + 1));
        for Unvisited {
            page: parent,
            height,
            until,
        } in next
        {
            let branch = version.node(parent).ok().filter(|node| !node.is_leaf)?;
            self.claim(parent, stored_len(parent)?)?;
            for index in 0..branch.count {
                let page = Some(branch.child(index)).filter(|page| *page < version.meta.mark)?;
                let until = if index + 1 < branch.count {
                    Some(branch.key(index + 1)?)
                } else {
                    until.as_deref()
                };
                if height > 1 {
                    self.branches.push(Unvisited {
                        page,
                        height: height - 1,
                        until: until.map(<[u8]>::to_vec),
                    });
                    continue;
                }
                let bytes = bytes_of(&Place {
                    page,
                    parent,
                    from: Some(branch.key(index)?),
                    until,
                })?;
                self.claim(page, certain_len(bytes, page_size).or_else(|| stored_len(page))?)?;
            }
        }
        if !self.branches.is_empty() {
            return Some(false);
        }
        self.unclaimed.runs().next().is_none().then_some(true)
    }
}

/// The number of pages of a leaf of this size. If it fills its last page, bbolt may have added another.
pub fn certain_len(bytes: u64, page_size: u64) -> Option<u64> {
    (!bytes.is_multiple_of(page_size)).then(|| bytes.div_ceil(page_size))
}

impl Tree {
    /// Replaces the leaf for `key` with an empty node, if it begins at these pages and is not loaded.
    pub(crate) fn empty_unread(&mut self, root: &mut Child, key: &[u8], pages: Range<PageId>) -> Result<(), PageError> {
        let mut at = self.root_node(root)?;
        for _ in 0..MAX_DEPTH {
            let Body::Branch(entries) = &self.nodes[at].body else { break };
            let index = self.search_branch(entries, key);
            if entries[index].child != Child::Page(pages.start) {
                at = self.child_node(at, index)?;
                continue;
            }
            let leaf = self.add_leaf(Vec::new());
            self.nodes[leaf].page = Some(Run {
                start: pages.start,
                len: pages.end - pages.start,
            });
            if let Body::Branch(entries) = &mut self.nodes[at].body {
                entries[index].child = Child::Node(leaf);
            }
            break;
        }
        Ok(())
    }
}
