//! Lookups of revisions in the `key` bucket of one view.

use world::cold;

use crate::checksums::{self, Checks, Entry, Position, Values};
use crate::leaves::{Fetcher, Leaf};
use crate::{BackendError, ReadView, RecordSum, RevisionKey, Value};

/// Reads bucket `key` of one view.
#[derive(Clone, Copy)]
pub struct KeyReader<'v> {
    pub(crate) view: &'v ReadView,
    pub(crate) bucket: bolt::Bucket<'v>,
}

impl<'v> KeyReader<'v> {
    pub fn get(&self, key: RevisionKey) -> Result<Option<Value<'v>>, BackendError> {
        if let Some(found) = self.find_pending(key) {
            return Ok(found);
        }
        self.checked(key, self.look_up(key, || _ = self.prefetch_group([key])), &mut None)
    }

    /// Calls `fetch` before it waits for the disk.
    fn look_up(&self, key: RevisionKey, fetch: impl FnOnce()) -> Result<Option<&'v [u8]>, bolt::PageError> {
        key.with_bytes(|bytes| match self.bucket.warm_only(true).get(bytes) {
            Err(error) if error.is_cold() && cold::may_wait() => {
                fetch();
                // Without checksums, only the leaf's first page tells its length.
                self.bucket.prefetch(bytes);
                self.bucket.get(bytes)
            }
            found => found,
        })
    }

    /// Whether reading this revision would wait for the disk.
    pub fn is_cold(&self, key: RevisionKey) -> bool {
        self.find_pending(key).is_none() && key.with_bytes(|key| self.bucket.warm_only(true).get(key)).is_err()
    }

    /// The length of a revision's value, if that is known without the file.
    pub fn value_len(&self, key: RevisionKey) -> Option<usize> {
        if let Some(pending) = self.find_pending(key) {
            return Some(pending?.as_slice().len());
        }
        let entry = self.view.checks()?.sums.table.from(Position::of(key)).next();
        (entry.filter(|entry| entry.position.key() == key)?.len as usize).checked_sub(key.with_bytes(<[u8]>::len))
    }

    /// Whether a lookup finds this revision in the file, intact or not, so that a commit can delete it.
    pub(crate) fn is_stored(&self, key: RevisionKey) -> bool {
        matches!(key.with_bytes(|bytes| self.bucket.get(bytes)), Ok(Some(_)))
    }

    /// Verifies the result of a lookup in the file.
    fn checked(
        &self,
        key: RevisionKey,
        value: Result<Option<&'v [u8]>, bolt::PageError>,
        after: &mut Option<checksums::Entries<'v>>,
    ) -> Result<Option<Value<'v>>, BackendError> {
        let value = value.map_err(|error| self.view.damaged(error))?;
        if let Some(checks) = self.view.checks() {
            let entry = entry_of(checks, key, after);
            key.with_bytes(|key| checks.compare(entry, value.map(|value| (key, value)), Values::MustMatch))?;
        }
        Ok(value.map(Value::Stored))
    }

    /// Looks a revision up in the pending batches. `Some(None)` means that they delete it, and `None` that they do not
    /// change it.
    fn find_pending(&self, key: RevisionKey) -> Option<Option<Value<'v>>> {
        let view = self.view;
        for epoch_view in view.pending() {
            if let Some(value) = epoch_view.find(key) {
                return Some((!view.deleted(key)).then_some(Value::Pending(value)));
            }
        }
        view.deleted(key).then_some(None)
    }

    /// Starts reading the first of these revisions that are not in memory.
    pub fn prefetch(&self, keys: impl Iterator<Item = RevisionKey>) {
        self.prefetch_group(keys);
    }

    /// Returns the last revision that the group covers.
    fn prefetch_group(&self, keys: impl IntoIterator<Item = RevisionKey>) -> Option<RevisionKey> {
        if !cold::may_wait() {
            return None;
        }
        let (mut fetcher, mut last, mut leaf) = (Fetcher::new(*self)?, None, None::<Leaf>);
        for key in keys.into_iter().take(GROUP_REVISIONS) {
            if !leaf.as_ref().is_some_and(|leaf| leaf.covers(key)) {
                if fetcher.has_reached(GROUP_REQUESTS) {
                    break;
                }
                let Some((found, pages)) = fetcher.find(key) else { break };
                fetcher.add(pages);
                leaf = Some(found);
            }
            last = Some(key);
        }
        fetcher.start();
        last
    }

    /// A reader for many lookups in ascending order.
    pub fn ascending(self) -> AscendingReader<'v> {
        AscendingReader {
            keys: self,
            cursor: self.bucket.warm_only(true).cursor(),
            prefetched_to: None,
            last: None,
            checksums: None,
        }
    }

    /// Iterates over all records, for startup.
    ///
    /// # Panics
    /// If the view has uncommitted changes.
    pub(crate) fn entries(self) -> Result<Entries<'v>, BackendError> {
        let pending = self.view.pending().any(|p| p.end.operations > 0);
        assert!(!pending, "startup scan of a database with uncommitted changes");
        Ok(Entries {
            cursor: self.bucket.cursor(),
            started: false,
        })
    }
}

/// `after` holds the checksums that follow the previous lookup's.
fn entry_of<'v>(checks: &'v Checks, key: RevisionKey, after: &mut Option<checksums::Entries<'v>>) -> Option<&'v Entry> {
    let position = Position::of(key);
    let is_wanted = |entry: &&Entry| entry.position == position;
    let near = after
        .as_mut()
        .and_then(|after| after.take(MAX_FORWARD_STEPS as usize).find(is_wanted));
    near.or_else(|| after.insert(checks.sums.table.from(position)).next().filter(is_wanted))
}

/// The reads that one reader has in flight. With many more, a sync of the WAL would queue after them.
const GROUP_REQUESTS: usize = 16;
/// How far it looks for them.
const GROUP_REVISIONS: usize = 1024;

/// Within this distance, stepping the cursor forward is cheaper than a seek from the root.
const MAX_FORWARD_STEPS: i64 = 8;

/// Reads the `key` bucket of one view. It is fastest in ascending order, because it finds a nearby revision from the
/// previous one.
pub struct AscendingReader<'v> {
    keys: KeyReader<'v>,
    cursor: bolt::Cursor<'v>,
    /// The cursor's position.
    last: Option<RevisionKey>,
    checksums: Option<checksums::Entries<'v>>,
    prefetched_to: Option<RevisionKey>,
}

impl<'v> AscendingReader<'v> {
    pub fn get(&mut self, key: RevisionKey) -> Result<Option<Value<'v>>, BackendError> {
        self.get_before(key, std::iter::empty)
    }

    /// As [`AscendingReader::get`]. If the revision is cold, it is read together with some that the caller needs next.
    pub fn get_before<I: Iterator<Item = RevisionKey>>(
        &mut self,
        key: RevisionKey,
        next: impl FnOnce() -> I,
    ) -> Result<Option<Value<'v>>, BackendError> {
        if let Some(found) = self.keys.find_pending(key) {
            return Ok(found);
        }
        let value = self.fetch(key, next);
        self.keys.checked(key, value, &mut self.checksums)
    }

    /// As [`AscendingReader::get_before`], but verifies only [the header](crate::Checksums::header). The rest of the
    /// value may be corrupt.
    pub fn get_header_before<I: Iterator<Item = RevisionKey>>(
        &mut self,
        key: RevisionKey,
        next: impl FnOnce() -> I,
    ) -> Result<Option<Value<'v>>, BackendError> {
        self.header(key, |this| this.fetch(key, next))
    }

    /// The same, and it reads only the header's pages.
    pub fn get_header(&mut self, record: &RecordSum) -> Result<Option<Value<'v>>, BackendError> {
        let (key, bucket) = (record.at, self.keys.bucket);
        self.header(key, |this| {
            this.find_warm(key).unwrap_or_else(|| key.with_bytes(|key| bucket.get(key)))
        })
    }

    fn header(
        &mut self,
        key: RevisionKey,
        find: impl FnOnce(&mut Self) -> Result<Option<&'v [u8]>, bolt::PageError>,
    ) -> Result<Option<Value<'v>>, BackendError> {
        if let Some(found) = self.keys.find_pending(key) {
            return Ok(found);
        }
        let value = find(self).map_err(|error| self.keys.view.damaged(error))?;
        if let Some(checks) = self.keys.view.checks() {
            checks.compare_header(Position::of(key), entry_of(checks, key, &mut self.checksums), value)?;
        }
        Ok(value.map(Value::Stored))
    }

    fn fetch<I: Iterator<Item = RevisionKey>>(
        &mut self,
        key: RevisionKey,
        next: impl FnOnce() -> I,
    ) -> Result<Option<&'v [u8]>, bolt::PageError> {
        self.find_warm(key).unwrap_or_else(|| {
            self.keys.look_up(key, || {
                if self.prefetched_to < Some(key) {
                    self.prefetched_to = self.keys.prefetch_group(std::iter::once(key).chain(next()));
                }
            })
        })
    }

    /// `None` if the cursor fails on its way, as at a cold page.
    fn find_warm(&mut self, key: RevisionKey) -> Option<Result<Option<&'v [u8]>, bolt::PageError>> {
        self.find(key).inspect_err(|_| self.last = None).ok().map(Ok)
    }

    fn find(&mut self, key: RevisionKey) -> Result<Option<&'v [u8]>, bolt::PageError> {
        let near = |last: RevisionKey| last < key && key.revision.main - last.revision.main <= MAX_FORWARD_STEPS;
        key.with_bytes(|bytes| {
            if self.last.is_some_and(near) {
                for _ in 0..MAX_FORWARD_STEPS {
                    let Some((stored, value)) = self.cursor.next()? else { break };
                    if stored >= bytes {
                        return Ok(self.match_at_cursor(bytes, stored, value));
                    }
                }
            }
            match self.cursor.seek(bytes)? {
                Some((stored, value)) => Ok(self.match_at_cursor(bytes, stored, value)),
                None => {
                    self.last = None;
                    Ok(None)
                }
            }
        })
    }

    /// Records the cursor's position, which is the first stored key at or after `key`. Returns the value if the keys
    /// are equal.
    fn match_at_cursor(&mut self, key: &[u8], stored: &[u8], value: &'v [u8]) -> Option<&'v [u8]> {
        self.last = RevisionKey::parse(stored);
        (stored == key).then_some(value)
    }
}

/// The records of the `key` bucket in order, borrowed from the file.
pub(crate) struct Entries<'v> {
    cursor: bolt::Cursor<'v>,
    started: bool,
}

impl<'v> Iterator for Entries<'v> {
    type Item = Result<bolt::Element<'v>, BackendError>;

    fn next(&mut self) -> Option<Self::Item> {
        let element = if self.started { self.cursor.next() } else { self.cursor.first() };
        self.started = true;
        element.map_err(BackendError::from).transpose()
    }
}
