//! The set of pages in use. A caller that keeps it across restarts can open a file without reading its leaves.

use std::ops::Range;

use crate::page::{MAX_DEPTH, PageId};
use crate::version::{Root, Version};
use crate::walk::PageSet;
use crate::{Db, ReadTx};

/// Branch pages are prefetched in groups of this size.
const PREFETCH_PAGES: usize = 256;

/// A commit that is about to be written.
pub struct Announcement {
    /// See [`ReadTx::fingerprint`].
    pub fingerprint: u64,
    /// See [`ReadTx::size`].
    pub size: u64,
    /// The pages that it adds to the [`UsedPages`], and those that it removes.
    pub allocated: Vec<Range<u64>>,
    pub freed: Vec<Range<u64>>,
}

/// The pages that one commit references, apart from the meta pages.
#[derive(Clone, PartialEq, Eq)]
pub struct UsedPages {
    pub(crate) set: PageSet,
    mark: PageId,
}

impl UsedPages {
    /// An empty set for the commit of `tx`.
    pub fn none(tx: &ReadTx) -> UsedPages {
        let mark = tx.version.meta.mark;
        UsedPages {
            set: PageSet::new(mark),
            mark,
        }
    }

    /// Adds or removes pages. Those beyond the high-water mark are ignored: earlier commits may have had a higher one.
    pub fn set(&mut self, pages: Range<u64>, is_used: bool) {
        self.set.set_range(pages.start.max(2)..pages.end.min(self.mark), is_used);
    }

    /// The runs of used pages, in order.
    pub fn runs(&self) -> impl Iterator<Item = Range<u64>> {
        self.set.runs(2, self.mark).map(|(start, len)| start..start + len)
    }

    /// Whether the set is plausible for a commit that consists of `reached` and the tree under `root`. It must hold
    /// every page that a branch points to, and each of its runs must begin with one. Only a leaf tells its own length.
    pub(crate) fn fits(&self, version: &Version, mut reached: PageSet, root: Option<Root<'_>>) -> bool {
        let is_tree = match root {
            Some(Root::Page(root)) => reach_leaves(version, &mut reached, root).is_some(),
            _ => true,
        };
        let mut pages = reached.runs(2, version.meta.mark).flat_map(|(start, len)| start..start + len);
        is_tree
            && self.mark == version.meta.mark
            && pages.all(|page| self.set.contains(page))
            && self.runs().all(|run| reached.contains(run.start))
    }
}

/// Adds the first page of each node under `root`, and reads one leaf. All leaves of a B+tree have the same depth.
fn reach_leaves(version: &Version, reached: &mut PageSet, root: PageId) -> Option<()> {
    let mut reach = |id: PageId| ((2..version.meta.mark).contains(&id) && !reached.insert(id)).then_some(id);
    let mut level = vec![reach(root)?];
    for _ in 0..MAX_DEPTH {
        if version.node(*level.first()?).ok()?.is_leaf {
            return Some(());
        }
        level.sort_unstable();
        let mut children = Vec::new();
        for branches in level.chunks(PREFETCH_PAGES) {
            branches.iter().for_each(|id| version.prefetch(*id..id + 1));
            for id in branches {
                let branch = version.node(*id).ok().filter(|node| !node.is_leaf)?;
                for index in 0..branch.count {
                    children.push(reach(branch.child(index))?);
                }
            }
        }
        level = children;
    }
    None
}

impl Db {
    /// The pages of the last commit, according to the freelist. It waits for an open write transaction.
    pub fn used_pages(&self) -> UsedPages {
        self.used_pages_with_commit().1
    }

    pub(crate) fn used_pages_with_commit(&self) -> (ReadTx, UsedPages) {
        let writer = self.writer.lock();
        let tx = self.begin_read();
        let mut used = UsedPages::none(&tx);
        used.set(0..u64::MAX, true);
        writer.freelist.unused().for_each(|run| used.set(run.start..run.end(), false));
        (tx, used)
    }
}
