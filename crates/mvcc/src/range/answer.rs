//! What a range found, and how it is sent: the stored pairs go out as they are.

use std::ops::Deref;

use api::pb::etcdserverpb::{RangeResponse, ResponseHeader};
use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use prost::encoding::encode_varint;

use super::PACKED_BYTES;
use crate::MvccError;
use crate::kv;

/// Length of the pieces that a long answer comes in.
pub const PIECE_BYTES: usize = 64 * 1024;

/// What a range found.
#[derive(Clone, Debug, Default)]
pub struct RangeAnswer {
    /// The store's revision: goes into the header.
    pub revision: i64,
    /// `mvccpb.KeyValue` messages as they are stored.
    pub kvs: Vec<Bytes>,
    pub more: bool,
    /// Keys in the whole range, whatever the limit and the filters.
    pub count: i64,
    /// Bytes that the last pairs, which were not fetched, take in the encoded answer.
    pub unfetched: usize,
}

/// A part of an encoded answer.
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

impl RangeAnswer {
    /// The `RangeResponse`, encoded. `header.revision` is replaced by the answer's.
    pub fn encode(&self, header: ResponseHeader) -> Bytes {
        let mut out = BytesMut::with_capacity(self.len_hint());
        self.put(Some(header), |part| out.put_slice(&part));
        out.freeze()
    }

    /// The same in pieces: what is sent of a long answer need not be kept until its end is. A pair with a buffer of its
    /// own is one, shared instead of copied. Parts of an answer may come without a header.
    pub fn encode_in_pieces(&self, header: Option<ResponseHeader>) -> Vec<Bytes> {
        let mut pieces = Vec::with_capacity(self.len_hint() / PIECE_BYTES + 1);
        let mut piece = BytesMut::with_capacity(PIECE_BYTES);
        self.put(header, |part| {
            if let Part::Pair(pair) = part
                && pair.len() > PACKED_BYTES
            {
                pieces.push(piece.split().freeze());
                pieces.push(pair.clone());
                return;
            }
            let mut part = &*part;
            while part.len() > piece.capacity() - piece.len() {
                let (now, later) = part.split_at(piece.capacity() - piece.len());
                piece.put_slice(now);
                pieces.push(std::mem::replace(&mut piece, BytesMut::with_capacity(PIECE_BYTES)).freeze());
                part = later;
            }
            piece.put_slice(part);
        });
        if !piece.is_empty() {
            pieces.push(piece.freeze());
        }
        pieces
    }

    fn put(&self, header: Option<ResponseHeader>, mut put: impl FnMut(Part<'_>)) {
        let revision = self.revision;
        let empty = RangeResponse {
            header: header.map(|header| ResponseHeader { revision, ..header }),
            ..RangeResponse::default()
        };
        // Fields in order: the header, the pairs as they are, then what is left.
        put_small(&empty, &mut put);
        for kv in &self.kvs {
            let mut prefix = [2 << 3 | 2; 11];
            let mut rest = &mut prefix[1..];
            encode_varint(kv.len() as u64, &mut rest);
            let unused = rest.len();
            put(Part::Small(&prefix[..prefix.len() - unused]));
            put(Part::Pair(kv));
        }
        if self.unfetched == 0 {
            put_small(&self.end(), &mut put);
        }
    }

    pub(super) fn end(&self) -> RangeResponse {
        RangeResponse {
            more: self.more,
            count: self.count,
            ..RangeResponse::default()
        }
    }

    /// Bytes of the encoded answer that are not here.
    pub fn missing(&self) -> usize {
        match self.unfetched {
            0 => 0,
            pairs => pairs + self.end().encoded_len(),
        }
    }

    /// About how long the encoded answer is, and not less.
    pub fn len_hint(&self) -> usize {
        64 + self.kvs.iter().map(|kv| kv::field_len(kv.len())).sum::<usize>()
    }

    /// The answer as a message (for transactions, and for transports that want one). `header` may be left out by those
    /// that wrap it.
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

/// A message that holds nothing but a few numbers.
fn put_small(message: &RangeResponse, put: &mut impl FnMut(Part<'_>)) {
    let mut buffer = [0; 64];
    let mut rest = &mut buffer[..];
    message.encode_raw(&mut rest);
    let unused = rest.len();
    put(Part::Small(&buffer[..buffer.len() - unused]));
}
