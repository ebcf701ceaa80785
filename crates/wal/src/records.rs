//! Reads records one by one, through all segments, checking frames and the running checksum. Changes nothing.
//!
//! A zero length field, or the end of a file, ends a segment. In the last segment a record that the file is too short
//! for, and one whose checksum fails while one of its 512-byte sectors is all zero, is what a power cut leaves:
//! `UnexpectedEof` (`docs/data-directory.md#torn-writes`). No end is taken for one before it is clear that the disk has
//! not lost what it held: all records behind it would be cut off. Two things tell. No checksum covers the length field,
//! but the record behind it says its length too. And the log is written forward over zeros, while a disk writes whole
//! sectors: each holds what the log wrote up to some moment, and zeros.

use std::path::Path;

use api::pb::walpb;
use bytes::Bytes;
use prost::Message;
use world::{DiskFile, DynDisk, OpenMode};

use crate::WalError;
use crate::codec::{FRAME_BYTES, Frame, kind, may_begin_record, record_len};
use crate::error::At;
use crate::names::SegmentName;

/// The unit a disk writes whole.
const SECTOR: u64 = 512;
/// No record's fields before its data are longer.
const HEAD_BYTES: u64 = 40;
/// How much is read at once.
const CHUNK: usize = 1 << 20;

/// One record and where it stands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// See [`kind`].
    pub kind: i64,
    /// The running checksum after this record's data, as written in it.
    pub crc: u32,
    pub data: Bytes,
    /// Which of the files read, see [`Records::file_name`].
    pub file: usize,
    /// Where its frame begins.
    pub offset: u64,
    /// The record's bytes without length field and padding.
    pub len: u64,
    pub pad: u64,
}

/// Segments open for reading.
pub struct Records {
    files: Vec<Segment>,
    /// The file being read, its size, and the end of its last good record.
    current: usize,
    size: u64,
    offset: u64,
    crc: u32,
    /// The bytes of the file from `chunk_start` on.
    chunk: Vec<u8>,
    chunk_start: u64,
    done: bool,
}

impl Records {
    /// Opens these segments for reading, without locks.
    ///
    /// # Errors
    /// If one cannot be opened or settled.
    pub fn open(disk: &DynDisk, dir: &Path, names: &[SegmentName]) -> Result<Records, WalError> {
        Records::over(open_all(disk, dir, names)?)
    }

    /// Opens segments that this process is writing, at a record that has this running checksum before it. Nothing is
    /// settled: what this process has written is what it reads.
    ///
    /// # Errors
    /// If one cannot be opened.
    pub(crate) fn live(
        disk: &DynDisk,
        dir: &Path,
        names: &[SegmentName],
        offset: u64,
        crc: u32,
    ) -> Result<Records, WalError> {
        let mut records = Records::at_start(open_all(disk, dir, names)?)?;
        (records.offset, records.crc) = (offset.min(records.size), crc);
        Ok(records)
    }

    /// Reads files that are open already; at least one.
    pub(crate) fn over(files: Vec<Segment>) -> Result<Records, WalError> {
        for (_, file) in &files {
            file.settle().at("sync", file.path())?;
        }
        Records::at_start(files)
    }

    pub(crate) fn at_start(files: Vec<Segment>) -> Result<Records, WalError> {
        assert!(!files.is_empty(), "a log without a segment");
        let mut records = Records {
            files,
            current: 0,
            size: 0,
            offset: 0,
            crc: 0,
            chunk: Vec::new(),
            chunk_start: 0,
            done: false,
        };
        records.enter(0)?;
        Ok(records)
    }

    pub(crate) fn into_files(self) -> Vec<Segment> {
        self.files
    }

    /// The name of a file read.
    pub fn file_name(&self, file: usize) -> String {
        self.files[file].0.to_string()
    }

    /// The file being read (counted from 0) and the end of its last good record.
    pub fn position(&self) -> (usize, u64) {
        (self.current, self.offset)
    }

    /// Whether the last segment is being read: only there a torn record is what a power cut leaves.
    pub fn in_last_file(&self) -> bool {
        self.current + 1 == self.files.len()
    }

    /// The running checksum after the last good record.
    pub(crate) fn crc(&self) -> u32 {
        self.crc
    }

    fn enter(&mut self, file: usize) -> Result<(), WalError> {
        self.current = file;
        self.offset = 0;
        self.chunk.clear();
        self.chunk_start = 0;
        let file = &self.files[file].1;
        self.size = file.len().at("measure", file.path())?;
        Ok(())
    }

    /// The next record; `None` at a clean end of the last segment. After an error there is nothing more to read.
    ///
    /// # Errors
    /// Whatever is wrong at [`Records::position`].
    #[allow(clippy::should_implement_trait)] // an error ends it, and the position is asked between two records
    pub fn next(&mut self) -> Result<Option<Record>, WalError> {
        while !self.done {
            if let Some(frame) = self.frame()? {
                return self.record(frame).map(Some);
            }
            if self.in_last_file() {
                self.done = true;
            } else {
                self.enter(self.current + 1)?;
            }
        }
        Ok(None)
    }

    /// The length field at the position; `None` where the segment ends.
    fn frame(&mut self) -> Result<Option<Frame>, WalError> {
        let rest = self.size - self.offset;
        if rest == 0 {
            return Ok(None);
        }
        if rest < FRAME_BYTES {
            return Err(self.unexpected_eof(format!("the length field needs 8 bytes, the file has {rest} more")));
        }
        let field = self.bytes(self.offset, FRAME_BYTES)?;
        let field = u64::from_le_bytes(field.try_into().expect("eight bytes"));
        let frame = Frame::decode(field);
        if field == 0 {
            self.check_length(frame)?;
            let in_sector = (SECTOR - self.offset % SECTOR).min(rest);
            if self.in_last_file() && !is_zero(self.bytes(self.offset, in_sector)?) {
                return Err(self.rotten_length("it is zero, but data follows in the same sector"));
            }
            return Ok(None);
        }
        if !frame.is_written_as(field) {
            return Err(self.rotten_length(&format!("{field:#x} is not a valid length field")));
        }
        if frame.total() > rest {
            self.check_length(frame)?;
            if !self.is_record(frame)? {
                return Err(self.rotten_length(&format!("it is {}, but no record of that length follows", frame.len)));
            }
            let detail = format!(
                "a record of {} bytes and {} of padding, the file has {rest} more",
                frame.len, frame.pad
            );
            return Err(self.unexpected_eof(detail));
        }
        Ok(Some(frame))
    }

    fn record(&mut self, frame: Frame) -> Result<Record, WalError> {
        let bytes = self.bytes(self.offset + FRAME_BYTES, frame.len + frame.pad)?;
        let record = match walpb::Record::decode(&bytes[..frame.len as usize]) {
            Ok(record) => record,
            Err(error) => {
                let undecodable = WalError::Undecodable {
                    what: "a record",
                    detail: error.to_string(),
                    file: self.file_name(self.current),
                    offset: self.offset,
                };
                return Err(self.torn(frame)?.unwrap_or(undecodable));
            }
        };
        let (kind, crc) = (record.r#type.unwrap_or(0), record.crc.unwrap_or(0));
        let data = record.data.unwrap_or_default();
        let computed = self.sum(kind, crc, &data);
        if computed != crc {
            let mismatch = self.crc_mismatch(crc, computed);
            return Err(self.torn(frame)?.unwrap_or(mismatch));
        }
        self.crc = crc;
        let offset = self.offset;
        self.offset += frame.total();
        Ok(Record {
            kind,
            crc,
            data,
            file: self.current,
            offset,
            len: frame.len,
            pad: frame.pad,
        })
    }

    /// The running checksum that a record must have.
    fn sum(&self, kind: i64, crc: u32, data: &[u8]) -> u32 {
        match kind {
            // Nothing has been summed yet when reading starts at a later segment.
            kind::CRC if self.crc == 0 => crc,
            kind::CRC => self.crc,
            _ => crc32c::crc32c_append(self.crc, data),
        }
    }

    /// What the length field at the position says seems to end the log. A power cut leaves that field as it was
    /// written, or zeros.
    ///
    /// # Errors
    /// The record behind it is whole and has another length: the field has rotted, and what follows is good.
    fn check_length(&mut self, frame: Frame) -> Result<(), WalError> {
        let start = self.offset + FRAME_BYTES;
        let rest = self.size.saturating_sub(start);
        // Where the record begins in the next sector, a power cut can take the field alone.
        if rest == 0 || (frame.len == 0 && start.is_multiple_of(SECTOR)) {
            return Ok(());
        }
        let len = record_len(self.bytes(start, rest.min(HEAD_BYTES))?);
        let Some(len) = len.filter(|len| *len <= rest && *len != frame.len) else {
            return Ok(());
        };
        let Ok(record) = walpb::Record::decode(self.bytes(start, len)?) else {
            return Ok(());
        };
        let crc = record.crc.unwrap_or(0);
        if self.sum(record.r#type.unwrap_or(0), crc, &record.data.unwrap_or_default()) != crc {
            return Ok(());
        }
        Err(self.rotten_length(&format!("it is {}, but an intact record of {len} bytes follows", frame.len)))
    }

    /// Whether a record of this length begins behind the length field, or zeros do, as far as the same sector shows it:
    /// that much was written together.
    fn is_record(&mut self, frame: Frame) -> Result<bool, WalError> {
        let start = self.offset + FRAME_BYTES;
        let in_sector = start.next_multiple_of(SECTOR) - start;
        let len = in_sector.min(self.size - start).min(frame.len).min(HEAD_BYTES);
        let head = self.bytes(start, len)?;
        Ok(if is_zero(head) {
            true
        } else if len == HEAD_BYTES || len == frame.len {
            record_len(head) == Some(frame.len)
        } else {
            may_begin_record(head)
        })
    }

    /// The log ends at the position, and should have begun with its metadata.
    pub(crate) fn no_metadata(&self, torn: Option<&str>) -> WalError {
        WalError::Undecodable {
            what: "the WAL metadata",
            detail: torn.unwrap_or("no record found").to_owned(),
            file: self.file_name(self.current),
            offset: self.offset,
        }
    }

    fn rotten_length(&self, detail: &str) -> WalError {
        WalError::Undecodable {
            what: "a record's length",
            detail: detail.to_owned(),
            file: self.file_name(self.current),
            offset: self.offset,
        }
    }

    /// Bytes of the file, which must be there. `len` is at most the file's length, so what is allocated is bounded by
    /// it.
    fn bytes(&mut self, offset: u64, len: u64) -> Result<&[u8], WalError> {
        let have = self.chunk_start + self.chunk.len() as u64;
        if offset < self.chunk_start || offset + len > have {
            let file = &self.files[self.current].1;
            let want =
                usize::try_from((self.size - offset).min(len.max(CHUNK as u64))).expect("a file fits into memory");
            self.chunk.resize(want, 0);
            self.chunk_start = offset;
            file.read_exact_at(&mut self.chunk, offset).at("read", file.path())?;
        }
        let from = (offset - self.chunk_start) as usize;
        Ok(&self.chunk[from..from + len as usize])
    }

    fn unexpected_eof(&self, detail: String) -> WalError {
        WalError::UnexpectedEof {
            detail,
            file: self.file_name(self.current),
            offset: self.offset,
        }
    }

    /// Whether the damaged record at the position is one that a power cut tore, and then the error that says so.
    fn torn(&mut self, frame: Frame) -> Result<Option<WalError>, WalError> {
        if !self.in_last_file() || !self.is_record(frame)? || !self.lacks_sector(frame)? {
            return Ok(None);
        }
        self.check_length(frame)?;
        let detail = "a record with a sector of zeros (torn write)";
        Ok(Some(self.unexpected_eof(detail.to_owned())))
    }

    /// Whether one of the sectors that the record stands in was not written to any more: behind the length field, or
    /// from its start on, it is zero, also where the record has ended.
    fn lacks_sector(&mut self, frame: Frame) -> Result<bool, WalError> {
        let mut at = self.offset + FRAME_BYTES;
        let end = at + frame.len;
        while at < end {
            let next = (at + 1).next_multiple_of(SECTOR);
            if is_zero(self.bytes(at, next.min(self.size) - at)?) {
                return Ok(true);
            }
            at = next;
        }
        Ok(false)
    }

    fn crc_mismatch(&self, expected: u32, computed: u32) -> WalError {
        WalError::CrcMismatch {
            expected,
            computed,
            file: self.file_name(self.current),
            offset: self.offset,
        }
    }
}

/// A file of the log, open.
type Segment = (SegmentName, Box<dyn DiskFile>);

fn open_all(disk: &DynDisk, dir: &Path, names: &[SegmentName]) -> Result<Vec<Segment>, WalError> {
    let open = |name: &SegmentName| {
        let path = dir.join(name.to_string());
        Ok((*name, disk.open(&path, OpenMode::Read).at("open", &path)?))
    };
    names.iter().map(open).collect()
}

fn is_zero(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| *byte == 0)
}
