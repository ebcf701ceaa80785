//! Random choices and byte mutations.

use world::Rng;
use world::os::SplitMix;

/// The source of randomness for one iteration.
pub struct FuzzRng<'a>(&'a mut SplitMix);

/// Values that commonly expose overflows and off-by-one errors.
const BOUNDARY_VALUES: [u64; 12] = [
    0,
    1,
    0x7f,
    0x80,
    0xff,
    0x7fff,
    0xffff,
    0x7fff_ffff,
    0xffff_ffff,
    1 << 40,
    i64::MAX as u64,
    u64::MAX,
];

impl<'a> FuzzRng<'a> {
    pub fn new(seed: &'a mut SplitMix) -> FuzzRng<'a> {
        FuzzRng(seed)
    }

    pub fn next_u64(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// A number in `0..n`, or 0 if `n` is 0.
    pub fn below(&mut self, n: usize) -> usize {
        (self.next_u64() % n.max(1) as u64) as usize
    }

    /// True with probability `1/n`.
    pub fn one_in(&mut self, n: usize) -> bool {
        self.below(n) == 0
    }

    pub fn pick<'t, T>(&mut self, list: &'t [T]) -> &'t T {
        &list[self.below(list.len())]
    }

    pub fn bytes(&mut self, len: usize) -> Vec<u8> {
        (0..len).map(|_| self.next_u64() as u8).collect()
    }

    /// Applies one to eight random mutations. `dictionary` holds tokens that are meaningful in the format.
    pub fn mutate(&mut self, bytes: &mut Vec<u8>, dictionary: &[&[u8]]) {
        let max_mutations = *self.pick(&[1, 3, 8]);
        let times = 1 + self.below(max_mutations);
        for _ in 0..times {
            self.mutate_once(bytes, dictionary);
        }
    }

    fn mutate_once(&mut self, bytes: &mut Vec<u8>, dictionary: &[&[u8]]) {
        let at = self.below(bytes.len() + 1);
        let max_len = *self.pick(&[1, 4, 16, 200]);
        let end = (at + 1 + self.below(max_len)).min(bytes.len());
        match self.below(12) {
            0..=2 if at < bytes.len() => bytes[at] ^= 1 << self.below(8),
            3 if at < bytes.len() => bytes[at] = self.next_u64() as u8,
            4 => {
                let boundary = *self.pick(&BOUNDARY_VALUES);
                let width = *self.pick(&[1, 2, 4, 8]);
                let chunk = if self.one_in(2) {
                    boundary.to_le_bytes()[..width].to_vec()
                } else {
                    boundary.to_be_bytes()[8 - width..].to_vec()
                };
                let end = (at + width).min(bytes.len());
                bytes.splice(at..end, chunk);
            }
            5 if at < end => drop(bytes.drain(at..end)),
            6 => bytes.truncate(at),
            7 if at < end => {
                let chunk = bytes[at..end].to_vec();
                let to = self.below(bytes.len());
                bytes.splice(to..to, chunk);
            }
            8 if at < end => bytes[at..end].fill(0),
            9 => {
                let chunk = self.bytes(max_len);
                bytes.splice(at..at, chunk);
            }
            _ => {
                if let Some(word) = dictionary.get(self.below(dictionary.len())) {
                    let end = if self.one_in(2) { end.max(at) } else { at };
                    bytes.splice(at..end, word.iter().copied());
                }
            }
        }
    }

    /// Returns a mutated copy of a random seed, occasionally spliced with a second one.
    pub fn mutated(&mut self, seeds: &[Vec<u8>], dictionary: &[&[u8]]) -> Vec<u8> {
        let mut bytes = self.pick(seeds).clone();
        if self.one_in(8) {
            let other = self.pick(seeds);
            let (cut, from) = (self.below(bytes.len() + 1), self.below(other.len() + 1));
            bytes.truncate(cut);
            bytes.extend_from_slice(&other[from..]);
        }
        self.mutate(&mut bytes, dictionary);
        bytes
    }
}
