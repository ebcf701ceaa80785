//! Log lines on stderr, in the tab-separated zap console format of etcd's offline tools.

use std::io::Write;
use std::panic::Location;
use std::time::{SystemTime, UNIX_EPOCH};

use compat::zap::{Entry, Field, Level, console_line};

/// Receives the library's log lines: [`log_line`] or [`log_nowhere`].
pub(crate) type Logger = compat::initial_cluster::LogFn;

/// Writes a log line to stderr.
pub fn log_line(level: Level, message: &str, fields: &[Field<'_>]) {
    let now = SystemTime::now();
    let seconds = now.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
    let caller = Location::caller();
    let entry = Entry {
        level,
        time: now,
        offset_seconds: world::local_offset_seconds(i64::try_from(seconds).unwrap_or(0)),
        logger: "",
        file: caller.file(),
        line: caller.line(),
        message,
        fields,
    };
    let mut line = String::new();
    console_line(&entry, &mut line);
    let mut out = std::io::stderr().lock();
    compat::output::show_progress("");
    // A failure to write to stderr cannot be reported.
    let _ = out.write_all(line.as_bytes());
}

/// Discards a log line.
pub fn log_nowhere(_: Level, _: &str, _: &[Field<'_>]) {}
