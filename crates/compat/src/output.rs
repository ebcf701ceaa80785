//! Writes to stdout and stderr as Go programs do: a broken pipe terminates the process with SIGPIPE. Shells and scripts
//! tolerate that, but would stop on a failure status.

use std::io::{self, Write, stderr, stdout};

/// Writes to stdout and flushes, so that the reader of a pipe sees the output immediately.
///
/// # Errors
/// Any write error except a broken pipe, which terminates the process.
pub fn to_stdout(bytes: &[u8]) -> io::Result<()> {
    let mut out = stdout().lock();
    exit_on_broken_pipe(out.write_all(bytes).and_then(|()| out.flush()))
}

/// Writes to stderr. A broken pipe terminates the process.
pub fn to_stderr(bytes: &[u8]) {
    // There is nowhere to report other errors.
    let _ = exit_on_broken_pipe(stderr().write_all(bytes));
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
