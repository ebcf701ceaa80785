//! Turns a failed read of a mapped file into a page of zeros and a record, instead of the end of the process.
//!
//! Linux reports such a failure, as from a bad sector or a btrfs checksum, with SIGBUS. The database verifies what it
//! reads, so it treats the zeros as it treats any other wrong bytes.

use std::os::fd::BorrowedFd;
use std::ptr::null_mut;
use std::sync::Arc;
use std::sync::atomic::{AtomicPtr, AtomicU64, AtomicUsize, Ordering};

use rustix::mm::{MapFlags, ProtFlags, mmap, mmap_anonymous};

/// The first offset of one file that could not be read through a map, plus one.
#[derive(Default)]
pub(super) struct Unreadable(AtomicU64);

impl Unreadable {
    pub(crate) fn offset(&self) -> Option<u64> {
        self.0.load(Ordering::Acquire).checked_sub(1)
    }
}

/// One map. A signal handler cannot take a lock, so the maps are in a fixed table of atomics.
struct Slot {
    /// Null if the slot is free.
    file: AtomicPtr<Unreadable>,
    start: AtomicUsize,
    /// Set last and cleared first, so that the handler matches only complete slots.
    len: AtomicUsize,
}

/// A member has two or three maps. A map beyond this number is not protected.
static SLOTS: [Slot; 64] = [const {
    Slot {
        file: AtomicPtr::new(null_mut()),
        start: AtomicUsize::new(0),
        len: AtomicUsize::new(0),
    }
}; 64];

static PAGE_SIZE: AtomicUsize = AtomicUsize::new(0);

/// Keeps [`restore`] from remapping a range that is being unmapped.
static UNREGISTERING: std::sync::Mutex<()> = std::sync::Mutex::new(());

/// Protects a map until it is dropped, which must precede the unmapping.
pub(super) struct Registration {
    slot: &'static Slot,
    _file: Arc<Unreadable>,
}

impl Registration {
    pub(crate) fn new(file: &Arc<Unreadable>, start: usize, len: usize) -> Option<Registration> {
        let pointer = Arc::as_ptr(file).cast_mut();
        let take = |slot: &&Slot| {
            let taken = slot.file.compare_exchange(null_mut(), pointer, Ordering::SeqCst, Ordering::SeqCst);
            taken.is_ok()
        };
        let slot = SLOTS.iter().find(take)?;
        slot.start.store(start, Ordering::SeqCst);
        slot.len.store(len, Ordering::SeqCst);
        let _file = file.clone();
        Some(Registration { slot, _file })
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let _guard = UNREGISTERING.lock();
        self.slot.len.store(0, Ordering::SeqCst);
        self.slot.file.store(null_mut(), Ordering::SeqCst);
    }
}

/// Maps the file again where it has just been written. Otherwise a page of zeros would hide its new content.
pub(super) fn restore(
    file: &Arc<Unreadable>,
    descriptor: BorrowedFd<'_>,
    offset: u64,
    len: usize,
) -> std::io::Result<()> {
    let page_size = rustix::param::page_size();
    let from = offset as usize / page_size * page_size;
    let _guard = UNREGISTERING.lock();
    for slot in SLOTS
        .iter()
        .filter(|slot| std::ptr::eq(slot.file.load(Ordering::SeqCst), Arc::as_ptr(file)))
    {
        let to = (offset as usize + len).min(slot.len.load(Ordering::SeqCst));
        if from < to {
            let (address, flags) = (slot.start.load(Ordering::SeqCst) + from, MapFlags::SHARED | MapFlags::FIXED);
            // SAFETY: the range is inside a live map of this file at this offset, and gets that mapping back.
            unsafe { mmap(address as *mut _, to - from, ProtFlags::READ, flags, descriptor, from as u64)? };
        }
    }
    Ok(())
}

/// Installs the process's handler for SIGBUS. See [`DiskFile::unreadable_offset`](crate::DiskFile::unreadable_offset).
///
/// # Errors
/// The kernel refuses the handler.
pub fn survive_read_errors() -> std::io::Result<()> {
    PAGE_SIZE.store(rustix::param::page_size(), Ordering::SeqCst);
    // SAFETY: all zeros are a valid `sigaction`, and the handler makes only async-signal-safe calls.
    let result = unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = handle as *const () as usize;
        action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
        libc::sigaction(libc::SIGBUS, &action, null_mut())
    };
    if result == 0 {
        Ok(())
    } else {
        Err(std::io::Error::last_os_error())
    }
}

extern "C" fn handle(_: libc::c_int, info: *mut libc::siginfo_t, _: *mut libc::c_void) {
    // SAFETY: the kernel passes a valid `siginfo_t`. Its address is used only if the kernel has raised the signal.
    let (code, address) = unsafe { ((*info).si_code, (*info).si_addr() as usize) };
    if code > 0 && replace_page(address) {
        return;
    }
    let line = b"fatal: SIGBUS outside the database; check the disk of the binary, and the memory\n";
    // SAFETY: these calls are async-signal-safe, and the buffer is valid.
    unsafe {
        libc::write(libc::STDERR_FILENO, line.as_ptr().cast(), line.len());
        libc::signal(libc::SIGBUS, libc::SIG_DFL);
        libc::raise(libc::SIGBUS);
    }
}

fn replace_page(address: usize) -> bool {
    let offset_in = |slot: &'static Slot| {
        let (start, len) = (slot.start.load(Ordering::SeqCst), slot.len.load(Ordering::SeqCst));
        // Another thread may have given the slot to another map between the two loads.
        let is_in_map = address.wrapping_sub(start) < len && slot.start.load(Ordering::SeqCst) == start;
        is_in_map.then(|| (slot, address - start))
    };
    let Some((slot, offset)) = SLOTS.iter().find_map(offset_in) else {
        return false;
    };
    let page_size = PAGE_SIZE.load(Ordering::SeqCst);
    let record = (offset - offset % page_size) as u64 + 1;
    // SAFETY: this thread was reading the map, so the map and its registration are alive.
    let file = unsafe { &*slot.file.load(Ordering::SeqCst) };
    let _ = file.0.compare_exchange(0, record, Ordering::SeqCst, Ordering::SeqCst);
    let (page, flags) = (address - address % page_size, MapFlags::PRIVATE | MapFlags::FIXED);
    // SAFETY: it replaces one page of that map, whose content no thread can read.
    unsafe { mmap_anonymous(page as *mut _, page_size, ProtFlags::READ, flags) }.is_ok()
}

#[cfg(test)]
mod tests {
    use crate::os::OsDisk;
    use crate::{Disk, OpenMode};

    /// A read beyond the end of a file raises the same signal as a bad sector.
    #[test]
    fn an_unreadable_page_reads_as_zeros_until_it_is_written() {
        super::survive_read_errors().unwrap();
        let (dir, disk) = (tempfile::tempdir().unwrap(), OsDisk::default());
        let page = disk.page_size();
        let file = disk.open(&dir.path().join("file"), OpenMode::CreateNew(0o600)).unwrap();
        file.write_at(&vec![1; 2 * page], 0).unwrap();
        let map = file.map(2 * page).unwrap();
        // SAFETY: no slice outlives the read of one byte.
        let read = |offset| unsafe { std::ptr::read_volatile(map.slice(offset, 1).as_ptr()) };
        file.set_len(page as u64).unwrap();
        assert_eq!((read(0), file.unreadable_offset()), (1, None));
        assert_eq!((read(page + 5), file.unreadable_offset()), (0, Some(page as u64)));
        file.write_at(&vec![2; page], page as u64).unwrap();
        assert_eq!(read(page + 5), 2);
    }
}
