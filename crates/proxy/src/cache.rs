//! A short-lived cache of Range responses, so that repeated reads do not all reach the cluster.
//!
//! Only serializable reads are served from it, and only to the token that received the response. A Put, DeleteRange or
//! Txn through this proxy invalidates the entries that it overlaps. Entries expire after a second, because other writes
//! are not seen.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use api::pb::etcdserverpb::RangeRequest;
use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;

const MAX_AGE: Duration = Duration::from_secs(1);
const MAX_ENTRIES: usize = 2048;
/// Larger responses are not cached.
const MAX_RESPONSE_BYTES: usize = 64 << 10;

/// `(key, range_end)` as in etcd: an empty end means a single key, and a zero byte means no upper bound.
pub(crate) type Interval = (Bytes, Bytes);

#[derive(Clone, PartialEq, Eq, Hash)]
struct CacheKey {
    token: Bytes,
    request: Bytes,
}

struct Entry {
    interval: Interval,
    /// The ID of the only [`Ticket`] that may fill this entry.
    ticket: u64,
    created_at: Instant,
    response: Option<Bytes>,
}

/// Permits filling an entry, unless a write invalidates it or a later read replaces it first.
pub(crate) struct Ticket {
    key: CacheKey,
    id: u64,
}

pub(crate) enum Lookup {
    Hit(Bytes),
    /// The caller forwards the read, and passes the response to [`Cache::fill`].
    Miss(Ticket),
}

#[derive(Default)]
pub(crate) struct Cache {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    entries: HashMap<CacheKey, Entry>,
    last_ticket: u64,
}

impl Cache {
    /// Returns the cached response, or reserves an entry for it. A linearizable read always misses.
    pub(crate) fn lookup(&self, token: &[u8], request: &RangeRequest) -> Lookup {
        // The response to a linearizable read can serve later serializable ones, so both use the same key.
        let normalized = RangeRequest {
            serializable: true,
            ..request.clone()
        };
        let key = CacheKey {
            token: Bytes::copy_from_slice(token),
            request: normalized.encode_to_vec().into(),
        };
        let mut state = self.state.lock();
        if request.serializable
            && let Some(entry) = state.entries.get(&key).filter(|entry| entry.created_at.elapsed() < MAX_AGE)
            && let Some(response) = &entry.response
        {
            return Lookup::Hit(response.clone());
        }
        state.last_ticket += 1;
        let id = state.last_ticket;
        if state.entries.len() >= MAX_ENTRIES {
            state.entries.retain(|_, entry| entry.created_at.elapsed() < MAX_AGE);
        }
        if state.entries.len() < MAX_ENTRIES {
            let entry = Entry {
                interval: (request.key.clone(), request.range_end.clone()),
                ticket: id,
                created_at: Instant::now(),
                response: None,
            };
            state.entries.insert(key.clone(), entry);
        }
        Lookup::Miss(Ticket { key, id })
    }

    pub(crate) fn fill(&self, ticket: Ticket, response: &Bytes) {
        let mut state = self.state.lock();
        let entry = state.entries.get_mut(&ticket.key);
        if let Some(entry) = entry.filter(|entry| entry.ticket == ticket.id && response.len() <= MAX_RESPONSE_BYTES) {
            entry.response = Some(response.clone());
        }
    }

    /// Removes the entries that overlap `written`, including those whose response is still in flight.
    pub(crate) fn invalidate(&self, written: &[Interval]) {
        let mut state = self.state.lock();
        let touched = |entry: &Entry| written.iter().any(|interval| overlap(&entry.interval, interval));
        state.entries.retain(|_, entry| !touched(entry));
    }

    pub(crate) fn clear(&self) {
        self.state.lock().entries.clear();
    }

    pub(crate) fn len(&self) -> usize {
        self.state.lock().entries.len()
    }
}

pub(crate) fn overlap(a: &Interval, b: &Interval) -> bool {
    starts_before_end(a, b) && starts_before_end(b, a)
}

/// Whether `a` begins before `b` ends.
fn starts_before_end((a, _): &Interval, (b, end): &Interval) -> bool {
    match &end[..] {
        [] => a <= b,
        [0] => true,
        end => a[..] < *end,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(key: &'static str, range_end: &'static str) -> RangeRequest {
        RangeRequest {
            key: key.into(),
            range_end: range_end.into(),
            serializable: true,
            ..RangeRequest::default()
        }
    }

    fn interval(key: &'static str, range_end: &'static str) -> Interval {
        (key.into(), range_end.into())
    }

    fn miss(cache: &Cache, token: &str, request: &RangeRequest) -> Option<Ticket> {
        match cache.lookup(token.as_bytes(), request) {
            Lookup::Hit(_) => None,
            Lookup::Miss(ticket) => Some(ticket),
        }
    }

    #[test]
    fn responses_are_cached_until_an_overlapping_write() {
        let (cache, read) = (Cache::default(), request("b", "d"));
        let ticket = miss(&cache, "t", &read).unwrap();
        cache.fill(ticket, &"answer".into());
        assert!(miss(&cache, "t", &read).is_none());
        assert!(miss(&cache, "other", &read).is_some(), "another token must miss");
        let linearizable = RangeRequest {
            serializable: false,
            ..read.clone()
        };
        assert!(miss(&cache, "t", &linearizable).is_some(), "a linearizable read must miss");

        let ticket = miss(&cache, "t", &read).unwrap();
        cache.fill(ticket, &"answer".into());
        cache.invalidate(&[interval("d", ""), interval("a", "b")]);
        assert!(miss(&cache, "t", &read).is_none());
        cache.invalidate(&[interval("c", "")]);
        let early = miss(&cache, "t", &read).unwrap();
        cache.invalidate(&[interval("a", "\0")]);
        cache.fill(early, &"from before the write".into());
        assert!(miss(&cache, "t", &read).is_some());
    }

    #[test]
    fn a_read_from_before_a_write_does_not_fill_the_entry_of_a_later_read() {
        let (cache, read) = (Cache::default(), request("a", ""));
        let early = miss(&cache, "t", &read).unwrap();
        cache.invalidate(&[interval("a", "")]);
        let _later = miss(&cache, "t", &read).unwrap();
        cache.fill(early, &"from before the write".into());
        assert!(miss(&cache, "t", &read).is_some());
    }

    #[test]
    fn intervals_overlap() {
        for (a, b, expected) in [
            (("a", ""), ("a", ""), true),
            (("a", ""), ("b", ""), false),
            (("a", "c"), ("b", ""), true),
            (("a", "c"), ("c", ""), false),
            (("a", "c"), ("c", "d"), false),
            (("a", "\0"), ("z", ""), true),
            (("b", "\0"), ("a", ""), false),
        ] {
            let (a, b) = (interval(a.0, a.1), interval(b.0, b.1));
            assert_eq!((overlap(&a, &b), overlap(&b, &a)), (expected, expected), "{a:?} {b:?}");
        }
    }
}
