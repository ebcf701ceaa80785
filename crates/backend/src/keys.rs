//! Lookups of revisions in the `key` bucket of one view.

use crate::checksums::{self, Position};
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
        let value = key.with_bytes(|bytes| self.bucket.get(bytes));
        self.checked(key, value, &mut None)
    }

    /// Whether a lookup finds this revision in the file, intact or not, so that a commit can delete it.
    #[doc(hidden)]
    pub fn is_stored(&self, key: RevisionKey) -> bool {
        matches!(key.with_bytes(|bytes| self.bucket.get(bytes)), Ok(Some(_)))
    }

    /// Verifies the result of a lookup in the file. `after` holds the checksums that follow the previous lookup's.
    fn checked(
        &self,
        key: RevisionKey,
        value: Result<Option<&'v [u8]>, bolt::PageError>,
        after: &mut Option<checksums::Entries<'v>>,
    ) -> Result<Option<Value<'v>>, BackendError> {
        let value = value.map_err(|error| self.view.damaged(error))?;
        if value.is_some_and(|value| value.len() > MAX_UNPREFETCHED_BYTES) {
            key.with_bytes(|key| self.bucket.prefetch(key));
        }
        if let Some(checks) = self.view.checks() {
            let position = Position::of(key);
            let is_wanted = |entry: &&checksums::Entry| entry.position == position;
            let near = after
                .as_mut()
                .and_then(|after| after.take(MAX_FORWARD_STEPS as usize).find(is_wanted));
            let entry = near.or_else(|| after.insert(checks.sums.table.from(position)).next().filter(is_wanted));
            key.with_bytes(|key| checks.compare(entry, value.map(|value| (key, value)), false))?;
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

    /// Starts reading these revisions from the disk, if a sample shows that they are not in memory. Lookups would read
    /// a page at a time, which on a network disk yields a few MB/s.
    #[doc(hidden)]
    pub fn prefetch(&self, keys: impl ExactSizeIterator<Item = RevisionKey> + Clone) {
        if keys.len() < PREFETCH_SAMPLE_STEP {
            return;
        }
        let Some(leaves) = self.bucket.leaves() else { return };
        let mut sample = keys.clone().step_by(PREFETCH_SAMPLE_STEP);
        if !sample.any(|key| key.with_bytes(|key| leaves.is_cold(key))) {
            return;
        }
        for key in keys {
            let entry = self
                .view
                .checks()
                .and_then(|checks| checks.sums.table.from(Position::of(key)).next());
            // A lookup prefetches the rest of a larger value, and a compaction does not need it.
            let len = entry.map(|entry| entry.len as usize).filter(|len| *len <= MAX_UNPREFETCHED_BYTES);
            key.with_bytes(|key| leaves.prefetch(key, len.unwrap_or(0)));
        }
    }

    /// A reader for many lookups in ascending order.
    pub fn ascending(self) -> AscendingReader<'v> {
        AscendingReader {
            keys: self,
            cursor: self.bucket.cursor(),
            last: None,
            checksums: None,
        }
    }

    /// Iterates over all records, for startup.
    ///
    /// # Panics
    /// If the view has uncommitted changes.
    pub fn entries(self) -> Result<Entries<'v>, BackendError> {
        let pending = self.view.pending().any(|p| p.end.operations > 0);
        assert!(!pending, "startup scan of a database with uncommitted changes");
        Ok(Entries {
            cursor: self.bucket.cursor(),
            started: false,
        })
    }
}

/// Above this size, a system call costs little beside the checksum of the value.
const MAX_UNPREFETCHED_BYTES: usize = 16 << 10;

/// A prefetch asks the kernel about one revision in this many.
const PREFETCH_SAMPLE_STEP: usize = 16;

/// Within this distance, stepping the cursor forward is cheaper than a seek from the root.
const MAX_FORWARD_STEPS: i64 = 8;

/// A cursor that steps forward reads ahead, which is wasted on the rest of a record that is larger than this.
const MAX_STEPPED_BYTES: u32 = 8 << 10;

/// Reads the `key` bucket of one view. It is fastest in ascending order, because it finds a nearby revision from the
/// previous one.
pub struct AscendingReader<'v> {
    keys: KeyReader<'v>,
    cursor: bolt::Cursor<'v>,
    /// The cursor's position.
    last: Option<RevisionKey>,
    checksums: Option<checksums::Entries<'v>>,
}

impl<'v> AscendingReader<'v> {
    pub fn get(&mut self, key: RevisionKey) -> Result<Option<Value<'v>>, BackendError> {
        if let Some(found) = self.keys.find_pending(key) {
            return Ok(found);
        }
        let value = self.find(key);
        self.keys.checked(key, value, &mut self.checksums)
    }

    /// As [`AscendingReader::get`], but reads and verifies only [the header](crate::Checksums::header). The rest of the
    /// value may be corrupt.
    pub fn get_header(&mut self, record: &RecordSum) -> Result<Option<Value<'v>>, BackendError> {
        if let Some(found) = self.keys.find_pending(record.at) {
            return Ok(found);
        }
        let value = if record.len > MAX_STEPPED_BYTES {
            record.at.with_bytes(|key| self.keys.bucket.get(key))
        } else {
            self.find(record.at)
        };
        let value = value.map_err(|error| self.keys.view.damaged(error))?;
        if let Some(checks) = self.keys.view.checks() {
            checks.compare_header(Position::of(record.at), value)?;
        }
        Ok(value.map(Value::Stored))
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
pub struct Entries<'v> {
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
