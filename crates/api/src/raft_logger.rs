//! The interface through which `raft` logs. It is here so that `telemetry` can implement it without depending on `raft`.

use std::fmt;

/// The severity of a line. `Fatal` lines precede a panic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    Debug,
    Info,
    Warn,
    Error,
    Fatal,
}

/// Receives log lines. `line` is not formatted yet, so discarding it is cheap.
pub trait Logger: Send + Sync {
    fn log(&self, level: Level, line: fmt::Arguments<'_>);
}
