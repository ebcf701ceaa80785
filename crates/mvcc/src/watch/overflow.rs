//! The memory that all watch streams share for events beyond their own queue's limit.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

#[derive(Debug, Default)]
pub(super) struct Overflow {
    pub limit: AtomicUsize,
    used: AtomicUsize,
}

/// Dropping it returns the bytes.
#[derive(Debug)]
pub(super) struct Charge(Arc<Overflow>, usize);

impl Overflow {
    pub(crate) fn charge(self: &Arc<Overflow>, bytes: usize) -> Option<Box<Charge>> {
        let charge = Charge(self.clone(), bytes);
        (self.used.fetch_add(bytes, Relaxed) + bytes <= self.limit.load(Relaxed)).then(|| Box::new(charge))
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.0.used.fetch_sub(self.1, Relaxed);
    }
}
