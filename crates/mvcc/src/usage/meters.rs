//! The live size of chosen prefixes, which may be nested and may end anywhere in a key.
//!
//! Invariant: a meter equals a scan of the index. Only the writer changes it, and any thread may read it.
//!
//! Every write looks its key up on every member, so the layout minimizes cache misses: the meters are the slots of a hash
//! table, and a lookup compares a 64-bit hash instead of the prefix.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::Sizes;
use crate::index::{KeyIndex, KeyRange, Until};

#[derive(Debug, Default)]
#[repr(align(32))]
struct Meter {
    /// 0 in an empty slot.
    hash: u64,
    /// The meter of the longest other prefix with which this one starts.
    parent: Option<u32>,
    keys: AtomicU64,
    bytes: AtomicU64,
}

/// A meter's number is its slot.
#[derive(Debug, Default)]
pub struct Meters {
    /// With linear probing. The length is a power of two.
    meters: Vec<Meter>,
    prefixes: Vec<Box<[u8]>>,
    /// In the order of the prefixes.
    numbers: Vec<usize>,
    /// Each distinct prefix length, ascending, with a bit set of the last bytes of the prefixes of that length.
    ends: Vec<(usize, [u64; 4])>,
    /// A key that no meter counts.
    exempt: &'static [u8],
}

fn hash(prefix: &[u8]) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(prefix).max(1)
}

impl Meters {
    /// Scans the index only for the prefixes that `previous` lacks.
    pub(crate) fn new(prefixes: &[&[u8]], exempt: &'static [u8], previous: &Meters, index: &KeyIndex) -> Meters {
        assert!(prefixes.is_sorted_by(|a, b| a < b), "prefixes are sorted and distinct");
        let mut ends = BTreeMap::<usize, [u64; 4]>::new();
        for prefix in prefixes {
            let last = prefix.last().expect("no prefix is empty");
            ends.entry(prefix.len()).or_default()[usize::from(last / 64)] |= 1 << (last % 64);
        }
        let slots = (2 * prefixes.len()).next_power_of_two();
        let mut new = Meters {
            meters: std::iter::repeat_with(Meter::default).take(slots).collect(),
            prefixes: vec![Box::default(); slots],
            numbers: Vec::new(),
            ends: ends.into_iter().collect(),
            exempt,
        };
        for prefix in prefixes {
            let known = previous.find(prefix).filter(|_| previous.exempt == exempt);
            let (keys, bytes) =
                known.map_or_else(|| scan(prefix, exempt, index), |n| (previous.keys(n), previous.bytes(n)));
            let number = new.slot(hash(prefix));
            new.meters[number] = Meter {
                hash: hash(prefix),
                parent: new.longest(prefix).map(|parent| parent as u32),
                keys: keys.into(),
                bytes: bytes.into(),
            };
            new.prefixes[number] = (*prefix).into();
            new.numbers.push(number);
        }
        new
    }

    /// The meters in the order of their prefixes.
    pub fn numbers(&self) -> &[usize] {
        &self.numbers
    }

    /// Every meter's number is below this.
    pub fn slots(&self) -> usize {
        self.meters.len()
    }

    pub fn find(&self, prefix: &[u8]) -> Option<usize> {
        self.longest(prefix).filter(|meter| self.prefix(*meter) == prefix)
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
        let innermost = self.longest(key).filter(|_| key != self.exempt);
        std::iter::successors(innermost, |n| self.meters[*n].parent.map(|parent| parent as usize))
    }

    fn longest(&self, key: &[u8]) -> Option<usize> {
        let fitting = self.ends.iter().rev().skip_while(|(len, _)| *len > key.len());
        let candidates = fitting.filter(|(len, last_bytes)| {
            let last = key[len - 1];
            last_bytes[usize::from(last / 64)] & 1 << (last % 64) != 0
        });
        candidates
            .map(|(len, _)| self.slot(hash(&key[..*len])))
            .find(|slot| self.meters[*slot].hash != 0)
    }

    /// The slot that has this hash, or the empty one where it belongs.
    fn slot(&self, hash: u64) -> usize {
        let mask = self.meters.len() - 1;
        let mut slot = hash as usize & mask;
        while ![0, hash].contains(&self.meters[slot].hash) {
            slot = (slot + 1) & mask;
        }
        slot
    }

    pub(crate) fn add(&self, key: &[u8], change: Sizes) {
        for meter in self.covering(key).map(|n| &self.meters[n]) {
            meter.keys.store(meter.keys.load(Relaxed).wrapping_add_signed(change.keys), Relaxed);
            meter
                .bytes
                .store(meter.bytes.load(Relaxed).wrapping_add_signed(change.live_bytes), Relaxed);
        }
    }
}

/// The number of keys under a prefix, and their size.
fn scan(prefix: &[u8], exempt: &[u8], index: &KeyIndex) -> (u64, u64) {
    let (mut keys, mut bytes) = (0, 0);
    let onwards = KeyRange {
        from: prefix,
        until: Until::Unbounded,
    };
    index.sizes(onwards, &mut |key, size| {
        let is_inside = key.starts_with(prefix);
        if is_inside && key != exempt {
            (keys, bytes) = (keys + 1, bytes + u64::from(size));
        }
        is_inside
    });
    (keys, bytes)
}
