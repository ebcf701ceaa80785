//! The argument parsing of Go's `pflag`, which cobra uses: `--long` flags and `-s` shorthands, interspersed with
//! positional arguments.
//!
//! The caller defines the flags and stores their values. The messages are pflag's, and cobra prefixes them with `Error:
//! `.

use std::ffi::OsStr;
use std::fmt;
use std::os::unix::ffi::OsStrExt as _;

use crate::strconv::{quote, quote_bytes};

/// The parser's view of a flag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Spec {
    /// The long name, without dashes.
    pub name: String,
    /// The one-letter shorthand, if any.
    pub letter: Option<char>,
    /// The implied value of a bare flag (pflag's `NoOptDefVal`): `true` for booleans, `None` if a value is required.
    pub alone: Option<String>,
}

/// A command's flag set.
pub trait Flags {
    /// Looks a flag up by its long name.
    fn long(&self, name: &str) -> Option<Spec>;

    /// Looks a flag up by its shorthand.
    fn short(&self, letter: char) -> Option<Spec>;

    /// Sets a flag, by its long name.
    ///
    /// # Errors
    /// The reason, which follows the colon in pflag's message.
    fn set(&mut self, name: &str, value: &str) -> Result<(), String>;
}

/// A command-line error, with pflag's message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ParseError {
    /// `-h` or `--help`, where the command has no such flag of its own.
    Help,
    /// Too many dashes, or an empty name.
    Syntax(String),
    /// No such flag.
    Unknown(String),
    /// An unknown shorthand, and the rest of its argument.
    UnknownLetter(char, String),
    /// The value is missing.
    NeedsValue(String),
    /// A shorthand without its value, and the rest of its argument.
    LetterNeedsValue(char, String),
    /// An invalid value: flag, value, reason.
    Value(Box<Spec>, String, String),
    /// A flag or flag value that is not UTF-8. A lossy conversion would name a different file, user or key.
    NoText(String),
}

impl fmt::Display for ParseError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ParseError::Help => out.write_str("pflag: help requested"),
            ParseError::Syntax(argument) => write!(out, "bad flag syntax: {argument}"),
            ParseError::Unknown(name) => write!(out, "unknown flag: --{name}"),
            ParseError::UnknownLetter(letter, letters) => {
                write!(out, "unknown shorthand flag: {letter:?} in -{letters}")
            }
            ParseError::NoText(quoted) => write!(out, "invalid argument {quoted}: it is not valid UTF-8"),
            ParseError::NeedsValue(name) => write!(out, "flag needs an argument: --{name}"),
            ParseError::LetterNeedsValue(letter, letters) => {
                write!(out, "flag needs an argument: {letter:?} in -{letters}")
            }
            ParseError::Value(spec, value, reason) => {
                let letter = spec.letter.map(|letter| format!("-{letter}, ")).unwrap_or_default();
                write!(
                    out,
                    "invalid argument {} for {} flag: {reason}",
                    quote(value),
                    quote(&format!("{letter}--{}", spec.name))
                )
            }
        }
    }
}

impl std::error::Error for ParseError {}

/// The positional arguments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rest<A> {
    /// Unconverted, because keys may be any bytes.
    pub arguments: Vec<A>,
    /// The number of arguments before `--`, if present.
    pub before_dashes: Option<usize>,
}

/// Sets the flags in order, and returns the positional arguments. Everything after `--` is positional.
///
/// # Errors
/// The first invalid argument. The flags before it have been set.
pub fn parse<A: AsRef<OsStr> + Clone>(arguments: &[A], flags: &mut dyn Flags) -> Result<Rest<A>, ParseError> {
    let mut rest = Vec::new();
    let mut before_dashes = None;
    let mut remaining = arguments.iter();
    while let Some(raw) = remaining.next() {
        let Some(argument) = raw.as_ref().to_str() else {
            if raw.as_ref().as_bytes().starts_with(b"-") {
                return Err(not_utf8(raw.as_ref()));
            }
            rest.push(raw.clone());
            continue;
        };
        if argument == "--" {
            before_dashes = Some(rest.len());
            rest.extend(remaining.cloned());
            break;
        }
        let mut next = || {
            let text = |next: &OsStr| next.to_str().map(str::to_owned).ok_or_else(|| not_utf8(next));
            remaining.next().map(|next| text(next.as_ref())).transpose()
        };
        if let Some(body) = argument.strip_prefix("--") {
            long(body, argument, &mut next, flags)?;
        } else if let Some(letters) = argument.strip_prefix('-').filter(|letters| !letters.is_empty()) {
            short(letters, &mut next, flags)?;
        } else {
            rest.push(raw.clone());
        }
    }
    Ok(Rest {
        arguments: rest,
        before_dashes,
    })
}

fn not_utf8(argument: &OsStr) -> ParseError {
    ParseError::NoText(quote_bytes(argument.as_bytes()))
}

/// Consumes the next argument, if there is one.
type NextArgument<'a> = dyn FnMut() -> Result<Option<String>, ParseError> + 'a;

fn set(flags: &mut dyn Flags, spec: Spec, value: &str) -> Result<(), ParseError> {
    flags
        .set(&spec.name, value)
        .map_err(|reason| ParseError::Value(Box::new(spec), value.to_owned(), reason))
}

fn long(body: &str, argument: &str, next: &mut NextArgument<'_>, flags: &mut dyn Flags) -> Result<(), ParseError> {
    if body.starts_with(['-', '=']) {
        return Err(ParseError::Syntax(argument.to_owned()));
    }
    let (name, value) = match body.split_once('=') {
        Some((name, value)) => (name, Some(value.to_owned())),
        None => (body, None),
    };
    let Some(spec) = flags.long(name) else {
        return Err(if name == "help" {
            ParseError::Help
        } else {
            ParseError::Unknown(name.to_owned())
        });
    };
    let value = match value.or_else(|| spec.alone.clone()) {
        Some(value) => value,
        None => next()?.ok_or_else(|| ParseError::NeedsValue(name.to_owned()))?,
    };
    set(flags, spec, &value)
}

/// Parses a group of shorthands. The last one may take a value: `-wjson`, `-w=json` or `-w json`.
fn short(letters: &str, next: &mut NextArgument<'_>, flags: &mut dyn Flags) -> Result<(), ParseError> {
    let mut left = letters;
    while let Some(letter) = left.chars().next() {
        let after = &left[letter.len_utf8()..];
        let Some(spec) = flags.short(letter) else {
            return Err(if letter == 'h' {
                ParseError::Help
            } else {
                ParseError::UnknownLetter(letter, left.to_owned())
            });
        };
        if let Some(value) = after.strip_prefix('=') {
            return set(flags, spec, value);
        }
        if let Some(value) = spec.alone.clone() {
            set(flags, spec, &value)?;
            left = after;
            continue;
        }
        let value = match after {
            "" => next()?.ok_or_else(|| ParseError::LetterNeedsValue(letter, left.to_owned()))?,
            value => value.to_owned(),
        };
        return set(flags, spec, &value);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct TestFlags(Vec<String>);

    impl Flags for TestFlags {
        fn long(&self, name: &str) -> Option<Spec> {
            let spec = |letter, alone: Option<&str>| {
                Some(Spec {
                    name: name.to_owned(),
                    letter,
                    alone: alone.map(str::to_owned),
                })
            };
            match name {
                "write-out" => spec(Some('w'), None),
                "hex" => spec(None, Some("true")),
                "verbose" => spec(Some('v'), Some("true")),
                _ => None,
            }
        }

        fn short(&self, letter: char) -> Option<Spec> {
            ["write-out", "verbose"]
                .iter()
                .filter_map(|name| self.long(name))
                .find(|spec| spec.letter == Some(letter))
        }

        fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
            if value == "wrong" {
                return Err("parse error".to_owned());
            }
            self.0.push(format!("{name}={value}"));
            Ok(())
        }
    }

    fn run(arguments: &[&str]) -> Result<String, String> {
        let arguments: Vec<String> = arguments.iter().map(|a| (*a).to_owned()).collect();
        let mut flags = TestFlags::default();
        let rest = parse(&arguments, &mut flags).map_err(|error| error.to_string())?;
        Ok(format!("{} | {}", flags.0.join(" "), rest.arguments.join(" ")))
    }

    #[test]
    fn splits_as_pflag() {
        for (arguments, want) in [
            (&["a", "--hex", "b", "--write-out=json"][..], "hex=true write-out=json | a b"),
            (&["--write-out", "--hex"], "write-out=--hex | "),
            (&["-vw", "json"], "verbose=true write-out=json | "),
            (&["-wjson", "-v=false", "-"], "write-out=json verbose=false | -"),
            (&["-w=json", "--", "--hex"], "write-out=json | --hex"),
        ] {
            assert_eq!(run(arguments).as_deref(), Ok(want));
        }
    }

    #[test]
    fn rejects_as_pflag() {
        for (arguments, want) in [
            (&["--nosuch=1"][..], "unknown flag: --nosuch"),
            (&["-vx"], "unknown shorthand flag: 'x' in -x"),
            (&["--write-out"], "flag needs an argument: --write-out"),
            (&["-w"], "flag needs an argument: 'w' in -w"),
            (
                &["--write-out=wrong"],
                "invalid argument \"wrong\" for \"-w, --write-out\" flag: parse error",
            ),
            (&["--hex=wrong"], "invalid argument \"wrong\" for \"--hex\" flag: parse error"),
            (&["---hex"], "bad flag syntax: ---hex"),
            (&["--help"], "pflag: help requested"),
        ] {
            assert_eq!(run(arguments).unwrap_err(), want);
        }
    }
}
