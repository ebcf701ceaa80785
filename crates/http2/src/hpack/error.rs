//! Why a header block cannot be decoded.

/// A malformed header block. It closes the connection with `COMPRESSION_ERROR`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HpackError {
    #[error("header block ends inside a field")]
    Truncated,
    #[error("integer too large")]
    Integer,
    #[error("no such index")]
    Index,
    #[error("bad Huffman code")]
    Huffman,
    #[error("table size update out of place or too large")]
    TableSize,
}
