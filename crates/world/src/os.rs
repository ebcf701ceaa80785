//! The real disk, clock and RNG. Relies on Linux semantics (OFD locks, fdatasync).
#![allow(unsafe_code)] // memory maps and libc calls; each use has a SAFETY comment

mod delalloc;
pub(crate) mod kill_timer;
pub(crate) mod page_cache;
pub(crate) mod read_errors;
pub(crate) mod residency;
pub(crate) mod seccomp;

use residency::{MappedPages, Residency};
use std::fs::{File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustix::io::Errno;

use crate::disk::copy_through_memory;
use crate::{Clock, DirEntry, Disk, DiskFile, Map, OpenMode, Rng};

/// The file system of this machine.
#[derive(Clone, Copy, Debug, Default)]
pub struct OsDisk {
    no_sync: bool,
    locks_maps: bool,
}

impl OsDisk {
    /// A disk whose syncs do nothing, for `--unsafe-no-fsync`. A power loss can lose any write.
    pub fn without_sync() -> OsDisk {
        OsDisk {
            no_sync: true,
            locks_maps: false,
        }
    }

    /// Whether a writable file stays in memory while it is mapped, for `--memory-mlock`.
    #[must_use]
    pub fn locking_maps(self, locks_maps: bool) -> OsDisk {
        OsDisk { locks_maps, ..self }
    }
}

impl Disk for OsDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        options.read(true);
        match mode {
            OpenMode::Read => {}
            OpenMode::ReadWrite => {
                options.write(true);
            }
            OpenMode::CreateIfMissing(bits) => {
                options.write(true).create(true).truncate(false).mode(bits);
            }
            OpenMode::CreateNew(bits) => {
                options.write(true).create_new(true).mode(bits);
            }
        }
        Ok(Box::new(OsFile {
            file: options.open(path)?,
            path: path.to_owned(),
            no_sync: self.no_sync,
            settled: AtomicBool::new(false),
            has_flock: AtomicBool::new(false),
            has_ofd_lock: AtomicBool::new(false),
            unreadable: Arc::default(),
            locked: (self.locks_maps && mode != OpenMode::Read).then(Default::default),
        }))
    }

    fn create_dir(&self, path: &Path, mode: u32) -> io::Result<()> {
        std::fs::DirBuilder::new().mode(mode).create(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::rename(from, to)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        if self.no_sync {
            return Ok(());
        }
        File::open(path)?.sync_all()
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let mut entries = Vec::new();
        for entry in std::fs::read_dir(path)? {
            let entry = entry?;
            // etcd creates only UTF-8 names, so a lossy conversion of others is harmless: they match nothing.
            entries.push(DirEntry {
                name: entry.file_name().to_string_lossy().into_owned(),
                is_dir: entry.file_type()?.is_dir(),
            });
        }
        entries.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(entries)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        std::fs::remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        std::fs::remove_dir_all(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        path.try_exists()
    }

    fn is_created_after(&self, path: &Path, other: &Path) -> bool {
        let compare = || {
            let (created, other) = (path.metadata()?.created()?, other.metadata()?);
            // A copy can have the modification time of its source.
            io::Result::Ok(created > other.modified()?.max(other.created()?))
        };
        compare().unwrap_or(false)
    }

    fn read_uncached(&self, path: &Path, bytes: Range<u64>) -> io::Result<Vec<u8>> {
        /// Direct I/O needs an address, an offset and a length that are multiples of the block size.
        const MAX_BLOCK_BYTES: usize = 64 << 10;
        let file = OpenOptions::new().read(true).custom_flags(libc::O_DIRECT).open(path)?;
        let skipped = (bytes.start % MAX_BLOCK_BYTES as u64) as usize;
        let needed = skipped + (bytes.end - bytes.start) as usize;
        let len = needed.next_multiple_of(MAX_BLOCK_BYTES);
        let mut buffer = vec![0_u8; len + MAX_BLOCK_BYTES];
        let padding = buffer.as_ptr().align_offset(MAX_BLOCK_BYTES);
        let aligned = &mut buffer[padding..][..len];
        if file.read_at(aligned, bytes.start - skipped as u64)? < needed {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(aligned[skipped..needed].to_vec())
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        let stat = rustix::fs::statvfs(path)?;
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }

    fn page_size(&self) -> usize {
        rustix::param::page_size()
    }
}

struct OsFile {
    file: File,
    path: PathBuf,
    no_sync: bool,
    /// Set by `settle`. From then on, blocks that a failed sync left unallocated read as zeros instead of `EIO`.
    settled: AtomicBool,
    has_flock: AtomicBool,
    has_ofd_lock: AtomicBool,
    unreadable: Arc<read_errors::Unreadable>,
    locked: Option<page_cache::LockedMaps>,
}

/// Closing is not enough: a child that another thread has just forked shares the locks until it calls `exec`.
impl Drop for OsFile {
    fn drop(&mut self) {
        if *self.has_flock.get_mut() {
            let _ = rustix::fs::flock(&self.file, rustix::fs::FlockOperation::Unlock);
        }
        if *self.has_ofd_lock.get_mut() {
            let _ = self.ofd_lock(libc::F_OFD_SETLK, libc::F_UNLCK);
        }
    }
}

impl OsFile {
    fn ofd_lock(&self, command: libc::c_int, kind: libc::c_int) -> io::Result<()> {
        // rustix has only process-wide fcntl locks, but etcd takes OFD locks.
        let mut lock = libc::flock {
            l_type: kind as _,
            l_whence: libc::SEEK_SET as _,
            l_start: 0,
            l_len: 0,
            l_pid: 0,
        };
        // SAFETY: the descriptor is open for the call, and `lock` is a valid `struct flock` that fcntl may overwrite.
        let result = unsafe { libc::fcntl(self.file.as_raw_fd(), command, &raw mut lock) };
        if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    }

    fn settle_once(&self) -> io::Result<()> {
        let synced = self.file.sync_data();
        self.evict();
        synced
    }
}

impl DiskFile for OsFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        loop {
            match self.file.read_at(buf, offset) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.raw_os_error() == Some(libc::EIO) && self.settled.load(Ordering::Relaxed) => {
                    let zeros = buf.len().min(delalloc::unallocated_len(&self.file, offset).ok_or(error)? as usize);
                    buf[..zeros].fill(0);
                    return Ok(zeros);
                }
                other => return other,
            }
        }
    }

    fn write_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_all_at(buf, offset)?;
        if self.unreadable.offset().is_some() {
            read_errors::restore(&self.unreadable, self.file.as_fd(), offset, buf.len())?;
        }
        Ok(())
    }

    fn unreadable_offset(&self) -> Option<u64> {
        self.unreadable.offset()
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let Some(locked) = &self.locked else {
            return self.file.set_len(len);
        };
        let before = self.len()?;
        self.file.set_len(len)?;
        locked.extend(before..len)
    }

    fn sync_data(&self) -> io::Result<()> {
        if self.no_sync {
            return Ok(());
        }
        self.file.sync_data()
    }

    fn settle(&self) -> io::Result<()> {
        if self.no_sync {
            return Ok(());
        }
        // The first attempt may report the failure of earlier writes, and evicts their pages. A second failure is
        // therefore the disk's own.
        self.settle_once().or_else(|_| self.settle_once())?;
        self.settled.store(true, Ordering::Relaxed);
        Ok(())
    }

    fn settle_ranges(&self, ranges: &[Range<u64>]) -> io::Result<()> {
        if self.sync_data().is_err() || !ranges.iter().all(|range| page_cache::evict(&self.file, range)) {
            return self.settle();
        }
        self.settled.store(true, Ordering::Relaxed);
        Ok(())
    }

    fn evict(&self) {
        // Only advice. Without a backing disk (tmpfs), no pages are evicted, and none need to be.
        let _ = rustix::fs::fadvise(&self.file, 0, None, rustix::fs::Advice::DontNeed);
    }

    fn begin_sync(&self, offset: u64, len: u64) {
        let (Ok(offset), Ok(len)) = (offset.try_into(), len.try_into()) else {
            return;
        };
        if !self.no_sync {
            // SAFETY: the descriptor is open for the call, which accesses no process memory. The result is ignored,
            // because the next sync reports any error.
            unsafe { libc::sync_file_range(self.file.as_raw_fd(), offset, len, libc::SYNC_FILE_RANGE_WRITE) };
        }
    }

    fn write_back(&self) -> io::Result<()> {
        let flags = libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
        // SAFETY: the descriptor is open for the call, which accesses no process memory.
        if self.no_sync || unsafe { libc::sync_file_range(self.file.as_raw_fd(), 0, 0, flags) } == 0 {
            return Ok(());
        }
        let error = io::Error::last_os_error();
        match error.raw_os_error() {
            // A sandbox refuses the call itself. The next sync then does its work.
            Some(libc::ENOSYS | libc::EPERM | libc::EINVAL | libc::EOPNOTSUPP) => Ok(()),
            _ => Err(error),
        }
    }

    fn allocate(&self, offset: u64, len: u64) {
        let _ = rustix::fs::fallocate(&self.file, rustix::fs::FallocateFlags::KEEP_SIZE, offset, len);
    }

    fn stamp(&self) -> io::Result<Option<String>> {
        let metadata = self.file.metadata()?;
        // Unlike the modification time, the change time cannot be set back.
        let (device, inode, seconds, nanos) = (metadata.dev(), metadata.ino(), metadata.ctime(), metadata.ctime_nsec());
        Ok((!self.no_sync).then(|| format!("{device} {inode} {} {seconds}.{nanos:09}", metadata.len())))
    }

    fn copy_from(&self, from: &dyn DiskFile, offset: u64, len: u64) -> io::Result<()> {
        let (mut read, mut written, end) = (offset, offset, offset + len);
        while written < end
            && let Some(source) = from.descriptor()
        {
            let remaining = usize::try_from(end - written).unwrap_or(usize::MAX);
            match rustix::fs::copy_file_range(source, Some(&mut read), &self.file, Some(&mut written), remaining) {
                // End of file. Some file systems also return 0 if they cannot copy.
                Ok(0) => break,
                Ok(_) | Err(Errno::INTR) => {}
                // Not supported by this kernel, or between these two files.
                Err(Errno::NOSYS | Errno::XDEV | Errno::OPNOTSUPP | Errno::INVAL | Errno::PERM) => break,
                Err(error) => return Err(error.into()),
            }
        }
        copy_through_memory(from, self, written, end - written)
    }

    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        Some(self.file.as_fd())
    }

    fn try_lock_ofd(&self) -> io::Result<bool> {
        match self.ofd_lock(libc::F_OFD_SETLK, libc::F_WRLCK) {
            Ok(()) => {
                self.has_ofd_lock.store(true, Ordering::Relaxed);
                Ok(true)
            }
            Err(error) if error.raw_os_error() == Some(libc::EAGAIN) => Ok(false),
            // Old kernels and sandboxes have no such locks. etcd then takes the other kind too.
            Err(_) if self.ofd_lock(libc::F_OFD_GETLK, libc::F_WRLCK).is_err() => self.try_flock(true),
            Err(error) if error.raw_os_error() == Some(libc::EACCES) => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn try_flock(&self, exclusive: bool) -> io::Result<bool> {
        use rustix::fs::{FlockOperation, flock};
        let operation = if exclusive {
            FlockOperation::NonBlockingLockExclusive
        } else {
            FlockOperation::NonBlockingLockShared
        };
        match flock(&self.file, operation) {
            Ok(()) => {
                self.has_flock.store(true, Ordering::Relaxed);
                Ok(true)
            }
            Err(Errno::WOULDBLOCK) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    fn map(&self, len: usize) -> io::Result<Arc<dyn Map>> {
        use rustix::mm::{Advice, MapFlags, ProtFlags, madvise, mmap};
        assert!(len > 0, "cannot map 0 bytes");
        // SAFETY: a new read-only mapping at an address of the kernel's choice cannot overlap existing memory.
        let address = unsafe { mmap(std::ptr::null_mut(), len, ProtFlags::READ, MapFlags::SHARED, &self.file, 0)? };
        // Otherwise one fault reads the device's whole read-ahead, often megabytes, and the WAL's syncs queue after it.
        // SAFETY: exactly the range just mapped. The advice changes no content, and is the same as bbolt's.
        unsafe { madvise(address, len, Advice::Random)? };
        let map = Arc::new(OsMap {
            address: address.cast(),
            len,
            residency: Residency::new(MappedPages::new(address.addr()..address.addr() + len)),
            registration: read_errors::Registration::new(&self.unreadable, address as usize, len),
        });
        if let Some(locked) = &self.locked {
            locked.add(&map, self.len()?)?;
        }
        Ok(map)
    }

    fn path(&self) -> &Path {
        &self.path
    }
}

struct OsMap {
    address: *const u8,
    len: usize,
    residency: Residency<MappedPages>,
    registration: Option<read_errors::Registration>,
}

// SAFETY: the mapping is read-only through this type and lives until drop; sharing an address between threads is sound.
unsafe impl Send for OsMap {}
// SAFETY: as above.
unsafe impl Sync for OsMap {}

impl Map for OsMap {
    fn len(&self) -> usize {
        self.len
    }

    unsafe fn slice(&self, offset: usize, len: usize) -> &[u8] {
        assert!(
            offset <= self.len && len <= self.len - offset,
            "range {offset}+{len} beyond the map of {}",
            self.len
        );
        // SAFETY: the range is inside the mapping (asserted). The caller guarantees that the file covers it, and that
        // nothing writes to it.
        unsafe { std::slice::from_raw_parts(self.address.add(offset), len) }
    }

    fn read_ahead(&self, bytes: Range<usize>) {
        use page_cache::CHUNK_BYTES;
        use rustix::mm::{Advice, madvise};
        let (start, end) = (bytes.start - bytes.start % rustix::param::page_size(), bytes.end.min(self.len));
        // A system call for each leaf would cost a warm scan a third as much as verifying the leaf.
        if self.residency.peek(start..end) {
            return;
        }
        for at in (start..end).step_by(CHUNK_BYTES) {
            // SAFETY: the range is inside the mapping, and the advice changes no content. A failure only costs speed.
            let _ =
                unsafe { madvise(self.address.add(at).cast_mut().cast(), CHUNK_BYTES.min(end - at), Advice::WillNeed) };
        }
    }

    fn is_cached(&self, offset: usize) -> bool {
        assert!(offset < self.len, "the offset is outside the map");
        self.is_warm(offset..offset + 1)
    }

    fn is_warm(&self, bytes: Range<usize>) -> bool {
        self.residency.contains(bytes)
    }
}

impl Drop for OsMap {
    fn drop(&mut self) {
        drop(self.registration.take());
        // SAFETY: exactly the range that `map` made, unmapped once; slices borrow from self and are gone by now.
        let result = unsafe { rustix::mm::munmap(self.address.cast_mut().cast(), self.len) };
        debug_assert!(result.is_ok());
    }
}

/// The monotonic clock.
#[derive(Clone, Copy, Debug)]
pub struct OsClock(Instant);

impl Default for OsClock {
    fn default() -> Self {
        OsClock(Instant::now())
    }
}

impl Clock for OsClock {
    fn now(&self) -> Duration {
        self.0.elapsed()
    }
}

/// The SplitMix64 generator. Suitable for timeouts and IDs, but not for secrets.
#[derive(Clone, Debug)]
pub struct SplitMix(pub u64);

impl SplitMix {
    /// Seeded by the operating system.
    pub fn from_os() -> SplitMix {
        use std::hash::{BuildHasher, RandomState};
        SplitMix(RandomState::new().hash_one(std::process::id()))
    }
}

impl Rng for SplitMix {
    fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }
}

/// Applies to this thread, and to those that it starts later.
pub fn unblock_signals(signals: &[i32]) {
    // SAFETY: zeros are an empty set, and the calls access nothing else.
    unsafe {
        let mut set: libc::sigset_t = std::mem::zeroed();
        signals.iter().for_each(|signal| _ = libc::sigaddset(&raw mut set, *signal));
        libc::pthread_sigmask(libc::SIG_UNBLOCK, &raw const set, std::ptr::null_mut());
    }
}

/// Returns freed heap memory to the kernel (`malloc_trim`). The allocator otherwise keeps it for reuse. This walks all
/// free blocks, so it can be slow.
pub fn trim_heap() {
    #[cfg(target_env = "gnu")]
    // SAFETY: it takes no pointer, and any thread may call it at any time.
    unsafe {
        libc::malloc_trim(0);
    }
}

/// The process's resident memory in bytes, without file-backed and shared pages. Returns 0 if it is unavailable.
pub fn anonymous_rss_bytes() -> usize {
    let text = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let mut pages = text.split(' ').skip(1).map_while(|number| number.parse::<usize>().ok());
    let (resident, shared) = (pages.next().unwrap_or(0), pages.next().unwrap_or(0));
    resident.saturating_sub(shared) * rustix::param::page_size()
}

/// Describes the process that holds an `flock` on the file (bbolt's lock), according to `/proc/locks`.
pub fn lock_holder(path: &Path) -> Option<String> {
    let inode = std::fs::metadata(path).ok()?.ino().to_string();
    let locks = std::fs::read_to_string("/proc/locks").ok()?;
    // `1: FLOCK  ADVISORY  WRITE 4711 08:01:131074 0 EOF`
    let process = locks.lines().find_map(|line| {
        let words: Vec<&str> = line.split_whitespace().collect();
        let is_match = words.get(1) == Some(&"FLOCK") && words.get(5)?.rsplit(':').next() == Some(&inode);
        is_match.then(|| words[4].to_owned())
    })?;
    let name = std::fs::read_to_string(format!("/proc/{process}/comm")).unwrap_or_default();
    Some(format!("process {process} ({})", name.trim()))
}

/// The local time zone's offset east of UTC at the given Unix time, in seconds.
pub fn local_offset_seconds(unix_seconds: i64) -> i32 {
    let time = unix_seconds as libc::time_t;
    let mut parts = std::mem::MaybeUninit::<libc::tm>::zeroed();
    // SAFETY: both pointers are valid for the call; localtime_r is the thread-safe form, and all-zero is a valid `tm`.
    let parts = unsafe {
        libc::localtime_r(&time, parts.as_mut_ptr());
        parts.assume_init()
    };
    i32::try_from(parts.tm_gmtoff).unwrap_or(0)
}

#[cfg(test)]
mod tests;
