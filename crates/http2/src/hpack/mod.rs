//! HPACK header compression (RFC 7541). The dynamic tables last as long as the connection, so a decoding error in
//! either direction closes it.

mod decode;
mod encode;
mod error;
mod huffman;
mod table;

pub(crate) use decode::{Decoder, HeaderSink, Text};
pub(crate) use encode::{Encoder, Indexing};
pub(crate) use error::HpackError;
pub(crate) use table::FieldKind;

/// The table size both sides start with.
pub(crate) const DEFAULT_TABLE_BYTES: usize = 4096;

#[cfg(test)]
mod tests;
