//! Delays the acknowledgement of grpc-go's BDP (bandwidth-delay product) pings, by which its clients size their
//! windows.
//!
//! grpc-go sends such a ping whenever it receives data and none is in flight, which doubles the packets of small calls.
//! It grows the window only if a sample reaches two thirds of it, so the acknowledgement can wait while responses are
//! small.

use std::time::Duration;

use tokio::time::Instant;

use crate::frame;
use crate::output::Output;

/// The payload of grpc-go's `bdpPing`. Keepalive pings have a different payload.
pub(super) const PROBE: [u8; 8] = [2, 4, 16, 16, 9, 14, 7, 7];
/// The minimum time between acknowledgements. A client that pings less often is acknowledged immediately, without a
/// timer.
const INTERVAL: Duration = Duration::from_millis(50);
/// The delay ends once a quarter of the client's window, and at least this many bytes, has been sent.
const MIN_TELLING_BYTES: usize = 16 << 10;

#[derive(Default)]
pub(crate) struct Probe {
    waits: bool,
    answered: Option<Instant>,
    /// Message bytes sent since `last_ack`.
    sent: usize,
    /// `sent` is large enough to matter to the client's estimate.
    is_telling: bool,
}

impl Probe {
    pub(super) fn came(&mut self, now: Instant, out: &mut Output) {
        self.answer(now, out);
        self.waits = true;
        self.on_time(now, out);
    }

    /// Called before `bytes` of a message are framed. `window` is the client's initial stream window.
    pub(super) fn sending(&mut self, bytes: usize, window: usize, now: Instant, out: &mut Output) {
        let telling = MIN_TELLING_BYTES.max(window / 4);
        if self.sent.saturating_add(bytes) >= telling {
            self.answer(now, out);
        }
        self.sent = self.sent.saturating_add(bytes);
        self.is_telling = self.sent >= telling;
    }

    pub(crate) fn next_time(&self) -> Option<Instant> {
        self.answered.filter(|_| self.waits).map(|at| at + INTERVAL)
    }

    pub(crate) fn on_time(&mut self, now: Instant, out: &mut Output) {
        if self.is_telling || self.next_time().is_none_or(|due| due <= now) {
            self.answer(now, out);
        }
    }

    /// Sends the pending acknowledgement, if there is one.
    pub(super) fn answer(&mut self, now: Instant, out: &mut Output) {
        if std::mem::take(&mut self.waits) {
            frame::put_ping(out.buffer(), true, &PROBE);
            (self.answered, self.sent, self.is_telling) = (Some(now), 0, false);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_probe_waits_until_a_quarter_of_the_window_is_used() {
        for (window, held_messages) in [(64 << 10, 1), (1 << 20, 26)] {
            let (mut probe, now) = (Probe::default(), Instant::now());
            probe.came(now, &mut Output::default());
            let mut out = Output::default();
            probe.came(now, &mut out);
            (0..held_messages).for_each(|_| probe.sending(10_000, window, now, &mut out));
            assert!(out.is_empty());
            probe.sending(10_000, window, now, &mut out);
            assert!(!out.is_empty());
        }
    }
}
