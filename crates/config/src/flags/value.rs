//! Parses flag values into a [`Config`], and formats them again.
//!
//! The error messages are those of Go's `flag` package and of etcd's own flag types.

use super::{Bind, Flag};
use crate::feature_gates::GateError;
use crate::settings::Config;
use compat::duration::GoDuration;
use compat::strconv::{self, NumError, NumErrorKind};
use compat::url;
use std::collections::BTreeSet;

/// An invalid flag value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ValueError {
    /// Malformed for the flag's type.
    #[error("parse error")]
    Parse,
    /// A number that does not fit the type.
    #[error("value out of range")]
    Range,
    /// Not one of the allowed strings.
    #[error("invalid value")]
    Choice,
    /// A list item that is not one of the allowed strings.
    #[error("invalid value {0:?}")]
    Choices(String),
    /// An invalid `uint32`, for which etcd reports the full `strconv` error.
    #[error(transparent)]
    Number(#[from] NumError),
    #[error(transparent)]
    Url(#[from] url::UrlError),
    #[error(transparent)]
    Gates(#[from] GateError),
}

/// Go's `flag` package reduces `strconv` errors to these two.
fn flag_error(error: NumError) -> ValueError {
    match error.kind {
        NumErrorKind::Syntax => ValueError::Parse,
        NumErrorKind::Range => ValueError::Range,
    }
}

/// A size such as `8GiB`.
pub(crate) fn with_unit(text: &str) -> Option<i64> {
    if !text.ends_with(char::is_alphabetic) {
        return None;
    }
    parse_size::parse_size(text).ok()?.try_into().ok()
}

fn split(text: &str) -> impl Iterator<Item = String> {
    text.split(',').map(str::to_owned)
}

impl Flag {
    /// Parses and sets the value, from the command line or an environment variable.
    ///
    /// # Errors
    /// `ValueError` with Go's message.
    pub fn set(&self, config: &mut Config, text: &str) -> Result<(), ValueError> {
        match self.bind {
            Bind::Bool(slot) => *slot(config) = strconv::parse_bool(text).map_err(flag_error)?,
            Bind::Int(slot) => *slot(config) = strconv::parse_int(text, 0, 64).map_err(flag_error)?,
            Bind::Size(slot) => {
                let number = strconv::parse_int(text, 0, 64).map_err(flag_error);
                *slot(config) = number.or_else(|error| with_unit(text).ok_or(error))?;
            }
            Bind::Uint(slot) | Bind::Uint64(slot) => {
                *slot(config) = strconv::parse_uint(text, 0, 64).map_err(flag_error)?
            }
            Bind::Uint32(slot) => {
                let number = strconv::parse_uint(text, 0, 32)?;
                *slot(config) = u32::try_from(number).map_err(|_| ValueError::Range)?;
            }
            Bind::Duration(slot) => *slot(config) = GoDuration::parse(text).map_err(|_| ValueError::Parse)?,
            Bind::Period(slot) => *slot(config) = GoDuration::parse_with_days(text).map_err(|_| ValueError::Parse)?,
            Bind::Text(slot) => text.clone_into(slot(config)),
            Bind::Choice(choices, slot) => {
                if !choices.contains(&text) {
                    return Err(ValueError::Choice);
                }
                text.clone_into(slot(config));
            }
            Bind::Choices(choices, slot) => {
                if let Some(invalid) = text.split(',').find(|part| !choices.contains(part)) {
                    return Err(ValueError::Choices(invalid.to_owned()));
                }
                slot(config).extend(split(text));
                slot(config).sort();
            }
            // An empty value is accepted and changes nothing.
            Bind::Urls(slot) if text.is_empty() => drop(slot(config)),
            Bind::Urls(slot) => *slot(config) = url::parse_list(text)?,
            Bind::Origins(slot) if text.is_empty() => slot(config).clear(),
            Bind::Origins(slot) => set_origins(slot(config), text)?,
            Bind::List(slot) => *slot(config) = split(text).collect(),
            Bind::Set(slot) => *slot(config) = split(text).collect(),
            Bind::Gates(slot) => slot(config).set(text)?,
            Bind::Ignored | Bind::Removed => {}
        }
        Ok(())
    }

    /// Sets the default.
    pub(crate) fn reset(&self, config: &mut Config) {
        match self.bind {
            // An empty default is an empty list, not a list of one empty string.
            Bind::Urls(slot) if self.default.is_empty() => slot(config).clear(),
            Bind::List(slot) if self.default.is_empty() => slot(config).clear(),
            Bind::Choices(_, slot) => slot(config).clear(),
            Bind::Set(slot) if self.default.is_empty() => slot(config).clear(),
            _ => {
                let result = self.set(config, self.default);
                assert!(result.is_ok(), "the default of --{} is invalid: {result:?}", self.name);
            }
        }
    }

    /// The current value in command-line syntax.
    pub fn text(&self, config: &mut Config) -> String {
        fn join<'a>(parts: impl Iterator<Item = &'a String>) -> String {
            parts.map(String::as_str).collect::<Vec<_>>().join(",")
        }
        match self.bind {
            Bind::Bool(slot) => slot(config).to_string(),
            Bind::Int(slot) | Bind::Size(slot) => slot(config).to_string(),
            Bind::Uint(slot) | Bind::Uint64(slot) => slot(config).to_string(),
            Bind::Uint32(slot) => slot(config).to_string(),
            Bind::Duration(slot) | Bind::Period(slot) => slot(config).to_string(),
            Bind::Text(slot) | Bind::Choice(_, slot) => slot(config).clone(),
            Bind::Choices(_, slot) | Bind::List(slot) => join(slot(config).iter()),
            Bind::Urls(slot) => slot(config).iter().map(url::Url::to_string).collect::<Vec<_>>().join(","),
            Bind::Origins(slot) | Bind::Set(slot) => join(slot(config).iter()),
            Bind::Gates(slot) => slot(config).to_string(),
            Bind::Ignored | Bind::Removed => String::new(),
        }
    }
}

/// As in etcd, `*` is added to the current origins, and any value that is not among them replaces them.
fn set_origins(origins: &mut BTreeSet<String>, text: &str) -> Result<(), ValueError> {
    if origins.contains(text) || text == "*" {
        origins.insert(text.to_owned());
        return Ok(());
    }
    *origins = url::parse_list(text)?.iter().map(url::Url::to_string).collect();
    Ok(())
}
