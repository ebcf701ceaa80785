//! The encoding of the checksum file (`docs/internals/data-directory.md#checksums`).

use std::io::{self, BufReader, Read};
use std::ops::Range;
use std::sync::Arc;

use bolt::Label;
use bytes::Buf;
use prost::Message;
use world::DiskFile;

use super::table::{Entry, Position};

/// The name of the format, and its version.
const HEADER: &[u8] = b"quorate-checksums 2\n";
/// Version 1 promises no outlines and no pages.
pub(super) const HEADER_1: &[u8] = b"quorate-checksums 1\n";
/// The format of a label, and its version.
const LABEL_PREFIX: &[u8] = b"qcs1";
/// A frame begins with its length and its CRC.
const FRAME_HEAD_BYTES: usize = 12;
const ENTRY_BYTES: usize = 20;
const POSITION_BYTES: usize = 12;
const READ_BYTES: u64 = 1 << 20;

/// What one commit changes. The frames of a rewrite add all entries and pages, and only their last has a fingerprint.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Frame {
    #[prost(fixed64, tag = "1")]
    pub fingerprint: u64,
    #[prost(uint64, tag = "2")]
    pub consistent_index: u64,
    #[prost(fixed64, tag = "3")]
    pub small: u64,
    #[prost(bytes = "vec", tag = "4")]
    added: Vec<u8>,
    #[prost(bytes = "vec", tag = "5")]
    deleted: Vec<u8>,
    /// For each added entry: its length, and that of its outline.
    #[prost(uint32, repeated, tag = "6")]
    lengths: Vec<u32>,
    #[prost(bytes = "vec", tag = "7")]
    outlines: Vec<u8>,
    /// For each run: its first page and its length.
    #[prost(uint64, repeated, tag = "8")]
    allocated: Vec<u64>,
    #[prost(uint64, repeated, tag = "9")]
    freed: Vec<u64>,
}

fn decode_position(bytes: &mut &[u8]) -> Position {
    Position([(); 3].map(|()| bytes.get_u32_le()))
}

fn encode_runs(runs: impl IntoIterator<Item = Range<u64>>) -> Vec<u64> {
    runs.into_iter().flat_map(|run| [run.start, run.end - run.start]).collect()
}

impl Frame {
    pub(crate) fn add(&mut self, entry: &Entry, append_outline: impl FnOnce(&mut Vec<u8>)) {
        let before = self.outlines.len();
        append_outline(&mut self.outlines);
        let words = entry.position.0.into_iter().chain([entry.record, entry.header]);
        self.added.extend(words.flat_map(u32::to_le_bytes));
        self.lengths.extend([entry.len, (self.outlines.len() - before) as u32]);
    }

    pub(crate) fn set_deleted(&mut self, deleted: &[Position]) {
        self.deleted = deleted.iter().flat_map(|position| position.0).flat_map(u32::to_le_bytes).collect();
    }

    pub(crate) fn set_pages(&mut self, allocated: impl IntoIterator<Item = Range<u64>>, freed: Vec<Range<u64>>) {
        (self.allocated, self.freed) = (encode_runs(allocated), encode_runs(freed));
    }

    /// Takes all that `commit` says about its commit, apart from the revisions.
    pub(crate) fn set_commit(&mut self, commit: &Frame) {
        (self.fingerprint, self.consistent_index, self.small) =
            (commit.fingerprint, commit.consistent_index, commit.small);
        (self.allocated, self.freed) = (commit.allocated.clone(), commit.freed.clone());
    }

    /// The size of the added entries.
    pub(crate) fn added_bytes(&self) -> usize {
        self.added.len() + self.outlines.len()
    }

    /// The added entries and their outlines. In version 1, those are empty, and so are the lengths.
    pub(crate) fn added(&self) -> impl Iterator<Item = (Entry, &[u8])> {
        let (mut lengths, mut outlines) = (self.lengths.iter().copied(), &self.outlines[..]);
        self.added.as_chunks::<ENTRY_BYTES>().0.iter().map(move |bytes| {
            let mut bytes = &bytes[..];
            let entry = Entry {
                position: decode_position(&mut bytes),
                record: bytes.get_u32_le(),
                header: bytes.get_u32_le(),
                len: lengths.next().unwrap_or(0),
            };
            (
                entry,
                outlines.split_off(..lengths.next().unwrap_or(0) as usize).unwrap_or_default(),
            )
        })
    }

    pub(crate) fn deleted(&self) -> impl Iterator<Item = Position> {
        let (positions, _) = self.deleted.as_chunks::<POSITION_BYTES>();
        positions.iter().map(|bytes| decode_position(&mut &bytes[..]))
    }

    pub(crate) fn change_pages(&self, used: &mut bolt::UsedPages) {
        for (runs, is_used) in [(&self.freed, false), (&self.allocated, true)] {
            for &[first, count] in runs.as_chunks().0 {
                used.set(first..first.saturating_add(count), is_used);
            }
        }
    }
}

/// The place after a frame.
#[derive(Clone, Copy)]
pub(super) struct End {
    pub len: u64,
    /// Each frame's CRC continues that of the one before, so that a leftover frame never fits.
    crc: u32,
}

impl End {
    /// Before the first frame.
    pub(crate) const START: End = End {
        len: HEADER.len() as u64,
        crc: 0,
    };

    /// Identifies the file's whole content up to this place, for the meta page of a commit.
    pub(crate) fn label(self) -> Label {
        let mut label = Label::default();
        label[..4].copy_from_slice(LABEL_PREFIX);
        label[4..12].copy_from_slice(&self.len.to_le_bytes());
        label[12..].copy_from_slice(&self.crc.to_le_bytes());
        label
    }
}

/// What a file's frames have added, to estimate how much of it a rewrite would keep.
#[derive(Clone, Copy, Default)]
pub(super) struct Tally {
    entries: u64,
    entry_bytes: u64,
    /// For the longest list of pages, which is usually that of the last rewrite.
    page_bytes: u64,
}

impl Tally {
    pub(crate) fn add(&mut self, frame: &Frame) {
        self.entries += (frame.added.len() / ENTRY_BYTES) as u64;
        // The numbers are varints, which take about this much.
        self.entry_bytes += (frame.added_bytes() + 2 * frame.lengths.len()) as u64;
        self.page_bytes = self.page_bytes.max(3 * frame.allocated.len() as u64);
    }

    /// The length of the file with only this many of its entries.
    pub(crate) fn len_with(&self, entries: usize) -> u64 {
        self.page_bytes + entries as u64 * self.entry_bytes.div_ceil(self.entries.max(1))
    }
}

/// An open checksum file.
#[derive(Clone)]
pub(super) struct Frames {
    pub file: Arc<dyn DiskFile>,
    pub tally: Tally,
    pub end: End,
    pub has_outlines: bool,
    /// It is of version 2.
    pub replaces_scan: bool,
}

impl Frames {
    /// Writes the header to an empty file.
    pub(crate) fn create(file: Box<dyn DiskFile>, has_outlines: bool) -> io::Result<Frames> {
        file.write_at(if has_outlines { HEADER } else { HEADER_1 }, 0)?;
        Ok(Frames {
            file: file.into(),
            tally: Tally::default(),
            end: End::START,
            has_outlines,
            replaces_scan: has_outlines,
        })
    }

    /// Turns the file into one of version 1. Its outlines stay, because a scan needs those of corrupt records.
    pub(crate) fn disown_outlines(&mut self) -> io::Result<()> {
        if std::mem::take(&mut self.replaces_scan) {
            self.file.write_at(HEADER_1, 0)
        } else {
            Ok(())
        }
    }

    pub(crate) fn append(&mut self, frame: &Frame) -> io::Result<()> {
        let mut bytes = vec![0; FRAME_HEAD_BYTES];
        frame.encode(&mut bytes).map_err(io::Error::other)?;
        let (head, body) = bytes.split_at_mut(FRAME_HEAD_BYTES);
        let crc = crc32c::crc32c_append(self.end.crc, body);
        head[..8].copy_from_slice(&(body.len() as u64).to_le_bytes());
        head[8..].copy_from_slice(&crc.to_le_bytes());
        self.file.write_at(&bytes, self.end.len)?;
        self.tally.add(frame);
        self.end = End {
            len: self.end.len + bytes.len() as u64,
            crc,
        };
        Ok(())
    }
}

struct Sequential<'f>(&'f dyn DiskFile, u64);

impl Read for Sequential<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read_at(buffer, self.1).inspect(|read| self.1 += *read as u64)
    }
}

/// Reads the valid frames, one at a time, because the file is about as large as the key index.
pub(super) struct Reader<'f> {
    input: BufReader<Sequential<'f>>,
    file_len: u64,
    end: End,
    pub has_outlines: bool,
}

impl<'f> Reader<'f> {
    pub(crate) fn new(file: &'f dyn DiskFile, file_len: u64) -> io::Result<Reader<'f>> {
        let mut input = BufReader::with_capacity(file_len.min(READ_BYTES) as usize, Sequential(file, 0));
        let mut header = [0; HEADER.len()];
        input.read_exact(&mut header)?;
        if header != HEADER && header != HEADER_1 {
            return Err(io::ErrorKind::InvalidData.into());
        }
        Ok(Reader {
            input,
            file_len,
            end: End::START,
            has_outlines: header == HEADER,
        })
    }

    /// Continues after a frame of a file with outlines.
    pub(crate) fn resume(file: &'f dyn DiskFile, file_len: u64, end: End) -> Reader<'f> {
        Reader {
            input: BufReader::new(Sequential(file, end.len)),
            file_len,
            end,
            has_outlines: true,
        }
    }

    /// `None` at the end of the file, or at an invalid frame. Do not call it again after that.
    pub(crate) fn next(&mut self) -> io::Result<Option<(Frame, End)>> {
        let Some(room) = self.file_len.checked_sub(self.end.len + FRAME_HEAD_BYTES as u64) else {
            return Ok(None);
        };
        let mut head = [0; FRAME_HEAD_BYTES];
        self.input.read_exact(&mut head)?;
        let mut head = &head[..];
        let (size, stored) = (head.get_u64_le(), head.get_u32_le());
        if size == 0 || size > room {
            return Ok(None);
        }
        let mut body = vec![0; size as usize];
        self.input.read_exact(&mut body)?;
        self.end = End {
            len: self.file_len - room + size,
            crc: crc32c::crc32c_append(self.end.crc, &body),
        };
        let frame = (self.end.crc == stored).then(|| Frame::decode(&body[..]).ok()).flatten();
        Ok(frame.map(|frame| (frame, self.end)))
    }
}
