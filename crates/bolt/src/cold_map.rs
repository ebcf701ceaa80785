//! For tests: simulates a cold page cache, and records which pages are prefetched and which are read without that.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;
use world::Map;

use crate::Db;
use crate::version::Version;

pub(crate) const PAGE: usize = 4096;

pub(crate) struct ColdMap {
    map: Arc<dyn Map>,
    pub prefetched: Mutex<BTreeSet<usize>>,
    pub missed: Mutex<BTreeSet<usize>>,
}

impl ColdMap {
    /// The last commit of `db` on a new cold map, and that map.
    pub(crate) fn over(db: &Db) -> (Arc<Version>, Arc<ColdMap>) {
        let warm = db.current();
        let cold = Arc::new(ColdMap {
            map: warm.map.clone(),
            prefetched: Mutex::default(),
            missed: Mutex::default(),
        });
        let version = Version {
            meta: warm.meta,
            map: cold.clone(),
            handle: warm.handle.clone(),
        };
        (Arc::new(version), cold)
    }

    /// Empties the cache, and returns the number of pages that it held.
    pub(crate) fn evict(&self) -> usize {
        std::mem::take(&mut *self.prefetched.lock()).len() + std::mem::take(&mut *self.missed.lock()).len()
    }
}

#[allow(unsafe_code)] // forwards the caller's safety contract
impl Map for ColdMap {
    fn len(&self) -> usize {
        self.map.len()
    }

    unsafe fn slice(&self, offset: usize, len: usize) -> &[u8] {
        if !self.prefetched.lock().contains(&(offset / PAGE)) {
            self.missed.lock().insert(offset / PAGE);
        }
        // SAFETY: the caller upholds the contract of `Map::slice`.
        unsafe { self.map.slice(offset, len) }
    }

    fn is_warm(&self, bytes: Range<usize>) -> bool {
        let is_read = |page| self.prefetched.lock().contains(&page) || self.missed.lock().contains(&page);
        (bytes.start / PAGE..bytes.end / PAGE).all(is_read)
    }

    fn read_ahead(&self, bytes: Range<usize>) {
        self.prefetched.lock().extend(bytes.start / PAGE..bytes.end / PAGE);
    }
}
