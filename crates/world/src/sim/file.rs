//! Simulated files: the current content, and an undo log back to the durable content.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;

use super::file_op::{Content, FileOp};
use super::page_cache::PageCache;
use super::region::{RESERVED, Region};
use super::{Outcome, SECTOR, SimDisk};
use crate::{DiskFile, Map};

pub(super) struct FileNode {
    pub(super) id: u64,
    pub(super) page_cache: PageCache,
    bytes: Region,
    len: AtomicU64,
    /// The offset of a page that the disk cannot read, or `READABLE`. It is not in `state`, because maps check it often.
    bad_page: AtomicU64,
    /// Whether a map has read that page.
    has_map_failed: AtomicBool,
    state: Mutex<FileState>,
}

const READABLE: u64 = u64::MAX;
const PAGE: u64 = 4096;

struct FileState {
    /// The path at creation, for messages.
    path: PathBuf,
    mode: u32,
    /// All bytes from this offset on are zero.
    high_water_mark: u64,
    unsynced: Vec<FileOp>,
    /// A sync failed, so later ones have no effect until `settle`.
    sync_failed: bool,
    /// Counts modifications, for the stamp.
    changes: u64,
    /// The disk's latest ID at the last modification. IDs only grow, so they serve as the file system's clock.
    modified_at: u64,
    ofd: Option<u64>,
    flocks: BTreeMap<u64, bool>,
}

impl FileNode {
    pub(super) fn new(id: u64, path: PathBuf, mode: u32) -> io::Result<FileNode> {
        Ok(FileNode {
            id,
            page_cache: PageCache::default(),
            bytes: Region::new()?,
            len: AtomicU64::new(0),
            bad_page: AtomicU64::new(READABLE),
            has_map_failed: AtomicBool::new(false),
            state: Mutex::new(FileState {
                path,
                mode,
                high_water_mark: 0,
                unsynced: Vec::new(),
                sync_failed: false,
                changes: 0,
                modified_at: id,
                ofd: None,
                flocks: BTreeMap::new(),
            }),
        })
    }

    pub(super) fn len(&self) -> u64 {
        self.len.load(Ordering::Acquire)
    }

    pub(super) fn path(&self) -> PathBuf {
        self.state.lock().path.clone()
    }

    /// The length without the trailing pages that are known to be zero.
    pub(super) fn used(&self) -> u64 {
        self.state.lock().high_water_mark.next_multiple_of(4096).min(self.len())
    }

    pub(super) fn content(&self, len: u64) -> Vec<u8> {
        let mut content = vec![0; usize::try_from(len).expect("the length fits in usize")];
        self.bytes.read(0, &mut content);
        content
    }

    pub(super) fn install(&self, content: &[u8]) -> io::Result<()> {
        self.check_end(content.len() as u64)?;
        let mut state = self.state.lock();
        // Most of a database file is zero, and each copy of the disk would otherwise touch all of it.
        let pages = content.chunks(4096).rposition(|page| page != &[0; 4096][..page.len()]);
        let used = pages.map_or(0, |last| content.len().min((last + 1) * 4096));
        self.put(&mut state, 0, &Content::of(&content[..used]));
        self.put(&mut state, used as u64, &Content::Zeros((content.len() - used) as u64));
        Ok(())
    }

    pub(super) fn flip_bits(&self, offset: u64, mask: u8) {
        assert!(offset < self.len(), "offset beyond the end of the file");
        let mut state = self.state.lock();
        let mut byte = [0];
        self.bytes.read(offset, &mut byte);
        self.bytes.write(offset, &[byte[0] ^ mask]);
        state.high_water_mark = state.high_water_mark.max(offset + 1);
    }

    pub(super) fn modified_at(&self) -> u64 {
        self.state.lock().modified_at
    }

    pub(super) fn fail_page(&self, offset: u64) {
        assert!(offset < self.len(), "offset beyond the end of the file");
        let page = offset / PAGE * PAGE;
        self.put(&mut self.state.lock(), page, &Content::Zeros(PAGE.min(self.len() - page)));
        self.bad_page.store(page, Ordering::Release);
    }

    fn overlaps_bad_page(&self, offset: u64, len: usize) -> bool {
        let page = self.bad_page.load(Ordering::Acquire);
        page != READABLE && len > 0 && offset < page + PAGE && page < offset + len as u64
    }

    pub(super) fn release_all_locks(&self) {
        let mut state = self.state.lock();
        state.ofd = None;
        state.flocks.clear();
    }

    /// The changes since the last sync, oldest first.
    pub(super) fn unsynced(&self) -> Vec<FileOp> {
        self.state.lock().unsynced.clone()
    }

    /// Returns a copy of the file as of its last sync, without unsynced changes or locks.
    pub(super) fn durable(&self) -> io::Result<FileNode> {
        let state = self.state.lock();
        let copy = FileNode::new(self.id, state.path.clone(), state.mode)?;
        copy.len.store(self.len(), Ordering::Release);
        copy.bad_page.store(self.bad_page.load(Ordering::Acquire), Ordering::Release);
        let used = state.high_water_mark.min(self.len());
        copy.bytes.copy(&self.bytes, used);
        {
            let mut copied = copy.state.lock();
            (copied.high_water_mark, copied.changes, copied.modified_at) = (used, state.changes, state.modified_at);
            copy.undo(&mut copied, &state.unsynced);
        }
        Ok(copy)
    }

    /// Reverts changes, newest first.
    fn undo(&self, state: &mut FileState, ops: &[FileOp]) {
        for op in ops.iter().rev() {
            match op {
                FileOp::Write { offset, old, .. } => self.put(state, offset / SECTOR * SECTOR, old),
                FileOp::Grow { from, .. } => self.resize(state, *from),
                FileOp::SetLen { from, to, truncated } => {
                    self.resize(state, *from);
                    self.put(state, *to, truncated);
                }
            }
        }
    }

    /// Replays a change on the copy after a power loss. Of a write, only the chosen sectors are replayed.
    pub(super) fn redo(&self, op: &FileOp, keep_sector: &mut dyn FnMut(u64) -> bool) {
        let mut state = self.state.lock();
        match op {
            FileOp::Write { offset, len, new, .. } => {
                let start = offset / SECTOR * SECTOR;
                for at in (start..offset + len).step_by(SECTOR as usize) {
                    if !keep_sector(at / SECTOR) {
                        continue;
                    }
                    // The rest of the sector after the write must not extend the file.
                    let end = (start + new.len()).min(at + SECTOR).min(self.len().max(offset + len));
                    let part = match new {
                        Content::Zeros(_) => Content::Zeros(end - at),
                        Content::Bytes(bytes) => Content::of(&bytes[(at - start) as usize..(end - start) as usize]),
                    };
                    self.put(&mut state, at, &part);
                }
            }
            FileOp::Grow { to, .. } => {
                if self.len() < *to {
                    self.resize(&mut state, *to);
                }
            }
            FileOp::SetLen { to, .. } => self.resize(&mut state, *to),
        }
    }

    /// Stores bytes without recording the change, and extends the file if necessary.
    fn put(&self, state: &mut FileState, offset: u64, content: &Content) {
        let end = offset + content.len();
        match content {
            Content::Zeros(_) if offset >= state.high_water_mark => {}
            Content::Zeros(_) => self.bytes.zero(offset, end.min(state.high_water_mark) - offset),
            Content::Bytes(bytes) => {
                self.bytes.write(offset, bytes);
                state.high_water_mark = state.high_water_mark.max(end);
            }
        }
        self.len.fetch_max(end, Ordering::AcqRel);
    }

    fn resize(&self, state: &mut FileState, len: u64) {
        if len < state.high_water_mark {
            self.bytes.zero(len, state.high_water_mark - len);
            state.high_water_mark = len;
        }
        self.len.store(len, Ordering::Release);
    }

    fn peek(&self, state: &FileState, from: u64, to: u64) -> Content {
        if from >= state.high_water_mark {
            return Content::Zeros(to.saturating_sub(from));
        }
        let mut bytes = vec![0; (to - from) as usize];
        self.bytes.read(from, &mut bytes);
        Content::of(bytes)
    }

    fn check_end(&self, end: u64) -> io::Result<()> {
        if end > RESERVED as u64 {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        Ok(())
    }

    fn write(&self, buf: &[u8], offset: u64, now: u64) {
        if buf.is_empty() {
            return;
        }
        let mut state = self.state.lock();
        state.changes += 1;
        state.modified_at = now;
        let (len, end) = (self.len(), offset + buf.len() as u64);
        // A disk remaps a bad sector when it is overwritten.
        if (offset..(end + 1).saturating_sub(PAGE)).contains(&self.bad_page.load(Ordering::Acquire)) {
            self.bad_page.store(READABLE, Ordering::Release);
            self.has_map_failed.store(false, Ordering::Release);
        }
        if end > len {
            state.unsynced.push(FileOp::Grow { from: len, to: end });
        }
        let (first, last) = (offset / SECTOR * SECTOR, end.next_multiple_of(SECTOR).min(len.max(end)));
        let old = self.peek(&state, first.min(len), last.min(len));
        let mut new = Content::of(buf);
        self.put(&mut state, offset, &new);
        if (first, last) != (offset, end) {
            new = self.peek(&state, first, last);
        }
        state.unsynced.push(FileOp::Write {
            offset,
            len: buf.len() as u64,
            new,
            old,
        });
    }

    fn set_len(&self, to: u64, now: u64) {
        let mut state = self.state.lock();
        state.changes += 1;
        state.modified_at = now;
        let from = self.len();
        let truncated = self.peek(&state, to.min(from), from);
        self.resize(&mut state, to);
        state.unsynced.push(FileOp::SetLen { from, to, truncated });
    }

    fn sync(&self) {
        let mut state = self.state.lock();
        if !state.sync_failed {
            state.unsynced.clear();
        }
    }

    fn fail_sync(&self) {
        let mut state = self.state.lock();
        state.sync_failed = true;
        // As on Linux, the stamp does not show the failure. But a sync fails only if there is a write to lose.
        state.changes += u64::from(state.unsynced.is_empty());
    }

    /// Whether a failed sync has lost a write that evicting these ranges would leave in the cache.
    fn is_stale_outside(&self, ranges: &[Range<u64>]) -> bool {
        let is_outside = |op: &FileOp| match op {
            FileOp::Write { offset, len, .. } => !ranges.iter().any(|it| it.start <= *offset && offset + len <= it.end),
            FileOp::Grow { .. } | FileOp::SetLen { .. } => false,
        };
        let state = self.state.lock();
        state.sync_failed && state.unsynced.iter().any(is_outside)
    }

    /// Syncs, or reverts to the durable content if an earlier sync failed.
    fn settle(&self) {
        let mut state = self.state.lock();
        let unsynced = std::mem::take(&mut state.unsynced);
        if std::mem::take(&mut state.sync_failed) {
            self.undo(&mut state, &unsynced);
        }
    }
}

/// An open file: one open file description, to which its locks belong.
pub(super) struct SimFile {
    pub(super) disk: SimDisk,
    pub(super) node: Arc<FileNode>,
    pub(super) path: PathBuf,
    pub(super) writable: bool,
    pub(super) id: u64,
}

impl SimFile {
    fn must_be_writable(&self) -> io::Result<()> {
        if self.writable {
            return Ok(());
        }
        Err(io::Error::from_raw_os_error(9)) // EBADF, as on Linux
    }
}

impl DiskFile for SimFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut state = self.disk.lock_state()?;
        state.reads += 1;
        let read = state.reads;
        if let Some(errno) = state.read_faults.remove(&read) {
            return Err(io::Error::from_raw_os_error(errno));
        }
        let rest = self.node.len().saturating_sub(offset);
        let count = buf.len().min(usize::try_from(rest).unwrap_or(usize::MAX));
        if self.node.overlaps_bad_page(offset, count) {
            return Err(io::Error::from_raw_os_error(super::EIO));
        }
        if count > 0 {
            self.node.bytes.read(offset, &mut buf[..count]);
        }
        Ok(count)
    }

    fn write_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        self.node
            .page_cache
            .write(offset as usize..(offset as usize).saturating_add(buf.len()));
        self.must_be_writable()?;
        let end = offset.checked_add(buf.len() as u64).ok_or(io::ErrorKind::FileTooLarge)?;
        self.node.check_end(end)?;
        let (mut state, outcome) = self.disk.begin_mutation()?;
        state.queued += 1;
        state.most_queued = state.most_queued.max(state.queued);
        let len = self.node.len();
        let mut room = buf.len();
        if let Some(capacity) = state.capacity {
            let allowed = len + capacity.saturating_sub(state.used);
            if end > allowed {
                room = usize::try_from(allowed.saturating_sub(offset)).unwrap_or(usize::MAX);
            }
        }
        if let Outcome::Fail(_) = outcome {
            room = room.min(buf.len() / 2);
        }
        // On Linux, a short write ends at a page boundary, never inside a sector.
        let stop = (offset + room as u64) / SECTOR * SECTOR;
        let part = if room == buf.len() {
            room
        } else {
            usize::try_from(stop.saturating_sub(offset)).unwrap_or(0)
        };
        self.node.write(&buf[..part], offset, state.next_id);
        state.used += self.node.len() - len;
        outcome.into_result()?;
        if part < buf.len() {
            return Err(io::Error::from_raw_os_error(super::ENOSPC));
        }
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        let _state = self.disk.lock_state()?;
        Ok(self.node.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.must_be_writable()?;
        self.node.check_end(len)?;
        let (mut state, outcome) = self.disk.begin_mutation()?;
        let from = self.node.len();
        if let Outcome::Fail(_) = outcome {
            return outcome.into_result();
        }
        if state
            .capacity
            .is_some_and(|capacity| state.used + len.saturating_sub(from) > capacity)
        {
            return Err(io::Error::from_raw_os_error(super::ENOSPC));
        }
        self.node.set_len(len, state.next_id);
        state.used = (state.used + len).saturating_sub(from);
        outcome.into_result()
    }

    fn write_back(&self) -> io::Result<()> {
        let (mut state, outcome) = self.disk.begin_mutation()?;
        state.queued = 0;
        if let Outcome::Fail(_) = outcome {
            self.node.fail_sync();
        }
        outcome.into_result()
    }

    fn sync_data(&self) -> io::Result<()> {
        let (mut state, outcome) = self.disk.begin_mutation()?;
        state.queued = 0;
        match outcome {
            Outcome::Proceed => self.node.sync(),
            Outcome::Fail(_) => self.node.fail_sync(),
            Outcome::Crash => {}
        }
        outcome.into_result()
    }

    fn settle(&self) -> io::Result<()> {
        let (mut state, outcome) = self.disk.begin_mutation()?;
        match outcome {
            Outcome::Proceed => {
                let before = self.node.len();
                self.node.settle();
                state.used = (state.used + self.node.len()).saturating_sub(before);
            }
            Outcome::Fail(_) => self.node.fail_sync(),
            Outcome::Crash => {}
        }
        outcome.into_result()
    }

    fn settle_ranges(&self, ranges: &[Range<u64>]) -> io::Result<()> {
        if self.node.is_stale_outside(ranges) {
            self.sync_data()
        } else {
            self.settle()
        }
    }

    fn stamp(&self) -> io::Result<Option<String>> {
        let _state = self.disk.lock_state()?;
        Ok(Some(format!("{} {}", self.node.id, self.node.state.lock().changes)))
    }

    fn try_lock_ofd(&self) -> io::Result<bool> {
        self.must_be_writable()?;
        let _state = self.disk.lock_state()?;
        let mut file = self.node.state.lock();
        match file.ofd {
            Some(holder) if holder != self.id => Ok(false),
            _ => {
                file.ofd = Some(self.id);
                Ok(true)
            }
        }
    }

    fn try_flock(&self, exclusive: bool) -> io::Result<bool> {
        let _state = self.disk.lock_state()?;
        let mut file = self.node.state.lock();
        let conflict = file.flocks.iter().any(|(id, theirs)| *id != self.id && (exclusive || *theirs));
        if !conflict {
            file.flocks.insert(self.id, exclusive);
        }
        Ok(!conflict)
    }

    fn map(&self, len: usize) -> io::Result<Arc<dyn Map>> {
        assert!(len > 0, "cannot map 0 bytes");
        let _state = self.disk.lock_state()?;
        Ok(Arc::new(SimMap {
            node: self.node.clone(),
            len,
        }))
    }

    fn unreadable_offset(&self) -> Option<u64> {
        let has_failed = self.node.has_map_failed.load(Ordering::Acquire);
        has_failed.then(|| self.node.bad_page.load(Ordering::Acquire))
    }

    fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for SimFile {
    fn drop(&mut self) {
        let mut file = self.node.state.lock();
        if file.ofd == Some(self.id) {
            file.ofd = None;
        }
        file.flocks.remove(&self.id);
    }
}

struct SimMap {
    node: Arc<FileNode>,
    len: usize,
}

impl Map for SimMap {
    fn len(&self) -> usize {
        self.len
    }

    #[allow(unsafe_code)] // forwards the caller's guarantee
    unsafe fn slice(&self, offset: usize, len: usize) -> &[u8] {
        assert!(
            offset <= self.len && len <= self.len - offset,
            "range {offset}+{len} beyond the map of {}",
            self.len
        );
        // The last page of a file is readable to its end. Beyond it, a real disk raises SIGBUS.
        let readable = self.node.len().next_multiple_of(4096);
        assert!(
            len == 0 || (offset + len) as u64 <= readable,
            "SIGBUS: range {offset}+{len} of a map of {} beyond the end of the file, {} bytes long",
            self.node.path().display(),
            self.node.len()
        );
        self.node.page_cache.read(offset..offset + len);
        if self.node.overlaps_bad_page(offset as u64, len) {
            self.node.has_map_failed.store(true, Ordering::Release);
        }
        // SAFETY: the caller guarantees that nothing writes to the range.
        unsafe { self.node.bytes.slice(offset, len) }
    }

    fn read_ahead(&self, bytes: Range<usize>) {
        self.node.page_cache.prefetch(bytes);
    }

    fn is_warm(&self, bytes: Range<usize>) -> bool {
        self.node.page_cache.is_warm(bytes)
    }
}
