//! Large range responses, encoded as the client reads them.
//!
//! Stored revisions are immutable, so a cursor reads from the current view and keeps no database page from being reused.
//! Only a compaction past its revision pins a view for it, before deleting anything. An idle cursor loses its plan and
//! its view; it resumes if its revision is still there.

use std::sync::{Arc, Weak};

use api::pb::etcdserverpb::{RangeRequest, ResponseHeader};
use backend::{Backend, ReadView};
use bytes::Bytes;
use parking_lot::Mutex;

use super::plan::Plan;
use crate::{MvccError, Store};

/// Sweeps, one per second, after which an unread cursor is released.
const IDLE_SWEEPS: u32 = 30;
/// The same while the plans of all cursors exceed their budget.
const IDLE_SWEEPS_OVER_BUDGET: u32 = 3;
/// Sweeps after which even a reading client loses a pinned view, because the database file grows meanwhile.
const PINNED_SWEEPS: u32 = 600;

struct CursorState {
    plan: Arc<Plan>,
    revision: i64,
    backend: Backend,
    pinned: Option<ReadView>,
    idle_sweeps: u32,
    pinned_sweeps: u32,
}

type Slot = Mutex<Option<CursorState>>;

/// The open cursors of a store.
#[derive(Default)]
pub(crate) struct Cursors(Mutex<Vec<Weak<Slot>>>);

impl Cursors {
    fn open(&self) -> Vec<Arc<Slot>> {
        let mut slots = self.0.lock();
        slots.retain(|slot| slot.strong_count() > 0);
        slots.iter().filter_map(Weak::upgrade).collect()
    }

    /// Must be called before a compaction to `revision` deletes from the database.
    pub(crate) fn pin_before(&self, revision: i64) {
        for slot in self.open() {
            if let Some(state) = slot.lock().as_mut().filter(|state| state.revision < revision) {
                state.pinned.get_or_insert_with(|| state.backend.view());
            }
        }
    }
}

/// An encoded `RangeResponse`, of which only the first chunks may be encoded so far.
pub struct OpenRange {
    pub first: Vec<Bytes>,
    /// The length of the whole response.
    pub len: usize,
    pub cursor: RangeCursor,
}

/// Encodes any part of one response on demand.
pub struct RangeCursor {
    store: Store,
    request: RangeRequest,
    header: ResponseHeader,
    slot: Arc<Slot>,
}

impl RangeCursor {
    /// Returns at least `bytes` of the response from `offset` on, or all that is left.
    ///
    /// # Errors
    /// `Compacted` if the cursor was released and its revision has been compacted.
    pub fn read(&self, offset: usize, bytes: usize) -> Result<Vec<Bytes>, MvccError> {
        loop {
            // The view is taken under the lock, so it either is the pinned one or precedes the compaction's deletes.
            let state = self.slot.lock().as_mut().map(|state| {
                state.idle_sweeps = 0;
                (state.plan.clone(), state.pinned.clone().unwrap_or_else(|| state.backend.view()))
            });
            match state {
                Some((plan, view)) => return plan.read(view.keys()?, offset, bytes),
                None => drop(self.plan(|_| 0)?),
            }
        }
    }

    /// Returns the beginning of the response, its length and the header's revision.
    fn plan(&self, first: impl Fn(usize) -> usize) -> Result<(Vec<Bytes>, usize, i64), MvccError> {
        let core = self.store.inner.core.load_full();
        // `Core::read` repeats this if a compaction began before the slot was filled.
        let planned = core.read(self.request.revision, |reader| {
            let revision = if self.header.revision > 0 {
                self.header.revision
            } else {
                reader.current
            };
            let (plan, chunks) = Plan::new(reader, &self.request, ResponseHeader { revision, ..self.header }, &first)?;
            let len = plan.len();
            *self.slot.lock() = Some(CursorState {
                plan: Arc::new(plan),
                revision: reader.resolve_revision(self.request.revision)?,
                backend: core.backend.pinned(),
                pinned: None,
                idle_sweeps: 0,
                pinned_sweeps: 0,
            });
            Ok((chunks, len, revision))
        });
        planned.inspect_err(|_| *self.slot.lock() = None)
    }
}

impl Store {
    /// Executes a Range like [`Store::range`], and encodes it with this header and the store's revision. `first` maps
    /// the length of the response to the number of bytes to encode now.
    pub fn open_range(
        &self,
        request: RangeRequest,
        header: ResponseHeader,
        first: impl Fn(usize) -> usize,
    ) -> Result<OpenRange, MvccError> {
        let mut cursor = RangeCursor {
            store: self.clone(),
            request,
            header: ResponseHeader { revision: 0, ..header },
            slot: Arc::default(),
        };
        self.inner.cursors.0.lock().push(Arc::downgrade(&cursor.slot));
        let (first, len, revision) = cursor.plan(first)?;
        cursor.header.revision = revision;
        if cursor.request.revision <= 0 {
            cursor.request.revision = revision;
        }
        Ok(OpenRange { first, len, cursor })
    }

    /// Releases idle cursors, sooner if their plans hold more than `budget` bytes. Call it once per second.
    pub fn sweep_cursors(&self, budget: usize) {
        super::chunk::sweep();
        let open = self.inner.cursors.open();
        let memory: usize = open.iter().filter_map(|slot| Some(slot.lock().as_ref()?.plan.memory())).sum();
        let limit = if memory > budget { IDLE_SWEEPS_OVER_BUDGET } else { IDLE_SWEEPS };
        for slot in open {
            slot.lock().take_if(|state| {
                state.idle_sweeps += 1;
                state.pinned_sweeps += u32::from(state.pinned.is_some());
                state.idle_sweeps > limit || state.pinned_sweeps > PINNED_SWEEPS
            });
        }
    }
}
