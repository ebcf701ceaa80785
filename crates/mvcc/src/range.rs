//! Executes a Range request on a consistent view of the store. The result holds the key-value pairs as they are stored.

mod answer;
mod cursor;
mod plan;

use std::cell::Cell;
use std::ops::ControlFlow;

use api::Revision;
use api::pb::etcdserverpb::RangeRequest;
use api::pb::etcdserverpb::range_request::{SortOrder, SortTarget};
use backend::{Batch, KeyReader, RevisionKey, Value};
use bytes::{BufMut, Bytes, BytesMut};

use crate::index::{KeyIndex, KeyRange, KeyRevision, Until};
use crate::kv::{self, Kv};
use crate::{MvccError, gosort};

pub use answer::{PIECE_BYTES, RangeAnswer};
pub(crate) use cursor::Cursors;
pub use cursor::{OpenRange, RangeCursor};

/// Stored pairs up to this size are copied into a shared buffer. Larger ones get their own allocation.
const PACKED_BYTES: usize = 4096;
/// The maximum size of a shared buffer.
const PACK_BYTES: usize = 64 * 1024;

/// Whether the request filters by mod revision or create revision.
pub(crate) fn has_filters(request: &RangeRequest) -> bool {
    let r = request;
    r.min_mod_revision != 0 || r.max_mod_revision != 0 || r.min_create_revision != 0 || r.max_create_revision != 0
}

/// A consistent view of the store, for a read or for a write transaction in progress.
pub(crate) struct Reader<'a> {
    pub index: &'a KeyIndex,
    pub keys: KeyReader<'a>,
    /// The writer's current batch, which is not yet in any view of the database.
    pub own: Option<&'a Batch>,
    /// The newest revision that this reader may see.
    pub current: i64,
    pub compacted: i64,
    /// How many more bytes of pairs it may read before it fails with [`MvccError::Long`].
    pub room: Cell<usize>,
}

/// A key in the requested range.
struct Found {
    at: KeyRevision,
    known: Known,
}

/// What has been loaded for a key, before sorting and the limit are applied.
enum Known {
    /// Nothing: only its revision is known.
    Place,
    /// The stored pair, fetched to sort by value.
    Pair(Bytes),
    /// The complete `keys_only` pair, built from the index.
    Answer(Bytes),
}

impl<'a> Reader<'a> {
    /// Executes a request that has passed [`crate::check::range`].
    pub fn range(&self, request: &RangeRequest) -> Result<RangeAnswer, MvccError> {
        self.range_up_to(request, usize::MAX)
    }

    /// As [`Reader::range`], but stops copying pairs once they reach `max_bytes`. The remaining pairs are only
    /// measured.
    pub fn range_up_to(&self, request: &RangeRequest, most: usize) -> Result<RangeAnswer, MvccError> {
        let (found, mut answer) = self.select(request)?;
        if most < usize::MAX && !request.keys_only {
            self.fetch_up_to(&found, most, &mut answer)?;
        } else {
            answer.kvs = self.fetch(found, request.keys_only)?;
        }
        Ok(answer)
    }

    /// Returns the keys of the response in order, and the result without its pairs.
    fn select(&self, request: &RangeRequest) -> Result<(Vec<Found>, RangeAnswer), MvccError> {
        let at = self.at(request.revision)?;
        let range = KeyRange::of(&request.key, &request.range_end);
        let mut answer = RangeAnswer {
            revision: self.current,
            ..RangeAnswer::default()
        };
        if request.count_only {
            answer.count = self.count(range, at);
            return Ok((Vec::new(), answer));
        }
        let sort = Sort::of(request);
        let filters = has_filters(request);
        let fetch = self.stops_at(request).unwrap_or(0);
        // The index can serve `keys_only`, except for a key with a lease or a sort by value. The lease ID and the value
        // are only in the stored pair.
        let from_index = request.keys_only && sort.target != SortTarget::Value;
        let mut found = self.find(range, at, fetch, from_index);
        answer.count = if fetch == 0 || found.len() < fetch {
            found.len() as i64
        } else {
            self.count(range, at)
        };
        if filters {
            found.retain(|f| passes(request, &f.at));
        }
        self.sort(&mut found, &sort)?;
        if request.limit > 0 && found.len() as i64 > request.limit {
            found.truncate(request.limit as usize);
            answer.more = true;
        }
        Ok((found, answer))
    }

    fn fetch_up_to(&self, found: &[Found], most: usize, answer: &mut RangeAnswer) -> Result<(), MvccError> {
        let (mut pack, mut fetched) = (Pack::default(), 0);
        for Found { at, known } in found {
            let value = match known {
                Known::Place => self.value(at.modified)?,
                Known::Pair(pair) | Known::Answer(pair) => Value::Pending(pair),
            };
            if fetched < most {
                fetched += value.as_slice().len();
                answer.kvs.push(pack.answer(value, at.modified, false)?);
            } else {
                answer.unfetched += kv::field_len(value.as_slice().len());
            }
        }
        Ok(())
    }

    /// The maximum number of keys that the request visits, or `None` for the whole range. As in etcd, the scan stops at
    /// the limit only without filters, and without an explicit order other than ascending by key. One extra key
    /// determines `more`.
    pub fn stops_at(&self, request: &RangeRequest) -> Option<usize> {
        let sort = Sort::of(request);
        let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0)?;
        ((sort.stops_at_limit || sort.in_key_order()) && !has_filters(request)).then(|| limit.saturating_add(1))
    }

    /// The revision to read at. 0 and negative values mean the current one.
    fn at(&self, revision: i64) -> Result<i64, MvccError> {
        if revision > self.current {
            return Err(MvccError::FutureRevision);
        }
        let at = if revision <= 0 { self.current } else { revision };
        if at < self.compacted {
            return Err(MvccError::Compacted);
        }
        Ok(at)
    }

    fn count(&self, range: KeyRange<'_>, at: i64) -> i64 {
        match range.until {
            Until::Single => i64::from(self.index.get(range.from, at).is_some()),
            _ => self.index.count(range, at) as i64,
        }
    }

    fn find(&self, range: KeyRange<'_>, at: i64, limit: usize, from_index: bool) -> Vec<Found> {
        let expected = if range.until == Until::Single { 1 } else { limit.min(10_000) };
        let mut all = Vec::with_capacity(expected);
        if !from_index {
            self.index.revisions(range, at, limit, &mut |at| {
                all.push(Found { at, known: Known::Place });
                ControlFlow::Continue(())
            });
            return all;
        }
        let mut pack = Pack::default();
        self.index.range(range, at, limit, &mut |key, at| {
            pack.remaining = expected.saturating_sub(all.len());
            let known = if at.leased {
                Known::Place
            } else {
                Known::Answer(pack.key_alone(key, &at))
            };
            all.push(Found { at, known });
            ControlFlow::Continue(())
        });
        all
    }

    fn sort(&self, found: &mut [Found], sort: &Sort) -> Result<(), MvccError> {
        if sort.order == SortOrder::None || sort.in_key_order() {
            return Ok(());
        }
        if sort.target == SortTarget::Key {
            // The index returns distinct keys in ascending order.
            found.reverse();
            return Ok(());
        }
        let mut order: Vec<(Rank, usize)> = Vec::with_capacity(found.len());
        for (place, item) in found.iter_mut().enumerate() {
            order.push((self.rank(item, sort.target)?, place));
        }
        if sort.order == SortOrder::Descend {
            gosort::sort(&mut order, |a, b| b.0.below(&a.0));
        } else {
            gosort::sort(&mut order, |a, b| a.0.below(&b.0));
        }
        let mut sorted: Vec<Option<Found>> = Vec::with_capacity(found.len());
        for (_, place) in order {
            let item = Found {
                at: found[place].at,
                known: std::mem::replace(&mut found[place].known, Known::Place),
            };
            sorted.push(Some(item));
        }
        for (slot, item) in found.iter_mut().zip(sorted) {
            *slot = item.expect("each place once");
        }
        Ok(())
    }

    fn rank(&self, item: &mut Found, target: SortTarget) -> Result<Rank, MvccError> {
        Ok(match target {
            SortTarget::Version => Rank::Number(item.at.version),
            SortTarget::Create => Rank::Number(item.at.created),
            SortTarget::Mod => Rank::Number(item.at.modified.main),
            SortTarget::Key | SortTarget::Value => {
                let stored = self.value(item.at.modified)?.to_bytes();
                let value = parse(item.at.modified, &stored)?.value;
                let value = if value.is_empty() { Bytes::new() } else { stored.slice_ref(value) };
                item.known = Known::Pair(stored);
                Rank::Bytes(value)
            }
        })
    }

    fn fetch(&self, found: Vec<Found>, keys_only: bool) -> Result<Vec<Bytes>, MvccError> {
        let mut pack = Pack::default();
        if let [Found { at, known: Known::Place }] = &found[..] {
            return Ok(vec![pack.answer(self.value(at.modified)?, at.modified, keys_only)?]);
        }
        let mut kvs = vec![Bytes::new(); found.len()];
        // With `keys_only`, only the few keys with a lease need a fetch.
        let mut order: Vec<(Revision, usize)> = Vec::with_capacity(if keys_only { 0 } else { found.len() });
        for (place, Found { at, known }) in found.into_iter().enumerate() {
            pack.remaining = kvs.len() - place;
            match known {
                Known::Place => order.push((at.modified, place)),
                Known::Pair(pair) if keys_only => kvs[place] = pack.without_value(&pair, at.modified)?,
                Known::Pair(bytes) | Known::Answer(bytes) => kvs[place] = bytes,
            }
        }
        // Fetch in revision order, which is file order: neighbors share pages, and the cursor moves little.
        order.sort_unstable();
        let mut stored = self.keys.ascending();
        pack.remaining = order.len();
        for (at, place) in order {
            let key = RevisionKey::put(at);
            let value = match self.own_value(key) {
                Some(own) => own,
                None => stored.get(key)?.ok_or(MvccError::Missing(key))?,
            };
            kvs[place] = pack.answer(self.charge(value)?, at, keys_only)?;
            pack.remaining -= 1;
        }
        Ok(kvs)
    }

    /// Fetches the stored pair of a put revision from the index.
    pub fn value(&self, revision: Revision) -> Result<Value<'a>, MvccError> {
        let key = RevisionKey::put(revision);
        match self.own_value(key) {
            Some(own) => self.charge(own),
            None => self.charge(self.keys.get(key)?.ok_or(MvccError::Missing(key))?),
        }
    }

    /// Charges a value to the byte budget.
    fn charge(&self, value: Value<'a>) -> Result<Value<'a>, MvccError> {
        let left = self.room.get().checked_sub(value.as_slice().len()).ok_or(MvccError::Long)?;
        self.room.set(left);
        Ok(value)
    }

    /// Looks a revision up in the writer's current batch.
    fn own_value(&self, key: RevisionKey) -> Option<Value<'a>> {
        self.own.and_then(|batch| batch.get_revision(key)).map(Value::Pending)
    }

    /// The stored pair of a key at the current revision.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, MvccError> {
        match self.index.get(key, self.current) {
            Some(found) => Ok(Some(self.value(found.modified)?.to_bytes())),
            None => Ok(None),
        }
    }
}

/// Parses a stored pair. The error names its revision.
pub(crate) fn parse(revision: Revision, stored: &[u8]) -> Result<Kv<'_>, MvccError> {
    Kv::parse(stored).map_err(|_| MvccError::MalformedAt(RevisionKey::put(revision)))
}

fn passes(request: &RangeRequest, at: &KeyRevision) -> bool {
    let within = |value: i64, min: i64, max: i64| (min == 0 || value >= min) && (max == 0 || value <= max);
    within(at.modified.main, request.min_mod_revision, request.max_mod_revision)
        && within(at.created, request.min_create_revision, request.max_create_revision)
}

/// The sort order of a request.
struct Sort {
    order: SortOrder,
    target: SortTarget,
    /// The request has no explicit order. etcd then stops fetching at the limit, even if it sorts what it has fetched.
    stops_at_limit: bool,
}

impl Sort {
    fn of(request: &RangeRequest) -> Sort {
        let asked = SortOrder::try_from(request.sort_order).unwrap_or(SortOrder::None);
        let target = SortTarget::try_from(request.sort_target).unwrap_or(SortTarget::Key);
        // Every target except the key implies ascending order.
        let order = match asked {
            SortOrder::None if target != SortTarget::Key => SortOrder::Ascend,
            order => order,
        };
        Sort {
            order,
            target,
            stops_at_limit: asked == SortOrder::None,
        }
    }

    /// Whether this is the order in which the index returns keys.
    fn in_key_order(&self) -> bool {
        self.target == SortTarget::Key && self.order != SortOrder::Descend
    }
}

enum Rank {
    Number(i64),
    Bytes(Bytes),
}

impl Rank {
    fn below(&self, other: &Rank) -> bool {
        match (self, other) {
            (Rank::Number(a), Rank::Number(b)) => a < b,
            (Rank::Bytes(a), Rank::Bytes(b)) => a < b,
            _ => unreachable!("one sort has one kind of rank"),
        }
    }
}

/// Copies small pairs into shared buffers, so that hundreds of them need one allocation.
#[derive(Default)]
struct Pack {
    buffer: BytesMut,
    /// The number of pairs still to add, including the current one. It determines the size of a new buffer.
    remaining: usize,
}

impl Pack {
    fn answer(&mut self, value: Value<'_>, revision: Revision, keys_only: bool) -> Result<Bytes, MvccError> {
        match keys_only {
            true => self.without_value(value.as_slice(), revision),
            false => Ok(self.whole(value)),
        }
    }

    fn whole(&mut self, value: Value<'_>) -> Bytes {
        match value {
            Value::Stored(stored) if stored.len() <= PACKED_BYTES && self.has_room(stored.len()) => {
                self.buffer.put_slice(stored);
                self.buffer.split().freeze()
            }
            value => value.to_bytes(),
        }
    }

    /// Builds a `keys_only` pair from the index alone.
    fn key_alone(&mut self, key: &[u8], at: &KeyRevision) -> Bytes {
        let kv = Kv {
            key,
            create_revision: at.created,
            mod_revision: at.modified.main,
            version: at.version,
            ..Kv::default()
        };
        if !self.has_room(kv.encoded_len()) {
            return kv.encode();
        }
        kv.encode_into(&mut self.buffer);
        self.buffer.split().freeze()
    }

    /// Copies a stored pair without its value.
    fn without_value(&mut self, stored: &[u8], revision: Revision) -> Result<Bytes, MvccError> {
        let malformed = |_| MvccError::MalformedAt(RevisionKey::put(revision));
        let length = stored.len() - Kv::parse(stored).map_err(malformed)?.value.len();
        if !self.has_room(length) {
            self.buffer = BytesMut::with_capacity(length);
        }
        kv::put_without_value(stored, &mut self.buffer).map_err(malformed)?;
        Ok(self.buffer.split().freeze())
    }

    /// Makes room for `bytes` in the shared buffer. Returns false if a new buffer would hold only this pair.
    fn has_room(&mut self, bytes: usize) -> bool {
        if self.buffer.capacity() >= bytes {
            return true;
        }
        if self.remaining < 2 {
            return false;
        }
        let wanted = bytes.saturating_mul(self.remaining).min(PACK_BYTES).max(bytes);
        self.buffer = BytesMut::with_capacity(wanted);
        true
    }
}
