//! The slowest requests and the latest large reads.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use api::pb::quorate::Request;
use parking_lot::Mutex;

use crate::recorder::{RETENTION, age_ms};

const SLOWEST: usize = 128;
const LARGE_READS: usize = 64;
/// A faster request is not worth keeping.
const MIN_SLOW: Duration = Duration::from_millis(10);

/// Requests are kept with the time of their end.
#[derive(Default)]
pub struct Requests {
    /// Slowest first.
    slowest: Mutex<Vec<(Duration, Request)>>,
    /// The duration of the last one in a full list, or 0.
    threshold_us: AtomicU64,
    large_reads: Mutex<VecDeque<(Duration, Request)>>,
}

impl Requests {
    /// Whether [`Requests::add_slow`] would keep a request.
    pub fn is_slow(&self, took: Duration) -> bool {
        took >= MIN_SLOW && took.as_micros() > u128::from(self.threshold_us.load(Ordering::Relaxed))
    }

    pub fn add_slow(&self, now: Duration, request: Request) {
        let mut slowest = self.slowest.lock();
        let position = slowest.partition_point(|(_, other)| other.duration_us >= request.duration_us);
        slowest.insert(position, (now, request));
        slowest.truncate(SLOWEST);
        self.publish_threshold(&slowest);
    }

    pub fn add_large_read(&self, now: Duration, request: Request) {
        let mut reads = self.large_reads.lock();
        if reads.len() == LARGE_READS {
            reads.pop_front();
        }
        reads.push_back((now, request));
    }

    fn publish_threshold(&self, slowest: &[(Duration, Request)]) {
        let threshold = slowest.get(SLOWEST - 1).map_or(0, |(_, request)| request.duration_us);
        self.threshold_us.store(threshold, Ordering::Relaxed);
    }

    pub(crate) fn expire(&self, now: Duration) {
        let is_recent = |(end, _): &(Duration, Request)| *end + RETENTION >= now;
        self.large_reads.lock().retain(is_recent);
        let mut slowest = self.slowest.lock();
        slowest.retain(is_recent);
        self.publish_threshold(&slowest);
    }

    pub(crate) fn report(&self, now: Duration) -> (Vec<Request>, Vec<Request>) {
        let aged = |(end, request): &(Duration, Request)| Request {
            age_ms: age_ms(now, *end),
            ..request.clone()
        };
        let slowest = self.slowest.lock().iter().map(aged).collect();
        (slowest, self.large_reads.lock().iter().map(aged).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slowest_stay_until_they_expire() {
        let (requests, ms) = (Requests::default(), Duration::from_millis);
        for took in (1..1000).map(|n| ms(n * 7 % 1000)).filter(|took| requests.is_slow(*took)) {
            let duration_us = took.as_micros() as u64;
            requests.add_slow(
                Duration::ZERO,
                Request {
                    duration_us,
                    ..Request::default()
                },
            );
        }
        let kept = requests.report(ms(5)).0.into_iter().map(|request| request.duration_us / 1000);
        assert!(kept.eq((872..1000).rev()) && !requests.is_slow(ms(500)));
        requests.expire(RETENTION + ms(1));
        assert!(requests.report(RETENTION).0.is_empty() && requests.is_slow(ms(500)));
    }
}
