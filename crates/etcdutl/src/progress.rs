//! A progress line on stderr. It is shown only on a terminal.

use std::io::{IsTerminal, Write, stderr};
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_millis(200);

/// A terminal line that is overwritten with each update, at most every 200 ms.
pub struct Progress {
    what: &'static str,
    on_terminal: bool,
    shown: Option<Instant>,
}

impl Progress {
    pub fn new(what: &'static str) -> Progress {
        Progress {
            what,
            on_terminal: stderr().is_terminal(),
            shown: None,
        }
    }

    /// Shows `done` as a percentage of `total`.
    pub fn show(&mut self, done: u64, all: u64) {
        self.say(|| format!("{} %", done.saturating_mul(100) / all.max(1)));
    }

    /// Shows a number of bytes, for work whose total is unknown.
    pub fn show_amount(&mut self, done: u64) {
        self.say(|| compat::sizes::text(done));
    }

    fn say(&mut self, how_far: impl FnOnce() -> String) {
        if !self.on_terminal || self.shown.is_some_and(|shown| shown.elapsed() < INTERVAL) {
            return;
        }
        self.shown = Some(Instant::now());
        let _ = write!(stderr(), "\r\x1b[K{}: {}", self.what, how_far());
    }
}

impl Drop for Progress {
    /// Clears the line.
    fn drop(&mut self) {
        if self.shown.is_some() {
            let _ = write!(stderr(), "\r\x1b[K");
        }
    }
}
