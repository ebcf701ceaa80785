//! The layout of an encoded `RangeResponse`, from which any part of it can be produced without the key index.

use std::ops::Range;

use api::Revision;
use api::pb::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};
use backend::{KeyReader, Value};
use bytes::{Buf, BufMut, Bytes};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};

use super::{CHUNK_BYTES, Reader, chunk, read_all};
use crate::{MvccError, kv};

/// The field `RangeResponse.kvs`.
const KVS: u32 = 2;

enum Pairs {
    Stored(Vec<Revision>),
    /// A keys-only response comes from the index, so there is nothing to read later.
    Encoded(Vec<Bytes>),
}

/// The start of a chunk of about [`CHUNK_BYTES`].
#[derive(Clone, Copy, Default)]
struct Boundary {
    pair: usize,
    offset: usize,
}

pub(super) struct Plan {
    head: Vec<u8>,
    pairs: Pairs,
    tail: Vec<u8>,
    /// The last one marks the end of the response.
    boundaries: Vec<Boundary>,
}

impl Plan {
    /// Plans a response and encodes its beginning. `first` maps the total length to the number of bytes to encode now.
    pub(crate) fn new(
        reader: &Reader<'_>,
        request: &RangeRequest,
        header: ResponseHeader,
        first: impl Fn(usize) -> usize,
    ) -> Result<(Plan, Vec<Bytes>), MvccError> {
        let (found, result) = reader.select(request, true)?;
        let count = found.len();
        let pairs = match request.keys_only {
            true => Pairs::Encoded(reader.fetch(found, true)?),
            false => Pairs::Stored(found.iter().map(|found| found.at.modified).collect()),
        };
        let head = RangeResponse {
            header: Some(header),
            ..RangeResponse::default()
        };
        let mut plan = Plan {
            head: head.encode_to_vec(),
            pairs,
            tail: result.trailer().encode_to_vec(),
            boundaries: vec![Boundary::default()],
        };
        let values = plan.pairs.values(reader.keys, 0..count)?;
        let (mut offset, mut chunk_start) = (plan.head.len(), 0);
        for (pair, value) in values.iter().enumerate() {
            if offset - chunk_start >= CHUNK_BYTES {
                plan.boundaries.push(Boundary { pair, offset });
                chunk_start = offset;
            }
            offset += kv::field_len(value.as_slice().len());
        }
        plan.boundaries.push(Boundary {
            pair: count,
            offset: offset + plan.tail.len(),
        });
        let chunks = plan.encode(plan.span(0, first(plan.len())), &values);
        Ok((plan, chunks))
    }

    pub(crate) fn len(&self) -> usize {
        self.boundaries.last().map_or(0, |end| end.offset)
    }

    /// The approximate memory that the plan holds.
    pub(crate) fn memory(&self) -> usize {
        match &self.pairs {
            Pairs::Stored(revisions) => size_of_val(&revisions[..]),
            Pairs::Encoded(pairs) => size_of_val(&pairs[..]) + self.len(),
        }
    }

    /// At least `bytes` of the response from `offset` on, or all that is left.
    pub(crate) fn read(&self, keys: KeyReader<'_>, offset: usize, bytes: usize) -> Result<Vec<Bytes>, MvccError> {
        let span = self.span(offset, bytes);
        let values = self.pairs.values(keys, span[0].pair..span[span.len() - 1].pair)?;
        let mut chunks = self.encode(span, &values);
        if let Some(first) = chunks.first_mut() {
            first.advance(offset - span[0].offset);
        }
        Ok(chunks)
    }

    /// The boundaries of the chunks that cover these bytes.
    fn span(&self, offset: usize, bytes: usize) -> &[Boundary] {
        let end = offset.saturating_add(bytes).min(self.len());
        let first = self.boundaries.partition_point(|at| at.offset <= offset) - 1;
        let last = self.boundaries.partition_point(|at| at.offset < end);
        &self.boundaries[first..=last]
    }

    /// `values` begins with the first pair of `span`.
    fn encode(&self, span: &[Boundary], values: &[Value<'_>]) -> Vec<Bytes> {
        let mut values = values.iter().map(Value::as_slice);
        let chunk = |[start, end]: &[Boundary; 2]| {
            chunk::build(end.offset - start.offset, |out| {
                if start.offset == 0 {
                    out.put_slice(&self.head);
                }
                for value in values.by_ref().take(end.pair - start.pair) {
                    encode_key(KVS, WireType::LengthDelimited, out);
                    encode_varint(value.len() as u64, out);
                    out.put_slice(value);
                }
                if end.offset == self.len() {
                    out.put_slice(&self.tail);
                }
            })
        };
        span.array_windows().map(chunk).collect()
    }
}

impl Pairs {
    fn values<'v>(&'v self, keys: KeyReader<'v>, range: Range<usize>) -> Result<Vec<Value<'v>>, MvccError> {
        match self {
            Pairs::Stored(revisions) => read_all(keys, None, revisions[range].iter().copied()),
            Pairs::Encoded(pairs) => Ok(pairs[range].iter().map(Value::Pending).collect()),
        }
    }
}
