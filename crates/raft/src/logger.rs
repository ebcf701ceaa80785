//! The logging interface. Lines match Go raft's verbatim, because operators search for them.

use std::fmt;

pub use api::raft_logger::{Level, Logger};

/// Drops every line.
#[derive(Clone, Copy, Debug, Default)]
pub struct Silent;

impl Logger for Silent {
    fn log(&self, _: Level, _: fmt::Arguments<'_>) {}
}
macro_rules! debug {
    ($logger:expr, $($arg:tt)*) => { $logger.log($crate::logger::Level::Debug, format_args!($($arg)*)) };
}
macro_rules! info {
    ($logger:expr, $($arg:tt)*) => { $logger.log($crate::logger::Level::Info, format_args!($($arg)*)) };
}
macro_rules! warning {
    ($logger:expr, $($arg:tt)*) => { $logger.log($crate::logger::Level::Warn, format_args!($($arg)*)) };
}
macro_rules! error {
    ($logger:expr, $($arg:tt)*) => { $logger.log($crate::logger::Level::Error, format_args!($($arg)*)) };
}
/// Logs and panics. For corrupt local state, where continuing could lose acknowledged writes.
macro_rules! fatal {
    ($logger:expr, $($arg:tt)*) => {{
        $logger.log($crate::logger::Level::Fatal, format_args!($($arg)*));
        panic!($($arg)*)
    }};
}
#[allow(unused_imports)]
pub(crate) use {debug, error, fatal, info, warning};
