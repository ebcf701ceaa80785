//! Reads the edge counters that `fuzz/instrument` has LLVM's SanitizerCoverage add to the product's crates.
#![allow(unsafe_code)] // LLVM passes the counters as a pair of pointers; each use has a SAFETY comment

use std::sync::atomic::{AtomicPtr, AtomicUsize, Ordering};

use anyhow::ensure;

static COUNTERS: AtomicPtr<u8> = AtomicPtr::new(std::ptr::null_mut());
static COUNT: AtomicUsize = AtomicUsize::new(0);

/// An iteration reaches few edges, so the counters are compared with zeros in blocks of this size first.
const BLOCK: usize = 256;

/// Each instrumented crate calls this before `main`. The linker has merged their counters, so all pass the same range.
#[unsafe(no_mangle)]
extern "C" fn __sanitizer_cov_8bit_counters_init(start: *mut u8, end: *mut u8) {
    COUNTERS.store(start, Ordering::Relaxed);
    COUNT.store(end.addr() - start.addr(), Ordering::Relaxed);
}

/// What the iterations so far have reached.
pub(crate) struct Coverage {
    /// The counters of the last iteration.
    hits: Vec<u8>,
    /// For each edge, one bit per power of two: a loop that runs much more often than before is progress too.
    seen: Vec<u8>,
    edges: usize,
}

impl Coverage {
    /// Ignores all that has run before.
    pub(crate) fn new() -> anyhow::Result<Coverage> {
        let count = COUNT.load(Ordering::Relaxed);
        ensure!(count > 0, "this build has no coverage counters; run fuzz/guided, which adds them");
        let mut coverage = Coverage {
            hits: vec![0; count],
            seen: vec![0; count],
            edges: 0,
        };
        coverage.take_counters();
        Ok(coverage)
    }

    pub(crate) fn edges(&self) -> usize {
        self.edges
    }

    /// Adds what has run since the last call, and returns whether any of it is new.
    pub(crate) fn update(&mut self) -> bool {
        self.take_counters();
        let mut is_new = false;
        for (hits, seen) in self.hits.chunks(BLOCK).zip(self.seen.chunks_mut(BLOCK)) {
            if hits == &[0; BLOCK][..hits.len()] {
                continue;
            }
            for (hits, seen) in hits.iter().zip(seen) {
                let Some(magnitude) = hits.checked_ilog2() else { continue };
                self.edges += usize::from(*seen == 0);
                is_new |= *seen & (1 << magnitude) == 0;
                *seen |= 1 << magnitude;
            }
        }
        is_new
    }

    fn take_counters(&mut self) {
        let counters = COUNTERS.load(Ordering::Relaxed);
        // SAFETY: the counters are a static array with the length of `hits`, to which Rust holds no reference. No target
        // leaves a thread running between iterations.
        unsafe {
            counters.copy_to_nonoverlapping(self.hits.as_mut_ptr(), self.hits.len());
            counters.write_bytes(0, self.hits.len());
        }
    }
}
