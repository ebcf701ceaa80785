//! Searches for a linearization: Wing and Gong's algorithm with Lowe's memoization of configurations, as in Porcupine.
//!
//! The search is generic over a sequential [`Model`]. An operation may come next if no other remaining operation
//! completed before its call. The search appends one operation at a time, and backtracks when the model rejects all
//! candidates. It visits each configuration (the set of linearized operations and the model's state) once.
//!
//! An operation that leaves the state unchanged, such as a read, is taken as soon as it fits, because any order that
//! follows could also start with it. Pending operations, whose outcome is unknown, are optional and are tried last.
//! Among those with equal inputs, only the earliest remaining one is tried.

use std::collections::HashMap;
use std::hash::Hash;

use super::Nanos;

/// The sequential specification of an object.
pub trait Model {
    type Input: PartialEq;
    type State: Clone + Eq + Hash;

    fn start(&self) -> Self::State;

    /// The state after the operation, or `None` if its response is impossible in `state`.
    fn step(&self, state: &Self::State, input: &Self::Input) -> Option<Self::State>;
}

/// One operation. If `end` is `None`, it may take effect at any time after `call`, or never.
#[derive(Clone, Copy, Debug)]
pub struct Interval<I> {
    pub call: Nanos,
    pub end: Option<Nanos>,
    pub input: I,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SearchResult {
    /// A linearization, as indexes into the input.
    Order(Vec<usize>),
    /// No linearization exists. `tail` holds the last operations of the longest partial one, and `lacks` the completed
    /// operations that are not in it, in call order.
    Nothing { tail: Vec<usize>, lacks: Vec<usize> },
    /// The search reached its step limit.
    GaveUp,
}

/// A compact copy of a [`BitSet`]: the words from the first that is not full to the last that is not empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Window {
    full_words: usize,
    words: Vec<u64>,
}

impl Window {
    fn contains(&self, number: usize) -> bool {
        match (number / 64).checked_sub(self.full_words) {
            None => true,
            Some(word) => self.words.get(word).is_some_and(|word| word >> (number % 64) & 1 == 1),
        }
    }

    fn word(&self, number: usize) -> u64 {
        match number.checked_sub(self.full_words) {
            None => u64::MAX,
            Some(word) => self.words.get(word).copied().unwrap_or_default(),
        }
    }

    fn is_subset(&self, other: &Window) -> bool {
        (0..self.full_words + self.words.len()).all(|number| self.word(number) & !other.word(number) == 0)
    }
}

/// The operations that are in the current linearization.
struct BitSet {
    words: Vec<u64>,
    /// All lower bits are set.
    first_unset: usize,
    /// No higher bit is set.
    top: usize,
}

impl BitSet {
    fn new(size: usize) -> BitSet {
        BitSet {
            words: vec![0; size / 64 + 1],
            first_unset: 0,
            top: 0,
        }
    }

    fn contains(&self, index: usize) -> bool {
        self.words[index / 64] >> (index % 64) & 1 == 1
    }

    fn insert(&mut self, index: usize) {
        assert!(!self.contains(index), "the bit is already set");
        self.words[index / 64] |= 1 << (index % 64);
        self.top = self.top.max(index);
        while self.words[self.first_unset / 64] >> (self.first_unset % 64) & 1 == 1 {
            self.first_unset += 1;
        }
    }

    fn remove(&mut self, index: usize) {
        assert!(self.contains(index), "the bit is not set");
        self.words[index / 64] &= !(1 << (index % 64));
        self.first_unset = self.first_unset.min(index);
        while self.top > 0 && !self.contains(self.top) {
            self.top -= 1;
        }
    }

    fn window(&self) -> Window {
        let full_words = self.first_unset / 64;
        let words = self.words[full_words..].iter().take((self.top / 64 + 1).saturating_sub(full_words));
        Window {
            full_words,
            words: words.copied().collect(),
        }
    }
}

struct Frame<S> {
    /// The operation's index. Completed operations are numbered first, then pending ones.
    index: usize,
    before: S,
    /// The operation left the state unchanged, so no alternative needs to be tried.
    is_forced: bool,
}

/// How many operations of the longest partial linearization a failure reports.
const TAIL_LEN: usize = 3;

/// The configuration that holds the most completed operations.
#[derive(Default)]
struct Longest {
    completed_taken: usize,
    /// Its last operations and its set of completed ones, recorded when the search backtracks from it.
    at: Option<(Vec<usize>, Window)>,
}

struct Search<'a, M: Model> {
    model: &'a M,
    list: &'a [Interval<M::Input>],
    /// Indexes into `list`, in call order.
    completed: Vec<usize>,
    pending: Vec<usize>,
    taken: BitSet,
    taken_pending: BitSet,
    state: M::State,
    stack: Vec<Frame<M::State>>,
    /// The visited configurations, each with the sets of pending operations that were used to reach it. A visit that
    /// used a subset dominates, because it had more of them left.
    seen: HashMap<(Window, M::State), Vec<Window>>,
    completed_taken: usize,
    longest: Longest,
    /// For each pending operation, the previous one with the same input.
    previous_equal: Vec<Option<usize>>,
}

/// Searches for a linearization of all completed operations and any subset of the pending ones, in at most `steps`
/// steps.
pub fn search<M: Model>(model: &M, list: &[Interval<M::Input>], steps: u64) -> SearchResult {
    let indexes = |has_end: bool| {
        let mut indexes: Vec<usize> = (0..list.len()).filter(|index| list[*index].end.is_some() == has_end).collect();
        indexes.sort_by_key(|index| list[*index].call);
        indexes
    };
    let (completed, pending) = (indexes(true), indexes(false));
    let previous_equal = (0..pending.len())
        .map(|at| (0..at).rfind(|other| list[pending[*other]].input == list[pending[at]].input))
        .collect();
    Search {
        model,
        list,
        // One spare bit is never set, so that `first_unset` stays in range.
        taken: BitSet::new(completed.len() + 1),
        taken_pending: BitSet::new(pending.len() + 1),
        completed,
        pending,
        state: model.start(),
        stack: Vec::new(),
        seen: HashMap::new(),
        completed_taken: 0,
        longest: Longest::default(),
        previous_equal,
    }
    .run(steps)
}

impl<M: Model> Search<'_, M> {
    fn run(mut self, mut steps: u64) -> SearchResult {
        let mut from = Some(self.taken.first_unset);
        while self.completed_taken < self.completed.len() {
            if steps == 0 {
                return SearchResult::GaveUp;
            }
            steps -= 1;
            from = match self.next(from) {
                Some((index, after)) => {
                    self.linearize(index, after);
                    Some(self.taken.first_unset)
                }
                None => match self.stack.pop() {
                    Some(frame) => self.backtrack(frame),
                    None => return self.failure(),
                },
            };
        }
        SearchResult::Order(self.order())
    }

    /// The completed operations that may come next, and the earliest end among them.
    fn candidates(&self) -> (Vec<usize>, Nanos) {
        let mut first_end = Nanos::MAX;
        let mut candidates = Vec::new();
        for index in (self.taken.first_unset..self.completed.len()).filter(|index| !self.taken.contains(*index)) {
            let interval = &self.list[self.completed[index]];
            if interval.call > first_end {
                break;
            }
            first_end = first_end.min(interval.end.unwrap_or(Nanos::MAX));
            candidates.push(index);
        }
        (candidates, first_end)
    }

    /// The first operation at or after `from` that may come next, is accepted by the model, and leads to an unvisited
    /// configuration.
    fn next(&mut self, from: Option<usize>) -> Option<(usize, M::State)> {
        let from = from?;
        let (candidates, first_end) = self.candidates();
        if from == self.taken.first_unset
            && let Some(index) = candidates.iter().find(|index| self.step(**index).as_ref() == Some(&self.state))
        {
            return self.try_step(*index).map(|after| (*index, after));
        }
        let fitting = candidates
            .into_iter()
            .filter(|index| *index >= from)
            .find_map(|index| Some((index, self.try_step(index)?)));
        if fitting.is_some() {
            return fitting;
        }
        let count = self.completed.len();
        let begin = from.saturating_sub(count);
        for at in begin..self.pending.len() {
            if self.list[self.pending[at]].call > first_end {
                break;
            }
            let is_first_of_its_kind = self.previous_equal[at].is_none_or(|other| self.taken_pending.contains(other));
            if !self.taken_pending.contains(at)
                && is_first_of_its_kind
                && let Some(after) = self.try_step(count + at)
            {
                return Some((count + at, after));
            }
        }
        None
    }

    fn step(&self, index: usize) -> Option<M::State> {
        self.model.step(&self.state, &self.list[self.in_list(index)].input)
    }

    fn try_step(&mut self, index: usize) -> Option<M::State> {
        let after = self.step(index)?;
        // A pending operation that changes nothing might as well be left out.
        if index >= self.completed.len() && after == self.state {
            return None;
        }
        // Likewise, if the previous operation is pending and this one hides its effect.
        if let Some(last) = self.stack.last().filter(|last| last.index >= self.completed.len())
            && self.model.step(&last.before, &self.list[self.in_list(index)].input).as_ref() == Some(&after)
        {
            return None;
        }
        self.mark(index, true);
        let visited = self.seen.entry((self.taken.window(), after.clone())).or_default();
        let pending = self.taken_pending.window();
        let is_new = !visited.iter().any(|fewer| fewer.is_subset(&pending));
        if is_new {
            visited.push(pending);
        }
        self.mark(index, false);
        is_new.then_some(after)
    }

    fn linearize(&mut self, index: usize, after: M::State) {
        self.mark(index, true);
        let is_forced = index < self.completed.len() && after == self.state;
        let before = std::mem::replace(&mut self.state, after);
        self.stack.push(Frame { index, before, is_forced });
        self.completed_taken += usize::from(index < self.completed.len());
        if self.completed_taken > self.longest.completed_taken {
            self.longest = Longest {
                completed_taken: self.completed_taken,
                at: None,
            };
        }
    }

    /// Undoes `frame`. Returns the index at which to resume, or `None` to backtrack further.
    fn backtrack(&mut self, frame: Frame<M::State>) -> Option<usize> {
        if self.completed_taken == self.longest.completed_taken && self.longest.at.is_none() {
            let before = self.stack[self.stack.len().saturating_sub(TAIL_LEN - 1)..]
                .iter()
                .map(|frame| frame.index);
            let tail = before.chain([frame.index]).map(|index| self.in_list(index)).collect();
            self.longest.at = Some((tail, self.taken.window()));
        }
        self.mark(frame.index, false);
        self.completed_taken -= usize::from(frame.index < self.completed.len());
        self.state = frame.before;
        (!frame.is_forced).then_some(frame.index + 1)
    }

    fn failure(self) -> SearchResult {
        let (tail, window) = self.longest.at.unwrap_or_default();
        let lacks = (0..self.completed.len())
            .filter(|index| !window.contains(*index))
            .map(|index| self.completed[index])
            .collect();
        SearchResult::Nothing { tail, lacks }
    }

    fn mark(&mut self, index: usize, is_taken: bool) {
        let count = self.completed.len();
        let (set, index) = if index < count {
            (&mut self.taken, index)
        } else {
            (&mut self.taken_pending, index - count)
        };
        if is_taken { set.insert(index) } else { set.remove(index) }
    }

    fn in_list(&self, index: usize) -> usize {
        match index.checked_sub(self.completed.len()) {
            None => self.completed[index],
            Some(pending) => self.pending[pending],
        }
    }

    fn order(&self) -> Vec<usize> {
        self.stack.iter().map(|frame| self.in_list(frame.index)).collect()
    }
}
