//! Samples repeated lines as etcd configures zap: in each second, the first 100 and then every 100th.
//!
//! Lines are counted by level and message hash; fields are ignored. The table has a fixed size, so two messages may
//! share a counter, as in zap.

use compat::zap::Level;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

const FIRST: u64 = 100;
const THEREAFTER: u64 = 100;
const WINDOW_NANOS: u64 = 1_000_000_000;
const LEVELS: usize = 7;
const COUNTERS: usize = 4096;

#[derive(Default)]
struct Counter {
    window_ends: AtomicU64,
    seen: AtomicU64,
}

pub(super) struct Sampler {
    counters: Box<[Counter]>,
}

impl Default for Sampler {
    fn default() -> Self {
        Sampler {
            counters: (0..LEVELS * COUNTERS).map(|_| Counter::default()).collect(),
        }
    }
}

impl Sampler {
    /// Counts a line, and returns whether to write it.
    pub(super) fn admits(&self, level: Level, message: &str, now: SystemTime) -> bool {
        let nanos = now
            .duration_since(UNIX_EPOCH)
            .map_or(0, |since| u64::try_from(since.as_nanos()).unwrap_or(u64::MAX));
        let counter = &self.counters[level as usize * COUNTERS + hash(message) as usize % COUNTERS];
        let seen = counter.count(nanos);
        seen <= FIRST || (seen - FIRST).is_multiple_of(THEREAFTER)
    }
}

impl Counter {
    /// Increments and returns the count in the current window. Two threads may both start the next window, which only
    /// lets a few more lines through.
    fn count(&self, nanos: u64) -> u64 {
        if self.window_ends.load(Ordering::Acquire) > nanos {
            return self.seen.fetch_add(1, Ordering::AcqRel) + 1;
        }
        self.seen.store(1, Ordering::Release);
        self.window_ends.store(nanos.saturating_add(WINDOW_NANOS), Ordering::Release);
        1
    }
}

/// 32-bit FNV-1a.
fn hash(text: &str) -> u32 {
    text.bytes()
        .fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn the_first_hundred_then_every_hundredth() {
        let sampler = Sampler::default();
        let start = UNIX_EPOCH + Duration::from_secs(10);
        let count = |from: u64, lines: u64| {
            (from..from + lines)
                .filter(|i| sampler.admits(Level::Info, "m", start + Duration::from_nanos(*i)))
                .count()
        };
        assert_eq!(count(0, 100), 100);
        assert_eq!(count(100, 250), 2);
        assert!(sampler.admits(Level::Info, "other", start), "another message has its own count");
        assert!(sampler.admits(Level::Warn, "m", start), "another level has its own count");
        assert!(
            sampler.admits(Level::Info, "m", start + Duration::from_secs(1)),
            "the count restarts in the next second"
        );
    }
}
