//! Checks etcd's watch guarantees: events are ordered, unique, complete, atomic per revision and resumable. A progress
//! notification is a bookmark: no event up to its revision may follow it.

use std::fmt;

use api::pb::etcdserverpb::watch_create_request::FilterType;
use api::pb::etcdserverpb::{WatchCreateRequest, WatchResponse};
use api::pb::mvccpb::Event;
use api::pb::mvccpb::event::EventType;

use super::Revision;
use super::timeline::{Timeline, is_in_range};

/// Checks one watch of a key range, across all the streams on which it is resumed.
#[derive(Clone, Debug)]
pub struct WatchChecker {
    create: WatchCreateRequest,
    /// All events before this revision have arrived. 0 until a watch without a start revision is created.
    next: Revision,
    pub events: u64,
    /// How often a compaction has cancelled the watch.
    pub compacted: u64,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Fault {
    /// These events are older than `next`, were not requested, or differ from the timeline.
    Unexpected { next: Revision, events: Vec<Event> },
    /// These events were skipped.
    Missing { next: Revision, events: Vec<Event> },
    /// The watch was cancelled as compacted, although its next revision still exists.
    NotCompacted { next: Revision, compacted: Revision },
}

impl WatchChecker {
    /// If `create.start_revision` is 0, the watch starts after the revision of its `created` response.
    pub fn new(create: WatchCreateRequest) -> WatchChecker {
        WatchChecker {
            next: create.start_revision,
            create,
            events: 0,
            compacted: 0,
        }
    }

    /// The request that creates the watch, or resumes it at the next revision.
    pub fn request(&self) -> WatchCreateRequest {
        WatchCreateRequest {
            start_revision: self.next,
            ..self.create.clone()
        }
    }

    /// Skips all revisions before `revision`, which the caller has covered in another way, such as with a list.
    pub fn begin_at(&mut self, revision: Revision) {
        self.next = self.next.max(revision);
    }

    /// Checks the next response. The timeline must already hold all of its revisions.
    ///
    /// # Errors
    /// The guarantee that the response violates.
    pub fn observe(&mut self, timeline: &Timeline, response: &WatchResponse) -> Result<(), Box<Fault>> {
        let revision = response.header.map_or(0, |header| header.revision);
        if response.created {
            if self.next == 0 {
                self.next = revision + 1;
            }
            return Ok(());
        }
        if response.canceled && response.compact_revision > 0 {
            let (next, compacted) = (self.next, response.compact_revision);
            if next >= compacted {
                return Err(Box::new(Fault::NotCompacted { next, compacted }));
            }
            self.next = compacted;
            self.compacted += 1;
            return Ok(());
        }
        if response.canceled {
            return Ok(());
        }
        if response.events.is_empty() {
            self.skip_to(timeline, revision + 1)?;
            return Ok(());
        }
        self.events += response.events.len() as u64;
        let revision_of = |event: &Event| event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
        for events in response.events.chunk_by(|a, b| revision_of(a) == revision_of(b)) {
            let revision = revision_of(&events[0]);
            if revision < self.next {
                return Err(self.unexpected(events));
            }
            self.skip_to(timeline, revision)?;
            let expected = self.expected(timeline, revision);
            let are_equal =
                expected.len() == events.len() && expected.iter().zip(events).all(|(a, b)| is_same(timeline, a, b));
            if !are_equal {
                return Err(self.unexpected(events));
            }
            self.next = revision + 1;
        }
        Ok(())
    }

    /// Checks that all events up to revision `last` have arrived.
    ///
    /// # Errors
    /// The first missing events.
    pub fn finish(&mut self, timeline: &Timeline, last: Revision) -> Result<(), Box<Fault>> {
        self.skip_to(timeline, last + 1)
    }

    fn unexpected(&self, events: &[Event]) -> Box<Fault> {
        Box::new(Fault::Unexpected {
            next: self.next,
            events: events.to_vec(),
        })
    }

    /// Advances to `next`. The skipped revisions must hold no event for this watch.
    fn skip_to(&mut self, timeline: &Timeline, next: Revision) -> Result<(), Box<Fault>> {
        for (revision, _) in timeline.between(self.next, next - 1) {
            let events = self.expected(timeline, revision);
            if !events.is_empty() {
                return Err(Box::new(Fault::Missing { next: self.next, events }));
            }
        }
        self.next = self.next.max(next);
        Ok(())
    }

    /// The events of `revision` that this watch must receive.
    fn expected(&self, timeline: &Timeline, revision: Revision) -> Vec<Event> {
        let WatchCreateRequest {
            key, range_end, filters, ..
        } = &self.create;
        let is_wanted = |event: &&Event| {
            let filter = if event.r#type == EventType::Put as i32 {
                FilterType::Noput
            } else {
                FilterType::Nodelete
            };
            let key_of = event.kv.as_ref().map_or(&[][..], |kv| &kv.key);
            is_in_range(key_of, key, range_end) && !filters.contains(&(filter as i32))
        };
        let with_previous = |event: &Event| {
            let key_of = event.kv.as_ref().map_or(&[][..], |kv| &kv.key);
            Event {
                prev_kv: timeline.get(key_of, revision - 1).filter(|_| self.create.prev_kv).cloned(),
                ..event.clone()
            }
        };
        timeline.changes(revision).iter().filter(is_wanted).map(with_previous).collect()
    }
}

/// Compares two events. `prev_kv` may be absent if a compaction may have deleted the previous value.
fn is_same(timeline: &Timeline, expected: &Event, event: &Event) -> bool {
    let revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
    let is_compacted = event.prev_kv.is_none() && revision <= timeline.compacted;
    event.kv == expected.kv && event.r#type == expected.r#type && (is_compacted || event.prev_kv == expected.prev_kv)
}

impl fmt::Display for Fault {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fault::Unexpected { next, events } => write!(out, "expected revision {next}, but received {events:?}"),
            Fault::Missing { next, events } => {
                write!(out, "received all events before revision {next}, but missed {events:?}")
            }
            Fault::NotCompacted { next, compacted } => {
                write!(
                    out,
                    "was cancelled as compacted at revision {next}, but the compact revision is {compacted}"
                )
            }
        }
    }
}
