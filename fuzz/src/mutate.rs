//! Random choices and byte mutations.

use std::ops::Range;

use world::{Rng, SplitMix};

use crate::input::{Input, Shape};

/// The source of randomness for one iteration. It plays back an [`Input`].
pub(crate) struct FuzzRng<'a> {
    input: &'a Input,
    random: SplitMix,
    shape: Shape,
    /// An added edit has random numbers of its own, so that it does not shift the choices after it.
    is_in_added_edit: bool,
}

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

/// The longest run of matching bytes that includes the one at `at`.
fn run_around(text: &[u8], at: usize, matches: fn(&u8) -> bool) -> Range<usize> {
    let before = text[..at].iter().rev().take_while(|byte| matches(byte)).count();
    let after = text[at..].iter().take_while(|byte| matches(byte)).count();
    at - before..at + after
}

impl<'a> FuzzRng<'a> {
    pub(crate) fn new(input: &'a Input) -> FuzzRng<'a> {
        FuzzRng {
            input,
            random: SplitMix(input.seed),
            shape: Shape::default(),
            is_in_added_edit: false,
        }
    }

    /// How much of its input the target has used so far.
    pub(crate) fn shape(&self) -> Shape {
        self.shape
    }

    pub(crate) fn next_u64(&mut self) -> u64 {
        let drawn = self.random.next_u64();
        if self.is_in_added_edit {
            return drawn;
        }
        let position = self.shape.choices;
        self.shape.choices += 1;
        self.input.choices.get(&position).copied().unwrap_or(drawn)
    }

    /// Calls `edit` this many times, and once more for each edit that the guided search has added here. Targets make
    /// their mutations through it, so that the search can stack them, or leave them out to run an intact seed.
    pub(crate) fn repeat(&mut self, times: usize, mut edit: impl FnMut(&mut Self)) {
        if self.is_in_added_edit {
            return (0..times).for_each(|_| edit(self));
        }
        let (input, site) = (self.input, self.shape.sites);
        self.shape.sites += 1;
        if input.has_random_edits {
            (0..times).for_each(|_| edit(self));
        }
        for added in input.edits.iter().filter(|added| added.site == site) {
            let outer = std::mem::replace(&mut self.random, SplitMix(added.seed));
            self.is_in_added_edit = true;
            edit(self);
            self.is_in_added_edit = false;
            self.random = outer;
        }
    }

    /// As [`FuzzRng::repeat`], one to three times.
    pub(crate) fn edit(&mut self, edit: impl FnMut(&mut Self)) {
        let times = *self.pick(&[1, 1, 2, 3]);
        self.repeat(times, edit);
    }

    /// A number next to `number`, or one that commonly exposes an overflow.
    pub(crate) fn near_or_boundary(&mut self, number: u64) -> u64 {
        let base = match self.below(3) {
            0 => number,
            1 => u64::MAX,
            _ => *self.pick(&BOUNDARY_VALUES),
        };
        base.wrapping_add_signed(*self.pick(&[-1, 0, 0, 1]))
    }

    /// Changes one number in a text, or sometimes any bytes. A run of 16 digits is taken to be hexadecimal.
    pub(crate) fn edit_text(&mut self, text: &mut Vec<u8>, dictionary: &[&[u8]]) {
        let starts_number =
            |at: &usize| text[*at].is_ascii_digit() && !text[..*at].last().is_some_and(u8::is_ascii_digit);
        let starts: Vec<usize> = (0..text.len()).filter(starts_number).collect();
        if starts.is_empty() || self.one_in(3) {
            return self.mutate_once(text, dictionary);
        }
        let start = *self.pick(&starts);
        let mut run = run_around(text, start, u8::is_ascii_hexdigit);
        let is_hex = run.len() == 16;
        if !is_hex {
            run = run_around(text, start, u8::is_ascii_digit);
        }
        let old = u64::from_str_radix(&String::from_utf8_lossy(&text[run.clone()]), if is_hex { 16 } else { 10 });
        let new = self.near_or_boundary(old.unwrap_or(0));
        let new = if is_hex { format!("{new:016x}") } else { new.to_string() };
        text.splice(run, new.into_bytes());
    }

    /// A number in `0..n`, or 0 if `n` is 0.
    pub(crate) fn below(&mut self, n: usize) -> usize {
        (self.next_u64() % n.max(1) as u64) as usize
    }

    /// True with probability `1/n`.
    pub(crate) fn one_in(&mut self, n: usize) -> bool {
        self.below(n) == 0
    }

    pub(crate) fn pick<'t, T>(&mut self, list: &'t [T]) -> &'t T {
        &list[self.below(list.len())]
    }

    pub(crate) fn bytes(&mut self, len: usize) -> Vec<u8> {
        (0..len).map(|_| self.next_u64() as u8).collect()
    }

    /// Applies one to eight random mutations. `dictionary` holds tokens that are meaningful in the format.
    pub(crate) fn mutate(&mut self, bytes: &mut Vec<u8>, dictionary: &[&[u8]]) {
        let max_mutations = *self.pick(&[1, 3, 8]);
        let times = 1 + self.below(max_mutations);
        self.repeat(times, |rng| rng.mutate_once(bytes, dictionary));
    }

    pub(crate) fn mutate_once(&mut self, bytes: &mut Vec<u8>, dictionary: &[&[u8]]) {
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
    pub(crate) fn mutated(&mut self, seeds: &[Vec<u8>], dictionary: &[&[u8]]) -> Vec<u8> {
        let mut bytes = self.pick(seeds).clone();
        if self.one_in(8) {
            let other = self.pick(seeds);
            let (cut, from) = (self.below(bytes.len() + 1), self.below(other.len() + 1));
            if self.input.has_random_edits {
                bytes.truncate(cut);
                bytes.extend_from_slice(&other[from..]);
            }
        }
        self.mutate(&mut bytes, dictionary);
        bytes
    }
}
