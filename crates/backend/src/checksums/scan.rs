//! Compares the records of the scan at startup with the stored checksums, and computes those that are missing.

use std::iter::Peekable;

use world::DiskFile;

use super::frame::{Frame, Reader};
use super::rewrite::Rewrite;
use super::table::{Entries, Entry, Position, Table};
use super::{Checks, Checksums, Values};
use crate::{BackendError, RevisionKey};

/// What startup knows of a revision.
pub enum Record<'v> {
    /// Its header is intact.
    Value(&'v [u8]),
    /// Its header is corrupt, and this is its outline from the checksum file. Reading the revision fails.
    Outline(Vec<u8>),
}

/// New entries join the table in batches of this size, so that they are not held twice.
const BATCH_ENTRIES: usize = 1 << 16;

pub(super) struct Scan<'s> {
    checks: &'s Checks,
    options: &'s Checksums,
    expected: Peekable<Entries<'s>>,
    /// `expected` is of an earlier commit, so it lacks the newest revisions, and may have compacted ones.
    is_partial: bool,
    outlines: Option<Reader<'s>>,
    /// The last frame from `outlines`.
    frame: Frame,
    rewrite: Option<Rewrite>,
    table: Table,
    batch: Vec<Entry>,
}

impl<'s> Scan<'s> {
    /// `checks` has the stored checksums, which were read from `file`.
    pub(crate) fn new(
        checks: &'s Checks,
        options: &'s Checksums,
        is_partial: bool,
        file: Option<&'s dyn DiskFile>,
        rewrite: Option<Rewrite>,
    ) -> Scan<'s> {
        Scan {
            checks,
            options,
            expected: checks.sums.table.entries().peekable(),
            is_partial,
            outlines: file.and_then(|file| Reader::new(file, file.len().ok()?).ok()),
            frame: Frame::default(),
            rewrite,
            table: Table::default(),
            batch: Vec::new(),
        }
    }

    /// Takes the next record of the `key` bucket.
    ///
    /// # Errors
    /// A revision is missing or was never written, or neither its header nor its outline is intact.
    pub(crate) fn check<'v>(&mut self, key: &[u8], value: &'v [u8]) -> Result<Record<'v>, BackendError> {
        let mut record = Record::Value(value);
        if self.is_partial {
            // The caller reports a key that is not a revision.
            let Some(at) = RevisionKey::parse(key) else { return Ok(record) };
            while self.expected.next_if(|entry| entry.position < Position::of(at)).is_some() {}
            if self.expected.peek().is_none() {
                self.keep(Entry::of(at, value, self.checks.header), &record);
                return Ok(record);
            }
        }
        let expected = self.expected.next();
        if let Err(error) = self.checks.compare(expected, Some((key, value)), Values::MayDiffer) {
            let in_place = expected.filter(|entry| entry.position.key().with_bytes(|expected| expected == key));
            record = Record::Outline(in_place.and_then(|entry| self.stored_outline(entry)).ok_or(error)?);
        }
        let mut entry = *expected.expect("a record without a checksum is an error");
        if entry.len == 0 {
            entry.len = (key.len() + value.len()) as u32;
        }
        self.keep(entry, &record);
        Ok(record)
    }

    /// The file has the entries in order, so one pass over it serves all calls.
    fn stored_outline(&mut self, wanted: &Entry) -> Option<Vec<u8>> {
        loop {
            if let Some((_, outline)) = self.frame.added().find(|(entry, _)| entry == wanted) {
                return (!outline.is_empty()).then(|| outline.to_vec());
            }
            (self.frame, _) = self.outlines.as_mut()?.next().ok()??;
        }
    }

    fn keep(&mut self, entry: Entry, record: &Record<'_>) {
        if let Some(rewrite) = &mut self.rewrite {
            rewrite.add(&entry, |out| match record {
                Record::Value(value) => (self.options.outline)(value, out),
                Record::Outline(outline) => out.extend(outline),
            });
        }
        self.batch.push(entry);
        if self.batch.len() == BATCH_ENTRIES {
            self.table = self.table.changed(&self.batch, &[]);
            self.batch.clear();
        }
    }

    /// Returns the checksums of all records, and the rewrite with them.
    ///
    /// # Errors
    /// The newest revisions are missing.
    pub(crate) fn finish(mut self) -> Result<(Table, Option<Rewrite>), BackendError> {
        if !self.is_partial {
            self.checks.compare(self.expected.next(), None, Values::MayDiffer)?;
        }
        Ok((self.table.changed(&self.batch, &[]), self.rewrite))
    }
}
