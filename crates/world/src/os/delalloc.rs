//! Detects blocks that a failed sync left unallocated.
//!
//! The file has a hole there. On some kernels, ext4 still treats the blocks as delayed allocations, and fails each read
//! until the file system is remounted. After that, they read as zeros.

use std::fs::File;
use std::os::fd::AsRawFd;

use rustix::fs::{fstatfs, ioctl_getflags};

/// As in `linux/fs.h`, `linux/fiemap.h` and `linux/magic.h`.
const FS_IOC_FIEMAP: u32 = 0xC020_660B;
const FIEMAP_EXTENT_DELALLOC: u32 = 4;
const EXT4_SUPER_MAGIC: u16 = 0xEF53;
const OVERLAYFS_SUPER_MAGIC: i32 = 0x794C_7630;
const FS_EXTENT_FL: u32 = 0x8_0000;

#[derive(Default)]
#[repr(C)]
struct Fiemap {
    start: u64,
    length: u64,
    flags: u32,
    mapped_extents: u32,
    extent_count: u32,
    reserved: u32,
    extent: Extent,
}

#[derive(Default)]
#[repr(C)]
struct Extent {
    logical: u64,
    physical: u64,
    length: u64,
    reserved64: [u64; 2],
    flags: u32,
    reserved: [u32; 3],
}

/// If the block at `offset` is unallocated, returns the number of bytes to its end. A bad sector is allocated, so it
/// yields `None`.
pub(super) fn unallocated_len(file: &File, offset: u64) -> Option<u64> {
    // Only ext4 qualifies: on a copy-on-write file system, a delayed block may hide an older one. overlayfs hides the
    // type of its upper layer, but passes on an inode flag that only ext4 sets.
    let has_extents = || ioctl_getflags(file).is_ok_and(|flags| flags.bits() & FS_EXTENT_FL != 0);
    let fs_info = fstatfs(file).ok().filter(|fs_info| {
        fs_info.f_type == EXT4_SUPER_MAGIC.into()
            || fs_info.f_type == OVERLAYFS_SUPER_MAGIC as rustix::fs::FsWord && has_extents()
    })?;
    let mut map = Fiemap {
        start: offset,
        length: 1,
        extent_count: 1,
        ..Fiemap::default()
    };
    // SAFETY: `map` is a `struct fiemap` with room for `extent_count` extents, and outlives the call.
    let succeeded = unsafe { libc::ioctl(file.as_raw_fd(), FS_IOC_FIEMAP as _, &raw mut map) } == 0;
    let delayed = succeeded && map.extent.logical <= offset && map.extent.flags & FIEMAP_EXTENT_DELALLOC != 0;
    let end = (offset + 1)
        .next_multiple_of(fs_info.f_bsize as u64)
        .min(file.metadata().ok()?.len());
    delayed.then(|| end.saturating_sub(offset))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    /// `tests/suites/process/disk.rs` covers blocks that a failed sync left unallocated.
    #[test]
    fn synced_blocks_are_allocated() {
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(&[1; 5000], 0).unwrap();
        file.sync_data().unwrap();
        file.write_all_at(&[2; 100_000], 5000).unwrap();
        assert_eq!([0, 4999, 5000].map(|offset| unallocated_len(&file, offset)), [None; 3]);
    }
}
