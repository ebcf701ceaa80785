//! The open database: its options, the current version, and the state of the single writer.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::freelist::Freelist;
use crate::label::{Label, Tag};
use crate::merge::MergeCursor;
use crate::open::DeferredWalk;
use crate::reclaim::Plan;
use crate::version::{FileHandle, Version};
use crate::{Announcement, CommitError, ReadTx, WriteTx};

/// How a database is opened.
#[derive(Clone, Debug)]
pub struct Options {
    /// Takes a shared lock and writes nothing; the file must exist.
    pub read_only: bool,
    /// The page size of a new file, in bytes; `None` means the disk's page size.
    pub page_size: Option<usize>,
    /// Writes the freelist with every commit. etcd does not, and rebuilds it by a walk of the tree on open.
    pub freelist_sync: bool,
    /// Bytes of address space to reserve for the memory map (etcd: 10 GiB, or the quota plus 10%). A file that outgrows
    /// it is remapped.
    pub initial_map: usize,
    pub verify: Verify,
    /// The page cache is known to match the disk, as when this process wrote and synced the entire file. Opening then
    /// skips `DiskFile::settle`, which is faster.
    pub settled: bool,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            read_only: false,
            page_size: None,
            freelist_sync: false,
            initial_map: 0,
            verify: Verify::AsNeeded,
            settled: false,
        }
    }
}

/// Whether opening a file walks and verifies the entire tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verify {
    /// Only if the freelist is needed and the file does not store it.
    AsNeeded,
    /// As `AsNeeded`, but this top-level bucket is walked by [`Db::finish_walk`], which must precede the first write
    /// transaction. A caller that reads the whole bucket anyway then reads the file once.
    Deferring(&'static [u8]),
    /// Never. Without a stored freelist, existing free pages are not reused until the file is reopened. For a few
    /// changes to a fresh copy that is known to be intact.
    Never,
    /// Always. Any fault makes opening fail.
    Always,
}

/// An open database file. The file lock is released once this and every [`ReadTx`] are dropped.
pub struct Db {
    pub(crate) handle: Arc<FileHandle>,
    /// The last commit. The lock is never held during I/O.
    current: Mutex<Arc<Version>>,
    pub(crate) writer: Mutex<Writer>,
    free_pages: AtomicU64,
    live_pages: AtomicU64,
    /// The number of earlier versions that have readers, as of the last `open_reads`.
    older_reads: AtomicU64,
    pub(crate) options: Options,
}

/// The writer's state between transactions.
pub(crate) struct Writer {
    pub freelist: Freelist,
    /// Earlier commits that may still have readers, oldest first.
    history: Vec<Arc<Version>>,
    pub file_len: u64,
    /// The high-water mark in the meta page that the next commit overwrites.
    pub older_mark: u64,
    /// The failed write or sync after which all commits are rejected.
    pub poisoned: Option<String>,
    /// Buffers for a transaction's keys and values (`arena`) and pages (`out`), reused because fresh memory is
    /// expensive.
    pub arena: Vec<u8>,
    pub out: Vec<u8>,
    pub merge_cursor: MergeCursor,
    pub plan: Option<Plan>,
    pub deferred: Option<DeferredWalk>,
    pub announce: Option<Box<dyn FnMut(Announcement) -> Label + Send>>,
    /// For the meta page of the commit in progress.
    pub label: Label,
    pub tag: Tag,
}

impl Db {
    pub(crate) fn assemble(
        version: Arc<Version>,
        mut freelist: Freelist,
        options: Options,
        file_len: u64,
        older_mark: u64,
    ) -> Db {
        freelist.release(version.meta.txid, Vec::new());
        let tag = version.meta.tag;
        Db {
            handle: Arc::clone(&version.handle),
            free_pages: AtomicU64::new(freelist.free_pages() + freelist.meta_pinned_pages()),
            live_pages: AtomicU64::new(freelist.live_pages(version.meta.mark)),
            older_reads: AtomicU64::new(0),
            current: Mutex::new(version),
            writer: Mutex::new(Writer {
                freelist,
                history: Vec::new(),
                file_len,
                older_mark,
                poisoned: None,
                arena: Vec::new(),
                out: Vec::new(),
                merge_cursor: MergeCursor::default(),
                plan: None,
                deferred: None,
                announce: None,
                label: Label::default(),
                tag,
            }),
            options,
        }
    }

    /// Opens a read transaction on the last commit. Never waits for the writer.
    pub fn begin_read(&self) -> ReadTx {
        ReadTx { version: self.current() }
    }

    /// Opens the write transaction. Blocks while another one is open.
    ///
    /// # Panics
    /// If the database is read-only, or a deferred walk has not finished.
    pub fn begin_write(&self) -> WriteTx<'_> {
        assert!(!self.options.read_only, "write transaction on a read-only database");
        let mut writer = self.writer.lock();
        assert!(writer.deferred.is_none(), "write transaction before the freelist is loaded");
        let base = self.current();
        writer.release_pages(base.meta.txid);
        self.update_page_counts(&writer);
        WriteTx::new(self, writer, base)
    }

    /// Makes an empty commit, so that both meta pages describe the current state. Call it after building a file in
    /// several commits: if the newer meta page is corrupted, the older one would otherwise expose an incomplete state.
    ///
    /// # Errors
    /// As [`WriteTx::commit`].
    pub fn confirm(&self) -> Result<(), CommitError> {
        self.begin_write().commit().map(|_| ())
    }

    /// Bytes up to the high-water mark as of the last commit ("db size").
    pub fn size(&self) -> u64 {
        self.current.lock().meta.mark * self.handle.page_size as u64
    }

    /// See [`world::DiskFile::unreadable_offset`].
    pub fn unreadable_offset(&self) -> Option<u64> {
        self.handle.file.unreadable_offset()
    }

    /// Bytes of free pages, excluding those that a reader can still reach. 0 if the database is read-only.
    pub fn free_bytes(&self) -> u64 {
        self.free_pages.load(Ordering::Relaxed) * self.handle.page_size as u64
    }

    /// Bytes of the pages that the last commit needs. Pages that only earlier commits or their readers need do not count.
    pub fn live_bytes(&self) -> u64 {
        self.live_pages.load(Ordering::Relaxed) * self.handle.page_size as u64
    }

    /// The number of versions that have readers, always counting the latest (bbolt: open read transactions). During a
    /// write transaction, it returns the previous count.
    pub fn open_reads(&self) -> usize {
        if let Some(writer) = self.writer.try_lock() {
            let held = writer.history.iter().filter(|version| Arc::strong_count(version) > 1);
            self.older_reads.store(held.count() as u64, Ordering::Relaxed);
        }
        1 + self.older_reads.load(Ordering::Relaxed) as usize
    }

    /// The page size of this file, in bytes.
    pub fn page_size(&self) -> usize {
        self.handle.page_size
    }

    pub(crate) fn current(&self) -> Arc<Version> {
        Arc::clone(&self.current.lock())
    }

    /// Makes a version visible to new readers.
    pub(crate) fn publish(&self, writer: &mut Writer, version: Arc<Version>) {
        let previous = std::mem::replace(&mut *self.current.lock(), version);
        writer.history.push(previous);
    }

    pub(crate) fn update_page_counts(&self, writer: &Writer) {
        let pages = writer.freelist.free_pages() + writer.freelist.meta_pinned_pages();
        self.free_pages.store(pages, Ordering::Relaxed);
        let mark = self.current.lock().meta.mark;
        self.live_pages.store(writer.freelist.live_pages(mark), Ordering::Relaxed);
    }
}

impl Writer {
    /// Frees the pending pages that no open reader can reach.
    fn release_pages(&mut self, latest: u64) {
        // An earlier version can only be cloned from an existing reader, so an unshared one stays unshared. `get_mut`
        // also orders the last reader's accesses before the writes that follow.
        self.history.retain_mut(|version| Arc::get_mut(version).is_none());
        let mut readers: Vec<u64> = self.history.iter().map(|version| version.meta.txid).collect();
        // New readers see at least `latest`, which references none of the pages freed so far.
        readers.retain(|reader| *reader < latest);
        assert!(
            readers.is_sorted(),
            "the search for pages that readers can reach needs their commits in order"
        );
        self.freelist.release(latest, readers);
    }
}
