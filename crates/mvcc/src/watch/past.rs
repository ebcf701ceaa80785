//! An LRU cache of events read from the database. Watchers that catch up over the same revisions at about the same time
//! share one read of each chunk.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

use super::event::{SharedEvent, stored_event};
use super::router::{Router, Target};
use super::{History, HistoryError};

/// The maximum number of revisions in a chunk.
const PIECE_REVISIONS: usize = 1000;
/// Bytes of events in a chunk, rounded up to a whole transaction.
const PIECE_BYTES: usize = 64 << 10;
/// The limit on the size of all cached events.
const MOST_BYTES: usize = 8 << 20;
const MOST_PIECES: usize = 512;

/// The events of consecutive revisions. A transaction is never split.
#[derive(Debug, Default)]
pub(super) struct Piece {
    /// The last revision that the chunk covers.
    pub upto: i64,
    /// In revision order.
    events: Vec<Arc<SharedEvent>>,
    size: usize,
    /// Whether [`Chunk::matching`] has run before.
    seen: AtomicBool,
    /// Indexes into `events`, sorted by key and revision. Built on a repeated scan for few targets.
    by_key: OnceLock<Vec<u32>>,
}

/// Holds a chunk once it is loaded. The loading thread holds the lock, so others wait instead of reading it again.
type Place = Arc<Mutex<Option<Arc<Piece>>>>;

struct Kept {
    place: Place,
    /// `None` while the chunk is being loaded.
    upto: Option<i64>,
    size: usize,
    /// The value of `CacheState::lookups` at its last use.
    used: u64,
}

#[derive(Default)]
struct Pieces {
    /// By first revision.
    kept: BTreeMap<i64, Kept>,
    size: usize,
    asked: u64,
    /// The value of `lookups` at the last [`ChunkCache::evict_if_idle`].
    tidied: u64,
}

/// The most recently used chunks.
#[derive(Default)]
pub(super) struct Past {
    pieces: Mutex<Pieces>,
}

impl Past {
    /// Returns the chunk that contains revision `from`. If it has to be loaded, it ends at `upto` or earlier.
    pub fn read(&self, from: i64, upto: i64, history: &dyn History) -> Result<Arc<Piece>, HistoryError> {
        let (first, place, upto) = self.pieces.lock().find(from, upto);
        let mut piece = place.lock();
        if let Some(piece) = piece.as_ref() {
            return Ok(piece.clone());
        }
        let read = Arc::new(Piece::read(first, upto, history)?);
        *piece = Some(read.clone());
        drop(piece);
        self.pieces.lock().note(first, &place, &read);
        Ok(read)
    }

    /// Clears the cache if it was not used since the last call.
    pub fn tidy(&self) {
        let mut pieces = self.pieces.lock();
        let asked = pieces.asked;
        if std::mem::replace(&mut pieces.tidied, asked) == asked && asked > 0 {
            drop(pieces);
            self.forget();
        }
    }

    /// Drops all chunks, outside the lock.
    pub fn forget(&self) {
        let pieces = std::mem::take(&mut *self.pieces.lock());
        drop(pieces);
    }
}

impl Pieces {
    /// Finds or creates the slot for revision `from`. Returns the chunk's first revision, the slot, and the last
    /// revision to load if the slot is empty.
    fn find(&mut self, from: i64, upto: i64) -> (i64, Place, i64) {
        self.asked += 1;
        let used = self.asked;
        if let Some((first, kept)) = self.kept.range_mut(..=from).next_back()
            && (*first == from || kept.upto.is_some_and(|upto| upto >= from))
        {
            kept.used = used;
            return (*first, kept.place.clone(), upto);
        }
        // End before the next cached chunk, so that watchers with different start revisions converge on the same
        // chunks.
        let next = self.kept.range(from..).next().map_or(i64::MAX, |(next, _)| *next);
        let place = Place::default();
        let kept = Kept {
            place: place.clone(),
            upto: None,
            size: 0,
            used,
        };
        self.kept.insert(from, kept);
        (from, place, upto.min(next - 1))
    }

    /// Accounts for a loaded chunk, and evicts the least recently used ones beyond the limits.
    fn note(&mut self, first: i64, place: &Place, piece: &Piece) {
        // It may have been evicted while it was loading.
        let Some(kept) = self.kept.get_mut(&first).filter(|kept| Arc::ptr_eq(&kept.place, place)) else {
            return;
        };
        (kept.upto, kept.size) = (Some(piece.upto), piece.size);
        self.size += piece.size;
        while self.size > MOST_BYTES || self.kept.len() > MOST_PIECES {
            let oldest = self.kept.iter().min_by_key(|(_, kept)| kept.used).map(|(first, _)| *first);
            let Some(oldest) = oldest.and_then(|first| self.kept.remove(&first)) else {
                break;
            };
            self.size -= oldest.size;
        }
    }
}

impl Piece {
    fn read(from: i64, upto: i64, history: &dyn History) -> Result<Piece, HistoryError> {
        let mut piece = Piece { upto, ..Piece::default() };
        let (mut revisions, mut last, mut malformed) = (0, 0, None);
        history.scan(from, upto, &mut |revision, tombstone, kv| {
            if revision.main != last {
                if revisions == PIECE_REVISIONS || piece.size >= PIECE_BYTES {
                    piece.upto = last;
                    return ControlFlow::Break(());
                }
                revisions += 1;
                last = revision.main;
            }
            let Some(event) = stored_event(tombstone, kv) else {
                malformed = Some(revision);
                return ControlFlow::Break(());
            };
            let event = SharedEvent::new(revision.main, event);
            piece.size += event.size();
            piece.events.push(Arc::new(event));
            ControlFlow::Continue(())
        })?;
        match malformed {
            None => Ok(piece),
            Some(at) => Err(HistoryError(format!("revision {}_{} is not a key-value pair", at.main, at.sub))),
        }
    }

    /// Calls `visit` for each group of `router` and each of its matching events from revision `from` on. Each group's
    /// events come in revision order.
    pub fn matching(&self, from: i64, router: &Router, found: &mut dyn FnMut(u32, &Arc<SharedEvent>)) {
        let first = self.events.partition_point(|event| event.revision < from);
        let events = &self.events[first..];
        if self.seen.swap(true, Ordering::Relaxed) && router.len() * 16 < events.len() {
            for (group, target) in router.groups() {
                self.of(target, first, &mut |event| found(group, event));
            }
            return;
        }
        for event in events {
            router.groups_of(&event.event.key, &mut |group| found(group, event));
        }
    }

    /// Visits the events that match one target, from index `first` on.
    fn of(&self, target: &Target, first: usize, found: &mut dyn FnMut(&Arc<SharedEvent>)) {
        let key = |place: &u32| &self.events[*place as usize].event.key;
        let by_key = self.by_key.get_or_init(|| {
            let mut places: Vec<u32> = (0..self.events.len() as u32).collect();
            places.sort_by_key(key);
            places
        });
        let rest = &by_key[by_key.partition_point(|place| *key(place) < target.key)..];
        let mut places: Vec<u32> = rest[..rest.partition_point(|place| target.holds(key(place)))]
            .iter()
            .copied()
            .filter(|place| *place as usize >= first)
            .collect();
        places.sort_unstable();
        places.iter().for_each(|place| found(&self.events[*place as usize]));
    }
}
