//! The server's log, in zap's formats, to stderr, stdout, files or journald.
//!
//! `log::info("serving client traffic", &[field("address", &address)])` writes a line with the caller's source
//! location. A line below the log level costs one atomic load. Messages and keys match etcd's for the same event,
//! because operators alert on them. `compat::zap` formats the lines. Outputs are written by their own threads, so
//! logging never blocks a Put.

mod journal;
mod queue;
mod rotate;
mod sampler;
mod sink;

pub use compat::zap::{Field, Level, Value, display, error as error_field, field};
pub use queue::{FLUSH_TIMEOUT, dropped_lines, flush};
pub use rotate::Rotation;
pub use sink::{OpenError, Sinks};

use api::raft_logger;
use arc_swap::ArcSwapOption;
use compat::zap::{self, Entry};
use sampler::Sampler;
use std::panic::Location;
use std::process;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

/// `--log-format`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// One JSON object per line.
    Json,
    /// Tab-separated fields.
    Console,
}

/// A logger. Clones share its outputs.
#[derive(Clone)]
pub struct Logger {
    shared: Arc<Shared>,
    name: &'static str,
}

struct Shared {
    level: Level,
    format: Format,
    sinks: Sinks,
    sampler: Sampler,
}

impl Logger {
    pub fn new(level: Level, format: Format, sinks: Sinks) -> Logger {
        Logger {
            shared: Arc::new(Shared {
                level,
                format,
                sinks,
                sampler: Sampler::default(),
            }),
            name: "",
        }
    }

    /// The logger until the configuration is known: JSON on stderr, at level `info`.
    pub(crate) fn preliminary() -> Logger {
        Logger::new(Level::Info, Format::Json, Sinks::stderr())
    }

    /// A clone whose lines carry the logger name `name`.
    pub fn named(&self, name: &'static str) -> Logger {
        Logger {
            shared: Arc::clone(&self.shared),
            name,
        }
    }

    /// Whether lines of this level are written.
    pub fn is_on(&self, level: Level) -> bool {
        level >= self.shared.level
    }

    /// Writes a line at `level`.
    #[track_caller]
    pub fn log(&self, level: Level, message: &str, fields: &[Field<'_>]) {
        self.log_at(Location::caller(), level, message, fields);
    }

    /// Writes a line at level `debug`.
    #[track_caller]
    #[cfg(test)]
    pub(crate) fn debug(&self, message: &str, fields: &[Field<'_>]) {
        self.log_at(Location::caller(), Level::Debug, message, fields);
    }

    /// Writes a line at level `info`.
    #[track_caller]
    #[cfg(test)]
    pub(crate) fn info(&self, message: &str, fields: &[Field<'_>]) {
        self.log_at(Location::caller(), Level::Info, message, fields);
    }

    /// Writes a line at level `warn`.
    #[track_caller]
    #[cfg(test)]
    pub(crate) fn warn(&self, message: &str, fields: &[Field<'_>]) {
        self.log_at(Location::caller(), Level::Warn, message, fields);
    }

    fn log_at(&self, caller: &Location<'_>, level: Level, message: &str, fields: &[Field<'_>]) {
        if !self.is_on(level) {
            return;
        }
        let now = SystemTime::now();
        if !self.shared.sampler.admits(level, message, now) {
            return;
        }
        let seconds = now
            .duration_since(UNIX_EPOCH)
            .map_or(0, |since| i64::try_from(since.as_secs()).unwrap_or(0));
        let entry = Entry {
            level,
            time: now,
            offset_seconds: world::local_offset_seconds(seconds),
            logger: self.name,
            file: caller.file(),
            line: caller.line(),
            message,
            fields,
        };
        let mut line = String::with_capacity(256);
        match self.shared.format {
            Format::Json => zap::json_line(&entry, &mut line),
            Format::Console => zap::console_line(&entry, &mut line),
        }
        self.shared.sinks.write(level, line.as_bytes());
        if level > Level::Error {
            flush();
        }
    }
}

static CURRENT: ArcSwapOption<Logger> = ArcSwapOption::const_empty();
/// A copy of the level of `CURRENT`, so that a disabled line costs one load.
static LEVEL: AtomicU8 = AtomicU8::new(Level::Info as u8);

/// Sets the global logger, which this module's functions use. Until then they use [`Logger::preliminary`].
pub fn install(logger: Logger) {
    LEVEL.store(logger.shared.level as u8, Ordering::Relaxed);
    CURRENT.store(Some(Arc::new(logger)));
}

/// Flushes and closes all outputs, and stops their threads. Later lines go to `Logger::preliminary`.
pub fn uninstall() {
    CURRENT.store(None);
    LEVEL.store(Level::Info as u8, Ordering::Relaxed);
    sink::close_stderr();
}

/// The global logger.
pub fn current() -> Logger {
    match &*CURRENT.load() {
        Some(logger) => Logger::clone(logger),
        None => Logger::preliminary(),
    }
}

/// Whether lines of this level are written. Check it before computing expensive fields.
pub fn is_on(level: Level) -> bool {
    level as u8 >= LEVEL.load(Ordering::Relaxed)
}

fn emit(caller: &Location<'_>, level: Level, message: &str, fields: &[Field<'_>]) {
    if !is_on(level) {
        return;
    }
    match &*CURRENT.load() {
        Some(logger) => logger.log_at(caller, level, message, fields),
        None => Logger::preliminary().log_at(caller, level, message, fields),
    }
}

/// Writes a line at level `debug`.
#[track_caller]
pub fn debug(message: &str, fields: &[Field<'_>]) {
    emit(Location::caller(), Level::Debug, message, fields);
}

/// Writes a line at level `info`.
#[track_caller]
pub fn info(message: &str, fields: &[Field<'_>]) {
    emit(Location::caller(), Level::Info, message, fields);
}

/// Writes a line at level `warn`.
#[track_caller]
pub fn warn(message: &str, fields: &[Field<'_>]) {
    emit(Location::caller(), Level::Warn, message, fields);
}

/// Writes a line at level `error`.
#[track_caller]
pub fn error(message: &str, fields: &[Field<'_>]) {
    emit(Location::caller(), Level::Error, message, fields);
}

/// Writes a line at level `fatal` and exits with status 1.
#[track_caller]
pub fn fatal(message: &str, fields: &[Field<'_>]) -> ! {
    emit(Location::caller(), Level::Fatal, message, fields);
    process::exit(1)
}

/// Writes a line at level `panic` and exits as a Go panic does: with a line on stderr and status 2.
#[track_caller]
pub fn panic(message: &str, fields: &[Field<'_>]) -> ! {
    emit(Location::caller(), Level::Panic, message, fields);
    Sinks::stderr().write(Level::Panic, format!("panic: {message}\n").as_bytes());
    flush();
    process::exit(2)
}

/// Sends Raft's diagnostics to the global logger, under etcd's logger name `raft`.
pub struct RaftLines;

impl raft_logger::Logger for RaftLines {
    fn log(&self, level: raft_logger::Level, line: std::fmt::Arguments<'_>) {
        let level = match level {
            raft_logger::Level::Debug => Level::Debug,
            raft_logger::Level::Info => Level::Info,
            raft_logger::Level::Warn => Level::Warn,
            raft_logger::Level::Error => Level::Error,
            raft_logger::Level::Fatal => Level::Panic,
        };
        if is_on(level) {
            current().named("raft").log(level, &line.to_string(), &[]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_enabled_levels_are_written() {
        let (sinks, written) = Sinks::memory();
        let logger = Logger::new(Level::Info, Format::Json, sinks);
        logger.debug("not written", &[]);
        logger.info("written", &[field("a", 1)]);
        logger.named("raft").log(Level::Warn, "named", &[]);
        let lines: Vec<serde_json::Value> = written
            .text()
            .lines()
            .map(|line| serde_json::from_str(line).expect("each line is JSON"))
            .collect();
        assert_eq!(lines.len(), 2);
        assert_eq!(lines[0]["msg"], "written");
        assert_eq!(lines[0]["level"], "info");
        assert!(
            lines[0]["caller"].as_str().is_some_and(|caller| caller.starts_with("log/mod.rs:")),
            "{}",
            lines[0]
        );
        assert_eq!(lines[1]["logger"], "raft");
    }

    #[test]
    fn sampling_keeps_the_first_hundred_per_level() {
        let (sinks, written) = Sinks::memory();
        let logger = Logger::new(Level::Debug, Format::Console, sinks);
        for _ in 0..100 {
            logger.info("same", &[]);
            logger.warn("same", &[]);
        }
        assert_eq!(
            written.text().lines().count(),
            200,
            "the first hundred of each level are all written"
        );
        assert!(written.text().starts_with("20"), "console lines begin with the time");
    }
}
