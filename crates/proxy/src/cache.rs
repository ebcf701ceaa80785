//! Answers to reads, kept for a moment: whoever asks for the same again and again does not reach the cluster each time.
//!
//! Only serializable reads are answered from here, and never with what a write through this proxy has changed. Answers
//! belong to the token that they were given to. An answer lives for a second, since others may write too.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use api::pb::etcdserverpb::RangeRequest;
use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;

const MAX_AGE: Duration = Duration::from_secs(1);
/// Most answers.
const MAX_ENTRIES: usize = 2048;
/// The longest answer that is kept, in bytes.
const MAX_BYTES: usize = 64 << 10;

/// Keys from the first on, up to the second: alone if that is empty, without an end if it is a zero byte.
pub type Interval = (Bytes, Bytes);

#[derive(Clone, PartialEq, Eq, Hash)]
struct Question {
    token: Bytes,
    request: Bytes,
}

struct Entry {
    interval: Interval,
    /// Who will fill it in, and when it began.
    ticket: u64,
    begun: Instant,
    answer: Option<Bytes>,
}

/// The right to fill in an answer, unless a write comes between.
pub struct Ticket {
    question: Question,
    number: u64,
}

pub enum Found {
    Answer(Bytes),
    /// Nobody knows it; the answer is to be handed to [`Cache::fill`].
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
    /// Looks for a read's answer.
    pub fn look(&self, token: &[u8], request: &RangeRequest) -> Found {
        // What is true for a linearizable read is good enough for a serializable one.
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

    /// Forgets what a write may have changed, also where the answer is still on its way.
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
