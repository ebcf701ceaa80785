//! The stored form of a key-value pair: an `mvccpb.KeyValue` that is encoded once, and then shared by the database,
//! range responses and watch events.
//!
//! Members hash and compare these bytes, so the encoding is canonical: fields in order, defaults omitted, minimal
//! varints. Parsing accepts non-canonical encodings too.

use std::ops::Range;

use api::pb::mvccpb;
use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use prost::encoding::{decode_varint, encode_varint, encoded_len_varint};

use crate::MvccError;

const KEY: u64 = 1;
const CREATE_REVISION: u64 = 2;
const MOD_REVISION: u64 = 3;
const VERSION: u64 = 4;
const VALUE: u64 = 5;
const LEASE: u64 = 6;

/// A key-value pair that borrows its key and value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Kv<'a> {
    pub key: &'a [u8],
    pub create_revision: i64,
    pub mod_revision: i64,
    pub version: i64,
    pub value: &'a [u8],
    pub lease: i64,
}

/// The bytes are not a valid `mvccpb.KeyValue`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a key-value pair")]
pub struct Malformed;

impl<'a> Kv<'a> {
    /// Parses a stored pair without copying. Empty input is valid, because a restore with a revision bump writes such a
    /// record (`docs/internals/data-directory.md#snapshot-files`).
    pub fn parse(bytes: &'a [u8]) -> Result<Kv<'a>, Malformed> {
        let mut kv = Kv::default();
        let mut fields = Fields { bytes, at: 0 };
        while let Some(field) = fields.next()? {
            match field {
                (KEY, Field::Bytes(range)) => kv.key = &bytes[range],
                (CREATE_REVISION, Field::Number(n)) => kv.create_revision = n as i64,
                (MOD_REVISION, Field::Number(n)) => kv.mod_revision = n as i64,
                (VERSION, Field::Number(n)) => kv.version = n as i64,
                (VALUE, Field::Bytes(range)) => kv.value = &bytes[range],
                (LEASE, Field::Number(n)) => kv.lease = n as i64,
                (KEY..=LEASE, _) => return Err(Malformed),
                _ => {}
            }
        }
        Ok(kv)
    }

    /// The stored form.
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(self.encoded_len());
        self.encode_into(&mut out);
        out.freeze()
    }

    /// Appends the stored form.
    pub(crate) fn encode_into(&self, out: &mut BytesMut) {
        self.put(out);
    }

    fn put(&self, out: &mut impl BufMut) {
        put_bytes(out, KEY, self.key);
        put_number(out, CREATE_REVISION, self.create_revision);
        put_number(out, MOD_REVISION, self.mod_revision);
        put_number(out, VERSION, self.version);
        put_bytes(out, VALUE, self.value);
        put_number(out, LEASE, self.lease);
    }

    /// The length of the key plus the value, by which usage is counted.
    pub(crate) fn size(&self) -> u32 {
        u32::try_from(self.key.len() + self.value.len()).unwrap_or(u32::MAX)
    }

    /// Length of the stored form.
    pub fn encoded_len(&self) -> usize {
        let bytes = [self.key, self.value].map(|b| if b.is_empty() { 0 } else { field_len(b.len()) });
        let numbers = [self.create_revision, self.mod_revision, self.version, self.lease];
        let numbers = numbers.map(|n| if n == 0 { 0 } else { 1 + encoded_len_varint(n as u64) });
        bytes.iter().sum::<usize>() + numbers.iter().sum::<usize>()
    }
}

fn put_bytes(out: &mut impl BufMut, field: u64, bytes: &[u8]) {
    if !bytes.is_empty() {
        out.put_u8((field << 3 | 2) as u8);
        encode_varint(bytes.len() as u64, out);
        out.put_slice(bytes);
    }
}

fn put_number(out: &mut impl BufMut, field: u64, number: i64) {
    if number != 0 {
        out.put_u8((field << 3) as u8);
        encode_varint(number as u64, out);
    }
}

/// A checksum of all that startup reads from a stored pair, which is everything but the value's content.
pub fn header_checksum(stored: &[u8]) -> u32 {
    let Ok(kv) = Kv::parse(stored) else { return 0 };
    let numbers = [kv.create_revision, kv.mod_revision, kv.version, kv.lease, kv.value.len() as i64];
    crc32c::crc32c_append(crc32c::crc32c(kv.key), numbers.map(i64::to_le_bytes).as_flattened())
}

/// Appends what the key index needs of a stored pair: its size, and the pair without its value and mod revision.
pub fn outline(stored: &[u8], out: &mut Vec<u8>) {
    if let Ok(kv) = Kv::parse(stored) {
        encode_varint(kv.size().into(), out);
        Kv {
            value: &[],
            mod_revision: 0,
            ..kv
        }
        .put(out);
    }
}

pub(crate) fn parse_outline(mut outline: &[u8]) -> Result<(Kv<'_>, u32), Malformed> {
    let size = decode_varint(&mut outline)
        .ok()
        .and_then(|size| size.try_into().ok())
        .ok_or(Malformed)?;
    Ok((Kv::parse(outline)?, size))
}

/// Names the key of a stored pair, or the beginning of a long one.
pub fn describe(stored: &[u8]) -> String {
    const MAX_KEY_BYTES: usize = 512;
    let key = Kv::parse(stored).map(|kv| kv.key).unwrap_or_default();
    let (shown, rest) = key.split_at(key.len().min(MAX_KEY_BYTES));
    format!("key \"{}\"{}", shown.escape_ascii(), if rest.is_empty() { "" } else { "..." })
}

/// Decodes a stored pair. The message shares the key and value bytes.
pub fn message(stored: &Bytes) -> Result<mvccpb::KeyValue, MvccError> {
    mvccpb::KeyValue::decode(stored.clone()).map_err(|_| MvccError::Malformed)
}

/// The key of a stored pair, sharing its bytes.
pub fn key_of(stored: &Bytes) -> Result<Bytes, Malformed> {
    let key = Kv::parse(stored)?.key;
    Ok(if key.is_empty() { Bytes::new() } else { stored.slice_ref(key) })
}

/// Appends a stored pair without its value (`keys_only`).
pub fn put_without_value(stored: &[u8], out: &mut BytesMut) -> Result<(), Malformed> {
    let mut fields = Fields { bytes: stored, at: 0 };
    let mut from = 0;
    while let Some((field, _)) = fields.next()? {
        if field != VALUE {
            out.put_slice(&stored[from..fields.at]);
        }
        from = fields.at;
    }
    Ok(())
}

/// The length of a stored pair as a field of a response: tag, length prefix and bytes.
pub(crate) fn field_len(stored: usize) -> usize {
    1 + encoded_len_varint(stored as u64) + stored
}

enum Field {
    Number(u64),
    Bytes(Range<usize>),
    Fixed,
}

struct Fields<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl Fields<'_> {
    fn varint(&mut self) -> Result<u64, Malformed> {
        let rest = &self.bytes[self.at..];
        match rest.first() {
            Some(&byte) if byte < 0x80 => {
                self.at += 1;
                Ok(u64::from(byte))
            }
            _ => {
                let mut cursor = rest;
                let number = decode_varint(&mut cursor).map_err(|_| Malformed)?;
                self.at = self.bytes.len() - cursor.len();
                Ok(number)
            }
        }
    }

    fn next(&mut self) -> Result<Option<(u64, Field)>, Malformed> {
        if self.at == self.bytes.len() {
            return Ok(None);
        }
        let tag = self.varint()?;
        let field = match tag & 7 {
            0 => Field::Number(self.varint()?),
            2 => {
                let length = usize::try_from(self.varint()?).map_err(|_| Malformed)?;
                Field::Bytes(self.skip(length)?)
            }
            1 => {
                self.skip(8)?;
                Field::Fixed
            }
            5 => {
                self.skip(4)?;
                Field::Fixed
            }
            _ => return Err(Malformed),
        };
        if tag >> 3 == 0 {
            return Err(Malformed);
        }
        Ok(Some((tag >> 3, field)))
    }

    fn skip(&mut self, length: usize) -> Result<Range<usize>, Malformed> {
        let from = self.at;
        let to = from.checked_add(length).filter(|to| *to <= self.bytes.len()).ok_or(Malformed)?;
        self.at = to;
        Ok(from..to)
    }
}
