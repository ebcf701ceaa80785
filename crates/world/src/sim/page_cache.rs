//! The cold pages of a simulated file, and the requests with which its maps read them.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;
use std::sync::OnceLock;

use parking_lot::Mutex;

use super::{SimDisk, dirs};

const PAGE: usize = 4096;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ColdReads {
    /// Pages that a thread has waited for, one at a time.
    pub faults: usize,
    /// Requests that were made in advance.
    pub prefetches: usize,
    /// The pages of both.
    pub pages: usize,
}

/// All pages are cached until the first eviction.
#[derive(Default)]
pub(super) struct PageCache(OnceLock<Mutex<(BTreeSet<usize>, ColdReads)>>);

fn pages(bytes: Range<usize>) -> Range<usize> {
    bytes.start / PAGE..bytes.end.div_ceil(PAGE)
}

impl PageCache {
    pub(crate) fn is_warm(&self, bytes: Range<usize>) -> bool {
        self.0.get().is_none_or(|state| state.lock().0.range(pages(bytes)).next().is_none())
    }

    /// `count` gets the number of pages that were cold.
    fn fill(&self, bytes: Range<usize>, count: fn(&mut ColdReads, usize)) {
        if let Some(state) = self.0.get() {
            let (cold, reads) = &mut *state.lock();
            count(reads, pages(bytes).filter(|page| cold.remove(page)).count());
        }
    }

    pub(crate) fn write(&self, bytes: Range<usize>) {
        self.fill(bytes, |_, _| {});
    }

    pub(crate) fn read(&self, bytes: Range<usize>) {
        self.fill(bytes, |reads, pages| {
            reads.faults += pages;
            reads.pages += pages;
        });
    }

    pub(crate) fn prefetch(&self, bytes: Range<usize>) {
        self.fill(bytes, |reads, pages| {
            reads.prefetches += usize::from(pages > 0);
            reads.pages += pages;
        });
    }
}

impl SimDisk {
    /// Makes all pages of an existing file cold for its maps. Their content does not change.
    pub fn make_cold(&self, path: &Path) {
        let file = dirs::file(&self.state.lock().root, path).expect("the file exists");
        *file.page_cache.0.get_or_init(Mutex::default).lock() =
            (pages(0..file.used() as usize).collect(), ColdReads::default());
    }

    /// Returns and resets the counts of an existing file.
    pub fn take_cold_reads(&self, path: &Path) -> ColdReads {
        let file = dirs::file(&self.state.lock().root, path).expect("the file exists");
        std::mem::take(&mut file.page_cache.0.get_or_init(Mutex::default).lock().1)
    }
}
