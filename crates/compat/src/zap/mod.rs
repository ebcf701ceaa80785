//! Log lines in the formats of zap, etcd's logger: JSON or console.
//!
//! Log collectors parse these lines, so the key order, time format and escapes are zap's. This module only formats.
//! Outputs and filtering are in `telemetry::log`.

mod line;
mod time;

pub use line::{console_line, json_line};
pub use time::timestamp;

use crate::duration::GoDuration;
use std::borrow::Cow;
use std::fmt;
use std::time::{Duration, SystemTime};

/// The severity of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Level {
    Debug = 0,
    Info = 1,
    Warn = 2,
    Error = 3,
    /// zap's "panic in development". Here it is only a level name.
    DPanic = 4,
    /// The process is about to panic.
    Panic = 5,
    /// The process is about to exit.
    Fatal = 6,
}

impl Level {
    /// The name in log lines and in `--log-level`.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Level::Debug => "debug",
            Level::Info => "info",
            Level::Warn => "warn",
            Level::Error => "error",
            Level::DPanic => "dpanic",
            Level::Panic => "panic",
            Level::Fatal => "fatal",
        }
    }

    /// Parses `--log-level` as zap does: case-insensitively, and empty means `info`.
    pub fn parse(text: &str) -> Option<Level> {
        match text.to_lowercase().as_str() {
            "debug" => Some(Level::Debug),
            "info" | "" => Some(Level::Info),
            "warn" | "warning" => Some(Level::Warn),
            "error" => Some(Level::Error),
            "dpanic" => Some(Level::DPanic),
            "panic" => Some(Level::Panic),
            "fatal" => Some(Level::Fatal),
            _ => None,
        }
    }
}

/// The value of a field.
#[derive(Clone, Debug, PartialEq)]
pub enum Value<'a> {
    Text(Cow<'a, str>),
    Texts(Cow<'a, [String]>),
    Int(i64),
    Uint(u64),
    Float(f64),
    Bool(bool),
    /// Written as a string in Go's format.
    Duration(GoDuration),
    /// Written in the format of the line's timestamp.
    Time(SystemTime),
    /// Raw JSON, written verbatim.
    Json(Cow<'a, str>),
}

/// A key and its value. Fields are written in the order given.
#[derive(Clone, Debug, PartialEq)]
pub struct Field<'a> {
    /// In lower case with dashes, by etcd's convention.
    pub key: &'static str,
    pub value: Value<'a>,
}

pub fn field<'a>(key: &'static str, value: impl Into<Value<'a>>) -> Field<'a> {
    Field { key, value: value.into() }
}

/// The field `error`.
pub fn error<'a>(error: &dyn fmt::Display) -> Field<'a> {
    Field {
        key: "error",
        value: Value::Text(Cow::Owned(error.to_string())),
    }
}

/// A string field with the `Display` output of `value`.
pub fn display<'a>(key: &'static str, value: &dyn fmt::Display) -> Field<'a> {
    Field {
        key,
        value: Value::Text(Cow::Owned(value.to_string())),
    }
}

impl<'a> From<&'a str> for Value<'a> {
    fn from(value: &'a str) -> Self {
        Value::Text(Cow::Borrowed(value))
    }
}

impl<'a> From<&'a String> for Value<'a> {
    fn from(value: &'a String) -> Self {
        Value::Text(Cow::Borrowed(value))
    }
}

impl From<String> for Value<'_> {
    fn from(value: String) -> Self {
        Value::Text(Cow::Owned(value))
    }
}

impl<'a> From<&'a [String]> for Value<'a> {
    fn from(value: &'a [String]) -> Self {
        Value::Texts(Cow::Borrowed(value))
    }
}

impl From<Vec<String>> for Value<'_> {
    fn from(value: Vec<String>) -> Self {
        Value::Texts(Cow::Owned(value))
    }
}

impl From<bool> for Value<'_> {
    fn from(value: bool) -> Self {
        Value::Bool(value)
    }
}

impl From<f64> for Value<'_> {
    fn from(value: f64) -> Self {
        Value::Float(value)
    }
}

impl From<Duration> for Value<'_> {
    fn from(value: Duration) -> Self {
        Value::Duration(value.into())
    }
}

impl From<GoDuration> for Value<'_> {
    fn from(value: GoDuration) -> Self {
        Value::Duration(value)
    }
}

impl From<SystemTime> for Value<'_> {
    fn from(value: SystemTime) -> Self {
        Value::Time(value)
    }
}

macro_rules! numbers {
    ($($kind:ident as $wide:ty: $($narrow:ty),+;)+) => {
        $($(impl From<$narrow> for Value<'_> {
            fn from(value: $narrow) -> Self {
                Value::$kind(value as $wide)
            }
        })+)+
    };
}

numbers! {
    Int as i64: i32, i64, isize;
    Uint as u64: u8, u16, u32, u64, usize;
}

/// The content of one log line.
#[derive(Clone, Debug)]
pub struct Entry<'a> {
    pub level: Level,
    pub time: SystemTime,
    /// The local time zone's offset, east of UTC.
    pub offset_seconds: i32,
    /// The logger's name. Empty for the default logger.
    pub logger: &'a str,
    /// The caller's source file. Only the last two path components are written.
    pub file: &'a str,
    /// The caller's line.
    pub line: u32,
    pub message: &'a str,
    pub fields: &'a [Field<'a>],
}
