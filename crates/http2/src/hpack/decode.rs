//! Decodes header blocks. The input is untrusted: all lengths are checked, and the dynamic table cannot exceed the
//! advertised size.

use bytes::Bytes;

use super::error::HpackError;
use super::huffman;
use super::table::{DynamicTable, Entry, FieldKind, STATIC};

/// A header name or value, borrowed from a table entry or from the decoder's scratch buffer.
#[derive(Clone, Copy)]
pub(crate) struct Text<'a> {
    bytes: &'a [u8],
    shared: Option<&'a Bytes>,
}

impl<'a> Text<'a> {
    fn shared(bytes: &'a Bytes) -> Text<'a> {
        Text {
            bytes,
            shared: Some(bytes),
        }
    }

    fn plain(bytes: &'a [u8]) -> Text<'a> {
        Text { bytes, shared: None }
    }

    pub(crate) fn as_slice(self) -> &'a [u8] {
        self.bytes
    }

    /// Shares the bytes of a table entry, and copies any others.
    pub(crate) fn to_bytes(self) -> Bytes {
        self.shared.map_or_else(|| Bytes::copy_from_slice(self.bytes), Bytes::clone)
    }
}

/// Receives the fields of a block, in order.
pub(crate) trait HeaderSink {
    fn field(&mut self, kind: FieldKind, name: Text<'_>, value: Text<'_>);
}

/// The HPACK state for a connection's incoming headers.
pub(crate) struct Decoder {
    table: DynamicTable,
    /// The largest table that the peer may use.
    table_limit: usize,
    name: Vec<u8>,
    value: Vec<u8>,
}

impl Decoder {
    pub(crate) fn new(table_limit: usize) -> Decoder {
        Decoder {
            table: DynamicTable::new(table_limit),
            table_limit,
            name: Vec::new(),
            value: Vec::new(),
        }
    }

    /// Decodes a complete block. Returns `Ok(false)` if the header list exceeds `list_limit` (RFC 9113 6.5.2). The sink
    /// then has only the fields that fit, but the dynamic table stays in sync with the peer's.
    ///
    /// # Errors
    /// If the block is malformed. This is a connection error.
    pub(crate) fn decode(
        &mut self,
        mut block: &[u8],
        list_limit: usize,
        sink: &mut impl HeaderSink,
    ) -> Result<bool, HpackError> {
        let mut remaining = list_limit;
        let mut within_limit = true;
        let mut at_start = true;
        while let Some(&first) = block.first() {
            let size = if first & 0x80 != 0 {
                let index = integer(&mut block, 7)?;
                let entry = self.entry(index)?;
                if within_limit && entry.size() <= remaining {
                    sink.field(entry.kind, Text::shared(&entry.name), Text::shared(&entry.value));
                }
                entry.size()
            } else if first & 0xe0 == 0x20 {
                let size = integer(&mut block, 5)?;
                if !at_start || size > self.table_limit {
                    return Err(HpackError::TableSize);
                }
                self.table.resize(size);
                continue;
            } else {
                let indexed = first & 0x40 != 0;
                self.literal(&mut block, indexed, remaining, within_limit, sink)?
            };
            at_start = false;
            within_limit &= size <= remaining;
            remaining = remaining.saturating_sub(size);
        }
        Ok(within_limit)
    }

    /// Decodes a literal field, and returns its size.
    fn literal(
        &mut self,
        block: &mut &[u8],
        indexed: bool,
        remaining: usize,
        within_limit: bool,
        sink: &mut impl HeaderSink,
    ) -> Result<usize, HpackError> {
        let index = integer(block, if indexed { 6 } else { 4 })?;
        self.name.clear();
        self.value.clear();
        let from_table = if index == 0 {
            string(block, &mut self.name)?;
            None
        } else {
            Some(self.entry(index)?.name.clone())
        };
        string(block, &mut self.value)?;
        let name = from_table.as_ref().map_or(Text::plain(&self.name), Text::shared);
        let kind = FieldKind::of(name.as_slice(), &self.value);
        let size = name.as_slice().len() + self.value.len() + 32;
        let emit = within_limit && size <= remaining;
        if !indexed {
            if emit {
                sink.field(kind, name, Text::plain(&self.value));
            }
            return Ok(size);
        }
        let entry = Entry {
            kind,
            name: name.to_bytes(),
            value: Bytes::copy_from_slice(&self.value),
        };
        if emit {
            sink.field(kind, Text::shared(&entry.name), Text::shared(&entry.value));
        }
        self.table.insert(entry);
        Ok(size)
    }

    fn entry(&self, index: usize) -> Result<&Entry, HpackError> {
        let from_zero = index.checked_sub(1).ok_or(HpackError::Index)?;
        match from_zero.checked_sub(STATIC.len()) {
            None => STATIC.get(from_zero),
            Some(dynamic) => self.table.get(dynamic),
        }
        .ok_or(HpackError::Index)
    }

    #[cfg(test)]
    pub(super) fn table_size(&self) -> usize {
        self.table.size()
    }
}

/// An integer with a prefix of `prefix` bits (RFC 7541 5.1), up to 2^28.
fn integer(block: &mut &[u8], prefix: u32) -> Result<usize, HpackError> {
    let (&first, mut rest) = block.split_first().ok_or(HpackError::Truncated)?;
    let mask = (1usize << prefix) - 1;
    let mut value = usize::from(first) & mask;
    if value == mask {
        let mut shift = 0;
        loop {
            let (&byte, tail) = rest.split_first().ok_or(HpackError::Truncated)?;
            rest = tail;
            if shift > 21 {
                return Err(HpackError::Integer);
            }
            value += usize::from(byte & 0x7f) << shift;
            shift += 7;
            if byte & 0x80 == 0 {
                break;
            }
        }
    }
    *block = rest;
    Ok(value)
}

/// A string (RFC 7541 5.2), appended to `out`.
fn string(block: &mut &[u8], out: &mut Vec<u8>) -> Result<(), HpackError> {
    let huffman = block.first().ok_or(HpackError::Truncated)? & 0x80 != 0;
    let len = integer(block, 7)?;
    if len > block.len() {
        return Err(HpackError::Truncated);
    }
    let (text, rest) = block.split_at(len);
    *block = rest;
    if huffman {
        huffman::decode(text, out)?;
    } else {
        out.extend_from_slice(text);
    }
    Ok(())
}
