//! Readahead for scans and lookups in key order: prefetches the pages that the tree needs next.
//!
//! The kernel's readahead follows file order, but once pages have been reused, the tree's next page can be anywhere. If
//! such a file does not fit in memory, kernel readahead reads it many times over.

use std::ops::Range;

use crate::page::{NodeRef, PageId};
use crate::version::Version;

/// How many children of a branch to prefetch ahead of the reader.
const PREFETCH_CHILDREN: usize = 4;
/// Pages at most this far apart are prefetched as one range, which is cheaper for a disk than two requests.
const GAP_BYTES: usize = 32 << 10;
/// With larger pages, all children of a branch would be too much to prefetch: 110 MiB at 64 KiB.
const MAX_SMALL_PAGE_BYTES: usize = 4096;
/// So this much of a branch's own children is prefetched instead.
const WINDOW_BYTES: usize = 2 << 20;

impl Version {
    /// Call before entering child `index` of a branch. `is_first` means that there was no call for the previous child.
    pub(crate) fn read_ahead(&self, branch: &NodeRef<'_>, index: usize, is_first: bool) {
        let entering = |ahead: usize| {
            let from = if is_first { index } else { index + ahead };
            (from..branch.count.min(index + ahead + 1)).map(|child| branch.child(child))
        };
        if self.handle.page_size > MAX_SMALL_PAGE_BYTES {
            let children = entering(WINDOW_BYTES / self.handle.page_size).filter(|id| *id < self.meta.mark);
            children.for_each(|id| self.prefetch(id..id + 1));
        }
        entering(PREFETCH_CHILDREN).for_each(|id| self.prefetch_below(id));
    }

    /// Prefetches a page's overflow pages and children, which are known only from the page itself.
    pub(crate) fn prefetch_below(&self, id: PageId) {
        // The reader reports corruption when it reaches the page.
        let Ok((header, data)) = self.raw(id) else { return };
        self.prefetch(id + 1..id + 1 + u64::from(header.overflow));
        let Some(branch) =
            NodeRef::new(data, id).filter(|node| !node.is_leaf && self.handle.page_size <= MAX_SMALL_PAGE_BYTES)
        else {
            return;
        };
        let mut children: Vec<PageId> = (0..branch.count).map(|index| branch.child(index)).collect();
        children.retain(|child| *child < self.meta.mark);
        children.sort_unstable();
        let gap = (GAP_BYTES / self.handle.page_size) as u64;
        for near in children.chunk_by(|one, next| next - one <= gap + 1) {
            self.prefetch(near[0]..near[near.len() - 1] + 1);
        }
    }

    pub(crate) fn prefetch(&self, pages: Range<PageId>) {
        if !pages.is_empty() {
            let offset = |id| id as usize * self.handle.page_size;
            self.map.read_ahead(offset(pages.start)..offset(pages.end));
        }
    }
}

#[cfg(test)]
mod tests {
    use world::sim::SimDisk;

    use super::*;
    use crate::cold_map::{ColdMap, PAGE};
    use crate::{Db, Options, ReadTx};

    const KEYS: u32 = 12_000;

    /// The number of pages that `read` prefetches, and the number of its cache misses.
    fn prefetches_and_misses(db: &Db, read: impl Fn(&ReadTx)) -> (usize, usize) {
        let (version, cold) = ColdMap::over(db);
        read(&ReadTx { version });
        (cold.prefetched.lock().len(), cold.missed.lock().len())
    }

    #[test]
    fn large_pages_are_prefetched_only_a_little_ahead() {
        let db = Db::open(&SimDisk::with_page_size(16 << 10).dyn_disk(), "/db".as_ref(), Options::default()).unwrap();
        let mut tx = db.begin_write();
        let bucket = tx.create_bucket_if_missing(&[b"key"]).unwrap();
        (0..KEYS).for_each(|n| tx.put(bucket, &n.to_be_bytes(), &[7; 2000]).unwrap());
        tx.commit().unwrap();
        let (prefetched, _) = prefetches_and_misses(&db, |tx| {
            let mut cursor = tx.root().bucket(b"key").unwrap().unwrap().cursor();
            cursor.seek(&0u32.to_be_bytes()).unwrap();
            assert!((0..KEYS / 3).all(|_| cursor.next().unwrap().is_some()));
        });
        let (file, read) = (db.size() as usize, prefetched * PAGE);
        assert!(read > 0 && read < file / 3 + 2 * WINDOW_BYTES, "{read} of {file}");
    }

    #[test]
    fn leaves_are_prefetched_without_being_read() {
        let db = Db::open(&SimDisk::new().dyn_disk(), "/db".as_ref(), Options::default()).unwrap();
        let mut tx = db.begin_write();
        let bucket = tx.create_bucket_if_missing(&[b"key"]).unwrap();
        (0..1000_u32).for_each(|n| tx.put(bucket, &n.to_be_bytes(), &[7; 10_000]).unwrap());
        tx.commit().unwrap();
        let (prefetched, missed) = prefetches_and_misses(&db, |tx| {
            let bucket = tx.root().bucket(b"key").unwrap().unwrap();
            let keys = Vec::from_iter((0..1000_u32).step_by(10).map(u32::to_be_bytes));
            let leaves = bucket.leaves().unwrap();
            assert!(keys.iter().all(|key| leaves.is_cold(key)));
            keys.iter().for_each(|key| leaves.prefetch(key, 10_000));
            assert!(keys.iter().all(|key| bucket.get(key).unwrap().is_some()));
        });
        assert!(
            prefetched == 300 && missed < 20,
            "{missed} cache misses, {prefetched} pages prefetched"
        );
    }

    #[test]
    fn long_scans_prefetch_scattered_pages() {
        let db = Db::open(&SimDisk::new().dyn_disk(), "/db".as_ref(), Options::default()).unwrap();
        for round in 0..20 {
            let mut tx = db.begin_write();
            let bucket = tx.create_bucket_if_missing(&[b"key"]).unwrap();
            for n in round * KEYS / 20..(round + 1) * KEYS / 20 {
                tx.put(bucket, &(n * 7919 % KEYS).to_be_bytes(), &[7; 1000]).unwrap();
            }
            tx.commit().unwrap();
        }
        let scan = |keys| {
            prefetches_and_misses(&db, |tx| {
                let mut cursor = tx.root().bucket(b"key").unwrap().unwrap().cursor();
                cursor.seek(&500u32.to_be_bytes()).unwrap();
                assert!((0..keys).all(|_| cursor.next().unwrap().is_some()));
            })
        };
        assert_eq!(scan(100).0, 0, "a short scan prefetches nothing");
        for (prefetched, missed) in [scan(KEYS - 501), prefetches_and_misses(&db, |tx| assert!(tx.check().is_clean()))]
        {
            assert!(missed * 10 < prefetched, "{missed} cache misses, {prefetched} pages prefetched");
        }
    }
}
