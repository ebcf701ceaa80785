//! Uses the checksum file at startup: instead of a scan, to verify a scan, or not at all, and then rebuilds it.

use std::path::Path;
use std::sync::Arc;

use bolt::{Db, UsedPages};
use parking_lot::Mutex;
use world::DynDisk;
use world::recovery::{RecoveryPath, mark};

use super::table::Table;
use super::{
    Checks, Checksums, Entry, Journal, Position, SMALL_BUCKETS_DIFFER, Sums, Unusable, VisitOutlines, sum_small_buckets,
};
use crate::{BackendError, RevisionKey, open, schema};

/// The state between opening the database and reading its keys.
pub(crate) struct Startup {
    journal: Journal,
    stored: Result<Sums, Unusable>,
    /// `None` unless the file's outlines and pages are trusted.
    used: Option<UsedPages>,
    is_read_only: bool,
}

/// The checksums of a database whose keys have been read.
pub(crate) struct Started {
    pub checks: Checks,
    pub journal: Arc<Mutex<Journal>>,
    pub rebuilt: Option<Unusable>,
    pub is_scanned: bool,
}

impl Startup {
    /// It must precede any commit, which would make the file stale and so hide the damage.
    ///
    /// # Errors
    /// The file describes this commit, and a small bucket differs from it.
    pub fn begin(
        disk: &DynDisk,
        options: &Checksums,
        database: &Path,
        base: &bolt::ReadTx,
        is_read_only: bool,
    ) -> Result<Startup, BackendError> {
        // Before the load, which may shorten the file.
        let is_replaced = disk.is_created_after(database, &options.path);
        let mut journal = Journal::new(disk, options);
        let mut used = None;
        let mut stored = journal.load(base, is_read_only).map(|(sums, pages)| {
            used = pages;
            sums
        });
        if let Ok(sums) = &stored {
            let index = schema::read_applied(base)?.map_or(0, |(index, _)| index.0);
            let newest = open::newest_revision(base).ok().flatten().map(Position::of);
            used.take_if(|_| index != sums.consistent_index || newest != sums.table.last());
            // Small or defragmented databases can share a fingerprint. Damage does not explain another index together
            // with a second difference, or in a database that a tool has created since.
            if index != sums.consistent_index && (journal.was_ahead || newest != sums.table.last() || is_replaced) {
                stored = Err(Unusable::Stale);
            } else if sum_small_buckets(base)? != sums.small {
                return Err(BackendError::Damaged(SMALL_BUCKETS_DIFFER.to_owned()));
            } else {
                open::require_buckets(base)?;
            }
        }
        Ok(Startup {
            journal,
            stored,
            used,
            is_read_only,
        })
    }

    pub fn must_rebuild(&self) -> bool {
        self.stored.is_err()
    }

    /// Whether the file has replaced the scan: `visit` has had all outlines, and `db` has its freelist.
    pub fn skip_scan(&mut self, db: &Db, visit: VisitOutlines<'_>) -> bool {
        let is_wanted = !self.is_read_only && db.size() >= self.journal.options.outlines_from;
        let Some((sums, used)) = self.stored.as_ref().ok().zip(self.used.take_if(|_| is_wanted)) else {
            return false;
        };
        let read = self.journal.read_outlines(&sums.table, |entries| {
            visit(
                &entries
                    .iter()
                    .map(|(entry, outline)| (entry.position.key(), *outline))
                    .collect::<Vec<_>>(),
            )
        });
        read.is_ok() && db.skip_walk(&used)
    }

    /// Follows a successful [`Startup::skip_scan`].
    pub fn finish_without_scan(mut self) -> Started {
        mark(RecoveryPath::ScanSkipped);
        Started {
            checks: self.take_checks(),
            journal: Arc::new(Mutex::new(self.journal)),
            rebuilt: None,
            is_scanned: false,
        }
    }

    fn take_checks(&mut self) -> Checks {
        Checks {
            sums: self.stored.as_mut().map(std::mem::take).unwrap_or_default(),
            header: self.journal.options.header,
            name: self.journal.options.name,
            damage: Arc::default(),
            journal: None,
        }
    }

    /// `walk` passes every record of the `key` bucket to its argument, in order.
    ///
    /// # Errors
    /// A record is missing, or its header is damaged.
    pub fn finish(
        mut self,
        db: &Db,
        walk: impl FnOnce(&mut dyn FnMut(&[u8], &[u8])) -> Result<(), BackendError>,
    ) -> Result<Started, BackendError> {
        let (mut checks, rebuilt) = (self.take_checks(), self.stored.as_ref().err().copied());
        let (base, outline) = (db.begin_read(), self.journal.options.outline);
        let mut rewrite = (self.used.is_none() && !self.is_read_only).then(|| self.journal.begin_rewrite(db, true));
        let mut keep =
            |entry: &Entry, value: &[u8]| rewrite.iter_mut().for_each(|it| it.add(entry, |out| outline(value, out)));
        if rebuilt.is_some() {
            let mut entries = Vec::new();
            walk(&mut |key, value| {
                // The caller reports a key that is not a revision.
                let entry = RevisionKey::parse(key).map(|at| Entry::of(at, value, checks.header));
                entries.extend(entry.inspect(|entry| keep(entry, value)));
            })?;
            checks.sums = Sums {
                table: Table::default().changed(&entries, &[]),
                small: sum_small_buckets(&base)?,
                consistent_index: schema::read_applied(&base)?.map_or(0, |(index, _)| index.0),
            };
        } else {
            let mut table = std::mem::take(&mut checks.sums.table);
            let (mut expected, mut result) = (table.entries_mut(), Ok(()));
            walk(&mut |key, value| {
                if result.is_ok() {
                    let mut entry = expected.next();
                    if let Some(entry) = &mut entry {
                        entry.len = (key.len() + value.len()) as u32;
                        keep(entry, value);
                    }
                    result = checks.compare(entry.as_deref(), Some((key, value)), true);
                }
            })?;
            result.and_then(|()| checks.compare(expected.next().as_deref(), None, true))?;
            drop(expected);
            checks.sums.table = table;
        }
        match rewrite {
            Some(rewrite) if rebuilt.is_some() => self.journal.rebuild(rewrite, &checks.sums, db),
            Some(rewrite) => self.journal.replace(rewrite, &checks.sums, db),
            None if self.used != Some(db.used_pages()) => self.journal.require_scan(),
            None => {}
        }
        if checks.damage.get().is_some() {
            self.journal.require_scan();
        }
        let journal = Arc::new(Mutex::new(self.journal));
        Ok(Started {
            checks,
            journal,
            rebuilt,
            is_scanned: true,
        })
    }
}
