//! The state of the watches on one stream, without I/O.
//!
//! Each watch has a *position*: the first revision whose events it has not returned. A new stream starts there. A quiet
//! watch's position would soon be compacted, so the table regularly asks the member for its progress.
//!
//! A member ignores that request while a watch on the stream names a future revision, even the next one. So a watch
//! that may be up to date first names none. If the member then confirms another revision, it starts again at its
//! position.

use std::collections::{BTreeMap, BTreeSet};

use api::pb::etcdserverpb::watch_request::RequestUnion;
use api::pb::etcdserverpb::{
    ResponseHeader, WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchResponse,
};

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
    attempt: Attempt,
}

/// A watch on the current stream.
#[derive(Default)]
struct Attempt {
    id: i64,
    /// It has named no revision, although it has a position.
    is_tentative: bool,
    /// Its position at first. Earlier events are dropped.
    floor: i64,
    /// The member's revision when it confirmed the watch.
    created_at: Option<i64>,
    /// The number of progress requests that were sent before it.
    earlier_polls: u64,
}

#[derive(Default)]
struct Stream {
    keys: BTreeMap<i64, WatchKey>,
    /// The IDs whose creation the member has not confirmed or rejected yet.
    unconfirmed: BTreeSet<i64>,
    next_id: i64,
    /// The ticket of the oldest progress request since the last response.
    unanswered: Option<Ticket>,
    polls: u64,
    /// The member has responded to or ignored at least this many of the `polls`.
    settled_polls: u64,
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

impl Stream {
    fn create(&mut self, key: WatchKey, entry: &mut Entry, is_tentative: bool) {
        // These are also the IDs that a server assigns if it ignores the requested one, as etcd's proxy does.
        let id = self.next_id;
        self.next_id += 1;
        entry.attempt = Attempt {
            id,
            is_tentative,
            floor: entry.request.start_revision,
            created_at: None,
            earlier_polls: self.polls,
        };
        self.keys.insert(id, key);
        self.unconfirmed.insert(id);
        self.outbox.push(RequestUnion::CreateRequest(WatchCreateRequest {
            watch_id: id,
            start_revision: if is_tentative { 0 } else { entry.request.start_revision },
            ..entry.request.clone()
        }));
    }

    fn cancel(&mut self, watch_id: i64) {
        self.keys.remove(&watch_id);
        self.outbox.push(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
    }

    fn request_progress(&mut self, ticket: Ticket) {
        self.unanswered.get_or_insert(ticket);
        self.polls += 1;
        self.outbox.push(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    }
}

impl Entry {
    fn advance(&mut self, position: i64) {
        self.has_predecessor |= position >= self.request.start_revision;
        self.request.start_revision = self.request.start_revision.max(position);
    }
}

impl Table {
    /// The cluster is known to have `reached` this revision; 0 if nothing is known.
    pub(crate) fn add(&mut self, request: WatchCreateRequest, reached: i64) -> WatchKey {
        self.last_key.0 += 1;
        let has_predecessor = reached > 0 && request.start_revision == reached + 1;
        let entry = self.entries.entry(self.last_key).or_insert(Entry {
            request,
            has_predecessor,
            attempt: Attempt::default(),
        });
        self.stream.create(self.last_key, entry, has_predecessor);
        self.last_key
    }

    pub(crate) fn remove(&mut self, key: WatchKey) {
        if let Some(entry) = self.entries.remove(&key) {
            self.stream.cancel(entry.attempt.id);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(crate) fn has_unconfirmed(&self) -> bool {
        self.entries.values().any(|entry| entry.attempt.created_at.is_none())
    }

    pub(crate) fn position(&self, key: WatchKey) -> i64 {
        self.entries.get(&key).map_or(0, |entry| entry.request.start_revision)
    }

    /// The request with which the watch at the lowest position would resume.
    pub(crate) fn oldest(&self) -> Option<&WatchCreateRequest> {
        self.entries
            .values()
            .map(|entry| &entry.request)
            .min_by_key(|request| request.start_revision)
    }

    /// Forgets the current stream, and queues the requests for a new one.
    pub(crate) fn restart(&mut self) {
        self.stream = Stream::default();
        for (key, entry) in &mut self.entries {
            self.stream.create(*key, entry, entry.has_predecessor);
        }
    }

    pub(crate) fn request_progress(&mut self) -> Ticket {
        self.requested.0 += 1;
        self.requested
    }

    pub(crate) fn owes_progress(&self) -> bool {
        self.answered < self.requested
    }

    pub(crate) fn take_requests(&mut self) -> Vec<RequestUnion> {
        if self.owes_progress() && self.stream.unanswered.is_none() {
            self.stream.request_progress(self.requested);
        }
        std::mem::take(&mut self.stream.outbox)
    }

    /// Also repeats a request that the member has ignored, as it does while a watch catches up.
    pub(crate) fn poll_progress(&mut self) {
        self.stream.request_progress(self.requested);
    }

    pub(crate) fn receive(&mut self, mut response: WatchResponse) -> Option<Update> {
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
            self.entries.remove(&key);
        } else if response.created {
            entry.attempt.created_at = Some(header.revision);
            if position == 0 {
                entry.advance(header.revision + 1);
            } else if entry.attempt.is_tentative && position != header.revision + 1 {
                stream.cancel(id);
                stream.create(key, entry, false);
            }
            return None;
        } else if let Some(last) = response.events.last() {
            // The next fragment may continue this revision.
            entry.advance(last.kv.as_ref()?.mod_revision + i64::from(!response.fragment));
            // etcd reads the revision for its confirmation only after the watch has begun.
            response
                .events
                .retain(|event| event.kv.as_ref().is_some_and(|kv| kv.mod_revision >= entry.attempt.floor));
            response.events.first()?;
        } else if header.revision + 1 < position {
            return None;
        } else {
            entry.advance(header.revision + 1);
        }
        Some(Update::Response(key, response))
    }

    /// etcd's confirmation of a watch can overtake an earlier progress response, which says nothing about that watch. A
    /// response is certainly later if it has a higher revision, or if no earlier request can be left.
    fn receive_progress(&mut self, header: ResponseHeader) -> Option<Update> {
        let attempts = self.entries.values().map(|entry| &entry.attempt);
        let older = attempts.filter(|it| it.created_at.is_some_and(|revision| revision < header.revision));
        let settled = older.map(|it| it.earlier_polls).fold(self.stream.settled_polls, u64::max);
        self.stream.settled_polls = settled + 1;
        for entry in self.entries.values_mut() {
            if entry.attempt.earlier_polls <= settled && entry.attempt.created_at.is_some() {
                entry.advance(header.revision + 1);
            }
        }
        self.answered = self.stream.unanswered.take().unwrap_or(self.answered);
        Some(Update::Progress(self.answered, header))
    }
}
