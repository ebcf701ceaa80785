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

pub(crate) struct BucketRoot<'t> {
    name: Option<&'t [u8]>,
    page: PageId,
}

impl WriteTx<'_> {
    /// Lists the nodes that hold the last `max_pages` used pages of a range, and shortens the range to what is left.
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
        let freelist = &self.writer.freelist;
        let in_use = freelist.last_in_use(pages.start..pages.end.min(version.meta.mark), max_pages);
        for adjacent in in_use.chunk_by(|higher, lower| *higher == lower + 1) {
            version.prefetch(adjacent[adjacent.len() - 1]..adjacent[0] + 1);
        }
        let Some((&lowest, others)) = in_use.split_last() else {
            pages.end = pages.start;
            return Ok(Vec::new());
        };

        let mut occupants = Vec::new();
        for &id in others {
            occupants.extend(occupant_at(version, &roots, id)?);
        }
        // The lowest page can be an overflow page of a node that begins further down.
        for id in (0..=lowest).rev().take_while(|&start| freelist.is_in_use(Run { start, len: 1 })) {
            pages.end = id;
            if let Some(occupant) = occupant_at(version, &roots, id)? {
                occupants.push(occupant);
                break;
            }
        }
        Ok(occupants)
    }
}

pub(crate) fn bucket_roots(tx: &ReadTx) -> Result<Vec<BucketRoot<'_>>, PageError> {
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
pub(crate) fn occupant_at(
    version: &Version,
    roots: &[BucketRoot<'_>],
    id: PageId,
) -> Result<Option<Occupant>, PageError> {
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
