//! Compares a database with its checksum file at startup, or rebuilds a file that does not describe it.

use std::sync::Arc;

use parking_lot::Mutex;
use world::DynDisk;

use super::table::Table;
use super::{Checks, Checksums, Entry, Journal, Position, SMALL_BUCKETS_DIFFER, Sums, Unusable, sum_small_buckets};
use crate::{BackendError, Bucket, RevisionKey, open, schema};

/// The state between opening the database and reading its keys.
pub(crate) struct Startup {
    journal: Journal,
    stored: Result<Sums, Unusable>,
    options: Checksums,
    is_read_only: bool,
}

/// The checksums of a database whose keys have been read.
pub(crate) struct Started {
    pub checks: Checks,
    pub journal: Arc<Mutex<Journal>>,
    pub rebuilt: Option<Unusable>,
}

impl Startup {
    /// It must precede any commit, which would make the file stale and so hide the damage.
    ///
    /// # Errors
    /// The file describes this commit, and a small bucket differs from it.
    pub fn begin(
        disk: &DynDisk,
        options: &Checksums,
        base: &bolt::ReadTx,
        is_read_only: bool,
    ) -> Result<Startup, BackendError> {
        let mut journal = Journal::new(disk, &options.path);
        let mut stored = journal.load(base.fingerprint(), is_read_only);
        if let Ok(sums) = &stored {
            let index = schema::read_applied(base)?.map_or(0, |(index, _)| index.0);
            let newest = open::newest_revision(base).ok().flatten().map(Position::of);
            // Small or defragmented databases can share a fingerprint. One damaged place does not explain two differences.
            if index != sums.consistent_index && (journal.was_ahead || newest != sums.table.last()) {
                stored = Err(Unusable::Stale);
            } else if sum_small_buckets(base)? != sums.small {
                return Err(BackendError::Damaged(SMALL_BUCKETS_DIFFER.to_owned()));
            } else if let Some(bucket) = open::missing_buckets(base)?.first().map(|bucket| Bucket::title(*bucket)) {
                return Err(BackendError::MissingBucket(bucket));
            }
        }
        Ok(Startup {
            journal,
            stored,
            options: options.clone(),
            is_read_only,
        })
    }

    pub fn must_rebuild(&self) -> bool {
        self.stored.is_err()
    }

    /// `walk` passes every record of the `key` bucket to its argument, in order.
    ///
    /// # Errors
    /// A record is missing, or its header is damaged.
    pub fn finish(
        mut self,
        base: &bolt::ReadTx,
        walk: impl FnOnce(&mut dyn FnMut(&[u8], &[u8])) -> Result<(), BackendError>,
    ) -> Result<Started, BackendError> {
        let (header, rebuilt) = (self.options.header, self.stored.as_ref().err().copied());
        let mut checks = Checks {
            sums: self.stored.unwrap_or_default(),
            header,
            name: self.options.name,
            damage: Arc::default(),
        };
        if rebuilt.is_some() {
            let mut entries = Vec::new();
            // The caller reports a key that is not a revision.
            walk(&mut |key, value| entries.extend(RevisionKey::parse(key).map(|at| Entry::of(at, value, header))))?;
            checks.sums = Sums {
                table: Table::default().changed(&entries, &[]),
                small: sum_small_buckets(base)?,
                consistent_index: schema::read_applied(base)?.map_or(0, |(index, _)| index.0),
            };
            if !self.is_read_only {
                self.journal.rebuild(&checks.sums, base.fingerprint());
            }
        } else {
            let mut table = std::mem::take(&mut checks.sums.table);
            let (mut expected, mut result) = (table.entries_mut(), Ok(()));
            walk(&mut |key, value| {
                if result.is_ok() {
                    let mut entry = expected.next();
                    entry.iter_mut().for_each(|entry| entry.len = (key.len() + value.len()) as u32);
                    result = checks.compare(entry.as_deref(), Some((key, value)), true);
                }
            })?;
            result.and_then(|()| checks.compare(expected.next().as_deref(), None, true))?;
            drop(expected);
            checks.sums.table = table;
        }
        let journal = Arc::new(Mutex::new(self.journal));
        Ok(Started { checks, journal, rebuilt })
    }
}
