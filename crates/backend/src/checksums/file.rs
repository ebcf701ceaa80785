//! The checksum file: a journal with one frame per commit (`docs/internals/data-directory.md#checksums`).
//!
//! A frame is written before its commit, so the file matches the database after the process is killed. Unless the
//! database is large or damaged, only some frames are synced, so after a power loss the file may be stale. Each commit's
//! label names the last synced frame, and the checksums up to there stay valid, because a revision never changes. A
//! commit of etcd or of a tool has no label, so nothing is kept after one. No failure here stops a commit.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bolt::{Announcement, Db, Label, UsedPages};
use parking_lot::Mutex;
use world::{DiskFile, DynDisk, OpenMode};

use super::Checksums;
use super::copier::{RewritePolicy, SharedRewrite};
use super::frame::{Frame, Frames, HEADER_1, Reader, Tally};
use super::rewrite::{GradualRewrite, Rewrite, last_commit};
use super::table::{Entry, Position, Table};

/// The file is rewritten when it exceeds twice the size of its live entries by this much.
const SLACK_BYTES: u64 = 1 << 20;
/// After a failed write, this many commits pass before the next attempt.
const RETRY_COMMITS: u32 = 600;
/// A power loss costs the checksums of fewer than this many commits. Each commit has two syncs of its own.
const COMMITS_PER_SYNC: u32 = 32;

/// The checksums of one commit.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sums {
    pub table: Table,
    /// The sum of [`super::small_sum`] over all entries of the small buckets.
    pub small: u64,
    pub consistent_index: u64,
}

/// Why the checksum file could not be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unusable {
    Missing,
    /// It is unreadable, or of an unknown version.
    Invalid,
    /// It describes another commit.
    Stale,
}

impl std::fmt::Display for Unusable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Unusable::Missing => "missing",
            Unusable::Invalid => "unreadable",
            Unusable::Stale => "stale",
        })
    }
}

pub(crate) struct Journal {
    disk: DynDisk,
    pub options: Checksums,
    /// `None` while the file does not follow the database.
    pub(super) open: Option<Frames>,
    /// The file before the last rewrite. The copier closes it, because that waits until its blocks are freed.
    pub(super) replaced: Option<Frames>,
    /// Only while `open` has outlines.
    pub(super) rewrite: Option<SharedRewrite>,
    /// Another journal may use the file's names by now.
    is_retired: bool,
    commits_until_retry: u32,
    next: Frame,
    /// The last synced frame, and the number of frames after it.
    synced: Label,
    unsynced_frames: u32,
    /// The checksums that a stale file still proves. Some of their revisions may have been compacted since.
    pub proven: Table,
    /// The file had a frame after that of the database's commit.
    pub was_ahead: bool,
    /// The last failure that nobody has taken yet.
    pub failure: Option<io::Error>,
}

/// Durably removes a checksum file, so that it cannot be mistaken for that of a later database.
///
/// # Errors
/// From the disk.
pub fn remove(disk: &DynDisk, path: &Path) -> io::Result<()> {
    unlink(disk, path)?;
    // Also if it was missing: a killed process may have removed it without a sync.
    disk.sync_name(path)
}

/// The empty file that shows that the checksums at `path` were computed from a database file, and so include any damage
/// that it already had. The member removes it once other members have the same hash.
pub fn unverified_marker(path: &Path) -> PathBuf {
    path.with_file_name("unverified")
}

pub(super) fn lacks_revisions() -> io::Error {
    io::Error::other("the checksum file lacks revisions")
}

pub(super) fn unlink(disk: &DynDisk, path: &Path) -> io::Result<()> {
    if disk.exists(path)? { disk.remove_file(path) } else { Ok(()) }
}

impl Journal {
    pub(crate) fn new(disk: &DynDisk, options: &Checksums) -> Journal {
        Journal {
            disk: disk.clone(),
            options: options.clone(),
            open: None,
            replaced: None,
            rewrite: None,
            is_retired: false,
            commits_until_retry: 0,
            next: Frame::default(),
            synced: Label::default(),
            unsynced_frames: 0,
            proven: Table::default(),
            was_ahead: false,
            failure: None,
        }
    }

    /// Reads the checksums of the last commit, and changes nothing. Version 2 also has its pages.
    pub(crate) fn load(&mut self, db: &Db, is_read_only: bool) -> Result<(Sums, Option<UsedPages>), Unusable> {
        let base = &db.begin_read();
        let unusable = |error: io::Error| match error.kind() {
            io::ErrorKind::NotFound => Unusable::Missing,
            _ => Unusable::Invalid,
        };
        let mode = if is_read_only { OpenMode::Read } else { OpenMode::ReadWrite };
        let file = self.disk.open(&self.options.path, mode).map_err(unusable)?;
        let file_len = file.len().map_err(unusable)?;
        let mut reader = Reader::new(&*file, file_len).map_err(unusable)?;
        let (mut added, mut deleted, mut used) = (Vec::new(), Vec::new(), UsedPages::none(base));
        let (fingerprint, mut last, mut next) = (base.fingerprint(), None, reader.next().map_err(unusable)?);
        let label = db.label().ok();
        let (mut proven_entries, mut tally) = (0, Tally::default());
        while let Some((frame, end)) = next {
            // The previous commit is two frames behind if the one after the last was interrupted.
            if is_read_only
                && matches!(&last, Some((Frame { fingerprint: found, .. }, _)) if *found == fingerprint)
                && frame.fingerprint != fingerprint
            {
                self.was_ahead = true;
                break;
            }
            let is_labeled = Some(end.label()) == label;
            next = reader.next().map_err(unusable)?;
            // The last frame may announce a commit that did not complete.
            self.was_ahead = next.is_none() && frame.fingerprint != fingerprint && !is_labeled;
            if !self.was_ahead {
                added.extend(frame.added().map(|(entry, _)| entry));
                if is_labeled {
                    proven_entries = added.len();
                }
                deleted.extend(frame.deleted());
                frame.change_pages(&mut used);
                tally.add(&frame);
                last = Some((frame, end));
            }
        }
        let Some((last, end)) = last.filter(|(frame, _)| frame.fingerprint == fingerprint) else {
            self.proven = Table::default().changed(&added[..proven_entries], &[]);
            return Err(Unusable::Stale);
        };
        deleted.sort_unstable();
        let has_outlines = reader.has_outlines;
        self.open = (!is_read_only).then_some(Frames {
            file: file.into(),
            tally,
            end,
            has_outlines,
            replaces_scan: has_outlines,
        });
        let sums = Sums {
            table: Table::default().changed(&added, &deleted),
            small: last.small,
            consistent_index: last.consistent_index,
        };
        self.prepare(&sums, [], &[]);
        Ok((sums, has_outlines.then_some(used)))
    }

    /// Continues the loaded file after the last commit. It must precede the next commit, which may have the same
    /// fingerprint as one that did not complete.
    pub(crate) fn resume(&mut self) {
        let Some(open) = &self.open else { return };
        let cut_off = || {
            if open.end.len < open.file.len()? {
                open.file.set_len(open.end.len)?;
            }
            Ok(())
        };
        // The sync is needed in any case: a killed process may have cut off that frame without one.
        let resumed = cut_off().and_then(|()| self.sync());
        self.note(resumed);
        self.remove_if_closed();
    }

    /// For a file that may end with the frame of a commit that did not complete.
    fn remove_if_closed(&mut self) {
        if self.open.is_none() {
            let removed = remove(&self.disk, &self.options.path);
            self.note(removed);
        }
    }

    fn sync(&mut self) -> io::Result<()> {
        if let Some(open) = &self.open {
            open.file.sync_data()?;
            (self.synced, self.unsynced_frames) = (open.end.label(), 0);
        }
        Ok(())
    }

    /// Makes the checksums of all commits so far survive a power loss.
    pub(crate) fn make_durable(&mut self) {
        let synced = self.sync();
        self.note(synced);
    }

    /// Continues with a rewritten file, which is synced.
    fn switch_to(&mut self, frames: Frames) {
        (self.synced, self.unsynced_frames) = (frames.end.label(), 0);
        self.open = Some(frames);
    }

    pub(crate) fn open_for_reading(&self) -> io::Result<Box<dyn DiskFile>> {
        self.disk.open(&self.options.path, OpenMode::Read)
    }

    /// Passes all entries of `table` with their outlines to `visit`, in order, until that returns false.
    ///
    /// # Errors
    /// Not all were passed.
    pub(crate) fn read_outlines(
        &self,
        table: &Table,
        mut visit: impl FnMut(&[(Entry, &[u8])]) -> bool,
    ) -> io::Result<()> {
        let open = self.open.as_ref().filter(|open| open.has_outlines).ok_or_else(lacks_revisions)?;
        let (mut reader, mut wanted) = (Reader::new(&*open.file, open.end.len)?, table.entries().peekable());
        while let Some((frame, _)) = reader.next()? {
            let found: Vec<_> = frame.added().filter(|(entry, _)| wanted.next_if_eq(&entry).is_some()).collect();
            if !visit(&found) {
                return Err(lacks_revisions());
            }
        }
        wanted.peek().map_or(Ok(()), |_| Err(lacks_revisions()))
    }

    /// Makes the next startup scan the database.
    pub(crate) fn require_scan(&mut self) {
        self.rewrite = None;
        let disowned = match &mut self.open {
            Some(open) => open.disown_outlines(),
            // After a failed write, the file is closed, but can still describe the last commit. Its checksums must stay:
            // new ones would be computed from the damaged database.
            None if self.commits_until_retry > 0 && !self.is_retired => {
                let file = self.disk.open(&self.options.path, OpenMode::ReadWrite);
                file.and_then(|file| file.write_at(HEADER_1, 0))
            }
            None => Ok(()),
        };
        if disowned.is_err() && !self.is_retired {
            // A full or failing disk may still remove a file.
            let _ = remove(&self.disk, &self.options.path);
        }
        self.note(disowned);
    }

    /// Cancels a rewrite, and begins no other.
    pub(crate) fn retire(&mut self) {
        (self.rewrite, self.is_retired) = (None, true);
    }

    pub(super) fn begin_rewrite(&self, replaces_scan: bool) -> Rewrite {
        Rewrite::new(&self.disk, &self.options.path, replaces_scan)
    }

    /// Replaces a file that could not be used.
    pub(super) fn rebuild(&mut self, rewrite: Rewrite, sums: &Sums, db: &Db) {
        let marked = if sums.table.len() == 0 {
            Ok(())
        } else {
            let marker = unverified_marker(&self.options.path);
            self.disk
                .open(&marker, OpenMode::CreateIfMissing(0o600))
                .and_then(|_| self.disk.sync_name(&marker))
        };
        // The old file stays until the new one is complete, because a crash must not lose the checksums that it proves.
        match marked {
            Ok(()) => self.replace(rewrite, sums, db),
            failed => self.note(failed),
        }
        self.remove_if_closed();
    }

    /// `rewrite` has all entries of `sums`, which are those of the last commit.
    pub(super) fn replace(&mut self, mut rewrite: Rewrite, sums: &Sums, db: &Db) {
        self.prepare(sums, [], &[]);
        let replaced = rewrite.end_with(&last_commit(sums, db)).and_then(|_| {
            self.switch_to(rewrite.install(&self.options.path)?);
            Ok(())
        });
        self.note(replaced);
    }

    /// Sets the content of the next frame. `added` has each entry with its value.
    pub(crate) fn prepare<'a>(
        &mut self,
        after: &Sums,
        added: impl IntoIterator<Item = (&'a Entry, &'a [u8])>,
        deleted: &[Position],
    ) {
        self.next = Frame::default();
        (self.next.consistent_index, self.next.small) = (after.consistent_index, after.small);
        for (entry, value) in added {
            self.next.add(entry, |out| (self.options.outline)(value, out));
        }
        self.next.set_deleted(deleted);
    }

    /// Writes the next frame. Unless another is prepared, the one after it changes only pages, as in a defragmentation.
    /// Returns the label for the commit.
    pub(crate) fn announce(&mut self, commit: Announcement, is_suspect: bool) -> Label {
        let mut frame = std::mem::take(&mut self.next);
        (self.next.consistent_index, self.next.small) = (frame.consistent_index, frame.small);
        frame.fingerprint = commit.fingerprint;
        frame.set_pages(commit.allocated, commit.freed);
        let Some(open) = &mut self.open else { return self.synced };
        self.unsynced_frames += 1;
        let is_synced = is_suspect || commit.size >= self.options.sync_from || self.unsynced_frames >= COMMITS_PER_SYNC;
        let appended = open.append(&frame).and_then(|()| if is_synced { self.sync() } else { Ok(()) });
        self.note(appended);
        self.synced
    }

    /// Call it after each commit. Rewrites a file that is mostly garbage, or whose last write failed.
    pub(crate) fn committed(&mut self, sums: &Sums, db: &Db, policy: RewritePolicy) {
        self.commits_until_retry = self.commits_until_retry.saturating_sub(1);
        // Compactions that follow each other without a gap must not postpone it forever.
        let factor = if policy.is_compacting { 4 } else { 2 };
        let is_long = |open: &Frames| open.end.len > SLACK_BYTES + factor * open.tally.len_with(sums.table.len());
        let is_due = self.open.as_ref().map_or(self.commits_until_retry == 0, is_long);
        if is_due && self.rewrite.is_none() && !self.is_retired {
            match self.open.as_ref().filter(|open| open.has_outlines) {
                Some(open) => {
                    let rewrite = GradualRewrite::begin(self.begin_rewrite(open.replaces_scan), open, sums, db);
                    self.rewrite = Some(SharedRewrite(Arc::new(Mutex::new(Some(rewrite)))));
                }
                // Only the file had the outlines. The checksums alone are much smaller, and come from memory.
                None => {
                    let mut rewrite = self.begin_rewrite(false);
                    sums.table.entries().for_each(|entry| rewrite.add(entry, |_| {}));
                    self.replace(rewrite, sums, db);
                }
            }
        }
        self.continue_rewrite(policy);
    }

    /// Ends a rewrite that has caught up. Without a copier, it first runs a step. Call it only between commits.
    pub(crate) fn continue_rewrite(&mut self, policy: RewritePolicy) {
        let (Some(rewrite), Some(open)) = (&self.rewrite, &self.open) else {
            return;
        };
        let copied = rewrite.0.try_lock().and_then(|mut rewrite| {
            if !policy.has_copier {
                rewrite.as_mut()?.copy(open);
            }
            rewrite.take_if(|rewrite| !rewrite.is_copying())
        });
        let Some(copied) = copied else { return };
        match copied.finish(open, &self.options.path) {
            Ok(frames) => {
                if policy.has_copier {
                    self.replaced = self.open.take();
                }
                self.switch_to(frames);
                self.rewrite = None;
            }
            Err(error) => self.note(Err(error)),
        }
    }

    fn note(&mut self, result: io::Result<()>) {
        if let Err(error) = result {
            (self.open, self.commits_until_retry, self.failure) = (None, RETRY_COMMITS, Some(error));
            self.rewrite = None;
        }
    }
}
