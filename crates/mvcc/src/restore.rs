//! Rebuilds the key index, the current revision and the lease attachments in one pass over the `key` bucket, or over
//! its outlines in the checksum file. Runs at startup and when a snapshot is installed.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64};

use api::{LeaseId, Revision};
use backend::{Backend, BackendError, Bucket, ReadView, Record, RevisionKey, schema};
use bytes::Bytes;

use crate::MvccError;
use crate::hash::CompactionHashes;
use crate::index::{KeyIndex, Stored};
use crate::kv::{Kv, Malformed, parse_outline};
use crate::store::{Core, NEVER};
use crate::usage::{LeaseWidths, Usage};

/// The revision of an empty store.
const FIRST_REVISION: i64 = 1;

/// Records are added to the index in batches of this size, while their pages are still in the CPU cache.
const INDEX_BATCH: usize = 64;

/// The state that was rebuilt from a database.
pub(crate) struct Restored {
    pub core: Arc<Core>,
    /// The `scheduledCompactRev` of the `meta` bucket.
    pub scheduled: Option<i64>,
    pub unfinished: Option<UnfinishedCompaction>,
}

/// A compaction that was scheduled but not finished.
pub(crate) struct UnfinishedCompaction {
    pub to: i64,
    /// The compact revision before it.
    pub previous: i64,
}

/// Loads a database. Calls `attach` for every live key that has a lease, in no particular order.
pub(crate) fn restore(backend: Backend, attach: &mut dyn FnMut(LeaseId, Bytes)) -> Result<Restored, MvccError> {
    let view = backend.view();
    let scheduled = compact_revision(&view, schema::SCHEDULED_COMPACT)?;
    let finished = compact_revision(&view, schema::FINISHED_COMPACT)?;
    let RecordLoader {
        index,
        usage,
        lease_widths,
        newest,
        leases,
    } = match RecordLoader::from_outlines(&backend) {
        Some(loaded) => loaded,
        None => RecordLoader::from_scan(&backend, &view)?,
    };
    leases.into_iter().for_each(|(key, lease)| attach(LeaseId(lease), key.into()));
    let newest = newest.map(|newest| newest.main);

    let previous = finished.unwrap_or(-1);
    let unfinished = scheduled
        .filter(|to| *to > previous)
        .map(|to| UnfinishedCompaction { to, previous });
    let compacted = unfinished.as_ref().map_or(previous, |u| u.to);
    // The compact revision can exceed the newest record's, because a restore with a revision bump sets only the former.
    let revision = newest.unwrap_or(FIRST_REVISION).max(previous).max(scheduled.unwrap_or(0));
    let core = Core {
        // The index describes this file, so the handle must not follow `Backend::replace`.
        backend: backend.pinned(),
        index,
        revision: AtomicI64::new(revision),
        compacted: AtomicI64::new(compacted),
        finished: AtomicI64::new(finished.unwrap_or(NEVER)),
        put_bytes: AtomicU64::new(0),
        hashes: CompactionHashes::default(),
        usage: usage.into(),
        lease_widths,
    };
    Ok(Restored {
        core: Arc::new(core),
        scheduled,
        unfinished,
    })
}

/// Reads a revision from the `meta` bucket.
fn compact_revision(view: &ReadView, name: &'static [u8]) -> Result<Option<i64>, MvccError> {
    let Some(value) = view.get(Bucket::Meta, name)? else {
        return Ok(None);
    };
    match Revision::from_key(&value) {
        Some((revision, _)) if is_valid_revision(revision) => Ok(Some(revision.main)),
        _ => Err(MvccError::Backend(BackendError::Schema {
            bucket: Bucket::Meta.title(),
            key: name.escape_ascii().to_string(),
            problem: "not a revision".into(),
        })),
    }
}

/// A record as the index takes it.
type IndexEntry<'k> = (&'k [u8], Revision, Stored, u32);

/// Builds the index from the records of the `key` bucket, and tracks the newest revision and the leases.
struct RecordLoader {
    index: KeyIndex,
    usage: Usage,
    lease_widths: LeaseWidths,
    newest: Option<Revision>,
    /// The lease of each live key that has one.
    leases: HashMap<Box<[u8]>, i64>,
}

impl RecordLoader {
    fn new() -> RecordLoader {
        RecordLoader {
            index: KeyIndex::new(),
            usage: Usage::default(),
            lease_widths: LeaseWidths::default(),
            newest: None,
            leases: HashMap::new(),
        }
    }

    /// `None` if the database must be scanned, which also reports an invalid record.
    fn from_outlines(backend: &Backend) -> Option<RecordLoader> {
        let mut loader = RecordLoader::new();
        let is_loaded = backend.read_outlines(&mut |outlines| {
            let entries = outlines.iter().map(|(at, outline)| loader.entry(*at, parse_outline(outline)));
            entries
                .collect::<Result<Vec<_>, _>>()
                .map(|mut entries| loader.add(&mut entries))
                .is_ok()
        });
        is_loaded.then_some(loader)
    }

    fn from_scan(backend: &Backend, view: &ReadView) -> Result<RecordLoader, MvccError> {
        let (mut loader, mut batch) = (RecordLoader::new(), Vec::with_capacity(INDEX_BATCH));
        backend.read_records(view, |key, record| -> Result<(), MvccError> {
            let at = RevisionKey::parse(key).ok_or_else(|| MvccError::NotARevision(key.to_vec()))?;
            match record {
                Record::Value(value) => {
                    batch.push(loader.entry(at, Kv::parse(value).map(|kv| (kv.clone(), kv.size())))?)
                }
                Record::Outline(outline) => {
                    loader.add(&mut batch);
                    let entry = loader.entry(at, parse_outline(&outline))?;
                    loader.add(&mut vec![entry]);
                }
            }
            if batch.len() == INDEX_BATCH {
                loader.add(&mut batch);
            }
            Ok(())
        })?;
        loader.add(&mut batch);
        Ok(loader)
    }

    fn add(&mut self, batch: &mut Vec<IndexEntry<'_>>) {
        self.index.restore(batch.drain(..), |key, change| {
            // A restore bumps the revision with a record of the empty key, which no client can see.
            if !key.is_empty() {
                self.usage.add(key, change);
            }
        });
    }

    fn entry<'k>(
        &mut self,
        at: RevisionKey,
        sized: Result<(Kv<'k>, u32), Malformed>,
    ) -> Result<IndexEntry<'k>, MvccError> {
        if !is_valid_revision(at.revision) || self.newest.is_some_and(|newest| at.revision <= newest) {
            return Err(MvccError::NotARevision(at.with_bytes(<[u8]>::to_vec)));
        }
        let (kv, size) = sized.map_err(|_| MvccError::MalformedAt(at))?;
        if !at.tombstone && !is_valid_pair(&kv, at.revision.main) {
            return Err(MvccError::MalformedAt(at));
        }
        self.newest = Some(at.revision);
        if kv.lease != 0 && !at.tombstone {
            self.lease_widths.add(kv.lease);
            self.leases.insert(kv.key.into(), kv.lease);
        } else if !self.leases.is_empty() {
            self.leases.remove(kv.key);
        }
        let stored = if at.tombstone {
            Stored::Tombstone
        } else {
            Stored::Put {
                created: kv.create_revision,
                version: kv.version,
                leased: kv.lease != 0,
            }
        };
        Ok((kv.key, at.revision, stored, size))
    }
}

/// Rejects revisions that no etcd writes: negative, close to overflow, or with a sub revision of 2^31 or more.
fn is_valid_revision(revision: Revision) -> bool {
    (0..i64::MAX / 2).contains(&revision.main) && (0..1 << 31).contains(&revision.sub)
}

/// Whether the key was created at or before `main`, and its version is neither negative nor close to overflow.
fn is_valid_pair(kv: &Kv<'_>, main: i64) -> bool {
    (0..=main).contains(&kv.create_revision) && (0..i64::MAX / 2).contains(&kv.version)
}
