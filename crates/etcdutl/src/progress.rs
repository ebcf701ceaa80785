//! A progress line on stderr. It is shown only on a terminal.

use std::io::{IsTerminal as _, stderr};
use std::time::{Duration, Instant};

use compat::output::to_stderr;

const INTERVAL: Duration = Duration::from_millis(200);

/// A terminal line that is overwritten with each update.
pub struct Progress {
    on_terminal: bool,
    last_shown: Option<Instant>,
}

impl Default for Progress {
    fn default() -> Progress {
        Progress {
            on_terminal: stderr().is_terminal(),
            last_shown: None,
        }
    }
}

impl Progress {
    /// Whether stderr is a terminal.
    pub fn is_shown(&self) -> bool {
        self.on_terminal
    }

    /// Updates the line, at most once per `INTERVAL`.
    pub fn show(&mut self, text: impl FnOnce() -> String) {
        if !self.on_terminal || self.last_shown.is_some_and(|last_shown| last_shown.elapsed() < INTERVAL) {
            return;
        }
        self.last_shown = Some(Instant::now());
        to_stderr(format!("\r\x1b[K{}", text()).as_bytes());
    }

    /// Shows `done` as a percentage of `total`.
    pub(crate) fn show_percent(&mut self, label: &str, done: u64, total: u64) {
        self.show(|| format!("{label}: {} %", done.saturating_mul(100) / total.max(1)));
    }
}

impl Drop for Progress {
    /// Clears the line.
    fn drop(&mut self) {
        if self.last_shown.is_some() {
            to_stderr(b"\r\x1b[K");
        }
    }
}
