//! Grows the receive windows with the bandwidth-delay product.
//!
//! The round trip is measured from our SETTINGS to their acknowledgement. Pings would count against a gRPC server's
//! keepalive policy.

use std::time::Duration;

use tokio::time::Instant;

use super::Wire;
use crate::frame::{self, setting};

/// The same as grpc-go's maximum.
const MAX_STREAM_WINDOW: u32 = 16 << 20;
const GROWTH: u32 = 4;
/// Fewer bytes per round trip are too small a sample to measure the link.
const MIN_SAMPLE_BYTES: usize = 256 << 10;

pub(super) struct Autotune {
    /// `None` while our SETTINGS are not acknowledged.
    round_trip: Option<Duration>,
    /// When they were sent, or when the current sample began.
    since: Instant,
    bytes: usize,
}

impl Autotune {
    /// Our SETTINGS were sent just now.
    pub(crate) fn new() -> Autotune {
        Autotune {
            round_trip: None,
            since: Instant::now(),
            bytes: 0,
        }
    }

    pub(crate) fn acknowledged(&mut self, now: Instant) {
        self.round_trip.get_or_insert(now - self.since);
        self.since = now;
    }

    /// Counts received DATA. Returns whether half the window arrived within one round trip.
    fn is_window_limited(&mut self, bytes: usize, window: u32, now: Instant) -> bool {
        let Some(round_trip) = self.round_trip else { return false };
        if now - self.since > round_trip {
            (self.since, self.bytes) = (now, 0);
        }
        self.bytes += bytes;
        self.bytes >= MIN_SAMPLE_BYTES.max(window as usize / 2)
    }
}

impl<T> Wire<T> {
    pub(super) fn tune_windows(&mut self, received: usize) {
        let before = self.limits.stream_window;
        if before >= MAX_STREAM_WINDOW || !self.autotune.is_window_limited(received, before, self.now) {
            return;
        }
        let window = (before * GROWTH).min(MAX_STREAM_WINDOW);
        self.limits.stream_window = window;
        self.autotune = Autotune::new();
        frame::put_settings(self.out.buffer(), &[(setting::INITIAL_WINDOW_SIZE, window)]);
        for slot in self.streams.occupied() {
            if let Some(stream) = self.streams.get(slot) {
                stream.recv_window += i64::from(window - before);
            }
        }
        let increment = (2 * window).saturating_sub(self.limits.connection_window);
        if increment > 0 {
            self.limits.connection_window += increment;
            self.recv_window += i64::from(increment);
            frame::put_window_update(self.out.buffer(), 0, increment);
        }
    }
}
