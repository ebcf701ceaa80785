//! A bounded queue and a writer thread for each log output, so that a blocked output never blocks the member.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use super::{Level, field};

/// Lines beyond this are dropped, except fatal and panic lines.
const QUEUE_BYTES: usize = 4 << 20;
/// How long an exiting process waits for its outputs.
pub const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

static DROPPED: AtomicU64 = AtomicU64::new(0);
static QUEUES: Mutex<Vec<Weak<Shared>>> = Mutex::new(Vec::new());

#[derive(Default)]
struct State {
    lines: VecDeque<(Level, Vec<u8>)>,
    /// Includes the line being written.
    bytes: usize,
    /// Dropped since the last report.
    dropped: u64,
    is_closed: bool,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

pub(super) struct Queue(Arc<Shared>, Option<JoinHandle<()>>);

impl Queue {
    pub(crate) fn start(write: impl FnMut(Level, &[u8]) -> io::Result<()> + Send + 'static) -> io::Result<Queue> {
        let shared = Arc::new(Shared::default());
        let mut queues = QUEUES.lock();
        queues.retain(|queue| queue.strong_count() > 0);
        queues.push(Arc::downgrade(&shared));
        let writer = shared.clone();
        let thread = std::thread::Builder::new()
            .name("log-output".to_owned())
            .spawn(move || writer.drain(write))?;
        Ok(Queue(shared, Some(thread)))
    }

    pub(crate) fn push(&self, level: Level, line: &[u8]) {
        let mut state = self.0.state.lock();
        let is_fatal = level > Level::Error;
        if state.bytes >= if is_fatal { QUEUE_BYTES / 16 } else { QUEUE_BYTES } {
            // A slow output would not reach a fatal line in time, so that line displaces the backlog.
            let dropped = if is_fatal { state.lines.len() as u64 } else { 1 };
            state.dropped += dropped;
            DROPPED.fetch_add(dropped, Ordering::Relaxed);
            if !is_fatal {
                return;
            }
            let freed: usize = state.lines.drain(..).map(|(_, line)| line.len()).sum();
            state.bytes -= freed;
        }
        state.bytes += line.len();
        state.lines.push_back((level, line.to_vec()));
        self.0.changed.notify_all();
    }
}

impl Drop for Queue {
    fn drop(&mut self) {
        self.0.state.lock().is_closed = true;
        self.0.changed.notify_all();
        self.0.flush(Instant::now() + FLUSH_TIMEOUT);
        // A blocked output keeps its thread.
        let is_flushed = self.0.state.lock().bytes == 0;
        if let Some(thread) = self.1.take().filter(|_| is_flushed) {
            let _ = thread.join();
        }
    }
}

impl Shared {
    fn drain(&self, mut write: impl FnMut(Level, &[u8]) -> io::Result<()>) {
        loop {
            let mut state = self.state.lock();
            self.changed
                .wait_while(&mut state, |state| state.lines.is_empty() && !state.is_closed);
            let Some((level, line)) = state.lines.pop_front() else { return };
            let dropped = if state.lines.is_empty() {
                std::mem::take(&mut state.dropped)
            } else {
                0
            };
            drop(state);
            if write(level, &line).is_err() {
                DROPPED.fetch_add(1, Ordering::Relaxed);
            }
            if dropped > 0 {
                super::warn("dropped log lines because the log output was blocked", &[field("count", dropped)]);
            }
            self.state.lock().bytes -= line.len();
            self.changed.notify_all();
        }
    }

    fn flush(&self, deadline: Instant) {
        self.changed
            .wait_while_until(&mut self.state.lock(), |state| state.bytes > 0, deadline);
    }
}

/// Waits until all queued lines are written, for [`FLUSH_TIMEOUT`] at most.
pub fn flush() {
    let deadline = Instant::now() + FLUSH_TIMEOUT;
    let queues: Vec<Arc<Shared>> = QUEUES.lock().iter().filter_map(Weak::upgrade).collect();
    queues.iter().for_each(|queue| queue.flush(deadline));
}

/// Lines that a blocked or failing output has lost since startup.
pub fn dropped_lines() -> u64 {
    DROPPED.load(Ordering::Relaxed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blocked_output_drops_and_counts_lines_but_keeps_the_fatal_one() {
        let (output, written) = std::sync::mpsc::sync_channel(0);
        let queue = Queue::start(move |level, _| output.send(level).map_err(io::Error::other)).unwrap();
        (0..100).for_each(|_| queue.push(Level::Info, &vec![0; QUEUE_BYTES / 10]));
        queue.push(Level::Fatal, b"last");
        let before_fatal = written.iter().position(|level| level == Level::Fatal).unwrap();
        assert!(before_fatal <= 1 && dropped_lines() >= 99);
    }
}
