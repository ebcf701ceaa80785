//! A progress line on stderr. It is shown only on a terminal.

use std::io::{IsTerminal as _, stderr};
use std::time::{Duration, Instant};

use crate::print::to_stderr;

const INTERVAL: Duration = Duration::from_millis(200);

/// A terminal line that is overwritten with each update.
pub(crate) struct Progress {
    on_terminal: bool,
    last_shown: Option<Instant>,
}

impl Progress {
    pub(crate) fn new() -> Progress {
        Progress {
            on_terminal: stderr().is_terminal(),
            last_shown: None,
        }
    }

    /// Whether stderr is a terminal.
    pub(crate) fn is_shown(&self) -> bool {
        self.on_terminal
    }

    /// Updates the line, at most once per `INTERVAL`.
    pub(crate) fn show(&mut self, text: impl FnOnce() -> String) {
        if !self.on_terminal || self.last_shown.is_some_and(|last_shown| last_shown.elapsed() < INTERVAL) {
            return;
        }
        self.last_shown = Some(Instant::now());
        to_stderr(&format!("\r\x1b[K{}", text()));
    }
}

impl Drop for Progress {
    /// Clears the line.
    fn drop(&mut self) {
        if self.last_shown.is_some() {
            to_stderr("\r\x1b[K");
        }
    }
}
