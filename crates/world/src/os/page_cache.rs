//! Loads parts of a file into the page cache, evicts them, or locks a whole file there.

use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use rustix::fs::{Advice, fadvise};
use rustix::mm::{MapFlags, MlockFlags, ProtFlags, mlock, mlock_with, mmap, munmap};

use super::OsMap;
use crate::{DiskFile, Map};

/// The largest folio of any supported kernel: a huge page with base pages of 64 KiB.
const MAX_FOLIO_BYTES: u64 = 512 << 20;
/// Linux cuts each request to read ahead down to the device's limit, which is at least this by default.
pub(super) const CHUNK_BYTES: usize = 128 << 10;

/// Unlike [`Map::read_ahead`], this waits for the disk, and needs no map, which `--memory-mlock` would lock.
///
/// # Errors
/// The file is not a real one, or cannot be read.
pub fn load_into_cache(file: &dyn DiskFile, range: Range<u64>) -> io::Result<()> {
    let descriptor = file.descriptor().ok_or(io::ErrorKind::Unsupported)?;
    let mut chunks = range.clone().step_by(CHUNK_BYTES);
    for start in chunks.clone() {
        fadvise(descriptor, start, NonZeroU64::new(range.end - start), Advice::WillNeed)?;
    }
    // Reading one byte of each chunk waits for its request, and copies nothing else.
    chunks.try_for_each(|start| file.read_at(&mut [0], range.end.min(start + CHUNK_BYTES as u64) - 1).map(drop))
}

/// Returns whether the range is known to have left the cache. Linux silently keeps a large folio that the range covers
/// only in part, so the range is rounded outward until it is gone.
pub(super) fn evict(file: &File, range: &Range<u64>) -> bool {
    let outward = |unit: u64| range.start / unit * unit..range.end.next_multiple_of(unit);
    let page = rustix::param::page_size() as u64;
    (page.ilog2()..=MAX_FOLIO_BYTES.ilog2()).any(|shift| {
        let folios = outward(1 << shift);
        let _ = fadvise(file, folios.start, NonZeroU64::new(folios.end - folios.start), Advice::DontNeed);
        is_absent(file, outward(page))
    })
}

/// False also if the kernel does not tell.
fn is_absent(file: &File, pages: Range<u64>) -> bool {
    if !*super::seccomp::PERMITS_MINCORE {
        return false;
    }
    let len = (pages.end - pages.start) as usize;
    let mut states = vec![1_u8; len / rustix::param::page_size()];
    // SAFETY: the new mapping is never accessed, and is unmapped once. `mincore` writes one byte for each of its pages.
    unsafe {
        let Ok(address) = mmap(std::ptr::null_mut(), len, ProtFlags::READ, MapFlags::SHARED, file, pages.start) else {
            return false;
        };
        libc::mincore(address, len, states.as_mut_ptr());
        let _ = munmap(address, len);
    }
    states.iter().all(|state| state & 1 == 0)
}

/// The maps of a file that must stay in memory. As in etcd, only the file's length counts towards the limit, and not the
/// address space that is reserved after it.
#[derive(Default)]
pub(super) struct LockedMaps(Mutex<Vec<Weak<OsMap>>>);

impl LockedMaps {
    pub(crate) fn add(&self, map: &Arc<OsMap>, file_len: u64) -> io::Result<()> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(Arc::downgrade(map));
        lock(map, 0..file_len)
    }

    /// The file has grown by this range. Later writes go to the pages that are locked here.
    pub(crate) fn extend(&self, bytes: Range<u64>) -> io::Result<()> {
        let maps = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        maps.iter().filter_map(Weak::upgrade).try_for_each(|map| lock(&map, bytes.clone()))
    }
}

fn lock(map: &OsMap, bytes: Range<u64>) -> io::Result<()> {
    const CHUNK_BYTES: usize = 8 << 20;
    let end = map.len.min(bytes.end as usize);
    for start in (bytes.start as usize..end).step_by(CHUNK_BYTES) {
        let (address, len) = (map.address.wrapping_add(start).cast_mut().cast(), CHUNK_BYTES.min(end - start));
        // This charges the limit without reading, because `mlock` has the same error for an unreadable page.
        // SAFETY: the range is inside the mapping, and the call changes no content.
        unsafe { mlock_with(address, len, MlockFlags::ONFAULT) }.map_err(|error| {
            io::Error::other(format!(
                "--memory-mlock: cannot lock memory: {error}; raise the limit (ulimit -l) or grant CAP_IPC_LOCK"
            ))
        })?;
        // `mlock` alone would read one page at a time.
        map.read_ahead(start..start + len);
        // The reader of an unreadable page reports it as damage.
        // SAFETY: as above.
        let _ = unsafe { mlock(address, len) };
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::os::OsDisk;
    use crate::{Disk, OpenMode};

    /// Beside the test's executable, because the temporary directory may have no disk to evict to.
    fn temporary_file() -> tempfile::NamedTempFile {
        tempfile::NamedTempFile::new_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap()
    }

    #[test]
    fn settling_evicts_ranges_inside_large_folios_and_keeps_the_rest() {
        let (stored, page) = (temporary_file(), rustix::param::page_size() as u64);
        let file = OsDisk::default().open(stored.path(), OpenMode::ReadWrite).unwrap();
        for offset in [0, 4 << 20] {
            file.write_at(&vec![1; 4 << 20], offset).unwrap();
        }
        let ranges = [page..2 * page, 33 * page..35 * page];
        file.settle_ranges(&ranges).unwrap();
        assert!(ranges.into_iter().all(|range| is_absent(stored.as_file(), range)));
        assert!(!is_absent(stored.as_file(), 4 << 20..8 << 20));
    }

    #[test]
    fn a_fault_reads_only_its_own_page() {
        let (stored, page) = (temporary_file(), rustix::param::page_size() as u64);
        let file = OsDisk::default().open(stored.path(), OpenMode::ReadWrite).unwrap();
        file.write_at(&vec![1; 64 * page as usize], 0).unwrap();
        file.settle().unwrap();
        let map = file.map(64 * page as usize).unwrap();
        // SAFETY: the file covers the range, and nothing writes to it.
        assert_eq!(unsafe { map.slice(32 * page as usize, 1) }, [1]);
        assert!(is_absent(stored.as_file(), 33 * page..64 * page));
    }

    #[test]
    fn a_locked_file_stays_cached_as_it_grows() {
        let (stored, page) = (temporary_file(), rustix::param::page_size() as u64);
        let file = OsDisk::default()
            .locking_maps(true)
            .open(stored.path(), OpenMode::ReadWrite)
            .unwrap();
        file.set_len(page).unwrap();
        let _map = file.map(1 << 20).unwrap();
        for pages in [4, 2, 8] {
            file.set_len(pages * page).unwrap();
            file.write_at(&vec![1; (pages * page) as usize], 0).unwrap();
            file.settle().unwrap();
            assert!((0..pages).all(|at| !is_absent(stored.as_file(), at * page..(at + 1) * page)));
        }
    }
}
