//! The state of the watches on one stream, without I/O.
//!
//! Each watch has a *position*: the first revision whose events it has not returned. A new stream starts there. A quiet
//! watch's position would soon be compacted, so the table regularly asks the member for its progress.
//!
//! A member ignores that request while a watch on the stream starts at a future revision. So a watch starts one revision
//! before its position if that is known to exist, and the table drops the events of that revision.

use std::collections::{BTreeMap, BTreeSet};

use api::pb::etcdserverpb::watch_request::RequestUnion;
use api::pb::etcdserverpb::{
    ResponseHeader, WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchResponse,
};
use api::pb::mvccpb::Event;

/// The watch ID of responses that belong to no single watch.
pub const NO_WATCH: i64 = -1;

/// Names a watch across streams.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WatchKey(u64);

/// Numbers the progress requests of the table's user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(u64);

#[derive(Debug, PartialEq)]
pub enum Update {
    /// Events, a periodic notification, or a cancellation, which also removes the watch.
    Response(WatchKey, WatchResponse),
    /// The member's revision at some time after the request with this ticket. Only the positions tell which watches
    /// have reached it.
    Progress(Ticket, ResponseHeader),
}

struct Entry {
    /// Its `start_revision` is the position, or 0 until a watch from the current revision is created.
    request: WatchCreateRequest,
    /// The cluster has reached the revision before the position.
    has_predecessor: bool,
    /// Its ID on the current stream.
    id: i64,
    /// The start revision that the member got.
    start: i64,
    /// The position at that time. Earlier events are dropped.
    floor: i64,
}

/// The oldest progress request without a response.
#[derive(Clone, Copy)]
struct Unanswered {
    ticket: Ticket,
    /// etcd can confirm a later watch before it sends the response, which says nothing about that watch.
    ids_below: i64,
}

#[derive(Default)]
struct Stream {
    keys: BTreeMap<i64, WatchKey>,
    /// The IDs whose creation the member has not confirmed or rejected yet.
    unconfirmed: BTreeSet<i64>,
    next_id: i64,
    unanswered: Option<Unanswered>,
    outbox: Vec<RequestUnion>,
}

#[derive(Default)]
pub(super) struct Table {
    entries: BTreeMap<WatchKey, Entry>,
    last_key: WatchKey,
    requested: Ticket,
    answered: Ticket,
    stream: Stream,
}

fn revision(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

impl Stream {
    fn create(&mut self, key: WatchKey, entry: &mut Entry, start: i64) {
        // These are also the IDs that a server assigns if it ignores the requested one, as etcd's proxy does.
        (entry.id, entry.start, entry.floor) = (self.next_id, start, entry.request.start_revision);
        self.next_id += 1;
        self.keys.insert(entry.id, key);
        self.unconfirmed.insert(entry.id);
        self.outbox.push(RequestUnion::CreateRequest(WatchCreateRequest {
            watch_id: entry.id,
            start_revision: start,
            ..entry.request.clone()
        }));
    }

    fn cancel(&mut self, watch_id: i64) {
        self.keys.remove(&watch_id);
        self.outbox.push(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
    }

    fn request_progress(&mut self, ticket: Ticket) {
        self.unanswered.get_or_insert(Unanswered {
            ticket,
            ids_below: self.next_id,
        });
        self.outbox.push(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    }
}

impl Entry {
    fn early_start(&self) -> i64 {
        self.request.start_revision - i64::from(self.has_predecessor && self.request.start_revision > 1)
    }

    fn advance(&mut self, position: i64) {
        self.has_predecessor |= position >= self.request.start_revision;
        self.request.start_revision = self.request.start_revision.max(position);
    }
}

impl Table {
    /// The cluster is known to have `reached` this revision; 0 if nothing is known.
    pub fn add(&mut self, request: WatchCreateRequest, reached: i64) -> WatchKey {
        self.last_key.0 += 1;
        let start = request.start_revision;
        let entry = self.entries.entry(self.last_key).or_insert(Entry {
            request,
            has_predecessor: start == reached + 1,
            id: NO_WATCH,
            start,
            floor: start,
        });
        self.stream.create(self.last_key, entry, entry.early_start());
        self.last_key
    }

    pub fn remove(&mut self, key: WatchKey) {
        if let Some(entry) = self.entries.remove(&key) {
            self.stream.cancel(entry.id);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub fn position(&self, key: WatchKey) -> i64 {
        self.entries.get(&key).map_or(0, |entry| entry.request.start_revision)
    }

    /// The request with which the watch at the lowest position would resume.
    pub fn oldest(&self) -> Option<&WatchCreateRequest> {
        self.entries
            .values()
            .map(|entry| &entry.request)
            .min_by_key(|request| request.start_revision)
    }

    /// Forgets the current stream, and queues the requests for a new one.
    pub fn restart(&mut self) {
        self.stream = Stream::default();
        for (key, entry) in &mut self.entries {
            self.stream.create(*key, entry, entry.early_start());
        }
    }

    pub fn request_progress(&mut self) -> Ticket {
        self.requested.0 += 1;
        self.requested
    }

    pub fn owes_progress(&self) -> bool {
        self.answered < self.requested
    }

    pub fn take_requests(&mut self) -> Vec<RequestUnion> {
        if self.owes_progress() && self.stream.unanswered.is_none() {
            self.stream.request_progress(self.requested);
        }
        std::mem::take(&mut self.stream.outbox)
    }

    /// Also repeats a request that the member has ignored, as it does while a watch catches up.
    pub fn poll_progress(&mut self) {
        self.stream.request_progress(self.requested);
    }

    pub fn receive(&mut self, mut response: WatchResponse) -> Option<Update> {
        let (header, stream) = (response.header.unwrap_or_default(), &mut self.stream);
        let id = match response.watch_id {
            // A rejection names no watch, but requests are handled in order.
            NO_WATCH if response.created => *stream.unconfirmed.first()?,
            NO_WATCH => return self.receive_progress(header),
            id => id,
        };
        stream.unconfirmed.remove(&id);
        let key = *stream.keys.get(&id)?;
        let entry = self.entries.get_mut(&key)?;
        let position = entry.request.start_revision;
        if response.watch_id != NO_WATCH {
            response.watch_id = entry.request.watch_id;
        }
        if response.canceled {
            // etcd keeps a compacted watch until it is cancelled, and reports no progress meanwhile.
            stream.cancel(id);
            if entry.start < position && (1..=position).contains(&response.compact_revision) {
                stream.create(key, entry, position);
                return None;
            }
            self.entries.remove(&key);
        } else if let Some(last) = response.events.last() {
            // The next fragment may continue this revision.
            entry.advance(revision(last) + i64::from(!response.fragment));
            response.events.retain(|event| revision(event) >= entry.floor);
            response.events.first()?;
        } else if response.created {
            if position == 0 {
                entry.advance(header.revision + 1);
            }
            return None;
        } else if header.revision + 1 < position {
            return None;
        } else {
            entry.advance(header.revision + 1);
        }
        Some(Update::Response(key, response))
    }

    fn receive_progress(&mut self, header: ResponseHeader) -> Option<Update> {
        let Unanswered { ticket, ids_below } = self.stream.unanswered.take()?;
        for entry in self.entries.values_mut() {
            if entry.id < ids_below && !self.stream.unconfirmed.contains(&entry.id) {
                entry.advance(header.revision + 1);
            }
        }
        self.answered = ticket;
        Some(Update::Progress(ticket, header))
    }
}
