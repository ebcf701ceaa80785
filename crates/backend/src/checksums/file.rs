//! The checksum file: a journal with one frame per commit (`docs/internals/data-directory.md#checksums`).
//!
//! A frame is written before its commit, so the file matches the database after the process is killed. Unless the
//! database is large, it is not synced: after a power loss it may be stale, and is then rebuilt. No failure here stops a
//! commit.

use std::io;
use std::path::{Path, PathBuf};

use bolt::{Announcement, Db, UsedPages};
use world::{DynDisk, OpenMode};

use super::Checksums;
use super::frame::{Frame, Frames, Reader};
use super::table::{Entry, Position, Table};

/// The file is rewritten when it exceeds twice its size after the last rewrite by this much.
const SLACK_BYTES: u64 = 1 << 20;
/// After a failed write, this many commits pass before the next attempt.
const RETRY_COMMITS: u32 = 600;
/// The size of the frames of a rewrite. A sync of much more would delay those of the WAL.
const REWRITE_FRAME_BYTES: usize = 4 << 20;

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
    open: Option<Frames>,
    /// The file's length and the number of its entries after the last rewrite.
    rewritten: (u64, usize),
    commits_until_retry: u32,
    next: Frame,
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

fn unlink(disk: &DynDisk, path: &Path) -> io::Result<()> {
    if disk.exists(path)? { disk.remove_file(path) } else { Ok(()) }
}

/// A new file under a temporary name. Dropping it removes the file: on a full disk, the WAL and the database need the
/// space.
pub(super) struct Rewrite {
    disk: DynDisk,
    temporary: PathBuf,
    has_outlines: bool,
    is_synced: bool,
    /// Opened for the first frame.
    frames: Option<Frames>,
    is_created: bool,
    frame: Frame,
    failure: Option<io::Error>,
}

impl Rewrite {
    pub fn add(&mut self, entry: &Entry, append_outline: impl FnOnce(&mut Vec<u8>)) {
        if self.failure.is_none() {
            self.frame.add(entry, append_outline);
            if self.frame.added_bytes() >= REWRITE_FRAME_BYTES {
                self.failure = self.flush().map(|frames| self.frames = Some(frames)).err();
            }
        }
    }

    fn flush(&mut self) -> io::Result<Frames> {
        self.is_created = true;
        let create = || {
            // A leftover file can hold frames of commits that a power loss undid. If it were only truncated, the next
            // power loss could bring them back, and later commits can have the same fingerprints.
            unlink(&self.disk, &self.temporary)?;
            Frames::create(self.disk.open(&self.temporary, OpenMode::CreateNew(0o600))?, self.has_outlines)
        };
        let mut frames = self.frames.take().map_or_else(create, Ok)?;
        frames.append(&std::mem::take(&mut self.frame))?;
        if self.is_synced {
            frames.file.sync_data()?;
        }
        Ok(frames)
    }

    /// Ends the file with the last commit of `db`, and renames it to `path`.
    fn finish(mut self, sums: &Sums, db: &Db, path: &Path) -> io::Result<Frames> {
        self.failure.take().map_or(Ok(()), Err)?;
        self.frame.fingerprint = db.begin_read().fingerprint();
        (self.frame.consistent_index, self.frame.small) = (sums.consistent_index, sums.small);
        self.frame.set_pages(db.used_pages().runs(), Vec::new());
        let frames = self.flush()?;
        self.disk.rename(&self.temporary, path)?;
        self.is_created = false;
        if self.is_synced {
            self.disk.sync_name(path)?;
        }
        Ok(frames)
    }
}

impl Drop for Rewrite {
    fn drop(&mut self) {
        if self.is_created {
            let _ = self.disk.remove_file(&self.temporary);
        }
    }
}

impl Journal {
    pub fn new(disk: &DynDisk, options: &Checksums) -> Journal {
        Journal {
            disk: disk.clone(),
            options: options.clone(),
            open: None,
            rewritten: (0, 0),
            commits_until_retry: 0,
            next: Frame::default(),
            was_ahead: false,
            failure: None,
        }
    }

    /// Reads the checksums of the commit `base`, and continues the file after it. Version 2 also has its pages.
    pub fn load(&mut self, base: &bolt::ReadTx, is_read_only: bool) -> Result<(Sums, Option<UsedPages>), Unusable> {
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
        while let Some((frame, end)) = next {
            next = reader.next().map_err(unusable)?;
            // The last frame may announce a commit that did not complete.
            self.was_ahead = next.is_none() && frame.fingerprint != fingerprint;
            if !self.was_ahead {
                added.extend(frame.added().map(|(entry, _)| entry));
                deleted.extend(frame.deleted());
                frame.change_pages(&mut used);
                if self.rewritten.0 == 0 && frame.fingerprint != 0 {
                    self.rewritten = (end.len, added.len());
                }
                last = Some((frame, end));
            }
        }
        let (last, end) = last.filter(|(frame, _)| frame.fingerprint == fingerprint).ok_or(Unusable::Stale)?;
        if !is_read_only {
            // The next commit may have the same fingerprint as one that did not complete. A killed process may have
            // cut off that frame without a sync.
            if end.len < file_len {
                file.set_len(end.len).map_err(unusable)?;
            }
            file.sync_data().map_err(unusable)?;
        }
        deleted.sort_unstable();
        let has_outlines = reader.has_outlines;
        self.open = (!is_read_only).then_some(Frames { file, end, has_outlines });
        let sums = Sums {
            table: Table::default().changed(&added, &deleted),
            small: last.small,
            consistent_index: last.consistent_index,
        };
        self.prepare(&sums, [], &[]);
        Ok((sums, has_outlines.then_some(used)))
    }

    /// Passes all entries of `table` with their outlines to `visit`, in order, until that returns false.
    ///
    /// # Errors
    /// Not all were passed.
    pub fn read_outlines(&self, table: &Table, mut visit: impl FnMut(&[(Entry, &[u8])]) -> bool) -> io::Result<()> {
        let incomplete = || io::Error::other("the checksum file lacks revisions");
        let open = self.open.as_ref().filter(|open| open.has_outlines).ok_or_else(incomplete)?;
        let (mut reader, mut wanted) = (Reader::new(&*open.file, open.end.len)?, table.entries().peekable());
        while let Some((frame, _)) = reader.next()? {
            let found: Vec<_> = frame.added().filter(|(entry, _)| wanted.next_if_eq(&entry).is_some()).collect();
            if !visit(&found) {
                return Err(incomplete());
            }
        }
        wanted.peek().map_or(Ok(()), |_| Err(incomplete()))
    }

    /// Makes the next startup scan the database.
    pub fn require_scan(&mut self) {
        let disowned = self.open.as_mut().map_or(Ok(()), Frames::disown_outlines);
        if disowned.is_err() {
            // A full or failing disk may still remove a file.
            let _ = remove(&self.disk, &self.options.path);
        }
        self.note(disowned);
    }

    pub(super) fn begin_rewrite(&self, db: &Db, has_outlines: bool) -> Rewrite {
        Rewrite {
            disk: self.disk.clone(),
            temporary: self.options.path.with_extension("tmp"),
            has_outlines,
            is_synced: db.size() >= self.options.sync_from,
            frames: None,
            is_created: false,
            frame: Frame::default(),
            failure: None,
        }
    }

    /// Replaces a file that could not be used.
    pub(super) fn rebuild(&mut self, rewrite: Rewrite, sums: &Sums, db: &Db) {
        // The marker comes first, and the removal syncs its name too.
        let marked = if sums.table.len() == 0 {
            Ok(())
        } else {
            let marker = unverified_marker(&self.options.path);
            self.disk.open(&marker, OpenMode::CreateIfMissing(0o600)).map(drop)
        };
        match marked.and_then(|()| remove(&self.disk, &self.options.path)) {
            Ok(()) => self.replace(rewrite, sums, db),
            failed => self.note(failed),
        }
    }

    /// `rewrite` has all entries of `sums`, which are those of the last commit.
    pub(super) fn replace(&mut self, rewrite: Rewrite, sums: &Sums, db: &Db) {
        self.prepare(sums, [], &[]);
        let finished = rewrite.finish(sums, db, &self.options.path).map(|frames| {
            self.rewritten = (frames.end.len, sums.table.len());
            self.open = Some(frames);
        });
        self.note(finished);
    }

    /// Sets the content of the next frame. `added` has each entry with its value.
    pub fn prepare<'a>(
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
    pub fn announce(&mut self, commit: Announcement) {
        let mut frame = std::mem::take(&mut self.next);
        (self.next.consistent_index, self.next.small) = (frame.consistent_index, frame.small);
        frame.fingerprint = commit.fingerprint;
        frame.set_pages(commit.allocated, commit.freed);
        let Some(open) = &mut self.open else { return };
        let is_synced = commit.size >= self.options.sync_from;
        let appended = open
            .append(&frame)
            .and_then(|()| if is_synced { open.file.sync_data() } else { Ok(()) });
        self.note(appended);
    }

    /// Call it after each commit. Rewrites a file that has grown too long, or whose last write failed.
    pub fn committed(&mut self, sums: &Sums, db: &Db) {
        self.commits_until_retry = self.commits_until_retry.saturating_sub(1);
        let (len, entries) = self.rewritten;
        let is_long = |open: &Frames| {
            let has_shrunk = sums.table.len() < entries / 4;
            open.end.len > SLACK_BYTES + if has_shrunk { 0 } else { 2 * len }
        };
        if !self.open.as_ref().map_or(self.commits_until_retry == 0, is_long) {
            return;
        }
        // Only the file has the outlines. If it has lost any, the checksums still come from memory.
        let has_outlines = self.open.as_ref().is_some_and(|open| open.has_outlines);
        let mut rewrite = self.begin_rewrite(db, has_outlines);
        if has_outlines {
            let copied = self.read_outlines(&sums.table, |entries| {
                entries
                    .iter()
                    .for_each(|(entry, outline)| rewrite.add(entry, |out| out.extend(*outline)));
                true
            });
            if copied.is_err() {
                return self.note(copied);
            }
        } else {
            sums.table.entries().for_each(|entry| rewrite.add(entry, |_| {}));
        }
        self.replace(rewrite, sums, db);
    }

    fn note(&mut self, result: io::Result<()>) {
        if let Err(error) = result {
            (self.open, self.commits_until_retry, self.failure) = (None, RETRY_COMMITS, Some(error));
        }
    }
}
