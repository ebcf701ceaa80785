//! Finds and fetches the leaves of a bucket from its branches alone. A branch lacks the length of its children, so the
//! caller supplies that.

use std::ops::Range;

use crate::Bucket;
use crate::page::{ELEMENT, HEADER, MAX_DEPTH, PageId};
use crate::version::Version;

pub struct Leaves<'t> {
    version: &'t Version,
    pub(crate) root: PageId,
    /// The number of branches above each leaf.
    pub(crate) depth: usize,
}

/// A leaf, as the branches describe it.
#[derive(Clone, Copy, Debug)]
pub struct Place<'t> {
    pub page: u64,
    /// 0 for the root.
    pub parent: u64,
    /// Its first key; `None` for the root.
    pub from: Option<&'t [u8]>,
    /// The first key of the next leaf.
    pub until: Option<&'t [u8]>,
}

/// The size of a leaf whose records have these lengths, each with its key.
pub fn leaf_bytes(records: impl Iterator<Item = u32>) -> u64 {
    HEADER as u64 + records.map(|len| ELEMENT as u64 + u64::from(len)).sum::<u64>()
}

impl<'t> Bucket<'t> {
    /// `None` for an inline bucket, and for a corrupt one, which a lookup then reports.
    pub fn leaves(&self) -> Option<Leaves<'t>> {
        let (version, root) = (self.version, self.root_page());
        let mut node = version.node(root).ok()?;
        for depth in 0..MAX_DEPTH {
            if node.is_leaf {
                return Some(Leaves { version, root, depth });
            }
            // The last leaf is the likeliest to be in memory.
            node = version.node(node.child(node.count.checked_sub(1)?)).ok()?;
        }
        None
    }
}

impl<'t> Leaves<'t> {
    /// The leaf in which a lookup of the key would end.
    pub fn find(&self, key: &[u8]) -> Option<Place<'t>> {
        let mut place = Place {
            page: self.root,
            parent: 0,
            from: None,
            until: None,
        };
        for _ in 0..self.depth {
            let branch = self.version.node(place.page).ok().filter(|node| !node.is_leaf && node.count > 0)?;
            let index = branch.child_for(key).ok()?;
            place = Place {
                page: branch.child(index),
                parent: branch.id,
                from: Some(branch.key(index)?),
                until: if index + 1 < branch.count {
                    Some(branch.key(index + 1)?)
                } else {
                    place.until
                },
            };
        }
        (place.page < self.version.meta.mark).then_some(place)
    }

    /// The pages of a leaf of this size.
    pub fn pages(&self, place: &Place<'_>, bytes: u64) -> Range<u64> {
        place.page
            ..self
                .version
                .meta
                .mark
                .min(place.page + bytes.div_ceil(self.version.handle.page_size as u64))
    }

    pub fn is_warm(&self, pages: Range<u64>) -> bool {
        self.version.is_warm(pages)
    }

    /// Starts one read of these pages.
    pub fn fetch(&self, pages: Range<u64>) {
        self.version.prefetch(pages);
    }

    /// Whether a lookup of the key has to wait for the disk.
    #[cfg(test)]
    pub(crate) fn is_cold(&self, key: &[u8]) -> bool {
        self.find(key).is_some_and(|place| self.version.warm_node(place.page).is_err())
    }

    /// Prefetches the leaf of a key whose value has about this length, with half a page for the value's neighbors.
    #[cfg(test)]
    pub(crate) fn prefetch(&self, key: &[u8], value_len: usize) {
        if let Some(place) = self.find(key) {
            self.fetch(self.pages(&place, (value_len + self.version.handle.page_size / 2) as u64));
        }
    }
}
