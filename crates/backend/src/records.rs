//! The checksum and length of each revision, from which a compaction computes etcd's hash without reading values.

use std::ops::ControlFlow;

use api::Revision;

use crate::checksums::{Position, record_sum};
use crate::view::Visit;
use crate::{BackendError, Bucket, ReadView, RevisionKey};

/// Describes a record of the `key` bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordSum {
    pub at: RevisionKey,
    /// The CRC-32C of its key and value, concatenated.
    pub crc: u32,
    /// The length of both.
    pub len: u32,
}

/// A record of the `key` bucket that a scan has read.
#[derive(Clone, Copy)]
pub struct ScannedRecord<'v> {
    pub key: &'v [u8],
    pub value: &'v [u8],
    /// The CRC-32C of both, if the scan has verified it.
    pub(crate) crc: Option<u32>,
}

impl ScannedRecord<'_> {
    /// Below this, reading a record again is faster than combining its checksum.
    const COMBINED_BYTES: usize = 1024;

    /// Continues a CRC-32C with the key and the value.
    pub fn append_to(self, hash: u32) -> u32 {
        let len = self.key.len() + self.value.len();
        match self.crc {
            Some(crc) if len >= ScannedRecord::COMBINED_BYTES => crate::crc::combine(hash, crc, len as u32),
            _ => crc32c::crc32c_append(crc32c::crc32c_append(hash, self.key), self.value),
        }
    }
}

impl RecordSum {
    /// As [`ScannedRecord::append_to`].
    pub fn append_to(&self, hash: u32) -> u32 {
        crate::crc::combine(hash, self.crc, self.len)
    }

    fn of(at: RevisionKey, value: &[u8]) -> RecordSum {
        at.with_bytes(|key| RecordSum {
            at,
            crc: record_sum(key, value),
            len: (key.len() + value.len()) as u32,
        })
    }
}

impl ReadView {
    /// Describes up to `limit` records with `from <= revision < to`, in order. With checksums, it reads nothing from the
    /// file, and so describes what was written, even if that is corrupt by now.
    ///
    /// # Errors
    /// The database has no checksums, and is damaged.
    pub fn record_sums(&self, from: Revision, to: Revision, limit: usize) -> Result<Vec<RecordSum>, BackendError> {
        let Some(checks) = self.checks() else {
            return self.scan_sums(from, to, limit);
        };
        let from = RevisionKey::put(from);
        let stored = checks.sums.table.from(Position::of(from)).map(|entry| RecordSum {
            at: entry.position.key(),
            crc: entry.record,
            len: entry.len,
        });
        let pending = self.pending().rev().flat_map(|epoch| epoch.puts_from(from));
        let all = stored.chain(pending.map(|put| RecordSum::of(put.key, &put.value)));
        let inside = all.take_while(|record| record.at.revision < to);
        Ok(inside.filter(|record| !self.deleted(record.at)).take(limit).collect())
    }

    /// Visits the records with `from <= revision < to`. Unlike [`ReadView::scan`], it reads ahead from the first cold
    /// one, so it suits a long scan that is made in short steps.
    ///
    /// # Errors
    /// A record is damaged.
    pub fn scan_history(&self, from: Revision, to: Revision, visit: Visit<'_>) -> Result<(), BackendError> {
        let Some(checks) = self.checks() else {
            return self.scan(Bucket::Key, &from.to_key(), &to.to_key(), visit);
        };
        let stored_from = |key| checks.sums.table.from(Position::of(key)).map(|entry| entry.position.key());
        let (from, mut reader) = (RevisionKey::put(from), self.keys()?.ascending());
        let pending = self.pending().rev().flat_map(|epoch| epoch.puts_from(from)).map(|put| put.key);
        for key in stored_from(from).chain(pending).take_while(|key| key.revision < to) {
            let value = reader.get_before(key, || stored_from(key))?;
            if value.is_some_and(|value| key.with_bytes(|key| visit(key, value.as_slice())).is_break()) {
                break;
            }
        }
        Ok(())
    }

    fn scan_sums(&self, from: Revision, to: Revision, limit: usize) -> Result<Vec<RecordSum>, BackendError> {
        let mut found = Vec::new();
        self.scan(Bucket::Key, &from.to_key(), &to.to_key(), &mut |key, value| {
            if found.len() == limit {
                return ControlFlow::Break(());
            }
            found.push(RevisionKey::parse(key).map(|at| RecordSum::of(at, value)));
            ControlFlow::Continue(())
        })?;
        let found: Option<Vec<RecordSum>> = found.into_iter().collect();
        found.ok_or_else(|| BackendError::Damaged("a key of the bucket `key` is not a revision".to_owned()))
    }
}
