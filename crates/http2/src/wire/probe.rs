//! When the pings are answered by which Go's clients size their windows.
//!
//! grpc-go sends one behind every message that it gets while none is under way, which doubles the packets of small
//! calls. It learns something only from two thirds of a window, so among small calls its ping may wait.

use std::time::Duration;

use tokio::time::Instant;

use crate::frame;
use crate::output::Output;

/// What they carry (grpc-go's `bdpPing`). Those that ask whether we live carry something else.
pub(super) const PROBE: [u8; 8] = [2, 4, 16, 16, 9, 14, 7, 7];
/// Between two answers. Who probes less often is answered at once, and costs no timer.
const INTERVAL: Duration = Duration::from_millis(50);
/// After a quarter of the client's window it is answered at once, but never for less than this.
const MIN_TELLING_BYTES: usize = 16 << 10;

#[derive(Default)]
pub(crate) struct Probe {
    waits: bool,
    answered: Option<Instant>,
    /// Bytes of messages since then.
    sent: usize,
    /// They are enough for the client to learn something.
    is_telling: bool,
}

impl Probe {
    pub(super) fn came(&mut self, now: Instant, out: &mut Output) {
        self.answer(now, out);
        self.waits = true;
        self.on_time(now, out);
    }

    /// So many bytes of a message are about to be framed, for a client whose streams have this window.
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

    /// Answers the one that waits, if one does.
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
