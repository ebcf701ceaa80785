//! Linearizable reads on their way to a read index.
//!
//! One request is under way at a time; reads that come meanwhile share the next. A request that is not answered (its
//! message was lost, its leader has gone) is made again under a new id, so that an answer to the old one can never
//! serve a read that came after it was asked.
//!
//! Who may take itself for the leader, or for a member, and why no linearizable read sees the past through it:
//!
//! - A leader that was paused or cut off, or that handed over, and has not heard of the next one: it asks a quorum each
//!   time, and that follows the next one.
//! - A member that was removed: it turns all reads away. Before it has heard of it, a leader that still answers names
//!   the index of now. A leader that was removed counts itself in no quorum: if one voter is left, it has to ask that
//!   one.
//! - The only member: it answers at once, when it has applied every entry that another member may have received, and
//!   one of its own term. It stops with the entry that adds a member, even a learner.
//! - A leader whose disk was put back to an older state, and whoever it leads: it names an index below what a member
//!   knows to be committed, or one at which other entries stand here. Neither is believed.
//! - A member with a history that the others have lost, also beside a forced new cluster: the same, until the first
//!   entries from its leader show the contradiction and end it.
//! - One that leads the same term as another: who has heard of one leader of a term refuses the other.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;

use super::ReadContext;

#[derive(Debug)]
struct Asked {
    id: u64,
    contexts: Vec<ReadContext>,
    /// What this member knew to be committed: a leader knows no less.
    committed: u64,
}

/// A request that was answered.
#[derive(Debug)]
struct Known {
    index: u64,
    /// Of the leader that answered. It had committed an entry of its term by then, so one of that term is among those
    /// up to `index`.
    term: u64,
    contexts: Vec<ReadContext>,
}

#[derive(Debug, Default)]
pub(super) struct Reads {
    waiting: Vec<ReadContext>,
    asked: Option<Asked>,
    /// For how long a request is under way, or none can be made.
    ticks: u32,
    known: VecDeque<Known>,
    /// Contexts that only need leadership confirmed.
    skipping_apply: BTreeSet<u64>,
}

impl Reads {
    pub fn push(&mut self, context: ReadContext) {
        if self.asked.is_none() && self.waiting.is_empty() {
            self.ticks = 0;
        }
        self.waiting.push(context);
    }

    /// Releases this read as soon as leadership is confirmed.
    pub fn skip_apply(&mut self, context: ReadContext) {
        self.skipping_apply.insert(context.0);
    }

    /// Undoes [`Reads::skip_apply`] for all reads.
    pub fn require_apply(&mut self) {
        self.skipping_apply.clear();
    }

    /// Whether a request is due.
    pub fn is_due(&self) -> bool {
        self.asked.is_none() && !self.waiting.is_empty()
    }

    /// Begins a request for all that wait, when the entries up to `committed` are known to be so; gives its context
    /// for raft: the id, big endian.
    pub fn ask(&mut self, id: u64, committed: u64) -> Bytes {
        assert!(self.asked.is_none(), "one request at a time");
        self.asked = Some(Asked {
            id,
            contexts: std::mem::take(&mut self.waiting),
            committed,
        });
        self.ticks = 0;
        Bytes::copy_from_slice(&id.to_be_bytes())
    }

    /// Takes the answer of a term's leader to a request: its reads may see what is applied at `index` or later. One
    /// that nobody waits for any more is dropped, and so is one of a leader that has lost what it had committed.
    /// Returns the reads that need not wait for the apply.
    pub fn answered(&mut self, context: &[u8], index: u64, term: u64) -> Vec<ReadContext> {
        let fits = |asked: &mut Asked| asked.id.to_be_bytes() == context && asked.committed <= index;
        let Some(Asked { mut contexts, .. }) = self.asked.take_if(fits) else {
            return Vec::new();
        };
        let confirmed = contexts.extract_if(.., |context| self.skipping_apply.remove(&context.0)).collect();
        if !contexts.is_empty() {
            self.known.push_back(Known { index, term, contexts });
        }
        confirmed
    }

    /// The reads whose index the applier was given, in the history of the leader that named it: `index` and `term`
    /// are those of the last entry.
    pub fn reached(&mut self, index: u64, term: u64) -> impl Iterator<Item = (u64, Vec<ReadContext>)> {
        let is_there = move |known: &mut Known| known.index <= index && known.term <= term;
        std::iter::from_fn(move || self.known.pop_front_if(is_there).map(|known| (known.index, known.contexts)))
    }

    /// All reads that are not answered yet; none of them will be.
    pub fn give_up(&mut self) -> Vec<ReadContext> {
        let known = self.known.drain(..).flat_map(|known| known.contexts);
        let asked = self.asked.take().into_iter().flat_map(|asked| asked.contexts);
        known.chain(asked).chain(self.waiting.drain(..)).collect()
    }

    /// Gives up the request under way: its reads wait for the next.
    pub fn again(&mut self) {
        if let Some(asked) = self.asked.take() {
            // Those who came first stay first.
            let later = std::mem::replace(&mut self.waiting, asked.contexts);
            self.waiting.extend(later);
        }
    }

    /// Counts a tick while somebody waits. `Some` after each `limit` of them: the request is given up; its id, if there
    /// was one.
    pub fn tick(&mut self, limit: u32) -> Option<Option<u64>> {
        if self.asked.is_none() && self.waiting.is_empty() {
            return None;
        }
        self.ticks += 1;
        if self.ticks < limit {
            return None;
        }
        self.ticks = 0;
        let late = self.asked.as_ref().map(|asked| asked.id);
        self.again();
        Some(late)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_answer_serves_nobody() {
        let mut reads = Reads::default();
        reads.push(ReadContext(1));
        let first = reads.ask(7, 0);
        reads.push(ReadContext(2));
        reads.again();
        assert!(reads.is_due());
        let second = reads.ask(8, 0);
        reads.answered(&first, 10, 1);
        assert_eq!(reads.reached(10, 1).next(), None);
        reads.answered(&second, 11, 1);
        reads.answered(&second, 11, 1);
        assert_eq!(reads.reached(10, 1).next(), None, "not there yet");
        assert_eq!(
            reads.reached(11, 1).collect::<Vec<_>>(),
            [(11, vec![ReadContext(1), ReadContext(2)])],
            "once"
        );
    }

    #[test]
    fn a_leader_that_has_lost_entries_is_not_believed() {
        let mut reads = Reads::default();
        reads.push(ReadContext(1));
        let context = reads.ask(7, 20);
        reads.answered(&context, 19, 3);
        assert_eq!(reads.reached(30, 3).next(), None, "20 was committed before");
        reads.answered(&context, 21, 3);
        assert_eq!(
            reads.reached(30, 2).next(),
            None,
            "what stands at 21 here is not what that leader has there"
        );
        assert_eq!(reads.reached(31, 3).count(), 1);
    }

    #[test]
    fn who_goes_answers_nobody() {
        let mut reads = Reads::default();
        reads.push(ReadContext(1));
        let context = reads.ask(7, 0);
        reads.answered(&context, 5, 1);
        reads.push(ReadContext(2));
        reads.ask(8, 0);
        reads.push(ReadContext(3));
        assert_eq!(reads.give_up(), [ReadContext(1), ReadContext(2), ReadContext(3)]);
        assert!(!reads.is_due() && reads.reached(9, 9).next().is_none());
    }

    #[test]
    fn what_is_not_answered_is_asked_again() {
        let mut reads = Reads::default();
        reads.push(ReadContext(1));
        reads.ask(7, 0);
        assert_eq!(reads.tick(2), None);
        assert!(!reads.is_due());
        assert_eq!(reads.tick(2), Some(Some(7)));
        assert!(reads.is_due());
        // Nobody is there to be asked.
        assert_eq!([reads.tick(2), reads.tick(2)], [None, Some(None)]);
        reads.give_up();
        assert_eq!([reads.tick(1), reads.tick(1)], [None, None]);
    }
}
