//! A progress line on stderr. It is shown only on a terminal.

use std::io::{IsTerminal as _, stderr};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use compat::output::show_progress;

const INTERVAL: Duration = Duration::from_millis(200);
const TICK: Duration = Duration::from_secs(1);

/// How many values of [`Progress`] have shown a line.
static SHOWN: AtomicUsize = AtomicUsize::new(0);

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
        if self.last_shown.replace(Instant::now()).is_none() {
            SHOWN.fetch_add(1, Ordering::Relaxed);
        }
        show_progress(&text());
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
            SHOWN.fetch_sub(1, Ordering::Relaxed);
            show_progress("");
        }
    }
}

/// Counts the seconds of work that cannot tell how far it is, while no [`Progress`] has more to say.
pub struct Ticker(Option<(mpsc::Sender<()>, JoinHandle<()>)>);

impl Ticker {
    pub fn new(label: &'static str) -> Ticker {
        let (began, (stop, stopped)) = (Instant::now(), mpsc::channel());
        let tick = move || {
            while stopped.recv_timeout(TICK) == Err(RecvTimeoutError::Timeout) {
                if SHOWN.load(Ordering::Relaxed) == 0 {
                    show_progress(&format!("{label}: {} s", began.elapsed().as_secs()));
                }
            }
            show_progress("");
        };
        Ticker(stderr().is_terminal().then(|| (stop, std::thread::spawn(tick))))
    }
}

impl Drop for Ticker {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            let _ = thread.join();
        }
    }
}
