//! Checksums of the database's content, which bbolt's format lacks: one per revision, and one for all small buckets.
//!
//! A commit computes them from the values in memory. Views compare what they read from the file with them. The first
//! difference is kept for [`crate::Backend::damage`].

mod copier;
mod disk_check;
mod file;
mod findings;
mod frame;
mod image;
mod rewrite;
mod scan;
mod startup;
mod table;
pub(crate) mod testimony;

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::{BackendError, Bucket, ReadView, RevisionKey, open};

pub use copier::RewritePolicy;
pub use disk_check::DiskCheck;
pub(crate) use file::{Journal, Sums};
pub use file::{Unusable, remove as remove_checksums, unverified_marker};
pub(crate) use findings::Findings;
pub use image::VerifiedImage;
pub use scan::Record;
pub(crate) use startup::{Started, Startup};
pub(crate) use table::{Entries, Entry, Position};

/// Turns checksums on. They take effect with [`crate::Backend::read_keys`].
#[derive(Clone, Debug)]
pub struct Checksums {
    /// The file that keeps them across restarts.
    pub path: PathBuf,
    /// A checksum of the part of a `key` bucket value from which the caller builds its index. Startup goes on if only
    /// the rest is damaged.
    pub header: fn(&[u8]) -> u32,
    /// Describes a value whose header is intact, for the operator.
    pub name: fn(&[u8]) -> String,
    /// Appends the *outline* of a value: what the caller needs of it to build its index. The file keeps it.
    pub outline: fn(&[u8], &mut Vec<u8>),
    /// From this size of the database, [`crate::Backend::read_outlines`] can replace the scan at startup.
    pub outlines_from: u64,
    /// From this size, the file is synced before each commit, so that it also survives a power loss.
    pub sync_from: u64,
}

/// Receives revisions with their outlines, in order. Returns whether it could use them.
pub(crate) type VisitOutlines<'v> = &'v mut dyn FnMut(&[(RevisionKey, &[u8])]) -> bool;

/// A summary of a database's content, by which its receiver can verify a copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Digest(pub [u8; 16]);

impl Digest {
    fn of(records: u64, small: u64) -> Digest {
        Digest((u128::from(small) << 64 | u128::from(records)).to_le_bytes())
    }
}

/// The checksums that a view compares its reads with.
#[derive(Clone)]
pub(crate) struct Checks {
    pub sums: Sums,
    pub header: fn(&[u8]) -> u32,
    pub name: fn(&[u8]) -> String,
    pub damage: Arc<Findings>,
    /// `None` during the scan at startup.
    pub journal: Option<Arc<Mutex<Journal>>>,
}

pub(crate) fn record_sum(key: &[u8], value: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(key), value)
}

/// These are added up, so that a commit can update the total without reading whole buckets.
pub(crate) fn small_sum(bucket: Bucket, key: &[u8], value: &[u8]) -> u64 {
    let key = record_sum(bucket.name(), key);
    u64::from(key) << 32 | u64::from(crc32c::crc32c_append(key, value))
}

fn sum_small_buckets(base: &bolt::ReadTx) -> Result<u64, BackendError> {
    let mut sum = 0_u64;
    for bucket in Bucket::ALL.into_iter().filter(|bucket| *bucket != Bucket::Key) {
        let Some(mut cursor) = base.bucket(bucket.name())?.map(|found| found.cursor()) else {
            continue;
        };
        while let Some((key, value)) = cursor.next()? {
            sum = sum.wrapping_add(small_sum(bucket, key, value));
        }
    }
    Ok(sum)
}

const SMALL_BUCKETS_DIFFER: &str = "the stored members, leases, users or other metadata do not match their checksum";

fn describe(position: Position, problem: &str) -> String {
    let revision = position.key().revision;
    format!("revision {}_{} {problem}", revision.main, revision.sub)
}

/// The error for the revision with this key.
pub(crate) fn mismatch(key: &[u8]) -> BackendError {
    let position = Position::of(RevisionKey::parse(key).unwrap_or_default());
    BackendError::Damaged(describe(position, "does not match its checksum"))
}

impl Entry {
    pub(crate) fn of(at: RevisionKey, value: &[u8], header: fn(&[u8]) -> u32) -> Entry {
        Entry {
            position: Position::of(at),
            record: at.with_bytes(|key| record_sum(key, value)),
            header: header(value),
            len: at.with_bytes(|key| key.len() + value.len()) as u32,
        }
    }
}

impl Checks {
    pub(crate) fn fail(&self, problem: impl ToString) -> BackendError {
        let problem = problem.to_string();
        self.record(|| problem.clone());
        BackendError::Damaged(problem)
    }

    /// Whoever has found the damage may exit before the quarantine is recorded, so the next startup must find it too.
    fn record(&self, problem: impl FnOnce() -> String) {
        if self.damage.first().is_none() {
            self.journal.iter().for_each(|journal| journal.lock().require_scan());
            self.suspect();
        }
        self.damage.add(problem);
    }

    /// Without all of its checksums, a damaged database can verify no read. So from now on they survive a power loss.
    pub(crate) fn suspect(&self) {
        self.damage.suspect();
        self.journal.iter().for_each(|journal| journal.lock().make_durable());
    }

    /// As [`Checks::compare`] for a revision that must exist, but reads only its header.
    pub(crate) fn compare_header(&self, position: Position, value: Option<&[u8]>) -> Result<(), BackendError> {
        let entry = self.sums.table.from(position).next().filter(|entry| entry.position == position);
        match entry.zip(value) {
            Some((entry, value)) if (self.header)(value) == entry.header => Ok(()),
            Some(_) => Err(self.fail(describe(position, "does not match its checksum"))),
            None => Err(self.fail(describe(position, "is missing"))),
        }
    }

    /// Compares the record that the file has at a place with the one that belongs there. If `tolerates_values`, damage
    /// beyond the header is only recorded.
    pub(crate) fn compare(
        &self,
        expected: Option<&Entry>,
        found: Option<bolt::Element<'_>>,
        tolerates_values: bool,
    ) -> Result<(), BackendError> {
        let (entry, (key, value)) = match (expected, found) {
            (None, None) => return Ok(()),
            (Some(entry), Some(found)) => (entry, found),
            (Some(entry), None) => return Err(self.fail(describe(entry.position, "is missing"))),
            (None, Some(_)) => return Err(self.fail("a revision is stored that was never written")),
        };
        if record_sum(key, value) == entry.record {
            return Ok(());
        }
        let problem = describe(entry.position, "does not match its checksum");
        let is_in_place = entry.position.key().with_bytes(|expected| expected == key);
        let has_header = is_in_place && (self.header)(value) == entry.header;
        if has_header {
            // The error leaves it out, because a scan may have met a key that its client must not see.
            self.record(|| format!("{problem} ({})", (self.name)(value)));
        }
        let error = self.fail(problem);
        if tolerates_values && has_header { Ok(()) } else { Err(error) }
    }
}

impl ReadView {
    /// Verifies the pages and the checksums of this view's base commit, and returns the digest of its content. It reads
    /// the whole database.
    ///
    /// # Errors
    /// The first damage.
    pub fn verify(&self) -> Result<Digest, BackendError> {
        self.verify_and_find_free().map(|(digest, _)| digest)
    }

    /// As [`ReadView::verify`], and also returns the byte ranges of the image's free pages, in order.
    ///
    /// # Errors
    /// The first damage.
    pub fn verify_and_find_free(&self) -> Result<(Digest, Vec<Range<u64>>), BackendError> {
        let view = self.committed();
        view.keys()?;
        let mut expected = view.checks().map(|checks| (checks, checks.sums.table.entries()));
        let (mut records, mut result) = (0_u64, Ok(()));
        let report = view
            .base()
            .check_and_visit(Bucket::Key.name(), &mut |key, value| match &mut expected {
                Some(_) if result.is_err() => {}
                Some((checks, entries)) => result = checks.compare(entries.next(), Some((key, value)), false),
                None => records += u64::from(record_sum(key, value)),
            });
        let report = report.map_err(|error| view.damaged(error))?;
        if let Some(fault) = report.faults.first() {
            return Err(view.damaged(BackendError::Damaged(fault.to_string())));
        }
        result?;
        if let Some((checks, mut entries)) = expected {
            checks.compare(entries.next(), None, false)?;
            records = checks.sums.table.entries().map(|entry| u64::from(entry.record)).sum();
        }
        let page_size = view.base().page_size() as u64;
        let runs = report.free.chunk_by(|page, next| page + 1 == *next);
        let free = runs
            .map(|run| run[0] * page_size..(run[0] + run.len() as u64) * page_size)
            .collect();
        Ok((Digest::of(records, view.verify_small_buckets()?), free))
    }

    /// Verifies about `bytes` of the base commit's revisions, starting at `from`. Returns where to continue, or `None`
    /// at the end.
    ///
    /// # Errors
    /// The first damage.
    pub fn scrub(&self, from: RevisionKey, bytes: usize) -> Result<Option<RevisionKey>, BackendError> {
        /// What a record costs beyond its value, in bytes that could be verified in the same time.
        const RECORD_COST: usize = 256;
        let bucket = self.base().bucket(Bucket::Key.name()).map_err(|error| self.damaged(error))?;
        let bucket = bucket.ok_or_else(|| self.damaged(BackendError::MissingBucket(Bucket::Key.title())))?;
        let mut expected = self.checks().map(|checks| (checks, checks.sums.table.from(Position::of(from))));
        let mut compare = |found| match &mut expected {
            Some((checks, entries)) => checks.compare(entries.next(), found, false),
            None => Ok(()),
        };
        let first = from.with_bytes(<[u8]>::to_vec);
        let (mut next, mut left) = (Some(&first[..]), bytes);
        while let Some(from) = next {
            let slice = bucket.checked_slice(from).map_err(|error| self.damaged(error))?;
            for (key, value) in slice.elements {
                compare(Some((key, value)))?;
                if left == 0 {
                    return Ok(Some(RevisionKey::parse(key).unwrap_or_default()));
                }
                left = left.saturating_sub(value.len() + RECORD_COST);
            }
            next = slice.next;
        }
        compare(None).map(|()| None)
    }

    /// Verifies the base commit's buckets other than `key`, and returns their checksum.
    ///
    /// # Errors
    /// One of them is damaged or missing.
    pub fn verify_small_buckets(&self) -> Result<u64, BackendError> {
        open::require_buckets(self.base()).map_err(|error| self.damaged(error))?;
        let sum = sum_small_buckets(self.base()).map_err(|error| self.damaged(error))?;
        match self.checks() {
            Some(checks) if checks.sums.small != sum => Err(checks.fail(SMALL_BUCKETS_DIFFER)),
            _ => Ok(sum),
        }
    }
}
