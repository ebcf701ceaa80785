//! The unsent responses of one watch stream.
//!
//! Event responses are bounded in number and in bytes: a watcher that finds the queue full falls behind. Control
//! responses are always accepted, so the server stops reading requests when too many are queued.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

use super::event::{EventList, FORESEEN_EVENTS};
use super::overflow::Overflow;
use super::{NO_WATCHER, RawWatchResponse};

/// The limit on queued event responses, in addition to two per watcher.
const MAX_RESPONSES: usize = 256;
/// The limit on queued event bytes. Consecutive responses that share an event list are charged once.
pub(super) const MAX_BYTES: usize = 4 << 20;
/// etcd queues this many responses of any size, one for a blocked watcher included. Up to here, a queue may use the
/// [`Overflow`].
const MAX_LARGE_RESPONSES: usize = 129;

#[derive(Debug)]
pub(super) enum Item {
    /// A create, cancel or progress response.
    Control(Box<RawWatchResponse>),
    Events(EventsItem),
}

#[derive(Debug)]
pub(super) struct EventsItem {
    pub watch_id: i64,
    /// `header.revision`.
    pub revision: i64,
    pub list: Arc<EventList>,
    pub prev_kv: bool,
    pub fragment: bool,
}

/// The queue is full.
pub(super) struct Full;

#[derive(Default)]
struct State {
    items: VecDeque<(Item, usize)>,
    responses: usize,
    bytes: usize,
    /// The stream's task has been woken, and has not yet found the queue empty.
    woken: bool,
}

pub(super) struct Queue {
    state: Mutex<State>,
    wake: Arc<dyn Fn() + Send + Sync>,
    /// The number of watchers on the stream.
    pub watchers: AtomicUsize,
    /// How many of them are catching up.
    pub lagging: AtomicUsize,
}

impl State {
    fn push(&mut self, item: EventsItem) {
        let same = matches!(self.items.back(), Some((Item::Events(last), _)) if Arc::ptr_eq(&last.list, &item.list));
        let charge = if same { 0 } else { item.list.size() };
        self.responses += 1;
        self.bytes += charge;
        self.items.push_back((Item::Events(item), charge));
    }
}

impl Queue {
    pub(crate) fn new(wake: Arc<dyn Fn() + Send + Sync>) -> Queue {
        Queue {
            state: Mutex::default(),
            wake,
            watchers: AtomicUsize::new(0),
            lagging: AtomicUsize::new(0),
        }
    }

    /// Queues events. Returns true if the caller must wake the stream.
    pub(crate) fn push_events(&self, item: EventsItem, overflow: &Arc<Overflow>) -> Result<bool, Full> {
        let mut state = self.state.lock();
        let has_room =
            state.bytes < MAX_BYTES || state.responses < MAX_LARGE_RESPONSES && item.list.is_covered_by(overflow);
        if state.responses >= MAX_RESPONSES + 2 * self.watchers.load(Ordering::Relaxed) || !has_room {
            return Err(Full);
        }
        state.push(item);
        Ok(!std::mem::replace(&mut state.woken, true))
    }

    /// Queues the events of a catch-up step, ignoring the limits. The queue was empty before the step, and the stream
    /// is being polled.
    pub(crate) fn push_catch_up(&self, item: EventsItem) {
        self.state.lock().push(item);
    }

    /// Queues a control response. Returns true if the caller must wake the stream.
    pub(crate) fn push(&self, response: RawWatchResponse) -> bool {
        let mut state = self.state.lock();
        state.items.push_back((Item::Control(Box::new(response)), 0));
        !std::mem::replace(&mut state.woken, true)
    }

    pub(crate) fn push_progress(&self, watch_id: i64, revision: i64) -> bool {
        self.push(RawWatchResponse {
            watch_id,
            revision,
            ..RawWatchResponse::default()
        })
    }

    pub(crate) fn push_rejection(&self, revision: i64, reason: &str) -> bool {
        let cancel_reason = reason.to_owned();
        self.push(RawWatchResponse {
            watch_id: NO_WATCHER,
            revision,
            created: true,
            canceled: true,
            cancel_reason,
            ..RawWatchResponse::default()
        })
    }

    /// Requests a poll without queuing anything. Returns true if the caller must wake the stream.
    pub(crate) fn request_wake(&self) -> bool {
        !std::mem::replace(&mut self.state.lock().woken, true)
    }

    /// Takes up to `max_items` items, and stops once they reach `max_bytes`. Returns `None` if the queue is empty and
    /// no watcher lags. The next push then wakes the stream.
    pub(crate) fn take(&self, max_items: usize, max_bytes: usize) -> Option<Vec<Item>> {
        let mut state = self.state.lock();
        let (mut taken, mut size) = (Vec::new(), 0);
        while taken.len() < max_items && size < max_bytes {
            let Some((item, charge)) = state.items.pop_front() else { break };
            state.bytes -= charge;
            if let Item::Events(events) = &item {
                state.responses -= 1;
                size += events.list.size();
            }
            taken.push(item);
        }
        if taken.is_empty() && self.lagging.load(Ordering::SeqCst) == 0 {
            state.woken = false;
            return None;
        }
        Some(taken)
    }

    /// Returns taken items to the front. Their bytes, those of one poll, no longer count.
    pub(crate) fn put_back(&self, items: impl DoubleEndedIterator<Item = Item>) {
        let mut state = self.state.lock();
        for item in items.rev() {
            state.responses += usize::from(matches!(item, Item::Events(_)));
            state.items.push_front((item, 0));
        }
    }

    /// The next lists that are sent with previous values: those of the `taken` items, and then the queued ones.
    pub(crate) fn lists_with_previous(&self, taken: &[Item]) -> Vec<Arc<EventList>> {
        let state = self.state.lock();
        let items = taken.iter().chain(state.items.iter().map(|(item, _)| item)).take(FORESEEN_EVENTS);
        let list_of = |item: &Item| match item {
            Item::Events(item) if item.prev_kv => Some(item.list.clone()),
            _ => None,
        };
        items.filter_map(list_of).collect()
    }

    /// Whether one of the first `max_items` items needs more previous values than one group of reads fetches.
    pub(crate) fn has_long_lookup(&self, max_items: usize) -> bool {
        let is_long = |item: &Item| matches!(item, Item::Events(it) if it.prev_kv && it.list.len() > FORESEEN_EVENTS);
        self.state.lock().items.iter().take(max_items).any(|(item, _)| is_long(item))
    }

    /// Empties the queue, and returns the number of events that it held.
    pub(crate) fn drain(&self) -> u64 {
        let items = std::mem::take(&mut self.state.lock().items);
        let events = items.iter().map(|(item, _)| {
            if let Item::Events(events) = item {
                events.list.len() as u64
            } else {
                0
            }
        });
        events.sum()
    }

    /// The watcher and first revision of the oldest waiting events.
    pub(crate) fn oldest_events(&self) -> Option<(i64, i64)> {
        self.state.lock().items.iter().find_map(|(item, _)| match item {
            Item::Events(item) => Some((item.watch_id, item.list.first_revision())),
            Item::Control(_) => None,
        })
    }

    pub(crate) fn len(&self) -> usize {
        self.state.lock().items.len()
    }

    pub(crate) fn wake(&self) {
        (self.wake)();
    }
}
