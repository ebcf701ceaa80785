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
const MAX_BYTES: usize = 64 << 10;

/// `(key, range_end)` as in etcd: an empty end means a single key, and a zero byte means no upper bound.
pub type Interval = (Bytes, Bytes);

#[derive(Clone, PartialEq, Eq, Hash)]
struct Question {
    token: Bytes,
    request: Bytes,
}

struct Entry {
    interval: Interval,
    /// The ID of the only [`Ticket`] that may fill this entry.
    ticket: u64,
    begun: Instant,
    answer: Option<Bytes>,
}

/// Permits filling an entry, unless a write invalidates it or a later read replaces it first.
pub struct Ticket {
    question: Question,
    number: u64,
}

pub enum Found {
    Answer(Bytes),
    /// The caller forwards the read, and passes the response to [`Cache::fill`].
    Missing(Ticket),
}

#[derive(Default)]
pub struct Cache {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    entries: HashMap<Question, Entry>,
    tickets: u64,
}

impl Cache {
    /// Returns the cached response, or reserves an entry for it. A linearizable read always misses.
    pub fn look(&self, token: &[u8], request: &RangeRequest) -> Found {
        // The response to a linearizable read can serve later serializable ones, so both use the same key.
        let same = RangeRequest {
            serializable: true,
            ..request.clone()
        };
        let question = Question {
            token: Bytes::copy_from_slice(token),
            request: same.encode_to_vec().into(),
        };
        let mut state = self.state.lock();
        if request.serializable
            && let Some(entry) = state.entries.get(&question).filter(|entry| entry.begun.elapsed() < MAX_AGE)
            && let Some(answer) = &entry.answer
        {
            return Found::Answer(answer.clone());
        }
        state.tickets += 1;
        let number = state.tickets;
        if state.entries.len() >= MAX_ENTRIES {
            state.entries.retain(|_, entry| entry.begun.elapsed() < MAX_AGE);
        }
        if state.entries.len() < MAX_ENTRIES {
            let entry = Entry {
                interval: (request.key.clone(), request.range_end.clone()),
                ticket: number,
                begun: Instant::now(),
                answer: None,
            };
            state.entries.insert(question.clone(), entry);
        }
        Found::Missing(Ticket { question, number })
    }

    pub fn fill(&self, ticket: Ticket, answer: &Bytes) {
        let mut state = self.state.lock();
        let entry = state.entries.get_mut(&ticket.question);
        if let Some(entry) = entry.filter(|entry| entry.ticket == ticket.number && answer.len() <= MAX_BYTES) {
            entry.answer = Some(answer.clone());
        }
    }

    /// Removes the entries that overlap `written`, including those whose response is still in flight.
    pub fn forget(&self, written: &[Interval]) {
        let mut state = self.state.lock();
        let touched = |entry: &Entry| written.iter().any(|interval| overlap(&entry.interval, interval));
        state.entries.retain(|_, entry| !touched(entry));
    }

    pub fn clear(&self) {
        self.state.lock().entries.clear();
    }

    pub fn len(&self) -> usize {
        self.state.lock().entries.len()
    }
}

pub fn overlap(a: &Interval, b: &Interval) -> bool {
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

    fn missing(cache: &Cache, token: &str, request: &RangeRequest) -> Option<Ticket> {
        match cache.look(token.as_bytes(), request) {
            Found::Answer(_) => None,
            Found::Missing(ticket) => Some(ticket),
        }
    }

    #[test]
    fn keeps_answers_until_a_write() {
        let (cache, asked) = (Cache::default(), request("b", "d"));
        let ticket = missing(&cache, "t", &asked).unwrap();
        cache.fill(ticket, &"answer".into());
        assert!(missing(&cache, "t", &asked).is_none());
        assert!(missing(&cache, "other", &asked).is_some(), "another user's answer");
        let linearizable = RangeRequest {
            serializable: false,
            ..asked.clone()
        };
        assert!(missing(&cache, "t", &linearizable).is_some(), "a linearizable read from here");

        let ticket = missing(&cache, "t", &asked).unwrap();
        cache.fill(ticket, &"answer".into());
        cache.forget(&[interval("d", ""), interval("a", "b")]);
        assert!(missing(&cache, "t", &asked).is_none());
        cache.forget(&[interval("c", "")]);
        let early = missing(&cache, "t", &asked).unwrap();
        cache.forget(&[interval("a", "\0")]);
        cache.fill(early, &"from before the write".into());
        assert!(missing(&cache, "t", &asked).is_some());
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
