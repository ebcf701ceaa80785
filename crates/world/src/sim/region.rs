//! The memory of one simulated file: reserved address space that never moves, so that maps see later writes.
#![allow(unsafe_code)] // anonymous memory shared between a file and its maps; each use has a SAFETY comment

use std::io;

use rustix::mm::{MapFlags, ProtFlags, mmap_anonymous, munmap};

/// Address space per file. Untouched pages cost nothing, and growing a file beyond this fails with `FileTooLarge`. A
/// process has 128 TiB, which must fit the thousands of files of a cluster with tiny WAL segments, each copied at a
/// power loss.
pub(super) const RESERVED: usize = 2 << 30;

/// Reserved memory, zero until written.
pub(super) struct Region {
    address: *mut u8,
}

// SAFETY: plain memory that lives until drop. Writers hold the disk's lock, and callers of `slice` guarantee that
// nothing writes to their range.
unsafe impl Send for Region {}
// SAFETY: as above.
unsafe impl Sync for Region {}

impl Region {
    pub(super) fn new() -> io::Result<Region> {
        let protection = ProtFlags::READ | ProtFlags::WRITE;
        let flags = MapFlags::PRIVATE | MapFlags::NORESERVE;
        // SAFETY: a new private mapping at an address of the kernel's choice cannot overlap existing memory.
        let address = unsafe { mmap_anonymous(std::ptr::null_mut(), RESERVED, protection, flags)? };
        Ok(Region { address: address.cast() })
    }

    fn check(offset: u64, len: usize) -> usize {
        let offset = usize::try_from(offset).expect("the offset fits in usize");
        assert!(offset <= RESERVED && len <= RESERVED - offset, "range beyond the end of the region");
        offset
    }

    pub(super) fn write(&self, offset: u64, bytes: &[u8]) {
        let offset = Region::check(offset, bytes.len());
        // SAFETY: inside the mapping (checked); the source is another allocation. Writers are serialised by the disk's
        // lock.
        unsafe { std::ptr::copy_nonoverlapping(bytes.as_ptr(), self.address.add(offset), bytes.len()) };
    }

    pub(super) fn zero(&self, offset: u64, len: u64) {
        let len = usize::try_from(len).expect("the length fits in usize");
        let offset = Region::check(offset, len);
        // SAFETY: inside the mapping (checked). Writers are serialised by the disk's lock.
        unsafe { std::ptr::write_bytes(self.address.add(offset), 0, len) };
    }

    pub(super) fn read(&self, offset: u64, into: &mut [u8]) {
        let offset = Region::check(offset, into.len());
        // SAFETY: inside the mapping (checked); `into` is another allocation.
        unsafe { std::ptr::copy_nonoverlapping(self.address.add(offset), into.as_mut_ptr(), into.len()) };
    }

    /// Copies the first `len` bytes of another region.
    pub(super) fn copy(&self, from: &Region, len: u64) {
        let len = usize::try_from(len).expect("the length fits in usize");
        Region::check(0, len);
        // SAFETY: inside both mappings (checked), which are distinct. Writers are serialised by the disk's lock.
        unsafe { std::ptr::copy_nonoverlapping(from.address, self.address, len) };
    }

    /// # Safety
    /// Nothing may write to the range while the slice lives.
    pub(super) unsafe fn slice(&self, offset: usize, len: usize) -> &[u8] {
        let offset = Region::check(offset as u64, len);
        // SAFETY: inside the mapping (checked), which lives as long as self. The caller guarantees the rest.
        unsafe { std::slice::from_raw_parts(self.address.add(offset), len) }
    }
}

impl Drop for Region {
    fn drop(&mut self) {
        // SAFETY: exactly the range that `new` made, unmapped once; slices borrow from self and are gone by now.
        let result = unsafe { munmap(self.address.cast(), RESERVED) };
        debug_assert!(result.is_ok());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_space_fits_ten_thousand_files() {
        let regions: io::Result<Vec<Region>> = (0..10_000).map(|_| Region::new()).collect();
        assert!(regions.is_ok());
    }
}
