//! Uses the checksum file at startup: instead of a scan, to verify a scan, or not at all, and then rebuilds it.
//!
//! The file changes only after the keys have been read without an error.

use std::path::Path;
use std::sync::Arc;

use bolt::{Db, UsedPages};
use parking_lot::Mutex;
use world::{DynDisk, RecoveryPath, mark};

use super::scan::{Record, Scan};
use super::{
    Checks, Checksums, Journal, Position, SMALL_BUCKETS_DIFFER, Sums, Unusable, VisitOutlines, sum_small_buckets,
};
use crate::{BackendError, open, schema};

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

/// How a database relates to the checksums that have its fingerprint.
enum Match {
    SameCommit,
    /// Damage can explain the difference, so a scan must check the keys against the checksums.
    Differs,
    /// Small or defragmented databases can share a fingerprint.
    OtherCommit,
}

/// `may_be_other` says that the checksums were ahead of the database, or that a tool has created the database since.
fn compare(base: &bolt::ReadTx, sums: &Sums, may_be_other: bool) -> Result<Match, BackendError> {
    let has_other_index = schema::read_applied(base)?.map_or(0, |(index, _)| index.0) != sums.consistent_index;
    let has_other_revision = open::newest_revision(base).ok().flatten().map(Position::of) != sums.table.last();
    // Damage does not explain another index together with a second difference.
    if has_other_index && (has_other_revision || may_be_other) {
        return Ok(Match::OtherCommit);
    }
    if sum_small_buckets(base)? != sums.small {
        return Err(BackendError::Damaged(SMALL_BUCKETS_DIFFER.to_owned()));
    }
    open::require_buckets(base)?;
    Ok(if has_other_index || has_other_revision {
        Match::Differs
    } else {
        Match::SameCommit
    })
}

impl Startup {
    /// It must precede any commit, which would make the file stale and so hide the damage.
    ///
    /// # Errors
    /// The file describes this commit, and a small bucket differs from it.
    pub(crate) fn begin(
        disk: &DynDisk,
        options: &Checksums,
        database: &Path,
        db: &Db,
        is_read_only: bool,
    ) -> Result<Startup, BackendError> {
        let base = &db.begin_read();
        let is_replaced = disk.is_created_after(database, &options.path);
        let mut journal = Journal::new(disk, options);
        let (stored, used) = match journal.load(db, is_read_only) {
            Err(unusable) => (Err(unusable), None),
            Ok((sums, used)) => match compare(base, &sums, journal.was_ahead || is_replaced)? {
                Match::SameCommit => (Ok(sums), used),
                Match::Differs => (Ok(sums), None),
                Match::OtherCommit => (Err(Unusable::Stale), None),
            },
        };
        Ok(Startup {
            journal,
            stored,
            used,
            is_read_only,
        })
    }

    /// For a caller that commits without having read the keys.
    pub(crate) fn before_commit(&mut self) {
        self.journal.resume();
    }

    pub(crate) fn must_rebuild(&self) -> bool {
        self.stored.is_err()
    }

    /// Whether the file has replaced the scan: `visit` has had all outlines, and `db` has its freelist.
    pub(crate) fn skip_scan(&mut self, db: &Db, visit: VisitOutlines<'_>) -> bool {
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
    pub(crate) fn finish_without_scan(mut self) -> Started {
        mark(RecoveryPath::ScanSkipped);
        self.journal.resume();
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

    /// `walk` passes every record of the `key` bucket to its argument, in order. `visit` receives them once checked.
    ///
    /// # Errors
    /// From `walk`, from [`Scan::check`], or from `visit`, in this order of preference.
    pub(crate) fn finish<'v, E: From<BackendError>>(
        mut self,
        db: &Db,
        walk: impl FnOnce(&mut dyn FnMut(&'v [u8], &'v [u8])) -> Result<(), BackendError>,
        mut visit: impl FnMut(&'v [u8], Record<'v>) -> Result<(), E>,
    ) -> Result<Started, E> {
        let (mut checks, rebuilt) = (self.take_checks(), self.stored.as_ref().err().copied());
        if rebuilt.is_some() {
            checks.sums.table = std::mem::take(&mut self.journal.proven);
        }
        let is_rewritten = (rebuilt.is_some() || self.used.is_none()) && !self.is_read_only;
        let rewrite = is_rewritten.then(|| self.journal.begin_rewrite(true));
        let file = self.journal.open_for_reading().ok();
        let mut scan = Scan::new(&checks, &self.journal.options, rebuilt.is_some(), file.as_deref(), rewrite);
        let (mut checked, mut visited) = (Ok(()), Ok(()));
        walk(&mut |key, value| {
            if checked.is_ok() {
                match scan.check(key, value) {
                    Ok(record) if visited.is_ok() => visited = visit(key, record),
                    other => checked = other.map(drop),
                }
            }
        })?;
        checked?;
        let (table, rewrite) = scan.finish()?;
        visited?;
        checks.sums.table = table;
        if rebuilt.is_some() {
            let base = db.begin_read();
            checks.sums.small = sum_small_buckets(&base)?;
            checks.sums.consistent_index = schema::read_applied(&base)?.map_or(0, |(index, _)| index.0);
        } else {
            self.journal.resume();
        }
        match rewrite {
            Some(rewrite) if rebuilt.is_some() => self.journal.rebuild(rewrite, &checks.sums, db),
            Some(rewrite) => self.journal.replace(rewrite, &checks.sums, db),
            None if self.used != Some(db.used_pages()) => self.journal.require_scan(),
            None => {}
        }
        if checks.damage.first().is_some() {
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
