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
/// Behind so many bytes of messages it is answered at once: a quarter of the smallest window.
const TELLING_BYTES: usize = 16 << 10;

#[derive(Default)]
pub(crate) struct Probe {
    waits: bool,
    answered: Option<Instant>,
    /// Bytes of messages since then.
    sent: usize,
}

impl Probe {
    pub(super) fn came(&mut self, now: Instant, out: &mut Output) {
        self.answer(now, out);
        self.waits = true;
        self.on_time(now, out);
    }

    /// So many bytes of a message are about to be framed.
    pub(super) fn sending(&mut self, bytes: usize, now: Instant, out: &mut Output) {
        if self.sent.saturating_add(bytes) >= TELLING_BYTES {
            self.answer(now, out);
        }
        self.sent = self.sent.saturating_add(bytes);
    }

    pub(crate) fn next_time(&self) -> Option<Instant> {
        self.answered.filter(|_| self.waits).map(|at| at + INTERVAL)
    }

    pub(crate) fn on_time(&mut self, now: Instant, out: &mut Output) {
        if self.sent >= TELLING_BYTES || self.next_time().is_none_or(|due| due <= now) {
            self.answer(now, out);
        }
    }

    /// Answers the one that waits, if one does.
    pub(super) fn answer(&mut self, now: Instant, out: &mut Output) {
        if std::mem::take(&mut self.waits) {
            frame::put_ping(out.buffer(), true, &PROBE);
            (self.answered, self.sent) = (Some(now), 0);
        }
    }
}
