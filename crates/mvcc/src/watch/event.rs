//! Watch events, and their encoding, which all watchers share.

use std::sync::{Arc, OnceLock};

use bytes::{BufMut, Bytes, BytesMut};
use parking_lot::Mutex;
use prost::encoding::{encode_varint, encoded_len_varint};
use world::cold;

use super::overflow::{Charge, Overflow};
use super::{History, HistoryError};

/// How far a stream looks for further cold values when it meets one.
pub(super) const FORESEEN_EVENTS: usize = 128;

/// What happened to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EventKind {
    Put,
    Delete,
}

/// The key's value before a change, for watchers with `prev_kv`.
#[derive(Clone, Debug)]
pub(crate) enum Previous {
    /// The key did not exist.
    None,
    /// Fetched with [`History::value_before`] when a watcher needs it.
    Lookup,
}

/// One change.
#[derive(Clone, Debug)]
pub(crate) struct Event {
    pub kind: EventKind,
    pub key: Bytes,
    /// The stored `mvccpb.KeyValue`. A tombstone has only the key; encoding the event adds its mod revision.
    pub kv: Bytes,
    pub previous: Previous,
}

/// The changes of one write transaction, in order.
#[derive(Clone, Debug)]
pub(crate) struct TxnEvents {
    pub revision: i64,
    pub events: Vec<Event>,
}

/// Field tags of `mvccpb.Event` and `mvccpb.KeyValue`, with their wire types.
mod tag {
    pub(crate) const EVENT_TYPE: u8 = 1 << 3;
    pub(crate) const EVENT_KV: u8 = 2 << 3 | 2;
    pub(crate) const EVENT_PREV_KV: u8 = 3 << 3 | 2;
    pub(crate) const KV_KEY: u8 = 1 << 3 | 2;
    pub(crate) const KV_MOD_REVISION: u8 = 3 << 3;
}

/// An event with its revision, shared by the watch history and the queues that have yet to send it.
#[derive(Debug)]
pub(super) struct SharedEvent {
    pub revision: i64,
    pub event: Event,
    plain: OnceLock<Bytes>,
    with_previous: OnceLock<Bytes>,
}

impl SharedEvent {
    pub(crate) fn new(revision: i64, mut event: Event) -> SharedEvent {
        // The key may be a slice of a request buffer, which the event would keep alive. Use the copy in `kv` instead.
        let start = message_len(event.key.len()) - event.key.len();
        if event.kv.get(start..start + event.key.len()) == Some(&event.key[..]) {
            event.key = event.kv.slice(start..start + event.key.len());
        }
        SharedEvent {
            revision,
            event,
            plain: OnceLock::new(),
            with_previous: OnceLock::new(),
        }
    }

    /// The approximate size in memory and on the wire, in bytes.
    pub(crate) fn size(&self) -> usize {
        self.event.key.len() + self.event.kv.len() + 64
    }

    /// The encoded `mvccpb.Event` without `prev_kv`.
    pub(crate) fn plain(&self) -> Bytes {
        cached(&self.plain, || self.encode(None))
    }

    /// The encoded `mvccpb.Event` with `prev_kv`, if the key had a value and that is still readable.
    pub(crate) fn with_previous(&self, history: &dyn History) -> Result<Bytes, HistoryError> {
        let previous = match &self.event.previous {
            _ if self.with_previous.get().is_some() => None,
            Previous::None => None,
            Previous::Lookup => history.checked_value_before(&self.event.key, self.revision)?,
        };
        Ok(cached(&self.with_previous, || {
            previous.map_or_else(|| self.plain(), |previous| self.encode(Some(&previous)))
        }))
    }

    fn encode(&self, previous: Option<&[u8]>) -> Bytes {
        let mut out = BytesMut::with_capacity(self.event.kv.len() + previous.map_or(0, <[u8]>::len) + 40);
        match self.event.kind {
            EventKind::Put => put_message(tag::EVENT_KV, &self.event.kv, &mut out),
            EventKind::Delete => {
                out.put_slice(&[tag::EVENT_TYPE, 1]);
                let mut kv = BytesMut::with_capacity(self.event.key.len() + 24);
                if !self.event.key.is_empty() {
                    put_message(tag::KV_KEY, &self.event.key, &mut kv);
                }
                kv.put_u8(tag::KV_MOD_REVISION);
                encode_varint(self.revision as u64, &mut kv);
                put_message(tag::EVENT_KV, &kv, &mut out);
            }
        }
        if let Some(previous) = previous {
            put_message(tag::EVENT_PREV_KV, previous, &mut out);
        }
        out.freeze()
    }
}

/// Only a small encoding stays with its event. A large one would multiply the memory of the watch history; the watchers
/// of one [`EventList`] still share it.
fn cached(cache: &OnceLock<Bytes>, encode: impl FnOnce() -> Bytes) -> Bytes {
    const MAX_CACHED_BYTES: usize = 1024;
    if let Some(encoded) = cache.get() {
        return encoded.clone();
    }
    let encoded = encode();
    if encoded.len() > MAX_CACHED_BYTES {
        encoded
    } else {
        cache.get_or_init(|| encoded).clone()
    }
}

/// Appends a length-delimited field.
pub(super) fn put_message(tag: u8, message: &[u8], out: &mut impl BufMut) {
    out.put_u8(tag);
    encode_varint(message.len() as u64, out);
    out.put_slice(message);
}

/// Length of a length-delimited field with a tag of one byte.
pub(super) fn message_len(len: usize) -> usize {
    1 + encoded_len_varint(len as u64) + len
}

/// Builds an event from a record of the `key` bucket. `None` if the bytes are not an `mvccpb.KeyValue`.
pub(super) fn stored_event(tombstone: bool, kv: Bytes) -> Option<Event> {
    let parsed = crate::kv::Kv::parse(&kv).ok()?;
    let key = kv.slice_ref(parsed.key);
    let created = !tombstone && parsed.create_revision == parsed.mod_revision;
    Some(Event {
        kind: if tombstone { EventKind::Delete } else { EventKind::Put },
        key,
        // A created key has no previous value, even if the same transaction deleted one.
        previous: if created { Previous::None } else { Previous::Lookup },
        kv,
    })
}

/// The events of one response, shared by all watchers that receive the same ones.
#[derive(Debug)]
pub(super) struct EventList {
    events: Vec<Arc<SharedEvent>>,
    size: usize,
    plain: OnceLock<Arc<[Bytes]>>,
    with_previous: OnceLock<Arc<[Bytes]>>,
    /// Held while a thread waits for the previous values, so that others do not read them again.
    reading: Mutex<()>,
    charge: OnceLock<Option<Box<Charge>>>,
}

impl EventList {
    pub(crate) fn new(events: Vec<Arc<SharedEvent>>) -> EventList {
        assert!(!events.is_empty(), "an event list must not be empty");
        let size = events.iter().map(|event| event.size()).sum();
        EventList {
            events,
            size,
            reading: Mutex::default(),
            charge: OnceLock::new(),
            plain: OnceLock::new(),
            with_previous: OnceLock::new(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.events.len()
    }

    pub(crate) fn first_revision(&self) -> i64 {
        self.events[0].revision
    }

    pub(crate) fn size(&self) -> usize {
        self.size
    }

    pub(crate) fn plain(&self) -> Arc<[Bytes]> {
        self.plain
            .get_or_init(|| self.events.iter().map(|event| event.plain()).collect())
            .clone()
    }

    /// Whether this list may wait in a queue that is over its limit. It is charged once, however many queues have it.
    pub(crate) fn is_covered_by(&self, overflow: &Arc<Overflow>) -> bool {
        // Another watcher may leave its encoding here too.
        self.charge.get_or_init(|| overflow.charge(2 * self.size)).is_some()
    }

    /// The changes from the position `from` on whose previous values have yet to be read.
    fn lookups(&self, from: usize) -> impl Iterator<Item = (&[u8], i64)> {
        let events = if self.with_previous.get().is_some() {
            &[]
        } else {
            &self.events[from..]
        };
        let events = events.iter().filter(|it| matches!(it.event.previous, Previous::Lookup));
        events.map(|it| (&it.event.key[..], it.revision))
    }

    /// Events at or below `compacted` get no `prev_kv`, because the revision before them is compacted. A cold value is
    /// read together with the following ones, also those of the lists that are sent `later`.
    pub(crate) fn with_previous(
        &self,
        history: &dyn History,
        compacted: i64,
        later: &dyn Fn() -> Vec<Arc<EventList>>,
    ) -> Result<Arc<[Bytes]>, HistoryError> {
        let reading = cold::may_wait().then(|| self.reading.lock());
        if let Some(encoded) = self.with_previous.get() {
            return Ok(encoded.clone());
        }
        let encode = |(at, event): (usize, &Arc<SharedEvent>)| {
            if event.revision <= compacted {
                return Ok(event.plain());
            }
            if reading.is_some() {
                if let Some(encoded) = cold::if_cached(|| event.with_previous(history)) {
                    return encoded;
                }
                let later = later();
                let changes = self.lookups(at).chain(later.iter().flat_map(|list| list.lookups(0)));
                history.prefetch_before(&mut changes.take(FORESEEN_EVENTS));
            }
            event.with_previous(history)
        };
        let encoded = self.events.iter().enumerate().map(encode).collect::<Result<_, _>>()?;
        Ok(self.with_previous.get_or_init(|| encoded).clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_does_not_retain_the_request_buffer() {
        let request = Bytes::from(vec![b'k'; 300]);
        let key = request.slice(20..220);
        let stored = api::pb::mvccpb::KeyValue {
            key: key.clone(),
            mod_revision: 5,
            ..Default::default()
        };
        let kv = Bytes::from(prost::Message::encode_to_vec(&stored));
        drop(stored);
        let shared = SharedEvent::new(
            5,
            Event {
                kind: EventKind::Put,
                key: key.clone(),
                kv,
                previous: Previous::None,
            },
        );
        assert_eq!(shared.event.key, key);
        drop(key);
        assert!(request.is_unique());
    }
}
