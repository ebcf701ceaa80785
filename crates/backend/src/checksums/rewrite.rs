//! Replaces the checksum file with one that lacks the compacted revisions.

use std::io;
use std::path::{Path, PathBuf};

use bolt::Db;
use world::{DynDisk, OpenMode};

use super::file::{Sums, lacks_revisions, unlink};
use super::frame::{End, Frame, Frames, Reader};
use super::table::{Entry, Position, Table};

/// The size of the frames of a rewrite. A sync of much more would delay those of the WAL.
const FRAME_BYTES: usize = 1 << 20;
/// How much of the old file one step of a [`GradualRewrite`] reads, in addition to what commits have appended.
const STEP_BYTES: u64 = 1 << 20;

/// A new file under a temporary name. Dropping it removes the file: on a full disk, the WAL and the database need the
/// space.
pub(super) struct Rewrite {
    disk: DynDisk,
    temporary: PathBuf,
    has_outlines: bool,
    /// Opened for the first frame.
    frames: Option<Frames>,
    is_created: bool,
    frame: Frame,
    failure: Option<io::Error>,
}

impl Rewrite {
    pub(crate) fn new(disk: &DynDisk, path: &Path, has_outlines: bool) -> Rewrite {
        Rewrite {
            disk: disk.clone(),
            temporary: path.with_extension("tmp"),
            has_outlines,
            frames: None,
            is_created: false,
            frame: Frame::default(),
            failure: None,
        }
    }

    pub(crate) fn add(&mut self, entry: &Entry, append_outline: impl FnOnce(&mut Vec<u8>)) {
        if self.failure.is_none() {
            self.frame.add(entry, append_outline);
            if self.frame.added_bytes() >= FRAME_BYTES {
                self.failure = self.flush().err();
            }
        }
    }

    /// Writes the entries that were added since the last call, and syncs the file.
    fn flush(&mut self) -> io::Result<()> {
        self.failure.take().map_or(Ok(()), Err)?;
        let frame = std::mem::take(&mut self.frame);
        if frame.added_bytes() > 0 {
            self.frames()?.append(&frame)?;
        }
        self.sync()
    }

    fn frames(&mut self) -> io::Result<&mut Frames> {
        let frames = match self.frames.take() {
            Some(frames) => frames,
            None => {
                self.is_created = true;
                // A leftover file can hold frames of commits that a power loss undid. If it were only truncated, the
                // next power loss could bring them back, and later commits can have the same fingerprints.
                unlink(&self.disk, &self.temporary)?;
                Frames::create(self.disk.open(&self.temporary, OpenMode::CreateNew(0o600))?, self.has_outlines)?
            }
        };
        Ok(self.frames.insert(frames))
    }

    fn sync(&self) -> io::Result<()> {
        match &self.frames {
            Some(frames) => frames.file.sync_data(),
            None => Ok(()),
        }
    }

    /// Follows the last entry with the commit that has exactly these entries. Returns the length of the file.
    pub(crate) fn end_with(&mut self, commit: &Frame) -> io::Result<u64> {
        self.failure.take().map_or(Ok(()), Err)?;
        let mut frame = std::mem::take(&mut self.frame);
        frame.set_commit(commit);
        let frames = self.frames()?;
        frames.append(&frame)?;
        Ok(frames.end.len)
    }

    /// Replaces the file at `path`.
    pub(crate) fn install(&mut self, path: &Path) -> io::Result<Frames> {
        self.sync()?;
        self.disk.rename(&self.temporary, path)?;
        self.is_created = false;
        self.disk.sync_name(path)?;
        Ok(self.frames.take().expect("the file ends with a commit"))
    }
}

impl Drop for Rewrite {
    fn drop(&mut self) {
        if self.is_created {
            let _ = self.disk.remove_file(&self.temporary);
        }
    }
}

/// A frame that describes the last commit of `db`, with all of its pages and no entries.
pub(super) fn last_commit(sums: &Sums, db: &Db) -> Frame {
    let mut frame = Frame::default();
    frame.fingerprint = db.begin_read().fingerprint();
    (frame.consistent_index, frame.small) = (sums.consistent_index, sums.small);
    frame.set_pages(db.used_pages().runs(), Vec::new());
    frame
}

/// A rewrite in short steps. At millions of revisions, the file takes seconds to copy, and the applier
/// would have to wait for the next commit.
///
/// It copies the entries of one commit, the *base*, and then the frames that later commits have appended. The old file
/// stays complete until the new one has caught up, so a crash at any point loses only the rewrite.
pub(super) struct GradualRewrite {
    new: Rewrite,
    base: Frame,
    table: Table,
    /// The first entry of `table` that is not copied yet.
    next: Option<Position>,
    /// Where the base's frame ends in the old file, and how far that file has been read.
    base_end: u64,
    read: End,
    /// The length of the old file at the previous step.
    previous_len: u64,
    /// Set once a step has reached the end of the old file, or has failed.
    outcome: Option<io::Result<()>>,
}

impl GradualRewrite {
    /// `old` has outlines, and ends with the last commit of `db`, whose checksums are `sums`.
    pub(crate) fn begin(new: Rewrite, old: &Frames, sums: &Sums, db: &Db) -> GradualRewrite {
        GradualRewrite {
            new,
            base: last_commit(sums, db),
            table: sums.table.clone(),
            next: sums.table.entries().next().map(|entry| entry.position),
            base_end: old.end.len,
            read: End::START,
            previous_len: old.end.len,
            outcome: None,
        }
    }

    pub(crate) fn is_copying(&self) -> bool {
        self.outcome.is_none()
    }

    /// Copies more of `old` than has been appended since the last step. A commit may be in progress.
    pub(crate) fn copy(&mut self, old: &Frames) {
        let appended = old.end.len - std::mem::replace(&mut self.previous_len, old.end.len);
        let until = old.end.len.min(self.read.len + STEP_BYTES + 2 * appended);
        let mut copied = self.copy_until(old, until);
        let is_last = self.read.len == old.end.len;
        if !is_last {
            copied = copied.and_then(|()| self.new.flush());
        }
        if is_last || copied.is_err() {
            self.outcome = Some(copied);
        }
    }

    /// Copies the frames since the last step, and replaces `path`. Call it only between commits.
    pub(crate) fn finish(mut self, old: &Frames, path: &Path) -> io::Result<Frames> {
        self.outcome.take().transpose()?;
        self.copy_until(old, old.end.len)?;
        let mut frames = self.new.install(path)?;
        frames.has_outlines = true;
        Ok(frames)
    }

    fn copy_until(&mut self, old: &Frames, until: u64) -> io::Result<()> {
        let mut reader = Reader::resume(&*old.file, old.end.len, self.read);
        while self.read.len < until {
            let (frame, end) = reader.next()?.ok_or_else(lacks_revisions)?;
            self.read = end;
            if end.len > self.base_end {
                self.new.frames()?.append(&frame)?;
                continue;
            }
            self.copy_base_entries(&frame);
            if end.len == self.base_end {
                if self.next.is_some() {
                    return Err(lacks_revisions());
                }
                self.new.end_with(&self.base)?;
            }
        }
        Ok(())
    }

    fn copy_base_entries(&mut self, frame: &Frame) {
        let Some(next) = self.next else { return };
        let mut wanted = self.table.from(next).peekable();
        for (entry, outline) in frame.added() {
            if wanted.next_if_eq(&&entry).is_some() {
                self.new.add(&entry, |out| out.extend(outline));
            }
        }
        self.next = wanted.next().map(|entry| entry.position);
    }
}

#[cfg(test)]
mod tests {
    use world::sim::SimDisk;

    use super::*;

    /// Later commits append only to the new file, so the old one would be stale if it returned.
    #[test]
    fn the_new_file_is_durable_once_installed() {
        let (disk, path) = (SimDisk::new(), Path::new("/checksums"));
        disk.install_file(path, b"old").unwrap();
        let mut rewrite = Rewrite::new(&disk.dyn_disk(), path, true);
        let len = rewrite.end_with(&Frame::default()).unwrap();
        rewrite.install(path).unwrap();
        assert_eq!(disk.crash_losing_all().read_file(path).unwrap().len() as u64, len);
    }
}
