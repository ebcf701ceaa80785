//! The guided search: it keeps each input that reaches new code, and derives later inputs from those.

use std::fmt;

use world::{Rng, SplitMix};

use crate::coverage::Coverage;
use crate::input::{Edit, Input, Shape};

/// The first iterations run on intact seeds.
const INTACT_ITERATIONS: u64 = 64;
/// One in this many inputs is random, because a change to a kept input seldom leads to another seed.
const RANDOM_INTERVAL: usize = 4;
/// This keeps an input short enough for a command line.
const MAX_CHANGES: usize = 64;

struct Kept {
    input: Input,
    shape: Shape,
}

pub(crate) struct Search {
    /// Otherwise it only counts edges.
    is_guided: bool,
    random: SplitMix,
    coverage: Coverage,
    kept: Vec<Kept>,
    iterations: u64,
    intact_edges: usize,
}

impl Search {
    pub(crate) fn new(seed: u64, is_guided: bool) -> anyhow::Result<Search> {
        Ok(Search {
            is_guided,
            random: SplitMix(seed),
            coverage: Coverage::new()?,
            kept: Vec::new(),
            iterations: 0,
            intact_edges: 0,
        })
    }

    fn below(&mut self, n: usize) -> usize {
        (self.random.next_u64() % n.max(1) as u64) as usize
    }

    pub(crate) fn next_input(&mut self) -> Input {
        let seed = self.random.next_u64();
        if self.iterations < INTACT_ITERATIONS {
            return Input { seed, ..Input::default() };
        }
        if !self.is_guided || self.kept.is_empty() || self.below(RANDOM_INTERVAL) == 0 {
            return Input::random(seed);
        }
        // The later of two, because recent finds have had the fewest turns.
        let parent = self.below(self.kept.len()).max(self.below(self.kept.len()));
        let (mut input, shape) = (self.kept[parent].input.clone(), self.kept[parent].shape);
        for _ in 0..=self.below(4) {
            self.change(&mut input, shape);
        }
        input
    }

    fn change(&mut self, input: &mut Input, shape: Shape) {
        let value = self.random.next_u64();
        let is_full = input.edits.len() + input.choices.len() >= MAX_CHANGES;
        let kind = self.below(8);
        if (is_full || kind == 0) && !input.edits.is_empty() {
            input.edits.remove(self.below(input.edits.len()));
        } else if is_full {
            input.choices.pop_last();
        } else if kind <= 4 && shape.sites > 0 {
            let site = self.below(shape.sites);
            input.edits.push(Edit { site, seed: value });
        } else {
            input.choices.insert(self.below(shape.choices), value);
        }
    }

    /// Call it right after the target has run on `input`.
    pub(crate) fn record(&mut self, input: &Input, shape: Shape) {
        if self.coverage.update() {
            let input = input.clone();
            self.kept.push(Kept { input, shape });
        }
        self.iterations += 1;
        if self.iterations <= INTACT_ITERATIONS {
            self.intact_edges = self.coverage.edges();
        }
        assert!(
            self.iterations < INTACT_ITERATIONS || self.intact_edges > 0,
            "the target runs no code with coverage counters; check fuzz/instrument"
        );
    }
}

impl fmt::Display for Search {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (intact, edges) = (self.intact_edges, self.coverage.edges());
        write!(out, "{intact} edges from the seeds, {edges} in all")
    }
}
