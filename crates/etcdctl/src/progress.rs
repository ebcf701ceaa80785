//! A progress line on stderr. It is shown only on a terminal.

use std::io::{IsTerminal as _, stderr};
use std::time::{Duration, Instant};

use crate::print::complain;

const INTERVAL: Duration = Duration::from_millis(200);

/// A terminal line that is overwritten with each update.
pub struct Progress {
    on_terminal: bool,
    written: Option<Instant>,
}

impl Progress {
    pub fn new() -> Progress {
        Progress {
            on_terminal: stderr().is_terminal(),
            written: None,
        }
    }

    /// Whether stderr is a terminal.
    pub fn is_shown(&self) -> bool {
        self.on_terminal
    }

    /// Updates the line, at most once per `INTERVAL`.
    pub fn show(&mut self, text: impl FnOnce() -> String) {
        if !self.on_terminal || self.written.is_some_and(|written| written.elapsed() < INTERVAL) {
            return;
        }
        self.written = Some(Instant::now());
        complain(&format!("\r\x1b[K{}", text()));
    }
}

impl Drop for Progress {
    /// Clears the line.
    fn drop(&mut self) {
        if self.written.is_some() {
            complain("\r\x1b[K");
        }
    }
}
