//! Finds the nodes that occupy a part of the file, for [`Db::reclaim`](crate::Db::reclaim).
//!
//! A page does not name its parent, and a walk of the tree would read every leaf of the database while commits wait. So
//! this reads the pages themselves, from the last one down. An overflow page has no header, and a value in it can look
//! like one. A page therefore counts as a node only if its first key leads to it from the root of a bucket.
//!
//! As in `merge`, nested buckets are left alone. etcd has none.

use std::ops::Range;
use std::sync::Arc;

use crate::freelist::Run;
use crate::page::{MAX_DEPTH, PageId};
use crate::version::Version;
use crate::{PageError, ReadTx, WriteTx};

/// A page with its overflow pages, and how to find it in the tree.
pub(crate) struct Occupant {
    pub run: Run,
    /// The name of its top-level bucket; `None` for the root bucket.
    pub bucket: Option<Vec<u8>>,
    /// The first key of the page; empty if it has none.
    pub key: Vec<u8>,
}

struct BucketRoot<'t> {
    name: Option<&'t [u8]>,
    page: PageId,
}

impl WriteTx<'_> {
    /// Lists the nodes that overlap the end of `pages`, and removes their pages from that range. After it has read
    /// `max_pages`, it only completes the current node. The result is empty only if the range then is.
    pub(crate) fn take_occupants(
        &self,
        pages: &mut Range<PageId>,
        max_pages: usize,
    ) -> Result<Vec<Occupant>, PageError> {
        let version = &self.tree.base;
        let tx = ReadTx {
            version: Arc::clone(version),
        };
        let roots = bucket_roots(&tx)?;
        let in_use = self.writer.freelist.in_use_below(pages.end.min(version.meta.mark));

        let expected: Vec<PageId> = in_use.clone().take_while(|id| *id >= pages.start).take(max_pages).collect();
        for adjacent in expected.chunk_by(|higher, lower| *higher == lower + 1) {
            version.prefetch(adjacent[adjacent.len() - 1]..adjacent[0] + 1);
        }

        let mut occupants = Vec::new();
        for (read, id) in (1..).zip(in_use) {
            let Some(occupant) = occupant_at(version, &roots, id)? else {
                continue;
            };
            if occupant.run.end() <= pages.start {
                break;
            }
            occupants.push(occupant);
            if read >= max_pages {
                pages.end = id;
                return Ok(occupants);
            }
        }
        pages.end = pages.start;
        Ok(occupants)
    }
}

fn bucket_roots(tx: &ReadTx) -> Result<Vec<BucketRoot<'_>>, PageError> {
    let mut roots = vec![BucketRoot {
        name: None,
        page: tx.version.meta.root,
    }];
    for name in tx.buckets()? {
        // An inline bucket has no pages.
        if let Some(page @ 1..) = tx.bucket(name)?.map(|bucket| bucket.root_page()) {
            roots.push(BucketRoot { name: Some(name), page });
        }
    }
    Ok(roots)
}

/// The node that begins at this page, if there is one.
fn occupant_at(version: &Version, roots: &[BucketRoot<'_>], id: PageId) -> Result<Option<Occupant>, PageError> {
    let Ok(node) = version.node(id) else { return Ok(None) };
    let key = if node.count == 0 { Some(&[][..]) } else { node.key(0) };
    let Some(key) = key else { return Ok(None) };
    for root in roots {
        if leads_to(version, root.page, key, id)? {
            let len = (node.bytes().len() / version.handle.page_size) as u64;
            return Ok(Some(Occupant {
                run: Run { start: id, len },
                bucket: root.name.map(<[u8]>::to_vec),
                key: key.to_vec(),
            }));
        }
    }
    Ok(None)
}

/// Whether a search for `key` from `root` passes through `page`.
fn leads_to(version: &Version, root: PageId, key: &[u8], page: PageId) -> Result<bool, PageError> {
    let mut id = root;
    for _ in 0..=MAX_DEPTH {
        if id == page {
            return Ok(true);
        }
        let node = version.node(id)?;
        if node.is_leaf {
            return Ok(false);
        }
        if node.count == 0 {
            return Err(version.element_fault(&node, 0));
        }
        id = node.child(node.child_for(key).map_err(|index| version.element_fault(&node, index))?);
    }
    Err(version.cycle_fault(id, MAX_DEPTH as u64))
}
