//! The simulator's seeded random number generator.

use world::{Rng, SplitMix};

/// The source of all randomness in a run. The same seed and the same sequence of calls yield the same values.
#[derive(Clone, Debug)]
pub struct SimRng(SplitMix);

impl SimRng {
    pub fn new(seed: u64) -> SimRng {
        let mut rng = SimRng(SplitMix(seed));
        // Mix the seed once, so that consecutive seeds start from unrelated states.
        rng.0 = SplitMix(rng.next_u64());
        rng
    }

    pub fn next_u64(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// A number in `0..bound`. `bound` must not be 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.next_u64() % bound
    }

    /// A number in `from..=to`.
    pub fn between(&mut self, from: u64, to: u64) -> u64 {
        from + self.below(to - from + 1)
    }

    pub fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == 0
    }

    pub fn percent(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    pub fn pick<T: Copy>(&mut self, list: &[T]) -> T {
        list[self.below(list.len() as u64) as usize]
    }
}
