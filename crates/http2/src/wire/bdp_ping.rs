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
pub(super) const BDP_PING: [u8; 8] = [2, 4, 16, 16, 9, 14, 7, 7];
/// The minimum time between acknowledgements. A client that pings less often is acknowledged immediately, without a
/// timer.
const ACK_INTERVAL: Duration = Duration::from_millis(50);
/// The delay ends once a quarter of the client's window, and at least this many bytes, has been sent.
const MIN_SAMPLE_BYTES: usize = 16 << 10;

#[derive(Default)]
pub(crate) struct BdpAck {
    pending: bool,
    last_ack: Option<Instant>,
    /// Message bytes sent since `last_ack`.
    sent: usize,
    /// `sent` is large enough to matter to the client's estimate.
    has_sample: bool,
}

impl BdpAck {
    pub(super) fn on_ping(&mut self, now: Instant, out: &mut Output) {
        self.flush(now, out);
        self.pending = true;
        self.on_timer(now, out);
    }

    /// Called before `bytes` of a message are framed. `window` is the client's initial stream window.
    pub(super) fn on_send(&mut self, bytes: usize, window: usize, now: Instant, out: &mut Output) {
        let sample_bytes = MIN_SAMPLE_BYTES.max(window / 4);
        if self.sent.saturating_add(bytes) >= sample_bytes {
            self.flush(now, out);
        }
        self.sent = self.sent.saturating_add(bytes);
        self.has_sample = self.sent >= sample_bytes;
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.last_ack.filter(|_| self.pending).map(|at| at + ACK_INTERVAL)
    }

    pub(crate) fn on_timer(&mut self, now: Instant, out: &mut Output) {
        if self.has_sample || self.next_deadline().is_none_or(|due| due <= now) {
            self.flush(now, out);
        }
    }

    /// Sends the pending acknowledgement, if there is one.
    pub(super) fn flush(&mut self, now: Instant, out: &mut Output) {
        if std::mem::take(&mut self.pending) {
            frame::put_ping(out.buffer(), true, &BDP_PING);
            (self.last_ack, self.sent, self.has_sample) = (Some(now), 0, false);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ack_is_delayed_until_a_quarter_of_the_window_is_used() {
        for (window, held_messages) in [(64 << 10, 1), (1 << 20, 26)] {
            let (mut ack, now) = (BdpAck::default(), Instant::now());
            ack.on_ping(now, &mut Output::default());
            let mut out = Output::default();
            ack.on_ping(now, &mut out);
            (0..held_messages).for_each(|_| ack.on_send(10_000, window, now, &mut out));
            assert!(out.is_empty());
            ack.on_send(10_000, window, now, &mut out);
            assert!(!out.is_empty());
        }
    }
}
