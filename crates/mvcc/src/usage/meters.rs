//! The live size of chosen prefixes, which may be nested and may end anywhere in a key.
//!
//! Invariant: a meter equals a scan of the index. Only the writer changes it, and any thread may read it.
//!
//! Every write looks its key up on every member, so the layout minimizes cache misses: the meters are the slots of a hash
//! table, and a lookup compares a 64-bit hash instead of the prefix.
//!
//! A prefix can end anywhere in a key, so a lookup tries each length that some prefix has, longest first. The first
//! meter that it finds links to the meters of the shorter prefixes.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::Sizes;
use crate::index::{KeyIndex, KeyRange, Until};

/// The hash in an empty slot. No prefix has it.
const EMPTY: u64 = 0;

#[derive(Debug, Default)]
#[repr(align(32))]
struct Meter {
    /// Of the prefix, or [`EMPTY`].
    hash: u64,
    /// The meter of the longest other prefix with which this one starts.
    parent: Option<u32>,
    keys: AtomicU64,
    bytes: AtomicU64,
}

/// The number of keys under a prefix, and their size.
#[derive(Default)]
struct Totals {
    keys: u64,
    bytes: u64,
}

/// A set of byte values, with one bit for each.
#[derive(Debug, Default)]
struct ByteSet([u64; 4]);

impl ByteSet {
    fn insert(&mut self, byte: u8) {
        self.0[usize::from(byte / 64)] |= 1 << (byte % 64);
    }

    fn contains(&self, byte: u8) -> bool {
        let bit = 1 << (byte % 64);
        self.0[usize::from(byte / 64)] & bit != 0
    }
}

/// The prefixes of one length.
#[derive(Debug)]
struct LengthGroup {
    len: usize,
    /// The bytes with which they end. Most keys have another byte there, and need not be hashed.
    last_bytes: ByteSet,
}

impl LengthGroup {
    fn may_match(&self, key: &[u8]) -> bool {
        self.len <= key.len() && self.last_bytes.contains(key[self.len - 1])
    }
}

/// A meter's number is its slot.
#[derive(Debug, Default)]
pub struct Meters {
    /// A hash table with linear probing. Its length is a power of two, and at least half of its slots are empty.
    meters: Vec<Meter>,
    /// The prefix of each slot.
    prefixes: Vec<Box<[u8]>>,
    /// The slots in use, in the order of their prefixes.
    numbers: Vec<usize>,
    /// Longest first.
    lengths: Vec<LengthGroup>,
    /// A key that no meter counts.
    exempt: &'static [u8],
}

fn hash(prefix: &[u8]) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(prefix).max(EMPTY + 1)
}

/// Returns the longest group first.
fn group_by_length(prefixes: &[&[u8]]) -> Vec<LengthGroup> {
    let mut by_length = BTreeMap::<usize, ByteSet>::new();
    for prefix in prefixes {
        let last = prefix.last().expect("no prefix is empty");
        by_length.entry(prefix.len()).or_default().insert(*last);
    }
    by_length
        .into_iter()
        .rev()
        .map(|(len, last_bytes)| LengthGroup { len, last_bytes })
        .collect()
}

impl Meters {
    /// Scans the index only for the prefixes that `previous` lacks.
    pub(crate) fn new(prefixes: &[&[u8]], exempt: &'static [u8], previous: &Meters, index: &KeyIndex) -> Meters {
        assert!(prefixes.is_sorted_by(|a, b| a < b), "prefixes are sorted and distinct");
        let slots = (2 * prefixes.len()).next_power_of_two();
        let mut new = Meters {
            meters: std::iter::repeat_with(Meter::default).take(slots).collect(),
            prefixes: vec![Box::default(); slots],
            numbers: Vec::new(),
            lengths: group_by_length(prefixes),
            exempt,
        };
        for prefix in prefixes {
            let totals = match previous.find(prefix) {
                Some(meter) if previous.exempt == exempt => Totals {
                    keys: previous.keys(meter),
                    bytes: previous.bytes(meter),
                },
                _ => scan(prefix, exempt, index),
            };
            new.insert(prefix, totals);
        }
        new
    }

    /// A meter finds its parent among the meters that exist. So the caller inserts the prefixes in sorted order.
    fn insert(&mut self, prefix: &[u8], totals: Totals) {
        let hash = hash(prefix);
        let number = self.slot(hash);
        self.meters[number] = Meter {
            hash,
            parent: self.innermost(prefix).map(|parent| parent as u32),
            keys: totals.keys.into(),
            bytes: totals.bytes.into(),
        };
        self.prefixes[number] = prefix.into();
        self.numbers.push(number);
    }

    /// The meters in the order of their prefixes.
    pub fn numbers(&self) -> &[usize] {
        &self.numbers
    }

    /// Every meter's number is below this.
    pub fn slots(&self) -> usize {
        self.meters.len()
    }

    /// The meter of exactly this prefix.
    pub fn find(&self, prefix: &[u8]) -> Option<usize> {
        self.innermost(prefix).filter(|meter| self.prefix(*meter) == prefix)
    }

    pub fn prefix(&self, meter: usize) -> &[u8] {
        &self.prefixes[meter]
    }

    pub fn keys(&self, meter: usize) -> u64 {
        self.meters[meter].keys.load(Relaxed)
    }

    /// The lengths of keys plus values.
    pub fn bytes(&self, meter: usize) -> u64 {
        self.meters[meter].bytes.load(Relaxed)
    }

    /// The meters that count a key, innermost first.
    pub fn covering(&self, key: &[u8]) -> impl Iterator<Item = usize> + Clone + use<'_> {
        let innermost = match self.innermost(key) {
            Some(_) if key == self.exempt => None,
            found => found,
        };
        std::iter::successors(innermost, |meter| self.meters[*meter].parent.map(|parent| parent as usize))
    }

    /// The meter of the longest prefix with which the key starts.
    fn innermost(&self, key: &[u8]) -> Option<usize> {
        for group in &self.lengths {
            if !group.may_match(key) {
                continue;
            }
            let slot = self.slot(hash(&key[..group.len]));
            if self.meters[slot].hash != EMPTY {
                return Some(slot);
            }
        }
        None
    }

    /// The slot that has this hash, or the empty one where it belongs.
    fn slot(&self, hash: u64) -> usize {
        let mask = self.meters.len() - 1;
        let mut slot = hash as usize & mask;
        while self.meters[slot].hash != EMPTY && self.meters[slot].hash != hash {
            slot = (slot + 1) & mask;
        }
        slot
    }

    /// Applies the change of one key to every meter that counts it.
    pub(crate) fn add(&self, key: &[u8], change: Sizes) {
        for number in self.covering(key) {
            let meter = &self.meters[number];
            add_to(&meter.keys, change.keys);
            add_to(&meter.bytes, change.live_bytes);
        }
    }
}

/// Only the writer changes a counter, so a load and a store suffice. They cost less than `fetch_add`.
fn add_to(counter: &AtomicU64, change: i64) {
    counter.store(counter.load(Relaxed).wrapping_add_signed(change), Relaxed);
}

fn scan(prefix: &[u8], exempt: &[u8], index: &KeyIndex) -> Totals {
    let mut totals = Totals::default();
    let onwards = KeyRange {
        from: prefix,
        until: Until::Unbounded,
    };
    // The scan stops at the first key outside the prefix.
    index.sizes(onwards, &mut |key, size| {
        let is_inside = key.starts_with(prefix);
        if is_inside && key != exempt {
            totals.keys += 1;
            totals.bytes += u64::from(size);
        }
        is_inside
    });
    totals
}
