//! Flag definitions and typed flag values.

use std::fmt;

use super::list;
use crate::duration::GoDuration;
use crate::strconv;

/// The definition of a flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flag {
    /// Without dashes.
    pub name: &'static str,
    /// The one-letter shorthand.
    pub letter: Option<char>,
    pub kind: Kind,
    /// In command-line syntax. Empty means the type's zero value.
    pub default: &'static str,
    pub help: &'static str,
    /// The command refuses to run without it.
    pub required: bool,
}

impl Flag {
    pub const fn new(name: &'static str, kind: Kind, default: &'static str, help: &'static str) -> Flag {
        Flag {
            name,
            letter: None,
            kind,
            default,
            help,
            required: false,
        }
    }

    pub const fn letter(self, letter: char) -> Flag {
        Flag {
            letter: Some(letter),
            ..self
        }
    }

    pub const fn required(self) -> Flag {
        Flag { required: true, ..self }
    }
}

/// The type of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Bool,
    Int,
    Int64,
    Uint,
    Uint32,
    Uint64,
    Duration,
    Text,
    /// Comma-separated strings. Repeating the flag appends.
    List,
}

/// The value of a flag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    Bool(bool),
    Int(i64),
    Uint(u64),
    Duration(GoDuration),
    Text(String),
    List(Vec<String>),
}

impl Kind {
    /// The type's name in the tables of `tests/data/contract`.
    pub const fn name(self) -> &'static str {
        match self {
            Kind::Bool => "bool",
            Kind::Int => "int",
            Kind::Int64 => "int64",
            Kind::Uint => "uint",
            Kind::Uint32 => "uint32",
            Kind::Uint64 => "uint64",
            Kind::Duration => "duration",
            Kind::Text => "string",
            Kind::List => "string-slice",
        }
    }

    /// The value placeholder that follows the flag's name in help.
    pub(super) const fn placeholder(self) -> &'static str {
        match self {
            Kind::Bool => "",
            Kind::Int64 => "int",
            Kind::Uint64 => "uint",
            Kind::List => "strings",
            other => other.name(),
        }
    }

    /// Parses a value of this type.
    ///
    /// # Errors
    /// Go's message for an invalid value.
    pub(crate) fn parse(self, text: &str) -> Result<Value, String> {
        let int = |bits| strconv::parse_int(text, 0, bits).map(Value::Int).map_err(|error| error.to_string());
        let uint = |bits| {
            strconv::parse_uint(text, 0, bits)
                .map(Value::Uint)
                .map_err(|error| error.to_string())
        };
        match self {
            Kind::Bool => strconv::parse_bool(text).map(Value::Bool).map_err(|error| error.to_string()),
            Kind::Int | Kind::Int64 => int(64),
            Kind::Uint | Kind::Uint64 => uint(64),
            Kind::Uint32 => uint(32),
            Kind::Duration => GoDuration::parse(text).map(Value::Duration).map_err(|error| error.to_string()),
            Kind::Text => Ok(Value::Text(text.to_owned())),
            Kind::List if text.is_empty() => Ok(Value::List(Vec::new())),
            Kind::List => list::parse(text).map(Value::List),
        }
    }

    /// Go's zero value of the type.
    pub(super) fn zero(self) -> Value {
        match self {
            Kind::Bool => Value::Bool(false),
            Kind::Int | Kind::Int64 => Value::Int(0),
            Kind::Uint | Kind::Uint32 | Kind::Uint64 => Value::Uint(0),
            Kind::Duration => Value::Duration(GoDuration::default()),
            Kind::Text => Value::Text(String::new()),
            Kind::List => Value::List(Vec::new()),
        }
    }
}

impl fmt::Display for Value {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Value::Bool(value) => value.fmt(out),
            Value::Int(value) => value.fmt(out),
            Value::Uint(value) => value.fmt(out),
            Value::Duration(value) => value.fmt(out),
            Value::Text(value) => out.write_str(value),
            Value::List(values) => write!(out, "[{}]", values.join(",")),
        }
    }
}
