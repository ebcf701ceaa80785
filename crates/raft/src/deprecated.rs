//! Released names of methods that have been renamed.

impl crate::MemoryStorage {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `retention_boundary`")]
    pub fn back_from(&self, index: u64, bytes: u64) -> u64 {
        self.retention_boundary(index, bytes)
    }
}
