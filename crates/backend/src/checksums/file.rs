//! The checksum file: a journal with one frame per commit (`docs/internals/data-directory.md#checksums`).
//!
//! A frame is written before its commit, so the file matches the database after the process is killed. It is not
//! synced: after a power loss it may be stale, and is then rebuilt. No failure here stops a commit.

use std::io;
use std::path::{Path, PathBuf};

use bytes::{Buf, Bytes};
use prost::Message;
use world::{DiskFile, DynDisk, OpenMode};

use super::table::{Entry, Position, Table};

/// The name of the format, and its version.
const HEADER: &[u8] = b"quorate-checksums 1\n";
/// A frame begins with its length and its CRC.
const FRAME_HEAD_BYTES: usize = 12;
const ENTRY_BYTES: usize = 20;
const POSITION_BYTES: usize = 12;
/// The file is rewritten when it exceeds twice its entries by this much.
const SLACK_BYTES: u64 = 1 << 20;
/// After a failed write, this many commits pass before the next attempt.
const RETRY_COMMITS: u32 = 600;

/// What one commit changes. The first frame adds all entries.
#[derive(Clone, PartialEq, Message)]
struct Frame {
    #[prost(fixed64, tag = "1")]
    fingerprint: u64,
    #[prost(uint64, tag = "2")]
    consistent_index: u64,
    #[prost(fixed64, tag = "3")]
    small: u64,
    #[prost(bytes = "bytes", tag = "4")]
    added: Bytes,
    #[prost(bytes = "bytes", tag = "5")]
    deleted: Bytes,
}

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

struct OpenFile {
    file: Box<dyn DiskFile>,
    len: u64,
    /// Each frame's CRC continues that of the one before, so that a leftover frame never fits.
    crc: u32,
}

impl OpenFile {
    fn append(&mut self, frame: &Frame) -> io::Result<()> {
        let mut bytes = vec![0; FRAME_HEAD_BYTES];
        frame.encode(&mut bytes).map_err(io::Error::other)?;
        let (head, body) = bytes.split_at_mut(FRAME_HEAD_BYTES);
        self.crc = crc32c::crc32c_append(self.crc, body);
        head[..8].copy_from_slice(&(body.len() as u64).to_le_bytes());
        head[8..].copy_from_slice(&self.crc.to_le_bytes());
        self.file.write_at(&bytes, self.len)?;
        self.len += bytes.len() as u64;
        Ok(())
    }
}

pub(crate) struct Journal {
    disk: DynDisk,
    path: PathBuf,
    /// `None` while the file does not follow the database.
    open: Option<OpenFile>,
    commits_until_retry: u32,
    next: Frame,
    /// The file had a frame after that of the database's commit.
    pub was_ahead: bool,
    /// The last failure that nobody has taken yet.
    pub failure: Option<io::Error>,
}

fn words(words: impl Iterator<Item = u32>) -> Bytes {
    words.flat_map(u32::to_le_bytes).collect()
}

fn encode_entries<'e>(entries: impl Iterator<Item = &'e Entry>) -> Bytes {
    words(entries.flat_map(|entry| entry.position.0.into_iter().chain([entry.record, entry.header])))
}

fn decode_position(bytes: &mut &[u8]) -> Position {
    Position([(); 3].map(|()| bytes.get_u32_le()))
}

/// The valid frames, each with the file's length and CRC after it.
fn decode_frames(mut bytes: Bytes) -> Result<Vec<(Frame, u64, u32)>, Unusable> {
    let (len, mut crc, mut frames) = (bytes.len(), 0, Vec::new());
    if !bytes.starts_with(HEADER) {
        return Err(Unusable::Invalid);
    }
    bytes.advance(HEADER.len());
    while let (Ok(size), Ok(stored)) = (bytes.try_get_u64_le(), bytes.try_get_u32_le()) {
        if size == 0 || size > bytes.len() as u64 {
            break;
        }
        let body = bytes.split_to(size as usize);
        crc = crc32c::crc32c_append(crc, &body);
        match Frame::decode(body) {
            Ok(frame) if crc == stored => frames.push((frame, (len - bytes.len()) as u64, crc)),
            _ => break,
        }
    }
    Ok(frames)
}

/// Durably removes a checksum file, so that it cannot be mistaken for that of a later database.
///
/// # Errors
/// From the disk.
pub fn remove(disk: &DynDisk, path: &Path) -> io::Result<()> {
    if disk.exists(path)? {
        disk.remove_file(path)?;
        disk.sync_name(path)?;
    }
    Ok(())
}

impl Journal {
    pub fn new(disk: &DynDisk, path: &Path) -> Journal {
        Journal {
            disk: disk.clone(),
            path: path.to_owned(),
            open: None,
            commits_until_retry: 0,
            next: Frame::default(),
            was_ahead: false,
            failure: None,
        }
    }

    /// Reads the checksums of the commit with this fingerprint, and continues the file after it.
    pub fn load(&mut self, fingerprint: u64, is_read_only: bool) -> Result<Sums, Unusable> {
        let unusable = |error: io::Error| match error.kind() {
            io::ErrorKind::NotFound => Unusable::Missing,
            _ => Unusable::Invalid,
        };
        let mode = if is_read_only { OpenMode::Read } else { OpenMode::ReadWrite };
        let file = self.disk.open(&self.path, mode).map_err(unusable)?;
        let file_len = file.len().map_err(unusable)?;
        let mut bytes = vec![0; file_len as usize];
        file.read_exact_at(&mut bytes, 0).map_err(unusable)?;
        let mut frames = decode_frames(bytes.into())?;
        // The last frame may announce a commit that did not complete.
        self.was_ahead = frames.pop_if(|(frame, ..)| frame.fingerprint != fingerprint).is_some();
        let last = frames.last().filter(|(frame, ..)| frame.fingerprint == fingerprint);
        let (last, len, crc) = last.cloned().ok_or(Unusable::Stale)?;
        if len < file_len && !is_read_only {
            // The next commit may have the same fingerprint as the one that did not complete.
            file.set_len(len).and_then(|()| file.sync_data()).map_err(unusable)?;
        }
        let (mut added, mut deleted) = (Vec::new(), Vec::new());
        for (frame, ..) in frames {
            added.extend(frame.added.chunks_exact(ENTRY_BYTES).map(|mut bytes| Entry {
                position: decode_position(&mut bytes),
                record: bytes.get_u32_le(),
                header: bytes.get_u32_le(),
                len: 0,
            }));
            deleted.extend(
                frame
                    .deleted
                    .chunks_exact(POSITION_BYTES)
                    .map(|mut bytes| decode_position(&mut bytes)),
            );
        }
        deleted.sort_unstable();
        self.open = Some(OpenFile { file, len, crc });
        let sums = Sums {
            table: Table::default().changed(&added, &deleted),
            small: last.small,
            consistent_index: last.consistent_index,
        };
        self.prepare(&sums, &[], &[]);
        Ok(sums)
    }

    /// Replaces a file that could not be used.
    pub fn rebuild(&mut self, sums: &Sums, fingerprint: u64) {
        self.open = None;
        let rebuilt = remove(&self.disk, &self.path).and_then(|()| self.rewrite(sums, fingerprint));
        self.note(rebuilt);
    }

    /// Sets the content of the next frame.
    pub fn prepare(&mut self, after: &Sums, added: &[Entry], deleted: &[Position]) {
        self.next = Frame {
            fingerprint: 0,
            consistent_index: after.consistent_index,
            small: after.small,
            added: encode_entries(added.iter()),
            deleted: words(deleted.iter().flat_map(|position| position.0)),
        };
    }

    /// Writes the next frame. Unless another is prepared, the one after it changes nothing, as in a defragmentation.
    pub fn announce(&mut self, fingerprint: u64) {
        self.next.fingerprint = fingerprint;
        let appended = self.open.as_mut().map_or(Ok(()), |open| open.append(&self.next));
        self.note(appended);
        (self.next.added, self.next.deleted) = Default::default();
    }

    /// Call it after each commit. Rewrites a file that has grown too long, or whose last write failed.
    pub fn committed(&mut self, sums: &Sums, fingerprint: u64) {
        self.commits_until_retry = self.commits_until_retry.saturating_sub(1);
        let limit = (2 * ENTRY_BYTES * sums.table.len()) as u64 + SLACK_BYTES;
        if self.open.as_ref().map_or(self.commits_until_retry == 0, |open| open.len > limit) {
            let rewritten = self.rewrite(sums, fingerprint);
            self.note(rewritten);
        }
    }

    fn rewrite(&mut self, sums: &Sums, fingerprint: u64) -> io::Result<()> {
        self.prepare(sums, &[], &[]);
        let temporary = self.path.with_extension("tmp");
        let frame = Frame {
            fingerprint,
            added: encode_entries(sums.table.entries()),
            ..self.next.clone()
        };
        let write = || {
            let file = self.disk.open(&temporary, OpenMode::CreateIfMissing(0o600))?;
            file.set_len(0)?;
            file.write_at(HEADER, 0)?;
            let (len, crc) = (HEADER.len() as u64, 0);
            let mut open = OpenFile { file, len, crc };
            open.append(&frame)?;
            self.disk.rename(&temporary, &self.path).map(|()| open)
        };
        // On a full disk, the WAL and the database need the space.
        self.open = Some(write().inspect_err(|_| drop(self.disk.remove_file(&temporary)))?);
        Ok(())
    }

    fn note(&mut self, result: io::Result<()>) {
        if let Err(error) = result {
            (self.open, self.commits_until_retry, self.failure) = (None, RETRY_COMMITS, Some(error));
        }
    }
}
