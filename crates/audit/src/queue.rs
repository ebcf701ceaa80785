//! Numbers the records, and passes them to the output's thread through a bounded buffer.

use std::io::{self, Write as _};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use api::MemberId;
use parking_lot::{Condvar, Mutex};
use telemetry::log::{self, FLUSH_TIMEOUT, field};

use crate::file::WriteError;

/// A record is dropped if this much waits already. The batch that is being written takes as much again.
pub(crate) const QUEUE_BYTES: usize = 8 << 20;
/// Buffers shrink to this size after a burst.
const KEPT_BYTES: usize = 512 << 10;
/// The pause between two writes, so that records share a wakeup.
const BATCH_INTERVAL: Duration = Duration::from_millis(10);
/// The interval between attempts to report drops to a failing output.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Records since startup. Each is in exactly one count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub written: u64,
    pub dropped: u64,
    pub queued: u64,
}

#[derive(Default)]
struct State {
    /// Their sequence numbers are consecutive, because a full buffer stays full until the thread takes it.
    lines: Vec<u8>,
    line_count: u64,
    first_seq: u64,
    last_seq: u64,
    counts: Counts,
    /// A Unix time in seconds, and its text up to the fraction.
    second: (u64, String),
    is_closed: bool,
    has_exited: bool,
}

struct Shared {
    state: Mutex<State>,
    changed: Condvar,
    /// The text between a record's time and its own fields.
    member: String,
}

pub(crate) struct Queue {
    shared: Arc<Shared>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Queue {
    pub(crate) fn start(
        member: MemberId,
        write: impl FnMut(&[u8]) -> Result<(), WriteError> + Send + 'static,
    ) -> io::Result<Queue> {
        let shared = Arc::new(Shared {
            state: Mutex::default(),
            changed: Condvar::new(),
            member: format!("Z\",\"member\":\"{member}\","),
        });
        let writer = shared.clone();
        let thread = std::thread::Builder::new()
            .name("audit".to_owned())
            .spawn(move || writer.drain(write))?;
        Ok(Queue {
            shared,
            thread: Mutex::new(Some(thread)),
        })
    }

    /// Each line of a long record gets a sequence number of its own.
    pub(crate) fn push(&self, record: &[u8]) {
        let state = &mut *self.shared.state.lock();
        let is_full = state.lines.len() >= QUEUE_BYTES;
        for line in record.split_inclusive(|byte| *byte == b'\n') {
            state.last_seq += 1;
            if is_full {
                state.counts.dropped += 1;
                continue;
            }
            if state.line_count == 0 {
                state.first_seq = state.last_seq;
                self.shared.changed.notify_all();
            }
            state.line_count += 1;
            state.counts.queued += 1;
            self.shared.begin_line(&mut state.lines, state.last_seq, &mut state.second);
            state.lines.extend_from_slice(line);
        }
    }

    pub(crate) fn counts(&self) -> Counts {
        self.shared.state.lock().counts
    }

    pub(crate) fn close(&self) {
        let Some(thread) = self.thread.lock().take() else { return };
        let mut state = self.shared.state.lock();
        state.is_closed = true;
        self.shared.changed.notify_all();
        self.shared
            .changed
            .wait_while_for(&mut state, |state| !state.has_exited, FLUSH_TIMEOUT);
        if state.has_exited {
            drop(state);
            let _ = thread.join();
        } else {
            log::warn(
                "the audit log is blocked; stopping without its last records",
                &[field("count", state.counts.queued)],
            );
        }
    }
}

impl Drop for Queue {
    fn drop(&mut self) {
        self.close();
    }
}

impl Shared {
    fn begin_line(&self, line: &mut Vec<u8>, seq: u64, second: &mut (u64, String)) {
        let now = SystemTime::now();
        let since = now.duration_since(UNIX_EPOCH).unwrap_or_default();
        if second.0 != since.as_secs() || second.1.is_empty() {
            *second = (since.as_secs(), String::new());
            compat::zap::timestamp(now, 0, &mut second.1);
            second.1.truncate(second.1.len() - "000000Z".len());
        }
        let _ = write!(line, "{{\"seq\":{seq},\"time\":\"{}{:06}", second.1, since.subsec_micros());
        line.extend_from_slice(self.member.as_bytes());
    }

    /// The line that stands for dropped records. It takes the sequence number of the last one.
    fn gap(&self, after_seq: u64, last_seq: u64) -> Vec<u8> {
        let mut line = Vec::new();
        self.begin_line(&mut line, last_seq, &mut Default::default());
        let fields = r#""user":"","certificate":"","address":"","op":"Dropped","key":"","range_end":"","revision":0"#;
        let _ = writeln!(line, r#"{fields},"result":"dropped","dropped":{}}}"#, last_seq - after_seq);
        line
    }

    fn drain(&self, mut write: impl FnMut(&[u8]) -> Result<(), WriteError>) {
        // Every record up to `reported` is in the output, or counted there.
        let (mut batch, mut reported, mut is_failing) = (Vec::new(), 0, false);
        loop {
            let mut state = self.state.lock();
            let is_idle = |state: &mut State| state.line_count == 0 && !state.is_closed;
            if is_failing {
                self.changed.wait_while_for(&mut state, is_idle, RETRY_INTERVAL);
            } else if state.last_seq == reported {
                self.changed.wait_while(&mut state, is_idle);
            }
            std::mem::swap(&mut batch, &mut state.lines);
            let count = std::mem::take(&mut state.line_count);
            let before_batch = if count == 0 { state.last_seq } else { state.first_seq - 1 };
            let is_last = state.is_closed && before_batch + count == state.last_seq;
            drop(state);

            let mut result = Ok(());
            if before_batch > reported {
                result = write(&self.gap(reported, before_batch)).map_err(|error| WriteError { lines: 0, ..error });
                if result.is_ok() {
                    log::warn("dropped audit records", &[field("count", before_batch - reported)]);
                    reported = before_batch;
                }
            }
            result = result.and_then(|()| write(&batch));
            let written = result.as_ref().map_or_else(|error| error.lines, |()| count);
            reported += written;
            if let Some(error) = result.as_ref().err().filter(|_| !is_failing) {
                let message = "failed to write the audit log; dropping records until it works again";
                log::warn(message, &[field("error", error.cause.to_string())]);
            }
            is_failing = result.is_err();
            batch.clear();
            batch.shrink_to(KEPT_BYTES);

            let mut state = self.state.lock();
            state.counts.queued -= count;
            state.counts.written += written;
            state.counts.dropped += count - written;
            if is_last {
                state.has_exited = true;
                self.changed.notify_all();
                return;
            }
            drop(state);
            std::thread::sleep(BATCH_INTERVAL);
        }
    }
}
