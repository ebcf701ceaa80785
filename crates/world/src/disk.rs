//! The file system interface of the storage crates, with each call's durability guarantee.

use std::io;
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::sync::Arc;

/// How a file is opened. Permissions apply when it is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// Must exist; reads only.
    Read,
    /// Must exist; reads and writes.
    ReadWrite,
    /// Created with these permission bits if absent; reads and writes.
    CreateIfMissing(u32),
    /// Must not exist; created with these permission bits.
    CreateNew(u32),
}

/// An entry of a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirEntry {
    /// The last path element.
    pub name: String,
    pub is_dir: bool,
}

/// A file system. A create, rename or remove is durable only after `sync_dir` of the parent directory.
pub trait Disk: Send + Sync + 'static {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn DiskFile>>;
    /// Creates one directory with these permission bits. Fails if it exists, or its parent is missing.
    fn create_dir(&self, path: &Path, mode: u32) -> io::Result<()>;
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    fn sync_dir(&self, path: &Path) -> io::Result<()>;
    /// Makes the directory entry of `path` durable. An unreadable parent is skipped, on the assumption that another
    /// user created the entry.
    fn sync_name(&self, path: &Path) -> io::Result<()> {
        let dir = match path.parent() {
            Some(parent) if parent != Path::new("") => parent,
            _ => Path::new("."),
        };
        match self.sync_dir(dir) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
            synced => synced,
        }
    }
    /// The entries of a directory, sorted by name.
    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>>;
    fn remove_file(&self, path: &Path) -> io::Result<()>;
    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;
    fn exists(&self, path: &Path) -> io::Result<bool>;
    /// The bytes that can still be written to the file system of `path`.
    fn free_bytes(&self, _path: &Path) -> io::Result<u64> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Whether the file at `path` was created after the last write to `other`. False if that is unknown.
    fn is_created_after(&self, _path: &Path, _other: &Path) -> bool {
        false
    }
    /// Reads a range of a file from the device, bypassing the page cache. It fails if the file system cannot do that.
    fn read_uncached(&self, path: &Path, bytes: Range<u64>) -> io::Result<Vec<u8>> {
        let mut content = vec![0; (bytes.end - bytes.start) as usize];
        self.open(path, OpenMode::Read)?.read_exact_at(&mut content, bytes.start)?;
        Ok(content)
    }
    /// The memory page size, which a new database uses as its page size.
    fn page_size(&self) -> usize;

    /// Creates a directory and its missing parents, all with these permission bits.
    fn create_dir_all(&self, path: &Path, mode: u32) -> io::Result<()> {
        if self.exists(path)? {
            return Ok(());
        }
        if let Some(parent) = path.parent().filter(|p| *p != Path::new("")) {
            self.create_dir_all(parent, mode)?;
        }
        self.create_dir(path, mode)
    }

    /// As [`Disk::create_dir_all`], and syncs each new directory entry. An error comes with the directory that failed.
    fn create_dir_durably<'p>(&self, path: &'p Path, mode: u32) -> Result<(), (&'p Path, io::Error)> {
        let with_path = |error: io::Error| (path, error);
        // The last ancestor of a relative path is empty, and stands for the working directory.
        if path == Path::new("") || self.exists(path).map_err(with_path)? {
            return Ok(());
        }
        self.create_dir_durably(path.parent().unwrap_or(Path::new("")), mode)?;
        match self.create_dir(path, mode) {
            // Another process may have created it, and a path such as `new/..` exists as soon as `new` does.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists && self.exists(path).map_err(with_path)? => {}
            made => made.map_err(with_path)?,
        }
        self.sync_name(path).map_err(with_path)
    }
}

/// An open file. Offsets are in bytes from its start. No write is durable before a sync.
pub trait DiskFile: Send + Sync + 'static {
    /// Reads at most `buf.len()` bytes; 0 means end of file.
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize>;
    /// Writes all of `buf`, growing the file if need be.
    fn write_at(&self, buf: &[u8], offset: u64) -> io::Result<()>;
    fn len(&self) -> io::Result<u64>;
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
    /// Truncates the file, or extends it with zeros.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Makes content and length durable (`fdatasync`).
    fn sync_data(&self) -> io::Result<()>;
    /// Syncs the writes of earlier processes and evicts the file from the page cache, so that reads and maps see the
    /// data on disk. After a failed fsync, Linux keeps serving the unwritten pages, and later syncs succeed without
    /// them. Call this before the first read of a file that another process may have written.
    fn settle(&self) -> io::Result<()>;
    /// As [`DiskFile::settle`], for a caller with proof that the cache equals the disk outside these ranges. The other
    /// pages may stay cached.
    fn settle_ranges(&self, _ranges: &[Range<u64>]) -> io::Result<()> {
        self.settle()
    }
    /// Asks the kernel to drop the file's synced pages from the page cache.
    fn evict(&self) {}
    /// Starts writeback of a range, so that a later sync has less to do. Guarantees nothing.
    fn begin_sync(&self, _offset: u64, _len: u64) {}
    /// Waits until the device has taken the writes so far. They are not durable yet. An error is as fatal as a sync's,
    /// and the next sync may not repeat it.
    fn write_back(&self) -> io::Result<()>;
    /// Asks the file system to allocate blocks for a range, without writing them or changing the file's length. Only
    /// advice: a lack of space is reported by the write.
    fn allocate(&self, _offset: u64, _len: u64) {}
    /// Identifies the file and its last modification by any process. `None` if that is unknown, or if syncs prove
    /// nothing.
    fn stamp(&self) -> io::Result<Option<String>> {
        Ok(None)
    }
    /// Copies a range of another file to the same offset in this one. A file system with reflinks can share the blocks
    /// instead.
    fn copy_from(&self, from: &dyn DiskFile, offset: u64, len: u64) -> io::Result<()> {
        copy_through_memory(from, self, offset, len)
    }
    /// The file descriptor, if this is a real file.
    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        None
    }
    /// Takes the whole-file open file description (OFD) write lock that etcd takes on WAL segments. Returns false if it
    /// is held elsewhere.
    fn try_lock_ofd(&self) -> io::Result<bool>;
    /// Takes the whole-file `flock` that bbolt takes, shared or exclusive. Returns false on a conflict.
    fn try_flock(&self, exclusive: bool) -> io::Result<bool>;
    /// Maps the first `len` bytes read-only. `len` may exceed the file's size, but the caller must not access those
    /// bytes until the file has grown to cover them: a real disk raises SIGBUS. Later writes are visible in the map.
    fn map(&self, len: usize) -> io::Result<Arc<dyn Map>>;
    /// The first page that the disk has failed to read for a map. The map shows zeros there, until the page is written.
    /// Without [`crate::os::read_errors::survive_read_errors`], such a failure ends the process.
    fn unreadable_offset(&self) -> Option<u64> {
        None
    }
    /// The path it was opened under, for messages.
    fn path(&self) -> &Path;

    /// Fills `buf` or fails with `UnexpectedEof`.
    fn read_exact_at(&self, mut buf: &mut [u8], mut offset: u64) -> io::Result<()> {
        while !buf.is_empty() {
            match self.read_at(buf, offset)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                n => {
                    buf = &mut buf[n..];
                    offset += n as u64;
                }
            }
        }
        Ok(())
    }
}

pub(crate) fn copy_through_memory(
    from: &dyn DiskFile,
    to: &(impl DiskFile + ?Sized),
    offset: u64,
    len: u64,
) -> io::Result<()> {
    let mut chunk = vec![0; len.min(1 << 20) as usize];
    let end = offset + len;
    let mut at = offset;
    while at < end {
        let chunk = &mut chunk[..(end - at).min(1 << 20) as usize];
        from.read_exact_at(chunk, at)?;
        to.write_at(chunk, at)?;
        at += chunk.len() as u64;
    }
    Ok(())
}

/// A read-only memory map of a file. Its address is stable until it is dropped.
pub trait Map: Send + Sync + 'static {
    /// The mapped length in bytes, as passed to [`DiskFile::map`].
    fn len(&self) -> usize;
    fn is_empty(&self) -> bool {
        self.len() == 0
    }
    /// `len` bytes from `offset`.
    ///
    /// # Safety
    /// The file must cover the range, and nothing may write to the range while the slice lives. Copy-on-write stores
    /// never write to pages that a reader can reach.
    ///
    /// # Panics
    /// If the range lies beyond the map.
    #[allow(unsafe_code)] // the map cannot guarantee the file's size or content
    unsafe fn slice(&self, offset: usize, len: usize) -> &[u8];
    /// Asks the kernel to prefetch a range that will be read soon. By default it faults in single pages, which suits
    /// random access.
    fn read_ahead(&self, bytes: Range<usize>);

    /// Whether the byte at `offset` is known to be in memory, so that reading it does not wait for the disk.
    fn is_cached(&self, _offset: usize) -> bool {
        false
    }

    /// Whether the whole range was in memory a moment ago. It is cheap enough for each page of a lookup.
    fn is_warm(&self, _bytes: Range<usize>) -> bool {
        true
    }
}

/// Whether the disk itself has failed, as opposed to a lack of space or of permission.
pub fn is_io_error(error: &io::Error) -> bool {
    error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error())
}
