//! Estimates how much of the stored data a compaction would delete.

use std::ops::ControlFlow;

use backend::{Bucket, RevisionKey};

use crate::range::{Reader, parse};
use crate::{MvccError, Store};

/// The bytes of a record's revision key and bbolt leaf element header.
const RECORD_OVERHEAD: usize = 33;

impl Store {
    /// Finds the lowest revision whose compaction deletes this share (0 to 1) of the stored bytes, or else the lowest
    /// that deletes all obsolete records. Returns it with the share that it deletes, or `None` if no record is
    /// obsolete. Scans all data.
    pub fn compaction_to_free(&self, share: f64) -> Result<Option<(i64, f64)>, MvccError> {
        let core = self.inner.core.load_full();
        core.read(1, |reader| {
            let view = core.backend.view();
            let mut total = 0;
            view.scan(Bucket::Key, &[], &[], &mut |_, value| {
                total += value.len() + RECORD_OVERHEAD;
                ControlFlow::Continue(())
            })?;
            let (mut freed, mut found) = (0.0, Ok(None));
            view.scan(Bucket::Key, &[], &[], &mut |key, value| {
                let is_compactable =
                    |key: &RevisionKey| (reader.compacted + 1..=reader.current).contains(&key.revision.main);
                if let Some(key) = RevisionKey::parse(key).filter(is_compactable) {
                    match superseded_bytes(reader, key, value) {
                        Ok(0) => {}
                        Ok(bytes) => {
                            freed += bytes as f64 / total as f64;
                            found = Ok(Some((key.revision.main, freed)));
                        }
                        Err(error) => found = Err(error),
                    }
                }
                if found.is_err() || freed >= share {
                    ControlFlow::Break(())
                } else {
                    ControlFlow::Continue(())
                }
            })?;
            found
        })
    }
}

/// The bytes that this record makes obsolete: the key's previous version, and itself if it is a tombstone.
fn superseded_bytes(reader: &Reader<'_>, at: RevisionKey, record: &[u8]) -> Result<usize, MvccError> {
    let Some(previous) = reader.index.get(parse(at.revision, record)?.key, at.revision.main - 1) else {
        return Ok(0);
    };
    let tombstone = if at.tombstone { record.len() + RECORD_OVERHEAD } else { 0 };
    Ok(reader.value(previous.modified)?.as_slice().len() + RECORD_OVERHEAD + tombstone)
}
