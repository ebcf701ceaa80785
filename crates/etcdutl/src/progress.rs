//! A progress line on stderr. It is shown only on a terminal.

use std::io::{IsTerminal, Write, stderr};
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_millis(200);

/// A terminal line that is overwritten with each update, at most every 200 ms.
pub(crate) struct Progress {
    label: &'static str,
    on_terminal: bool,
    last_shown: Option<Instant>,
}

impl Progress {
    pub(crate) fn new(label: &'static str) -> Progress {
        Progress {
            label,
            on_terminal: stderr().is_terminal(),
            last_shown: None,
        }
    }

    /// Shows `done` as a percentage of `total`.
    pub(crate) fn show(&mut self, done: u64, total: u64) {
        self.update(|| format!("{} %", done.saturating_mul(100) / total.max(1)));
    }

    /// Shows a number of bytes, for work whose total is unknown.
    pub(crate) fn show_amount(&mut self, done: u64) {
        self.update(|| compat::sizes::text(done));
    }

    fn update(&mut self, text: impl FnOnce() -> String) {
        if !self.on_terminal || self.last_shown.is_some_and(|last_shown| last_shown.elapsed() < INTERVAL) {
            return;
        }
        self.last_shown = Some(Instant::now());
        let _ = write!(stderr(), "\r\x1b[K{}: {}", self.label, text());
    }
}

impl Drop for Progress {
    /// Clears the line.
    fn drop(&mut self) {
        if self.last_shown.is_some() {
            let _ = write!(stderr(), "\r\x1b[K");
        }
    }
}
