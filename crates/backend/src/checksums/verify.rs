//! Verifies a whole database against its checksums: all at once, or in steps as a scrub.

use std::ops::Range;

use super::{Checks, Digest, Entries, Position, SMALL_BUCKETS_DIFFER, Values, record_sum, sum_small_buckets};
use crate::{BackendError, Bucket, ReadView, RevisionKey, open};

/// What a record costs a scrub beyond its value, in bytes that could be verified in the same time.
const RECORD_COST: usize = 256;

/// The revisions that a pass over the `key` bucket has yet to find, in order.
struct Expected<'v> {
    checks: &'v Checks,
    entries: Entries<'v>,
}

impl Expected<'_> {
    /// Compares the next record of the bucket with the next checksum. `None` is the end of the bucket.
    fn compare_next(&mut self, found: Option<bolt::Element<'_>>) -> Result<(), BackendError> {
        self.checks.compare(self.entries.next(), found, Values::MustMatch)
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
        // Fails if the `key` bucket is missing.
        view.keys()?;
        let mut expected = view.checks().map(|checks| Expected {
            checks,
            entries: checks.sums.table.entries(),
        });
        let mut records_sum = 0_u64;
        let mut comparison = Ok(());
        let mut visit = |key: &[u8], value: &[u8]| match &mut expected {
            // The visitor cannot stop the pass, so it skips the records after the first difference.
            Some(_) if comparison.is_err() => {}
            Some(expected) => comparison = expected.compare_next(Some((key, value))),
            None => records_sum += u64::from(record_sum(key, value)),
        };
        let report = view.base().check_and_visit(Bucket::Key.name(), &mut visit);
        let report = report.map_err(|error| view.damaged(error))?;
        if let Some(fault) = report.faults.first() {
            return Err(view.damaged(BackendError::Damaged(fault.to_string())));
        }
        comparison?;
        if let Some(mut expected) = expected {
            expected.compare_next(None)?;
            // Every record has matched its checksum, so the stored checksums add up to the same sum.
            records_sum = expected.checks.sums.table.entries().map(|entry| u64::from(entry.record)).sum();
        }
        let digest = Digest::of(records_sum, view.verify_small_buckets()?);
        Ok((digest, byte_ranges(&report.free, view.base().page_size() as u64)))
    }

    /// Verifies about `bytes` of the base commit's revisions, starting at `from`. Returns where to continue, or `None`
    /// at the end.
    ///
    /// # Errors
    /// The first damage.
    pub fn scrub(&self, from: RevisionKey, bytes: usize) -> Result<Option<RevisionKey>, BackendError> {
        let bucket = self.base().bucket(Bucket::Key.name()).map_err(|error| self.damaged(error))?;
        let bucket = bucket.ok_or_else(|| self.damaged(BackendError::MissingBucket(Bucket::Key.title())))?;
        // Without checksums, a scrub still verifies the pages that it reads.
        let mut expected = self.checks().map(|checks| Expected {
            checks,
            entries: checks.sums.table.from(Position::of(from)),
        });
        let first_key = from.with_bytes(<[u8]>::to_vec);
        let mut next_key = Some(&first_key[..]);
        let mut bytes_left = bytes;
        while let Some(start) = next_key {
            let slice = bucket.checked_slice(start).map_err(|error| self.damaged(error))?;
            for (key, value) in slice.elements {
                if let Some(expected) = &mut expected {
                    expected.compare_next(Some((key, value)))?;
                }
                // The next call continues at this key. It has just been verified, so it can be trusted.
                if bytes_left == 0 {
                    return Ok(Some(RevisionKey::parse(key).unwrap_or_default()));
                }
                bytes_left = bytes_left.saturating_sub(value.len() + RECORD_COST);
            }
            next_key = slice.next;
        }
        if let Some(expected) = &mut expected {
            expected.compare_next(None)?;
        }
        Ok(None)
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

/// The byte ranges of sorted pages. Consecutive pages share one range.
fn byte_ranges(pages: &[u64], page_size: u64) -> Vec<Range<u64>> {
    let mut ranges = Vec::new();
    for run in pages.chunk_by(|page, next| page + 1 == *next) {
        let start = run[0] * page_size;
        ranges.push(start..start + run.len() as u64 * page_size);
    }
    ranges
}
