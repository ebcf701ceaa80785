//! Reads records sequentially across segments, and validates their frames and the rolling CRC. Never modifies a file.
//!
//! A zero length field or the end of the file ends a segment. In the last segment, a record is a torn write
//! (`UnexpectedEof`) if it extends past the end of the file, or if it fails its CRC and one of its 512-byte sectors is
//! all zeros. See `docs/internals/data-directory.md#torn-writes`.
//!
//! Mistaking corruption for the end of the WAL would truncate all later records, so an apparent end must pass two
//! checks:
//!
//! - No CRC covers the length field, but the record's own protobuf fields also give its length. The two must agree.
//! - The WAL is written sequentially over zeros, and a disk writes sectors atomically. Each sector must therefore hold
//!   a prefix of its WAL data, followed by zeros.

use std::path::Path;

use api::pb::walpb;
use bytes::Bytes;
use prost::Message;
use world::{DiskFile, DynDisk, OpenMode};

use crate::WalError;
use crate::codec::{FRAME_BYTES, Frame, kind, may_begin_record, record_len};
use crate::error::IoContext;
use crate::names::SegmentName;

/// The unit that a disk writes atomically.
const SECTOR: u64 = 512;
/// An upper bound on the size of a record's fields before its data.
pub(crate) const HEAD_BYTES: u64 = 40;
/// The read-ahead size.
const CHUNK: usize = 1 << 20;

/// A record and its position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// See [`kind`].
    pub kind: i64,
    /// The stored rolling CRC, which includes this record's data.
    pub crc: u32,
    pub data: Bytes,
    /// The index of the segment among those being read. See [`Records::file_name`].
    pub file: usize,
    /// The offset of the record's length field.
    pub offset: u64,
    /// The record's size, without the length field and padding.
    pub len: u64,
    pub pad: u64,
}

/// Segments open for reading.
pub struct Records {
    files: Vec<Segment>,
    /// The segment being read. `size` is its length, and `offset` the end of its last valid record.
    current: usize,
    size: u64,
    offset: u64,
    crc: u32,
    /// Buffered file content, starting at `chunk_start`.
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
        Records::settle_and_start(open_all(disk, dir, names)?)
    }

    /// Opens segments that this process is writing, at `offset` in the first one. `crc` is the rolling CRC at that
    /// offset. Skips `DiskFile::settle`, because the process only reads back its own writes.
    ///
    /// # Errors
    /// If one cannot be opened.
    pub fn open_live(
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

    /// Starts reading open files after `DiskFile::settle`. `files` must not be empty.
    pub(crate) fn settle_and_start(files: Vec<Segment>) -> Result<Records, WalError> {
        for (_, file) in &files {
            file.settle().at("sync", file.path())?;
        }
        Records::at_start(files)
    }

    pub(crate) fn at_start(files: Vec<Segment>) -> Result<Records, WalError> {
        assert!(!files.is_empty(), "a WAL needs at least one segment");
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
        records.seek_to_file(0)?;
        Ok(records)
    }

    pub(crate) fn into_files(self) -> Vec<Segment> {
        self.files
    }

    /// The name of the segment with this index among those being read.
    pub fn file_name(&self, file: usize) -> String {
        self.files[file].0.to_string()
    }

    /// The zero-based index of the current segment, and the end of its last valid record.
    pub fn position(&self) -> (usize, u64) {
        (self.current, self.offset)
    }

    /// Whether the current segment is the last, the only one that can end in a torn write.
    pub fn in_last_file(&self) -> bool {
        self.current + 1 == self.files.len()
    }

    /// The rolling CRC after the last valid record.
    pub(crate) fn crc(&self) -> u32 {
        self.crc
    }

    /// Whether anything but zeros follows the end of the WAL, within the read-ahead.
    pub(crate) fn has_data_after_end(&mut self) -> Result<bool, WalError> {
        let len = (self.size - self.offset).min(CHUNK as u64);
        Ok(!is_zero(self.read_bytes(self.offset, len)?))
    }

    fn seek_to_file(&mut self, file: usize) -> Result<(), WalError> {
        self.current = file;
        self.offset = 0;
        self.chunk.clear();
        self.chunk_start = 0;
        let file = &self.files[file].1;
        self.size = file.len().at("measure", file.path())?;
        Ok(())
    }

    /// Returns the next record, or `None` at a clean end of the last segment. Reading cannot continue past an error.
    ///
    /// # Errors
    /// An invalid record at [`Records::position`], or an I/O error.
    #[allow(clippy::should_implement_trait)] // Not an iterator: an error is final, and callers query the position between records.
    pub fn next(&mut self) -> Result<Option<Record>, WalError> {
        while !self.done {
            if let Some(frame) = self.read_frame()? {
                return self.read_record(frame).map(Some);
            }
            if self.in_last_file() {
                self.done = true;
            } else {
                self.seek_to_file(self.current + 1)?;
            }
        }
        Ok(None)
    }

    /// Reads the length field at the current position. Returns `None` at the end of the segment.
    fn read_frame(&mut self) -> Result<Option<Frame>, WalError> {
        let rest = self.size - self.offset;
        if rest == 0 {
            return Ok(None);
        }
        if rest < FRAME_BYTES {
            return Err(self.unexpected_eof(format!("the length field needs 8 bytes, the file has {rest} more")));
        }
        let field = self.read_bytes(self.offset, FRAME_BYTES)?;
        let field = u64::from_le_bytes(field.try_into().expect("eight bytes"));
        let frame = Frame::decode(field);
        if field == 0 {
            self.check_length(frame)?;
            let in_sector = (SECTOR - self.offset % SECTOR).min(rest);
            if self.in_last_file() && !is_zero(self.read_bytes(self.offset, in_sector)?) {
                return Err(self.corrupt_length("it is zero, but data follows in the same sector"));
            }
            return Ok(None);
        }
        if !frame.is_valid_encoding(field) {
            return Err(self.corrupt_length(&format!("{field:#x} is not a valid length field")));
        }
        if frame.total_len() > rest {
            self.check_length(frame)?;
            if !self.is_plausible_record(frame)? {
                return Err(self.corrupt_length(&format!("it is {}, but no record of that length follows", frame.len)));
            }
            let detail = format!(
                "a record of {} bytes and {} of padding, the file has {rest} more",
                frame.len, frame.pad
            );
            return Err(self.unexpected_eof(detail));
        }
        Ok(Some(frame))
    }

    fn read_record(&mut self, frame: Frame) -> Result<Record, WalError> {
        let bytes = self.read_bytes(self.offset + FRAME_BYTES, frame.len + frame.pad)?;
        let record = match walpb::Record::decode(&bytes[..frame.len as usize]) {
            Ok(record) => record,
            Err(error) => {
                let undecodable = WalError::Undecodable {
                    what: "a record",
                    detail: error.to_string(),
                    file: self.file_name(self.current),
                    offset: self.offset,
                };
                return Err(self.torn_write_error(frame)?.unwrap_or(undecodable));
            }
        };
        let (kind, crc) = (record.r#type.unwrap_or(0), record.crc.unwrap_or(0));
        let data = record.data.unwrap_or_default();
        let computed = self.expected_crc(kind, crc, &data);
        if computed != crc {
            let mismatch = self.crc_mismatch(crc, computed);
            return Err(self.torn_write_error(frame)?.unwrap_or(mismatch));
        }
        self.crc = crc;
        let offset = self.offset;
        self.offset += frame.total_len();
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

    /// The rolling CRC that the next record must carry.
    fn expected_crc(&self, kind: i64, crc: u32, data: &[u8]) -> u32 {
        match kind {
            // Reading started at a later segment, so its CRC record seeds the chain.
            kind::CRC if self.crc == 0 => crc,
            kind::CRC => self.crc,
            _ => crc32c::crc32c_append(self.crc, data),
        }
    }

    /// Cross-checks a length field that appears to end the WAL. A power loss leaves that field either intact or zero.
    ///
    /// # Errors
    /// If an intact record of a different length follows. The field is then corrupt, and the WAL does not end here.
    fn check_length(&mut self, frame: Frame) -> Result<(), WalError> {
        let start = self.offset + FRAME_BYTES;
        let rest = self.size.saturating_sub(start);
        // If the record starts in the next sector, a torn write can lose the length field alone.
        if rest == 0 || (frame.len == 0 && start.is_multiple_of(SECTOR)) {
            return Ok(());
        }
        let len = record_len(self.read_bytes(start, rest.min(HEAD_BYTES))?);
        let Some(len) = len.filter(|len| *len <= rest && *len != frame.len) else {
            return Ok(());
        };
        let Ok(record) = walpb::Record::decode(self.read_bytes(start, len)?) else {
            return Ok(());
        };
        let crc = record.crc.unwrap_or(0);
        if self.expected_crc(record.r#type.unwrap_or(0), crc, &record.data.unwrap_or_default()) != crc {
            return Ok(());
        }
        Err(self.corrupt_length(&format!("it is {}, but an intact record of {len} bytes follows", frame.len)))
    }

    /// Whether the bytes after the length field are zeros, or the start of a record of that length. Examines only the
    /// field's own sector, which was written atomically with it.
    fn is_plausible_record(&mut self, frame: Frame) -> Result<bool, WalError> {
        let start = self.offset + FRAME_BYTES;
        let in_sector = start.next_multiple_of(SECTOR) - start;
        let len = in_sector.min(self.size - start).min(frame.len).min(HEAD_BYTES);
        let head = self.read_bytes(start, len)?;
        Ok(if is_zero(head) {
            true
        } else if len == HEAD_BYTES || len == frame.len {
            record_len(head) == Some(frame.len)
        } else {
            may_begin_record(head)
        })
    }

    /// The error for a WAL that ends before its metadata record.
    pub(crate) fn no_metadata(&self, torn: Option<&str>) -> WalError {
        WalError::Undecodable {
            what: "the WAL metadata",
            detail: torn.unwrap_or("no record found").to_owned(),
            file: self.file_name(self.current),
            offset: self.offset,
        }
    }

    fn corrupt_length(&self, detail: &str) -> WalError {
        WalError::Undecodable {
            what: "a record's length",
            detail: detail.to_owned(),
            file: self.file_name(self.current),
            offset: self.offset,
        }
    }

    /// Returns a range of the current segment, which must lie within the file. The file size therefore bounds the
    /// allocation, even for a corrupt length.
    fn read_bytes(&mut self, offset: u64, len: u64) -> Result<&[u8], WalError> {
        let chunk_end = self.chunk_start + self.chunk.len() as u64;
        if offset < self.chunk_start || offset + len > chunk_end {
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

    /// Returns `UnexpectedEof` if the invalid record at the current position is a torn write.
    fn torn_write_error(&mut self, frame: Frame) -> Result<Option<WalError>, WalError> {
        if !self.in_last_file() || !self.is_plausible_record(frame)? || !self.has_zero_sector(frame)? {
            return Ok(None);
        }
        self.check_length(frame)?;
        let detail = "a record with a sector of zeros (torn write)";
        Ok(Some(self.unexpected_eof(detail.to_owned())))
    }

    /// Whether one of the record's sectors was never written: it is zero from its start, or from the end of the length
    /// field, to its end, even beyond the record.
    fn has_zero_sector(&mut self, frame: Frame) -> Result<bool, WalError> {
        let mut at = self.offset + FRAME_BYTES;
        let end = at + frame.len;
        while at < end {
            let next = (at + 1).next_multiple_of(SECTOR);
            if is_zero(self.read_bytes(at, next.min(self.size) - at)?) {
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

/// An open segment file.
type Segment = (SegmentName, Box<dyn DiskFile>);

pub(crate) fn open_all(disk: &DynDisk, dir: &Path, names: &[SegmentName]) -> Result<Vec<Segment>, WalError> {
    let open = |name: &SegmentName| {
        let path = dir.join(name.to_string());
        Ok((*name, disk.open(&path, OpenMode::Read).at("open", &path)?))
    };
    names.iter().map(open).collect()
}

fn is_zero(bytes: &[u8]) -> bool {
    used_len(bytes) == 0
}

/// The length without trailing zeros.
pub(crate) fn used_len(mut bytes: &[u8]) -> usize {
    while let Some(rest) = bytes.strip_suffix(&[0; SECTOR as usize]) {
        bytes = rest;
    }
    bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}
