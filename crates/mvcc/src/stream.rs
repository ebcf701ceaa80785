//! RangeStream: one range in chunks, all read at the same revision.

use api::pb::etcdserverpb::RangeRequest;
use api::pb::etcdserverpb::range_request::SortTarget;
use bytes::{BufMut, Bytes, BytesMut};
use world::{cold, fail};

use crate::kv::{self, Kv};
use crate::{MvccError, RangeResult, Store};

/// Keys in the first chunk.
const FIRST_CHUNK_KEYS: i64 = 10;

/// One message of a range stream.
#[derive(Clone, Debug)]
pub struct RangeChunk {
    pub kvs: Vec<Bytes>,
    /// A request that returns the same pairs again, until its revision is compacted.
    pub request: RangeRequest,
    /// Set only in the last chunk: the revision, `count` and `more` of the whole range. Its `kvs` are empty.
    pub end: Option<RangeResult>,
}

/// An iterator over the chunks of a range. Each chunk is read on demand, and no view is held in between, so a
/// compaction past the revision ends the stream with an error.
pub struct RangeStream {
    store: Store,
    /// The request for the next chunk. After the first chunk, its revision is fixed.
    request: RangeRequest,
    /// Keys that may still be sent, or `None` without a limit.
    remaining: Option<i64>,
    max_request_bytes: usize,
    /// The revision and count of the first chunk. That count covers the whole range.
    first: Option<(i64, i64)>,
    done: bool,
}

impl RangeStream {
    pub(crate) fn new(store: Store, mut request: RangeRequest, max_request_bytes: usize) -> RangeStream {
        let remaining = (request.limit > 0).then_some(request.limit);
        // A chunk continues after the previous one's last key, so a range in any other order is a single chunk.
        if request.sort_target() == SortTarget::Key {
            request.limit = remaining.map_or(FIRST_CHUNK_KEYS, |remaining| remaining.min(FIRST_CHUNK_KEYS));
        }
        RangeStream {
            store,
            request,
            remaining,
            max_request_bytes,
            first: None,
            done: false,
        }
    }

    fn chunk(&mut self) -> Result<RangeChunk, MvccError> {
        fail::point("beforeRangeStreamChunk");
        let result = self
            .store
            .inner
            .core
            .load()
            .read(self.request.revision, |reader| match self.first {
                Some(_) => reader.range_without_count(&self.request),
                None => reader.range(&self.request),
            })?;
        let (revision, count) = *self.first.get_or_insert((result.revision, result.count));
        let request = RangeRequest {
            revision: if self.request.revision <= 0 {
                revision
            } else {
                self.request.revision
            },
            ..self.request.clone()
        };
        let sent = result.kvs.len() as i64;
        if let Some(remaining) = &mut self.remaining {
            *remaining -= sent;
        }
        let exhausted = self.remaining == Some(0);
        if result.more && !exhausted {
            self.prepare_next(&result, revision)?;
            return Ok(RangeChunk {
                kvs: result.kvs,
                request,
                end: None,
            });
        }
        self.done = true;
        Ok(RangeChunk {
            kvs: result.kvs,
            request,
            end: Some(RangeResult {
                revision,
                kvs: Vec::new(),
                more: result.more,
                count,
                unfetched: 0,
            }),
        })
    }

    fn prepare_next(&mut self, result: &RangeResult, revision: i64) -> Result<(), MvccError> {
        let last = result.kvs.last().map(|stored| Kv::parse(stored)).transpose()?;
        let last = last.map_or(&[][..], |kv| kv.key);
        // The smallest key after the last one sent.
        let mut next = BytesMut::with_capacity(last.len() + 1);
        next.put_slice(last);
        next.put_u8(0);
        self.request.key = next.freeze();
        if self.request.revision <= 0 {
            self.request.revision = revision;
        }
        let size: usize = result.kvs.iter().map(|kv| kv::field_len(kv.len())).sum();
        let limit = match size {
            size if size < self.max_request_bytes / 2 => self.request.limit.saturating_mul(2),
            size if size > self.max_request_bytes * 2 => self.request.limit / 2,
            _ => self.request.limit,
        };
        self.request.limit = limit.max(1).min(self.remaining.unwrap_or(i64::MAX));
        Ok(())
    }
}

impl Iterator for RangeStream {
    type Item = Result<RangeChunk, MvccError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.done {
            return None;
        }
        let chunk = self.chunk();
        self.done |= chunk.is_err() && !cold::has_given_up();
        Some(chunk)
    }
}
