//! Released names of items that have been renamed. Each module here is re-exported by the module that it is named after.

pub mod os {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `trim_heap`")]
    pub fn give_memory_back() {
        crate::os::trim_heap()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `anonymous_rss_bytes`")]
    pub fn own_memory() -> usize {
        crate::os::anonymous_rss_bytes()
    }
}

pub mod recovery {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `RecoveryPath`")]
    pub use crate::recovery::RecoveryPath as Way;

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `mark`")]
    pub fn takes(path: crate::recovery::RecoveryPath) {
        crate::recovery::mark(path)
    }
}

#[cfg(any(test, feature = "sim"))]
impl crate::sim::SimDisk {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `flip_bits`")]
    pub fn rot(&self, path: &std::path::Path, offset: u64, mask: u8) {
        self.flip_bits(path, offset, mask)
    }
}
