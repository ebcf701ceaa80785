//! The result of a range, and its encoding as a `RangeResponse`. Stored pairs are sent without re-encoding.

use std::ops::Deref;

use api::pb::etcdserverpb::{RangeResponse, ResponseHeader};
use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use prost::encoding::encode_varint;

use super::packer::MAX_PACKED_PAIR_BYTES;
use crate::MvccError;
use crate::kv;

/// The size of the chunks in which a large response is encoded.
pub const CHUNK_BYTES: usize = 64 * 1024;

/// The result of a Range request.
#[derive(Clone, Debug, Default)]
pub struct RangeResult {
    /// The store's revision, for the response header.
    pub revision: i64,
    /// `mvccpb.KeyValue` messages as they are stored.
    pub kvs: Vec<Bytes>,
    pub more: bool,
    /// The number of keys in the whole range, regardless of the limit and the filters.
    pub count: i64,
    /// The encoded length of the trailing pairs that are omitted from `kvs`.
    pub unfetched: usize,
}

/// A part of an encoded response.
enum Part<'a> {
    Small(&'a [u8]),
    Pair(&'a Bytes),
}

impl Deref for Part<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Part::Small(bytes) => bytes,
            Part::Pair(pair) => pair,
        }
    }
}

impl RangeResult {
    /// Encodes the `RangeResponse`. `header.revision` is replaced by the result's.
    pub fn encode(&self, header: ResponseHeader) -> Bytes {
        let mut out = BytesMut::with_capacity(self.len_hint());
        self.emit(Some(header), |part| out.put_slice(&part));
        out.freeze()
    }

    /// As [`RangeResult::encode`], in chunks, so that each can be freed once it is sent. A large pair becomes a chunk
    /// of its own, and is shared instead of copied. A partial response may omit the header.
    pub fn encode_chunks(&self, header: Option<ResponseHeader>) -> Vec<Bytes> {
        let mut chunks = Vec::with_capacity(self.len_hint() / CHUNK_BYTES + 1);
        let mut chunk = BytesMut::with_capacity(CHUNK_BYTES);
        self.emit(header, |part| {
            if let Part::Pair(pair) = part
                && pair.len() > MAX_PACKED_PAIR_BYTES
            {
                chunks.push(chunk.split().freeze());
                chunks.push(pair.clone());
                return;
            }
            let mut part = &*part;
            while part.len() > chunk.capacity() - chunk.len() {
                let (now, later) = part.split_at(chunk.capacity() - chunk.len());
                chunk.put_slice(now);
                chunks.push(std::mem::replace(&mut chunk, BytesMut::with_capacity(CHUNK_BYTES)).freeze());
                part = later;
            }
            chunk.put_slice(part);
        });
        if !chunk.is_empty() {
            chunks.push(chunk.freeze());
        }
        chunks
    }

    fn emit(&self, header: Option<ResponseHeader>, mut emit: impl FnMut(Part<'_>)) {
        let revision = self.revision;
        let empty = RangeResponse {
            header: header.map(|header| ResponseHeader { revision, ..header }),
            ..RangeResponse::default()
        };
        // In field order: the header, the stored pairs, then `more` and `count`.
        emit_small(&empty, &mut emit);
        for kv in &self.kvs {
            let mut prefix = [2 << 3 | 2; 11];
            let mut rest = &mut prefix[1..];
            encode_varint(kv.len() as u64, &mut rest);
            let unused = rest.len();
            emit(Part::Small(&prefix[..prefix.len() - unused]));
            emit(Part::Pair(kv));
        }
        if self.unfetched == 0 {
            emit_small(&self.trailer(), &mut emit);
        }
    }

    /// The fields that follow the pairs.
    pub(super) fn trailer(&self) -> RangeResponse {
        RangeResponse {
            more: self.more,
            count: self.count,
            ..RangeResponse::default()
        }
    }

    /// The length of the part of the encoded response that is omitted because its pairs were not fetched.
    pub fn missing(&self) -> usize {
        match self.unfetched {
            0 => 0,
            pairs => pairs + self.trailer().encoded_len(),
        }
    }

    /// A close upper bound of the length that [`RangeResult::encode`] produces.
    pub fn len_hint(&self) -> usize {
        64 + self.kvs.iter().map(|kv| kv::field_len(kv.len())).sum::<usize>()
    }

    /// Decodes into a `RangeResponse`, for transactions and for transports that need a message. Its header has only the
    /// revision.
    pub fn into_message(self) -> Result<RangeResponse, MvccError> {
        let kvs: Result<_, _> = self.kvs.iter().map(kv::message).collect();
        Ok(RangeResponse {
            header: Some(ResponseHeader {
                revision: self.revision,
                ..ResponseHeader::default()
            }),
            kvs: kvs?,
            more: self.more,
            count: self.count,
        })
    }
}

/// Encodes a message without pairs, using a buffer on the stack.
fn emit_small(message: &RangeResponse, emit: &mut impl FnMut(Part<'_>)) {
    let mut buffer = [0; 64];
    let mut rest = &mut buffer[..];
    message.encode_raw(&mut rest);
    let unused = rest.len();
    emit(Part::Small(&buffer[..buffer.len() - unused]));
}
