//! Counts by name in a fixed amount of memory.
//!
//! A full table evicts its lighter half into one remainder. A name with more than 2 / capacity of the weight since the
//! start is never in that half, so busy names survive any number of rare ones, and the total stays exact.

use std::collections::HashMap;

use api::pb::quorate::TrafficRow;

/// This many bytes weigh as much as a request.
const BYTES_PER_REQUEST: u64 = 4096;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub reads: u64,
    pub writes: u64,
    pub request_bytes: u64,
    pub response_bytes: u64,
    pub failed_compares: u64,
    pub watch_events: u64,
    pub watch_bytes: u64,
    /// A maximum, not a sum.
    pub watch_lag: u64,
    pub errors: u64,
    pub watchers: u64,
    pub lease_grants: u64,
}

impl Counts {
    pub(crate) fn add(&mut self, more: &Counts) {
        self.reads += more.reads;
        self.writes += more.writes;
        self.request_bytes += more.request_bytes;
        self.response_bytes += more.response_bytes;
        self.failed_compares += more.failed_compares;
        self.watch_events += more.watch_events;
        self.watch_bytes += more.watch_bytes;
        self.errors += more.errors;
        self.watchers += more.watchers;
        self.lease_grants += more.lease_grants;
        self.watch_lag = self.watch_lag.max(more.watch_lag);
    }

    fn weight(&self) -> u64 {
        let bytes = self.request_bytes + self.response_bytes + self.watch_bytes;
        let requests = self.reads + self.writes + self.failed_compares + self.lease_grants;
        requests + self.watchers + self.watch_events + self.watch_lag + bytes / BYTES_PER_REQUEST
    }

    pub(crate) fn row(&self, name: String) -> TrafficRow {
        TrafficRow {
            name,
            reads: self.reads,
            writes: self.writes,
            request_bytes: self.request_bytes,
            response_bytes: self.response_bytes,
            failed_compares: self.failed_compares,
            watch_events: self.watch_events,
            watch_bytes: self.watch_bytes,
            watch_lag_revisions: self.watch_lag,
            errors: self.errors,
            watchers: self.watchers,
            lease_grants: self.lease_grants,
        }
    }
}

type Rows = Vec<(Box<[u8]>, Counts)>;

#[derive(Clone, Default)]
pub(crate) struct Tally<const CAPACITY: usize> {
    rows: HashMap<Box<[u8]>, Counts>,
    other: Counts,
}

impl<const CAPACITY: usize> Tally<CAPACITY> {
    pub(crate) fn add(&mut self, name: &[u8], counts: &Counts) {
        if let Some(row) = self.rows.get_mut(name) {
            return row.add(counts);
        }
        if self.rows.len() >= CAPACITY {
            let (kept, other) = std::mem::take(self).into_rows(CAPACITY / 2);
            self.rows.reserve(CAPACITY);
            self.rows.extend(kept);
            self.other = other;
        }
        self.rows.insert(name.into(), *counts);
    }

    pub(crate) fn merge(&mut self, more: &Tally<CAPACITY>) {
        self.other.add(&more.other);
        more.rows.iter().for_each(|(name, counts)| self.add(name, counts));
    }

    pub(crate) fn total(&self) -> Counts {
        let mut total = self.other;
        self.rows.values().for_each(|counts| total.add(counts));
        total
    }

    /// The heaviest rows first, and the sum of all others.
    pub(crate) fn into_rows(mut self, limit: usize) -> (Rows, Counts) {
        let mut rows = Vec::from_iter(self.rows);
        rows.sort_unstable_by_key(|(_, counts)| std::cmp::Reverse(counts.weight()));
        rows.drain(limit.min(rows.len())..).for_each(|(_, counts)| self.other.add(&counts));
        (rows, self.other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_with_5_percent_of_the_writes_among_a_million_is_first() {
        let (mut tally, write) = (
            Tally::<1024>::default(),
            Counts {
                writes: 1,
                ..Counts::default()
            },
        );
        for n in 0..1_000_000_u32 {
            tally.add(if n % 20 == 0 { [0xff; 4] } else { n.to_be_bytes() }.as_slice(), &write);
        }
        assert!(tally.rows.len() <= 1024);
        assert_eq!(tally.total().writes, 1_000_000);
        let (rows, other) = tally.into_rows(1);
        assert_eq!((&*rows[0].0, rows[0].1.writes, other.writes), (&[0xff; 4][..], 50_000, 950_000));
    }
}
