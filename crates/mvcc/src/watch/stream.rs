//! One client's watch stream: handles its requests, and produces its responses.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use api::pb::etcdserverpb::watch_create_request::FilterType;
use api::pb::etcdserverpb::watch_request::RequestUnion;
use api::pb::etcdserverpb::{ResponseHeader, WatchCreateRequest, WatchRequest};
use bytes::Bytes;

use super::catch_up::yield_lock;
use super::hub::{Filters, State, Stream, SyncState, WatchHub, Watcher};
use super::intervals::UpperBound;
use super::queue::{EventsItem, Item, Queue};
use super::router::Target;
use super::{History, HistoryError, NO_WATCHER, RawWatchResponse};

/// The approximate bytes of events per poll, which bounds what is buffered when a client stops reading.
const POLL_BYTES: usize = 64 << 10;
/// The maximum number of queued responses per poll.
const POLL_RESPONSES: usize = 256;

/// etcd's messages for rejected create requests.
mod rejection {
    pub(crate) const EMPTY_RANGE: &str = "mvcc: watcher range is empty";
    pub(crate) const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";
    pub(crate) const NEGATIVE_REVISION: &str = "etcdserver: mvcc: required revision has been compacted";
}

/// The result of [`WatchStream::poll`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Polled {
    /// More may be ready. Poll again after writing these responses.
    More,
    /// Nothing is ready. Wait for the wake callback.
    Idle,
}

/// One watch stream of a client. Dropping it cancels its watchers. All methods take `&self`, so one task can handle
/// requests while another polls for responses.
pub struct WatchStream {
    hub: Arc<WatchHub>,
    number: u32,
    queue: Arc<Queue>,
}

impl WatchStream {
    pub(super) fn new(hub: Arc<WatchHub>, number: u32, queue: Arc<Queue>) -> WatchStream {
        WatchStream { hub, number, queue }
    }

    /// Handles a request. Its response comes from [`WatchStream::poll`]. The caller checks permissions first (see
    /// [`WatchStream::refuse`]), except for a negative start revision, whose rejection takes precedence.
    pub fn handle(&self, request: WatchRequest) {
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => self.create(create),
            Some(RequestUnion::CancelRequest(cancel)) => self.cancel(cancel.watch_id),
            Some(RequestUnion::ProgressRequest(_)) => self.request_progress(),
            None => {}
        }
    }

    /// The key and range end of a create request, for the permission check. An empty key means the smallest key, 0x00.
    pub fn permission_range(request: &WatchCreateRequest) -> (Bytes, Bytes) {
        let key = if request.key.is_empty() {
            Bytes::from_static(&[0])
        } else {
            request.key.clone()
        };
        (key, request.range_end.clone())
    }

    /// Rejects a create request that failed the permission check.
    pub fn refuse(&self, reason: &str) {
        self.hub.dispatch();
        let revision = self.hub.state.lock().routed;
        self.wake_if(self.queue.push_rejection(revision, reason));
    }

    /// The number of queued responses. The server should stop reading requests while it is high.
    pub fn backlog(&self) -> usize {
        self.queue.len()
    }

    /// Whether a watcher lags. The next [`WatchStream::poll`] may then read the database, so it belongs on a thread
    /// that may block.
    pub fn is_behind(&self) -> bool {
        self.queue.lagging.load(Ordering::Relaxed) > 0
    }

    /// Whether the next [`WatchStream::poll`] may read as many previous values as a list reads values.
    pub fn has_long_lookup(&self) -> bool {
        self.queue.has_long_lookup(POLL_RESPONSES)
    }

    fn create(&self, request: WatchCreateRequest) {
        // Without a start revision, the watcher starts after all appended events, whether or not they are routed yet.
        if !self.hub.has_high_fanout() {
            self.hub.dispatch();
        }
        let mut state = self.hub.state.lock();
        let head = self.hub.event_log.lock().head();
        let wake = match self.add_watcher(&mut state, request, head) {
            Ok(watch_id) => {
                let created = RawWatchResponse {
                    watch_id,
                    revision: head,
                    created: true,
                    ..RawWatchResponse::default()
                };
                self.queue.push(created)
            }
            Err(reason) => self.queue.push_rejection(head, reason),
        };
        drop(state);
        self.wake_if(wake);
    }

    /// Adds a watcher and returns its ID. `head` is the store's current revision.
    fn add_watcher(&self, state: &mut State, request: WatchCreateRequest, head: i64) -> Result<i64, &'static str> {
        if request.start_revision < 0 {
            return Err(rejection::NEGATIVE_REVISION);
        }
        let (key, range_end) = WatchStream::permission_range(&request);
        let until = match range_end.as_ref() {
            [] => None,
            [0] => Some(UpperBound::Unbounded),
            end if end <= key.as_ref() => return Err(rejection::EMPTY_RANGE),
            _ => Some(UpperBound::Before(range_end)),
        };
        let target = Target { key, until };
        let stream = state.streams.at_mut(self.number);
        let id = stream.choose_id(request.watch_id).ok_or(rejection::DUPLICATE_ID)?;
        let start = request.start_revision;
        let behind = start != 0 && start <= head;
        let next = if behind { start } else { start.max(head + 1) };
        let watcher = Watcher {
            stream: self.number,
            queue: self.queue.clone(),
            id,
            target: target.clone(),
            start,
            next,
            filters: Filters {
                no_put: request.filters.contains(&(FilterType::Noput as i32)),
                no_delete: request.filters.contains(&(FilterType::Nodelete as i32)),
            },
            prev_kv: request.prev_kv,
            fragment: request.fragment,
            progress_notify: request.progress_notify,
            idle: true,
            sync_state: SyncState::Synced,
        };
        let number = state.watchers.insert(watcher);
        stream.ids.insert(id, number);
        if start > head {
            *stream.future_starts.entry(start).or_default() += 1;
        }
        self.queue.watchers.fetch_add(1, Ordering::Relaxed);
        self.hub.counters.watchers.fetch_add(1, Ordering::Relaxed);
        if behind {
            state.start_catch_up(number);
            self.queue.lagging.fetch_add(1, Ordering::SeqCst);
            self.hub.counters.slow_watchers.fetch_add(1, Ordering::Relaxed);
        } else {
            state.router.insert(&target, number);
        }
        Ok(id)
    }

    /// The ID, key and range end of each watcher, except those that a compaction has cancelled.
    pub fn watched(&self) -> Vec<(i64, Bytes, Bytes)> {
        let state = self.hub.state.lock();
        let watchers = state.streams.at(self.number).ids.values().map(|number| state.watchers.at(*number));
        let mut watched: Vec<_> = watchers
            .filter(|watcher| watcher.sync_state != SyncState::Compacted)
            .map(|watcher| (watcher.id, watcher.target.key.clone(), watcher.target.range_end()))
            .collect();
        drop(state);
        // Hide the hash map's order.
        watched.sort_unstable_by_key(|(id, ..)| *id);
        watched
    }

    /// The key of the watcher that is furthest behind, and the number of revisions that it has yet to see.
    pub fn lag(&self) -> Option<(Bytes, u64)> {
        let state = self.hub.state.lock();
        let ids = &state.streams.at(self.number).ids;
        let queued = self
            .queue
            .oldest_events()
            .and_then(|(id, revision)| Some((state.watchers.at(*ids.get(&id)?), revision)));
        let behind = ids.values().map(|number| state.watchers.at(*number));
        let behind = behind.filter(|watcher| matches!(watcher.sync_state, SyncState::Behind(_)));
        let (watcher, next) = behind
            .map(|watcher| (watcher, watcher.next))
            .chain(queued)
            .min_by_key(|(_, next)| *next)?;
        Some((watcher.target.key.clone(), u64::try_from(state.routed + 1 - next).ok()?))
    }

    /// Cancels a watcher on the server's initiative. Its queued events are delivered before the cancellation.
    pub fn revoke(&self, watch_id: i64, reason: &str) {
        self.cancel_with_reason(watch_id, reason);
    }

    fn cancel(&self, watch_id: i64) {
        self.cancel_with_reason(watch_id, "");
    }

    fn cancel_with_reason(&self, watch_id: i64, reason: &str) {
        self.hub.dispatch();
        let mut state = self.hub.state.lock();
        let Some(number) = state.streams.at_mut(self.number).ids.remove(&watch_id) else {
            return;
        };
        self.remove_watcher(&mut state, number);
        let canceled = RawWatchResponse {
            watch_id,
            revision: state.routed,
            canceled: true,
            cancel_reason: reason.to_owned(),
            ..RawWatchResponse::default()
        };
        let wake = self.queue.push(canceled);
        drop(state);
        self.wake_if(wake);
    }

    /// Removes a watcher from the hub and updates the counters. The caller removes its ID from the stream.
    fn remove_watcher(&self, state: &mut State, number: u32) {
        let watcher = state.watchers.remove(number);
        self.queue.watchers.fetch_sub(1, Ordering::Relaxed);
        self.hub.counters.watchers.fetch_sub(1, Ordering::Relaxed);
        match watcher.sync_state {
            SyncState::Synced => state.router.remove(number),
            SyncState::Behind(_) => {
                state.streams.at_mut(self.number).catch_up.departures += 1;
                self.hub.decrement_lagging(&self.queue);
            }
            SyncState::Compacted => state.streams.at_mut(self.number).compacted -= 1,
        }
        state.streams.at_mut(self.number).remove_future_start(watcher.start);
    }

    /// Responds to a progress request for the whole stream. The request is ignored unless all watchers are synced.
    fn request_progress(&self) {
        self.hub.dispatch();
        let mut state = self.hub.state.lock();
        let routed = state.routed;
        if !state.streams.at_mut(self.number).is_synced(routed) {
            return;
        }
        let wake = self.queue.push_progress(NO_WATCHER, routed);
        drop(state);
        self.wake_if(wake);
    }

    /// Sends a progress notification to every idle, synced watcher that requested them. Call it once per progress
    /// interval.
    pub fn notify_progress(&self) {
        self.hub.dispatch();
        let mut state = self.hub.state.lock();
        let State {
            watchers, streams, routed, ..
        } = &mut *state;
        let stream = streams.at(self.number);
        let mut numbers: Vec<_> = stream
            .ids
            .values()
            .copied()
            .filter(|number| watchers.at(*number).progress_notify)
            .collect();
        numbers.sort_unstable();
        let mut wake = false;
        for number in numbers {
            let watcher = watchers.at_mut(number);
            if std::mem::replace(&mut watcher.idle, true) && is_synced(watcher, *routed) {
                wake |= self.queue.push_progress(watcher.id, *routed);
            }
        }
        drop(state);
        self.wake_if(wake);
    }

    /// Appends ready responses to `out`: about 64 KiB of events, but at least one response if any is ready. If a
    /// watcher lags, it reads a part of the database, which may yield none. Only one task may poll at a time.
    ///
    /// # Errors
    /// The database cannot be read. The caller must discard `out`, and close the stream. But if only a page was cold,
    /// `out` is valid, and the next poll continues after it.
    pub fn poll(
        &self,
        history: &dyn History,
        header: &ResponseHeader,
        out: &mut Vec<RawWatchResponse>,
    ) -> Result<Polled, HistoryError> {
        let mut has_read = false;
        loop {
            let Some(items) = self.queue.take(POLL_RESPONSES, POLL_BYTES) else {
                return Ok(Polled::Idle);
            };
            if !items.is_empty() {
                let mut items = items.into_iter();
                while let Some(item) = items.next() {
                    match item {
                        Item::Control(response) => out.push(*response),
                        Item::Events(events) => {
                            if let Err(error) = self.send(&events, items.as_slice(), history, header, out) {
                                self.queue.put_back(std::iter::once(Item::Events(events)).chain(items));
                                return Err(error);
                            }
                        }
                    }
                }
                return Ok(Polled::More);
            }
            // A watcher of a quiet range finds nothing in millions of revisions. Meanwhile, its stream must accept
            // further watchers, and other streams must get their turns, so that they all share the reads.
            if std::mem::replace(&mut has_read, true) {
                return Ok(Polled::More);
            }
            self.hub.catch_up(self.number, history)?;
        }
    }

    fn send(
        &self,
        item: &EventsItem,
        later: &[Item],
        history: &dyn History,
        header: &ResponseHeader,
        out: &mut Vec<RawWatchResponse>,
    ) -> Result<(), HistoryError> {
        let EventsItem {
            watch_id,
            revision,
            ref list,
            prev_kv,
            fragment,
        } = *item;
        let count = list.len() as u64;
        let events = if prev_kv {
            list.with_previous(history, self.hub.compact_revision(), &|| self.queue.lists_with_previous(later))?
        } else {
            list.plain()
        };
        let response = RawWatchResponse {
            watch_id,
            revision,
            events: events.into(),
            ..RawWatchResponse::default()
        };
        self.hub.counters.pending_events.fetch_sub(count, Ordering::Relaxed);
        self.hub.counters.events_total.fetch_add(count, Ordering::Relaxed);
        if fragment {
            out.extend(response.fragments(header, self.hub.fragment_bytes));
        } else {
            out.push(response);
        }
        Ok(())
    }

    fn wake_if(&self, wake: bool) {
        if wake {
            self.queue.wake();
        }
    }
}

/// Whether `routed` may be reported as this watcher's progress. It must not be below the start revision, because the
/// client would resume from there.
fn is_synced(watcher: &Watcher, routed: i64) -> bool {
    watcher.sync_state == SyncState::Synced && watcher.start <= routed
}

impl Stream {
    /// Whether the stream has watchers, and [`is_synced`] holds for all of them.
    fn is_synced(&mut self, routed: i64) -> bool {
        while self.future_starts.first_key_value().is_some_and(|(start, _)| *start <= routed) {
            self.future_starts.pop_first();
        }
        let behind = self.queue.lagging.load(Ordering::SeqCst);
        !self.ids.is_empty() && behind == 0 && self.compacted == 0 && self.future_starts.is_empty()
    }

    /// Updates `future_starts` for a removed watcher.
    fn remove_future_start(&mut self, start: i64) {
        if let Some(count) = self.future_starts.get_mut(&start) {
            *count -= 1;
            if *count == 0 {
                self.future_starts.remove(&start);
            }
        }
    }

    /// The requested ID, or the next free one if that is 0. `None` if the requested ID is in use.
    fn choose_id(&mut self, requested: i64) -> Option<i64> {
        if requested != 0 {
            return (!self.ids.contains_key(&requested)).then_some(requested);
        }
        while self.ids.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        Some(self.next_id - 1)
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        let ids = std::mem::take(&mut self.hub.state.lock().streams.at_mut(self.number).ids);
        let mut numbers: Vec<u32> = ids.into_values().collect();
        // The order of removal determines which slots later watchers get, so it must not be the hash map's.
        numbers.sort_unstable();
        let mut state = self.hub.state.lock();
        for (at, number) in numbers.into_iter().enumerate() {
            self.remove_watcher(&mut state, number);
            yield_lock(&mut state, at);
        }
        state.streams.remove(self.number);
        drop(state);
        self.hub.counters.streams.fetch_sub(1, Ordering::Relaxed);
        let unsent = self.queue.drain();
        self.hub.counters.pending_events.fetch_sub(unsent, Ordering::Relaxed);
    }
}
