//! The WAL record format: framing, record fields, and the rolling CRC (`docs/internals/data-directory.md#records`).
//!
//! The encoder is handwritten for two reasons. It encodes each entry once, directly into the write buffer. It also
//! writes every scalar field, even if zero, as etcd 3.5 and 3.6 do and expect.

use api::pb::raftpb::{ConfState, Entry, HardState};
use api::pb::walpb;

/// The size of the length field that precedes each record.
pub(crate) const FRAME_BYTES: u64 = 8;

/// The WAL record types.
pub mod kind {
    pub const METADATA: i64 = 1;
    pub const ENTRY: i64 = 2;
    pub const HARD_STATE: i64 = 3;
    pub const CRC: i64 = 4;
    pub const SNAPSHOT: i64 = 5;
}

/// The protobuf tags of `walpb.Record`.
const TYPE: u8 = 0x08;
const CRC: u8 = 0x10;
const DATA: u8 = 0x1a;

/// A decoded length field: the size of the record, and of the padding that aligns the next one to 8 bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Frame {
    pub(crate) len: u64,
    pub(crate) pad: u64,
}

impl Frame {
    pub(crate) fn of(len: u64) -> Frame {
        Frame {
            len,
            pad: len.wrapping_neg() & 7,
        }
    }

    pub(crate) fn decode(field: u64) -> Frame {
        let padded = field >> 63 == 1;
        Frame {
            len: field & (u64::MAX >> 8),
            pad: if padded { (field >> 56) & 7 } else { 0 },
        }
    }

    pub(crate) fn encode(self) -> u64 {
        if self.pad == 0 {
            self.len
        } else {
            self.len | (0x80 | self.pad) << 56
        }
    }

    /// Whether a WAL writer could have produced `field`, which decoded to this frame. The oldest WALs have no padding.
    pub(crate) fn is_valid_encoding(self, field: u64) -> bool {
        self.encode() == field && (self.pad == 0 || self == Frame::of(self.len))
    }

    /// The size of the length field, the record and the padding together.
    pub(crate) fn total_len(self) -> u64 {
        FRAME_BYTES + self.len + self.pad
    }
}

/// The length of the record at the start of `head`, computed from its protobuf fields. `None` if no record starts
/// there.
pub(crate) fn record_len(head: &[u8]) -> Option<u64> {
    let mut rest = head.strip_prefix(&[TYPE])?;
    prost::decode_length_delimiter(&mut rest).ok()?;
    if let Some(crc) = rest.strip_prefix(&[CRC]) {
        rest = crc;
        prost::decode_length_delimiter(&mut rest).ok()?;
    }
    let mut data = 0;
    if let Some(len) = rest.strip_prefix(&[DATA]) {
        rest = len;
        data = prost::decode_length_delimiter(&mut rest).ok()? as u64;
    }
    data.checked_add((head.len() - rest.len()) as u64)
}

/// Whether `head`, which may be too short for `record_len`, could be the start of a record.
pub(crate) fn may_begin_record(head: &[u8]) -> bool {
    head.first().is_none_or(|first| *first == TYPE)
}

/// Encodes consecutive records, and maintains the rolling CRC. The buffer is reused between batches.
pub(crate) struct Encoder {
    buffer: Vec<u8>,
    crc: u32,
}

impl Encoder {
    /// `crc` is the rolling CRC of the records already in the WAL.
    pub(crate) fn new(crc: u32) -> Encoder {
        Encoder { buffer: Vec::new(), crc }
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.buffer
    }

    /// The rolling CRC after the last encoded record.
    pub(crate) fn running_crc(&self) -> u32 {
        self.crc
    }

    pub(crate) fn clear(&mut self) {
        // Do not retain the memory of one huge batch.
        if self.buffer.capacity() > 8 << 20 {
            self.buffer = Vec::new();
        }
        self.buffer.clear();
    }

    /// Encodes the CRC record that starts every segment. It has no data, and carries the rolling CRC so far.
    pub(crate) fn crc(&mut self) {
        self.frame(kind::CRC, None);
    }

    pub(crate) fn metadata(&mut self, metadata: &[u8]) {
        self.record(kind::METADATA, metadata, &[]);
    }

    pub(crate) fn entry(&mut self, entry: &Entry) {
        let mut head = FieldBuffer::new();
        head.field(1, varint_of(entry.r#type));
        head.field(2, entry.term.unwrap_or(0));
        head.field(3, entry.index.unwrap_or(0));
        match &entry.data {
            None => self.record(kind::ENTRY, head.bytes(), &[]),
            Some(data) => {
                head.tag_and_len(4, data.len() as u64);
                self.record(kind::ENTRY, head.bytes(), data);
            }
        }
    }

    pub(crate) fn hard_state(&mut self, state: &HardState) {
        let mut body = FieldBuffer::new();
        body.field(1, state.term.unwrap_or(0));
        body.field(2, state.vote.unwrap_or(0));
        body.field(3, state.commit.unwrap_or(0));
        self.record(kind::HARD_STATE, body.bytes(), &[]);
    }

    pub(crate) fn snapshot(&mut self, snapshot: &walpb::Snapshot) {
        let mut head = FieldBuffer::new();
        head.field(1, snapshot.index.unwrap_or(0));
        head.field(2, snapshot.term.unwrap_or(0));
        match &snapshot.conf_state {
            None => self.record(kind::SNAPSHOT, head.bytes(), &[]),
            Some(conf_state) => {
                let body = encode_conf_state(conf_state);
                head.tag_and_len(3, body.len() as u64);
                self.record(kind::SNAPSHOT, head.bytes(), &body);
            }
        }
    }

    /// Encodes a record whose data is `first` followed by `second`, which saves a copy of an entry's payload.
    fn record(&mut self, kind: i64, first: &[u8], second: &[u8]) {
        self.crc = crc32c::crc32c_append(self.crc, first);
        self.crc = crc32c::crc32c_append(self.crc, second);
        self.frame(kind, Some((first, second)));
    }

    fn frame(&mut self, kind: i64, data: Option<(&[u8], &[u8])>) {
        let mut head = FieldBuffer::new();
        head.field(1, kind.cast_unsigned());
        head.field(2, u64::from(self.crc));
        let data = data.filter(|(first, second)| !first.is_empty() || !second.is_empty());
        let (first, second) = data.unwrap_or_default();
        if data.is_some() {
            head.tag_and_len(3, (first.len() + second.len()) as u64);
        }
        let frame = Frame::of((head.bytes().len() + first.len() + second.len()) as u64);
        self.buffer.extend_from_slice(&frame.encode().to_le_bytes());
        self.buffer.extend_from_slice(head.bytes());
        self.buffer.extend_from_slice(first);
        self.buffer.extend_from_slice(second);
        self.buffer.extend_from_slice(&[0; 7][..frame.pad as usize]);
    }
}

/// Protobuf sign-extends enum values to 64 bits.
fn varint_of(value: Option<i32>) -> u64 {
    i64::from(value.unwrap_or(0)).cast_unsigned()
}

/// Encodes a `ConfState` with unpacked lists, and with `auto_leave` always present.
pub(crate) fn encode_conf_state(conf_state: &ConfState) -> Vec<u8> {
    use prost::Message;
    let complete = ConfState {
        auto_leave: Some(conf_state.auto_leave.unwrap_or(false)),
        ..conf_state.clone()
    };
    complete.encode_to_vec()
}

/// A stack buffer for up to four protobuf fields, each a tag and a varint of at most ten bytes.
struct FieldBuffer {
    bytes: [u8; 44],
    len: usize,
}

impl FieldBuffer {
    fn new() -> FieldBuffer {
        FieldBuffer { bytes: [0; 44], len: 0 }
    }

    fn bytes(&self) -> &[u8] {
        &self.bytes[..self.len]
    }

    fn push(&mut self, byte: u8) {
        self.bytes[self.len] = byte;
        self.len += 1;
    }

    fn varint(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.push(value as u8);
    }

    fn field(&mut self, number: u8, value: u64) {
        self.push(number << 3);
        self.varint(value);
    }

    fn tag_and_len(&mut self, number: u8, len: u64) {
        self.push(number << 3 | 2);
        self.varint(len);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn length_field_encodes_padding_in_the_top_byte() {
        for (len, field) in [(4, 0x8400_0000_0000_0004), (18, 0x8600_0000_0000_0012), (8, 8)] {
            let frame = Frame::of(len);
            assert_eq!(frame.encode(), field);
            assert_eq!(Frame::decode(field), frame);
            assert_eq!(frame.total_len() % 8, 0);
        }
        assert_eq!(Frame::decode(0x7f00_0000_0000_0001), Frame { len: 1, pad: 0 });
    }

    /// The expected bytes are from etcd's test data. See `docs/internals/data-directory.md#records`.
    #[test]
    fn segment_header_matches_etcd() {
        let mut encoder = Encoder::new(0);
        encoder.crc();
        encoder.metadata(b"somedata");
        encoder.snapshot(&walpb::Snapshot::default());
        let golden = "040000000000008408041000000000001200000000000086080110\
                      85d4fda0071a08736f6d65646174610000000000000e000000000000820805\
                      1080db81c1011a04080010000000";
        let hex: String = encoder.bytes().iter().map(|b| format!("{b:02x}")).collect();
        assert_eq!(hex, golden);
    }

    #[test]
    fn entry_encoding_matches_prost() {
        use prost::Message;
        let entry = Entry {
            r#type: Some(1),
            term: Some(300),
            index: Some(u64::MAX),
            data: Some(bytes::Bytes::from_static(b"payload")),
        };
        let mut encoder = Encoder::new(7);
        encoder.entry(&entry);
        let data = entry.encode_to_vec();
        let record = walpb::Record {
            r#type: Some(kind::ENTRY),
            crc: Some(crc32c::crc32c_append(7, &data)),
            data: Some(data.into()),
        };
        let record = record.encode_to_vec();
        assert_eq!(&encoder.bytes()[8..8 + record.len()], record);
    }
}
