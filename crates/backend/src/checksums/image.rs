//! Reads a snapshot's image once, and verifies the bytes that it returns.
//!
//! A corrupt revision fails the read that would return it. Some faults, such as a leaf that has lost a revision, show
//! only once all leaves have been read. They fail the read of the last used page, so a copy is never complete.

use std::io;
use std::ops::Range;

use bolt::{Bounds, Content, Element, ImageSlice, Layout};

use super::{Checks, Digest, Position, SMALL_BUCKETS_DIFFER, Values, small_sum};
use crate::{BackendError, Bucket, ReadView, RevisionKey, open};

/// Compares the tree with the checksums.
struct Comparison {
    view: ReadView,
    /// The first revision that no leaf is expected to hold yet.
    next: Option<Position>,
    records: u64,
    small: u64,
}

/// Consecutive entries of the checksum table.
#[derive(Default, Hash, PartialEq)]
struct Revisions {
    first: Option<[u32; 3]>,
    count: usize,
}

fn checks_of(view: &ReadView) -> Result<&Checks, BackendError> {
    view.checks()
        .ok_or_else(|| BackendError::Image(io::Error::other("the database has no checksums")))
}

impl Content for Comparison {
    type Error = BackendError;
    type Summary = Revisions;

    fn visit(&mut self, bucket: &[u8], (key, value): Element<'_>) {
        if let Some(bucket) = Bucket::from_name(bucket) {
            self.small = self.small.wrapping_add(small_sum(bucket, key, value));
        }
    }

    fn expect(&mut self, bounds: Bounds<'_>) -> Result<Revisions, BackendError> {
        let (checks, mut revisions) = (checks_of(&self.view)?, Revisions::default());
        let Some(next) = self.next.take() else { return Ok(revisions) };
        if next.key().with_bytes(|key| key < bounds.min) {
            return Err(checks.fail(super::describe(next, "is outside the keys of its branch")));
        }
        for entry in checks.sums.table.from(next) {
            if bounds.max.is_some_and(|max| entry.position.key().with_bytes(|key| key >= max)) {
                self.next = Some(entry.position);
                break;
            }
            revisions.first = Some(next.0);
            revisions.count += 1;
            self.records += u64::from(entry.record);
        }
        Ok(revisions)
    }

    fn verify(&self, elements: &[Element<'_>]) -> Result<Revisions, BackendError> {
        let Some((key, _)) = elements.first() else {
            return Ok(Revisions::default());
        };
        let (checks, first) = (checks_of(&self.view)?, Position::of(RevisionKey::parse(key).unwrap_or_default()));
        let mut entries = checks.sums.table.from(first);
        for element in elements {
            checks.compare(entries.next(), Some(*element), Values::MustMatch)?;
        }
        Ok(Revisions {
            first: Some(first.0),
            count: elements.len(),
        })
    }

    fn read(&self, at: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.view.read_image(at, out)
    }
}

/// The place between two slices.
#[derive(Clone, Copy, Default, PartialEq)]
struct Boundary {
    offset: u64,
    /// The sum of the signatures of all slices before it.
    signature: u64,
}

/// The image of a view's base commit, with zeros in its free pages. It pins the pages of that commit.
pub struct VerifiedImage {
    comparison: Comparison,
    layout: Layout,
    digest: Option<Digest>,
    /// Of the slices so far. A slice that is read again must lead to the same one.
    boundaries: Vec<Boundary>,
    slice: ImageSlice,
}

impl VerifiedImage {
    /// Like all methods that can fail, it may wait for the disk, and the backend records any damage that it finds.
    ///
    /// # Errors
    /// The database is damaged, or has no checksums.
    pub fn new(view: &ReadView) -> Result<VerifiedImage, BackendError> {
        let view = view.committed();
        let checks = checks_of(&view)?;
        open::require_buckets(view.base()).map_err(|error| view.damaged(error))?;
        view.keys()?;
        let layout = Layout::new(view.base(), Bucket::Key.name()).map_err(|fault| checks.fail(fault))?;
        let next = checks.sums.table.entries().next().map(|entry| entry.position);
        Ok(VerifiedImage {
            comparison: Comparison {
                view,
                next,
                records: 0,
                small: 0,
            },
            layout,
            digest: None,
            boundaries: vec![Boundary::default()],
            slice: ImageSlice::default(),
        })
    }

    pub fn size(&self) -> u64 {
        self.comparison.view.image_size()
    }

    /// Reads a slice of the branches and the small buckets. After those, it verifies the first `bytes` of the image,
    /// also in slices. Call it until it returns the digest, before any read.
    ///
    /// # Errors
    /// The database is damaged, and the image must be dropped.
    pub fn prepare(&mut self, bytes: u64) -> Result<Option<Digest>, BackendError> {
        if self.digest.is_none() && self.layout.survey(&mut self.comparison).map_err(|error| self.recorded(error))? {
            let Comparison { view, records, small, .. } = &self.comparison;
            let checks = checks_of(view)?;
            if *small != checks.sums.small {
                return Err(checks.fail(SMALL_BUCKETS_DIFFER));
            }
            self.digest = Some(Digest::of(*records, *small));
        }
        if self.digest.is_some() && self.slice.end() < bytes {
            self.slice_at(self.slice.end())?;
            return Ok(None);
        }
        Ok(self.digest)
    }

    /// See [`Layout::long_free_runs`].
    ///
    /// # Errors
    /// The database is damaged.
    pub fn long_free_runs(&self, min_bytes: u64) -> Result<Vec<Range<u64>>, BackendError> {
        self.layout.long_free_runs(min_bytes).map_err(|error| self.recorded(error.into()))
    }

    /// Fills `out` from offset `at`. Reads may repeat and come in any order, but each first verifies all that precedes it.
    ///
    /// # Errors
    /// The database is damaged, or a read of the file has failed.
    pub fn read(&mut self, mut at: u64, mut out: &mut [u8]) -> Result<(), BackendError> {
        while !out.is_empty() {
            let slice = self.slice_at(at)?;
            let bytes = &slice.bytes[(at - slice.start) as usize..];
            let len = bytes.len().min(out.len());
            out[..len].copy_from_slice(&bytes[..len]);
            out = &mut out[len..];
            at += len as u64;
        }
        Ok(())
    }

    /// The slice that holds the byte at this offset.
    ///
    /// # Errors
    /// As [`VerifiedImage::read`].
    pub(super) fn slice_at(&mut self, at: u64) -> Result<&ImageSlice, BackendError> {
        assert!(
            self.digest.is_some() && at < self.size(),
            "read of an unprepared image, or beyond its end"
        );
        while !(self.slice.start..self.slice.end()).contains(&at) {
            let next = self.boundaries.partition_point(|boundary| boundary.offset <= at);
            let start = self.boundaries[next - 1];
            let slice = self
                .layout
                .read_slice(start.offset, &self.comparison)
                .map_err(|error| self.recorded(error))?;
            let end = Boundary {
                offset: slice.end(),
                signature: start.signature.wrapping_add(slice.signature),
            };
            let has_changed = self.boundaries.get(next).is_some_and(|earlier| *earlier != end);
            let contradicts_tree = self.layout.signature_before(end.offset).is_some_and(|sum| sum != end.signature);
            if has_changed || contradicts_tree {
                let problem = "a page lacks revisions, is in the wrong place, or differs between two reads";
                return Err(checks_of(&self.comparison.view)?.fail(problem));
            }
            if next == self.boundaries.len() {
                self.boundaries.push(end);
            }
            self.slice = slice;
        }
        Ok(&self.slice)
    }

    /// The comparison records its own findings.
    fn recorded(&self, error: BackendError) -> BackendError {
        match error {
            BackendError::Page(_) => self.comparison.view.damaged(error),
            _ => error,
        }
    }
}
