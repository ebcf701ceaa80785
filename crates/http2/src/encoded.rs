//! An encoded outgoing message: a few inline bytes, or a list of reference-counted chunks.
//!
//! A small response needs no allocation, and a large one is written from the stored bytes without copying them. `wire`
//! consumes as many bytes at a time as frame size and flow control allow.

use std::collections::VecDeque;

use bytes::{Buf, Bytes};

use crate::response_budget::Regenerator;

/// Chunks of at least this size are passed to the socket write by reference. Smaller ones are copied.
pub(crate) const MIN_SHARED_BYTES: usize = 4096;

/// One encoded message.
#[derive(Clone, Debug)]
pub struct Encoded(pub(crate) Repr);

#[derive(Clone, Debug)]
pub(crate) enum Repr {
    Inline { start: u8, end: u8, data: [u8; Encoded::INLINE] },
    One(Bytes),
    Many { len: usize, chunks: VecDeque<Bytes> },
    Regenerable(Box<Regenerable>),
}

/// The unsent part of a message that can be regenerated.
#[derive(Clone, Debug)]
pub(crate) struct Regenerable {
    rest: Encoded,
    /// The number of bytes after `rest` that have not been produced yet.
    missing: usize,
    /// The length of the entire message, including bytes already consumed.
    len: usize,
    regenerator: Regenerator,
}

impl Encoded {
    /// Messages up to this size are stored inline.
    pub(crate) const INLINE: usize = 62;

    pub fn empty() -> Encoded {
        Encoded::copy_from(&[])
    }

    /// Copies the bytes into a new message.
    pub fn copy_from(message: &[u8]) -> Encoded {
        if message.len() > Encoded::INLINE {
            return Encoded(Repr::One(Bytes::copy_from_slice(message)));
        }
        let mut data = [0; Encoded::INLINE];
        data[..message.len()].copy_from_slice(message);
        Encoded(Repr::Inline {
            start: 0,
            end: message.len() as u8,
            data,
        })
    }

    /// Encodes a protobuf message.
    pub fn message(message: &impl prost::Message) -> Encoded {
        let len = message.encoded_len();
        if len > Encoded::INLINE {
            return Encoded::from(message.encode_to_vec());
        }
        let mut data = [0; Encoded::INLINE];
        let fits = message.encode(&mut &mut data[..]);
        assert!(fits.is_ok(), "the message is longer than its encoded_len");
        Encoded(Repr::Inline {
            start: 0,
            end: len as u8,
            data,
        })
    }

    /// Starts a message that is assembled from copied and shared bytes.
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// The concatenation of `chunks`, without copying.
    pub fn from_chunks(chunks: Vec<Bytes>) -> Encoded {
        Encoded(Repr::Many {
            len: chunks.iter().map(Bytes::len).sum(),
            chunks: chunks.into(),
        })
    }

    /// Attaches a regenerator, so that the response budget can evict the message while the peer is not reading. `self`
    /// is a suffix of the message, and `len` is the length of the entire message.
    #[must_use]
    pub fn regenerable(self, len: usize, regenerator: Regenerator) -> Encoded {
        self.partial(0, len, regenerator)
    }

    /// Like [`Encoded::regenerable`], but `missing` more bytes follow `self`. They are produced when the peer can
    /// receive them.
    #[must_use]
    pub fn partial(self, missing: usize, len: usize, regenerator: Regenerator) -> Encoded {
        let rest = self;
        Encoded(Repr::Regenerable(Box::new(Regenerable {
            rest,
            missing,
            len,
            regenerator,
        })))
    }

    /// The number of remaining bytes that are in memory.
    pub(crate) fn materialized_len(&self) -> usize {
        match &self.0 {
            Repr::Regenerable(regenerable) => regenerable.rest.len(),
            _ => self.len(),
        }
    }

    /// Whether all remaining bytes are in memory.
    pub fn is_materialized(&self) -> bool {
        self.materialized_len() == self.len()
    }

    /// Returns the bytes in memory and, for a regenerable message, its total length and its regenerator.
    pub fn into_parts(self) -> (Encoded, Option<(usize, Regenerator)>) {
        match self.0 {
            Repr::Regenerable(regenerable) => (regenerable.rest, Some((regenerable.len, regenerable.regenerator))),
            _ => (self, None),
        }
    }

    /// Removes the first `count` bytes, and returns a contiguous copy.
    pub fn split_to(&mut self, count: usize) -> Bytes {
        let mut buffer = Vec::with_capacity(count);
        self.take_into(count, &mut buffer);
        Bytes::from(buffer)
    }

    /// The number of remaining bytes, including those not produced yet.
    pub fn len(&self) -> usize {
        match &self.0 {
            Repr::Inline { start, end, .. } => usize::from(end - start),
            Repr::One(bytes) => bytes.len(),
            Repr::Many { len, .. } => *len,
            Repr::Regenerable(regenerable) => regenerable.rest.len() + regenerable.missing,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the bytes in memory as one buffer. Copies unless they are a single shared chunk.
    pub fn into_bytes(self) -> Bytes {
        match self.0 {
            Repr::Inline { start, end, data } => Bytes::copy_from_slice(&data[usize::from(start)..usize::from(end)]),
            Repr::One(bytes) => bytes,
            Repr::Many { len, chunks } => {
                let mut buffer = Vec::with_capacity(len);
                chunks.iter().for_each(|chunk| buffer.extend_from_slice(chunk));
                Bytes::from(buffer)
            }
            Repr::Regenerable(regenerable) => regenerable.rest.into_bytes(),
        }
    }

    /// Moves the next `count` bytes to `sink`: small chunks through `copy`, large ones through `share`.
    pub(crate) fn take_into(&mut self, mut count: usize, sink: &mut impl Sink) {
        assert!(count <= self.materialized_len(), "count exceeds the bytes in memory");
        match &mut self.0 {
            Repr::Inline { start, data, .. } => {
                let from = usize::from(*start);
                sink.copy(&data[from..from + count]);
                *start += count as u8;
            }
            Repr::One(bytes) => take_chunk(bytes, count, sink),
            Repr::Many { len, chunks } => {
                *len -= count;
                while let Some(chunk) = chunks.front_mut().filter(|_| count > 0) {
                    let part = chunk.len().min(count);
                    take_chunk(chunk, part, sink);
                    count -= part;
                    if chunk.is_empty() {
                        chunks.pop_front();
                    }
                }
            }
            Repr::Regenerable(regenerable) => regenerable.rest.take_into(count, sink),
        }
    }
}

/// Covers only the bytes in memory.
impl Buf for Encoded {
    fn remaining(&self) -> usize {
        self.materialized_len()
    }

    fn chunk(&self) -> &[u8] {
        match &self.0 {
            Repr::Inline { start, end, data } => &data[usize::from(*start)..usize::from(*end)],
            Repr::One(bytes) => bytes,
            Repr::Many { chunks, .. } => chunks.front().map_or(&[], |chunk| chunk),
            Repr::Regenerable(regenerable) => regenerable.rest.chunk(),
        }
    }

    fn advance(&mut self, count: usize) {
        self.take_into(count, &mut Discard);
    }
}

fn take_chunk(chunk: &mut Bytes, count: usize, sink: &mut impl Sink) {
    if count >= MIN_SHARED_BYTES {
        sink.share(chunk.split_to(count));
    } else {
        sink.copy(&chunk[..count]);
        chunk.advance(count);
    }
}

/// A destination for message bytes, by copy or by reference.
pub(crate) trait Sink {
    fn copy(&mut self, bytes: &[u8]);
    fn share(&mut self, bytes: Bytes);
}

impl Sink for Vec<u8> {
    fn copy(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }

    fn share(&mut self, bytes: Bytes) {
        self.extend_from_slice(&bytes);
    }
}

struct Discard;

impl Sink for Discard {
    fn copy(&mut self, _: &[u8]) {}

    fn share(&mut self, _: Bytes) {}
}

impl From<Vec<u8>> for Encoded {
    fn from(message: Vec<u8>) -> Encoded {
        Encoded(Repr::One(Bytes::from(message)))
    }
}

impl From<Bytes> for Encoded {
    fn from(message: Bytes) -> Encoded {
        Encoded(Repr::One(message))
    }
}

/// Assembles a message. Small writes are copied into one buffer, and large shared chunks are kept by reference.
#[derive(Default)]
pub struct Builder {
    tail: Vec<u8>,
    chunks: VecDeque<Bytes>,
    len: usize,
}

impl Builder {
    /// The buffer for small writes (a [`bytes::BufMut`]). Only append to it.
    pub fn buffer(&mut self) -> &mut Vec<u8> {
        &mut self.tail
    }

    /// Appends `bytes` by reference, or copies them if they are small.
    pub fn share(&mut self, bytes: &Bytes) {
        if bytes.len() < MIN_SHARED_BYTES {
            self.tail.extend_from_slice(bytes);
            return;
        }
        self.seal();
        self.len += bytes.len();
        self.chunks.push_back(bytes.clone());
    }

    fn seal(&mut self) {
        if !self.tail.is_empty() {
            self.len += self.tail.len();
            self.chunks.push_back(Bytes::from(std::mem::take(&mut self.tail)));
        }
    }

    /// Length so far, in bytes.
    pub(crate) fn len(&self) -> usize {
        self.len + self.tail.len()
    }

    pub fn finish(mut self) -> Encoded {
        if self.chunks.is_empty() && self.tail.len() <= Encoded::INLINE {
            return Encoded::copy_from(&self.tail);
        }
        self.seal();
        if self.chunks.len() == 1 {
            return Encoded::from(self.chunks.pop_front().unwrap_or_default());
        }
        Encoded(Repr::Many {
            len: self.len,
            chunks: self.chunks,
        })
    }
}
