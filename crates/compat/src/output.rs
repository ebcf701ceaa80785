//! Writes to stdout and stderr as Go programs do: a broken pipe terminates the process with SIGPIPE. Shells and scripts
//! tolerate that, but would stop on a failure status.

use std::io::{self, IsTerminal as _, Write, stderr, stdout};
use std::sync::atomic::{AtomicBool, Ordering};

static HAS_PROGRESS: AtomicBool = AtomicBool::new(false);

/// Replaces the progress line on stderr, which must be a terminal. Any other output to the terminal removes that line.
pub fn show_progress(text: &str) {
    let mut out = stderr().lock();
    if HAS_PROGRESS.swap(!text.is_empty(), Ordering::Relaxed) || !text.is_empty() {
        let _ = out.write_all(format!("\r\x1b[K{text}").as_bytes());
    }
}

/// Writes to stdout and flushes, so that the reader of a pipe sees the output immediately.
///
/// # Errors
/// Any write error except a broken pipe, which terminates the process.
pub fn to_stdout(bytes: &[u8]) -> io::Result<()> {
    let mut out = stdout().lock();
    if HAS_PROGRESS.load(Ordering::Relaxed) && out.is_terminal() {
        show_progress("");
    }
    exit_on_broken_pipe(out.write_all(bytes).and_then(|()| out.flush()))
}

/// Writes to stderr. A broken pipe terminates the process.
pub fn to_stderr(bytes: &[u8]) {
    let mut out = stderr().lock();
    show_progress("");
    // There is nowhere to report other errors.
    let _ = exit_on_broken_pipe(out.write_all(bytes));
}

fn exit_on_broken_pipe(written: io::Result<()>) -> io::Result<()> {
    if written.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::BrokenPipe) {
        exit_with_signal(signal_hook::consts::SIGPIPE);
    }
    written
}

/// Terminates the process with the signal's default action, so that the parent sees the signal. Returns if that fails.
pub fn exit_with_signal(signal: i32) {
    // The kernel would discard the signal.
    if std::process::id() == 1 {
        std::process::exit(128 + signal);
    }
    let _ = signal_hook::low_level::emulate_default_handler(signal);
}
