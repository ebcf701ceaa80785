//! Counters, gauges and histograms, which hot paths update.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};

use parking_lot::RwLock;

/// A monotonically increasing count.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    pub fn inc(&self) {
        self.add(1);
    }

    pub fn add(&self, n: u64) {
        self.0.fetch_add(n, Relaxed);
    }

    /// Follows a total that is counted elsewhere.
    pub fn raise_to(&self, total: u64) {
        self.0.fetch_max(total, Relaxed);
    }

    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

/// A value that can rise and fall. All of etcd's gauges are integers.
#[derive(Debug, Default)]
pub struct Gauge(AtomicI64);

impl Gauge {
    pub fn set(&self, value: i64) {
        self.0.store(value, Relaxed);
    }

    pub fn add(&self, n: i64) {
        self.0.fetch_add(n, Relaxed);
    }

    pub(crate) fn get(&self) -> i64 {
        self.0.load(Relaxed)
    }
}

/// A gauge for fractions and infinity.
#[derive(Debug, Default)]
pub struct FloatGauge(AtomicU64);

impl FloatGauge {
    pub fn set(&self, value: f64) {
        self.0.store(value.to_bits(), Relaxed);
    }

    pub(crate) fn get(&self) -> f64 {
        f64::from_bits(self.0.load(Relaxed))
    }
}

/// Counts observations in buckets with inclusive upper bounds.
#[derive(Debug)]
pub struct Histogram {
    bounds: &'static [f64],
    /// One count per bound, plus the `+Inf` bucket. Not cumulative.
    counts: Box<[AtomicU64]>,
    sum_bits: AtomicU64,
}

impl Histogram {
    /// # Panics
    /// If the bounds are not strictly increasing.
    pub(crate) fn new(bounds: &'static [f64]) -> Histogram {
        assert!(
            bounds.windows(2).all(|w| w[0] < w[1]),
            "histogram bounds must be strictly increasing"
        );
        Histogram {
            bounds,
            counts: (0..=bounds.len()).map(|_| AtomicU64::new(0)).collect(),
            sum_bits: AtomicU64::new(0f64.to_bits()),
        }
    }

    /// Records one value, in the unit of the metric's name.
    pub fn observe(&self, value: f64) {
        let bucket = self.bounds.partition_point(|bound| *bound < value);
        self.counts[bucket].fetch_add(1, Relaxed);
        let mut old = self.sum_bits.load(Relaxed);
        loop {
            let new = (f64::from_bits(old) + value).to_bits();
            match self.sum_bits.compare_exchange_weak(old, new, Relaxed, Relaxed) {
                Ok(_) => return,
                Err(seen) => old = seen,
            }
        }
    }

    /// Records a duration in seconds.
    pub fn observe_duration(&self, duration: std::time::Duration) {
        self.observe(duration.as_secs_f64());
    }

    pub fn bounds(&self) -> &'static [f64] {
        self.bounds
    }

    /// The cumulative count for each bound, followed by the total.
    pub fn cumulative(&self) -> Vec<u64> {
        let mut total = 0;
        self.counts
            .iter()
            .map(|c| {
                total += c.load(Relaxed);
                total
            })
            .collect()
    }

    pub(crate) fn sum(&self) -> f64 {
        f64::from_bits(self.sum_bits.load(Relaxed))
    }
}

/// A metric with labels: one series per combination of label values. Hot paths should cache the result of
/// [`Family::with`].
#[derive(Debug)]
pub struct Family<T> {
    labels: &'static [&'static str],
    values: RwLock<BTreeMap<Vec<String>, Arc<T>>>,
    make: fn(&'static [f64]) -> T,
    bounds: &'static [f64],
}

impl<T> Family<T> {
    pub(super) fn new(
        labels: &'static [&'static str],
        bounds: &'static [f64],
        make: fn(&'static [f64]) -> T,
    ) -> Family<T> {
        Family {
            labels,
            values: RwLock::default(),
            make,
            bounds,
        }
    }

    /// The series for these label values, given in the order of the label names. Creates it if needed.
    ///
    /// # Panics
    /// If the number of values differs from the number of labels.
    pub fn with(&self, labels: &[&str]) -> Arc<T> {
        assert_eq!(labels.len(), self.labels.len(), "a value for each of {:?}", self.labels);
        // A short linear search avoids allocating the key and taking the write lock.
        const MAX_LINEAR_SEARCH: usize = 64;
        let known = |have: &&Vec<String>| have.iter().zip(labels).all(|(a, b)| a == b);
        if let Some((_, value)) = self.values.read().iter().take(MAX_LINEAR_SEARCH).find(|(have, _)| known(have)) {
            return value.clone();
        }
        let key = labels.iter().map(|l| (*l).to_owned()).collect();
        self.values
            .write()
            .entry(key)
            .or_insert_with(|| Arc::new((self.make)(self.bounds)))
            .clone()
    }

    /// Removes the series for these label values.
    pub fn remove(&self, labels: &[&str]) {
        let key: Vec<String> = labels.iter().map(|l| (*l).to_owned()).collect();
        self.values.write().remove(&key);
    }

    pub(crate) fn labels(&self) -> &'static [&'static str] {
        self.labels
    }

    pub fn each(&self, mut visit: impl FnMut(&[String], &T)) {
        for (labels, value) in self.values.read().iter() {
            visit(labels, value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_bounds_are_inclusive() {
        let histogram = Histogram::new(&[1.0, 2.0, 4.0]);
        for value in [0.5, 1.0, 1.5, 2.0, 4.0, 4.1] {
            histogram.observe(value);
        }
        assert_eq!(histogram.cumulative(), [2, 4, 5, 6]);
        assert!((histogram.sum() - 13.1).abs() < 1e-9);
    }

    #[test]
    fn one_value_for_each_set_of_labels() {
        let family: Family<Counter> = Family::new(&["a", "b"], &[], |_| Counter::default());
        family.with(&["1", "2"]).inc();
        family.with(&["1", "2"]).inc();
        family.with(&["2", "1"]).inc();
        let mut seen = Vec::new();
        family.each(|labels, value| seen.push((labels.join(""), value.get())));
        assert_eq!(seen, [("12".to_owned(), 2), ("21".to_owned(), 1)]);
        family.remove(&["1", "2"]);
        assert_eq!(family.with(&["1", "2"]).get(), 0);
    }
}
