//! Prepares the deletes of a compaction, so that their commit reads nothing from the disk.
//!
//! A leaf in which a revision survives is fetched and verified here, a few at a time. A cold leaf without survivors is
//! freed unread, once a [`Survey`] has proved its pages. Without that proof, it is read too.

use std::collections::HashMap;

use api::Revision;
use bolt::{BucketId, Survey, WriteTx, certain_len, leaf_bytes};

use crate::checksums::Position;
use crate::leaves::{Fetcher, Leaf};
use crate::pending::EpochView;
use crate::{Backend, BackendError, Batch, Bucket, ReadView, RecordSum, RevisionKey};

/// The reads that one step has in flight.
const STEP_REQUESTS: usize = 16;
/// A survey reads about one branch for this much of the file. It begins once it would have saved as many reads.
const BYTES_PER_BRANCH: u64 = 2 << 20;
/// Of a larger leaf without survivors, only the first page is fetched.
const MAX_WASTED_BYTES: u64 = 32 << 10;

/// A leaf that may be freed unread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ProvenLeaf {
    first: Position,
    page: u64,
    bytes: u64,
}

impl ProvenLeaf {
    fn of(leaf: &Leaf, page: u64) -> ProvenLeaf {
        ProvenLeaf {
            first: Position::of(leaf.first),
            page,
            bytes: leaf.bytes,
        }
    }
}

enum Proof {
    /// Counts the reads that it would have saved.
    Wanted(u64),
    Running(Box<Survey>, ReadView),
    Ended,
}

/// What a compaction deletes: every revision before `end` that is not among the sorted `kept`.
#[derive(Clone, Copy)]
pub struct Scope<'k> {
    pub kept: &'k [Revision],
    pub end: Revision,
    /// The sorted revisions whose headers the caller reads before it appends their batch.
    pub read: &'k [Revision],
}

/// The state of one compaction.
pub struct Removal {
    proof: Proof,
    /// By first page. Valid once the proof has ended.
    proven: HashMap<u64, ProvenLeaf>,
    /// How many records of the current batch are prepared, and its unread leaves.
    prepared: usize,
    unread: Vec<ProvenLeaf>,
}

impl Default for Removal {
    fn default() -> Removal {
        Removal {
            proof: Proof::Wanted(0),
            proven: HashMap::new(),
            prepared: 0,
            unread: Vec::new(),
        }
    }
}

impl Removal {
    /// Call it with the same sorted records until it returns the batch that deletes them.
    ///
    /// # Errors
    /// A record cannot be found, so the commit would fail.
    pub fn step(
        &mut self,
        backend: &Backend,
        records: &[RecordSum],
        scope: Scope<'_>,
    ) -> Result<Option<Batch>, BackendError> {
        if matches!(self.proof, Proof::Wanted(saved) if saved > backend.size() / BYTES_PER_BRANCH) {
            self.begin_survey(backend);
        }
        if self.continue_survey(scope) {
            return Ok(None);
        }
        self.prepare(&backend.view(), records, scope)?;
        if self.prepared < records.len() {
            return Ok(None);
        }
        self.prepared = 0;
        let mut batch = Batch::new();
        batch.delete_revisions(records.iter().map(|record| record.at).collect());
        batch.unread_leaves = std::mem::take(&mut self.unread);
        Ok(Some(batch))
    }

    fn begin_survey(&mut self, backend: &Backend) {
        let Some(survey) = Survey::begin(&backend.slot.load().db, Bucket::Key.name()) else {
            self.proof = Proof::Ended;
            return;
        };
        // If a commit came in between, the next step tries again.
        let view = backend.view().committed();
        if view.base().txid() == survey.txid() {
            self.proof = Proof::Running(Box::new(survey), view);
        }
    }

    /// Returns false if none is running.
    fn continue_survey(&mut self, Scope { kept, end, .. }: Scope<'_>) -> bool {
        let Proof::Running(survey, view) = &mut self.proof else {
            return false;
        };
        let is_complete = survey.step(&mut |place| {
            let leaf = Leaf::at(place, view.checks()?)?;
            let next_kept = kept.get(kept.partition_point(|kept| *kept < leaf.first.revision)).unwrap_or(&end);
            let is_certain = certain_len(leaf.bytes, view.base().page_size() as u64).is_some();
            if is_certain && leaf.until.is_some_and(|until| until.revision <= *next_kept) {
                self.proven.insert(place.page, ProvenLeaf::of(&leaf, place.page));
            }
            Some(leaf.bytes)
        });
        if is_complete.is_none() {
            self.proven = HashMap::new();
        }
        if is_complete != Some(false) {
            self.proof = Proof::Ended;
        }
        true
    }

    fn prepare(&mut self, view: &ReadView, records: &[RecordSum], scope: Scope<'_>) -> Result<(), BackendError> {
        let keys = view.keys()?;
        let (mut to_verify, mut neighbors) = (Vec::new(), Vec::new());
        let mut fetcher = Fetcher::new(keys);
        while self.prepared < records.len() && !fetcher.as_ref().is_some_and(|it| it.has_reached(STEP_REQUESTS)) {
            let rest = &records[self.prepared..];
            let Some(((leaf, pages), fetcher)) = fetcher.as_mut().and_then(|it| it.find(rest[0].at).zip(Some(it)))
            else {
                to_verify.push(&rest[0]);
                self.prepared += 1;
                continue;
            };
            let here = &rest[..1 + rest[1..].iter().take_while(|record| leaf.covers(record.at)).count()];
            self.prepared += here.len();
            let surviving_bytes = leaf.bytes.saturating_sub(leaf_bytes(here.iter().map(|record| record.len)));
            let is_read = |record: &RecordSum| scope.read.binary_search(&record.at.revision).is_ok();
            if surviving_bytes == 0 && !here.iter().any(is_read) {
                if self.proven.remove(&pages.start) == Some(ProvenLeaf::of(&leaf, pages.start)) {
                    self.unread.push(ProvenLeaf::of(&leaf, pages.start));
                    continue;
                }
                if let Proof::Wanted(saved) = &mut self.proof {
                    *saved += u64::from(fetcher.is_cold(&pages));
                }
            } else if (1..=fetcher.page_size / 2).contains(&surviving_bytes)
                && let Some((neighbor, pages)) = merge_partner(fetcher, &leaf, rest, scope.kept)
            {
                neighbors.push(neighbor.first);
                fetcher.add(pages);
            }
            let is_wasted = surviving_bytes == 0 && leaf.bytes > MAX_WASTED_BYTES;
            fetcher.add(if is_wasted { pages.start..pages.start + 1 } else { pages });
            to_verify.extend(here);
        }
        fetcher.into_iter().for_each(Fetcher::start);
        let mut reader = keys.ascending();
        for record in to_verify {
            // A corrupt record can still be deleted, which removes the damage.
            if let Err(error) = reader.get_header(record)
                && !keys.is_stored(record.at)
            {
                return Err(error);
            }
        }
        // The lookups wait for the reads.
        neighbors.into_iter().for_each(|key| _ = keys.is_stored(key));
        Ok(())
    }
}

/// The leaf with which the commit merges one that has become small: the previous one that is left in its branch, or
/// else the next.
fn merge_partner(
    fetcher: &Fetcher<'_>,
    leaf: &Leaf,
    deleted: &[RecordSum],
    kept: &[Revision],
) -> Option<(Leaf, std::ops::Range<u64>)> {
    let previous = kept[..kept.partition_point(|kept| *kept < leaf.first.revision)].last();
    let previous = previous.and_then(|revision| fetcher.find(RevisionKey::tombstone(*revision)));
    previous.filter(|(previous, _)| previous.parent == leaf.parent).or_else(|| {
        let mut later = fetcher
            .checks
            .sums
            .table
            .from(Position::of(leaf.until?))
            .map(|entry| entry.position.key());
        fetcher.find(later.find(|key| deleted.binary_search_by_key(key, |record| record.at).is_err())?)
    })
}

/// Frees the proven leaves of an epoch. `base` is the commit on which `tx` builds. A leaf that has been moved or merged
/// since its proof is left to the ordinary deletes.
pub(crate) fn free_unread(
    tx: &mut WriteTx<'_>,
    bucket: BucketId,
    base: &ReadView,
    sealed: &EpochView,
) -> Result<(), BackendError> {
    assert_eq!(base.base().txid() + 1, tx.txid(), "the view is of another commit");
    let Some(fetcher) = Fetcher::new(base.keys()?) else { return Ok(()) };
    for proven in sealed.unread_leaves() {
        let Some((leaf, pages)) = fetcher.find(proven.first.key()) else {
            continue;
        };
        let is_unchanged = ProvenLeaf::of(&leaf, pages.start) == *proven;
        if is_unchanged && leaf.entries(fetcher.checks).all(|entry| sealed.deleted(entry.position.key())) {
            leaf.first.with_bytes(|key| tx.delete_leaf(bucket, key, pages))?;
        }
    }
    Ok(())
}
