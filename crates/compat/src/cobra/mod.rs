//! Command-line parsing as in Go's `cobra`, on which etcd's tools are built.
//!
//! Scripts rely on cobra's abbreviated command names, exit codes and messages, so they are reproduced, as is the layout
//! of help. A tool defines a static tree of [`Command`]s, and gets either a [`Call`] to run or a [`Printout`] to print.
//! This module prints nothing, runs nothing and does not read the environment.

mod complete;
mod find;
mod flag;
mod help;
mod list;
mod script;
#[cfg(test)]
mod tests;
mod values;

pub use flag::{Flag, Kind, Value};
pub use script::{SHELLS, script};
pub use values::Values;

use std::ffi::OsString;

use crate::pflag::{self, ParseError};

/// A command and its subcommands. `R` is the tool's handler type, usually a function pointer.
#[derive(Clone, Copy, Debug)]
pub struct Command<R: 'static> {
    /// The name, then a space and the arguments: `get [options] <key> [range_end]`.
    pub usage: &'static str,
    /// A one-line description.
    pub short: &'static str,
    /// Replaces `short` in the command's own help, unless empty.
    pub long: &'static str,
    /// The heading, from its parent's [`Command::groups`], under which help lists this command.
    pub group: &'static str,
    /// The headings for the subcommands, in order. `help` is listed under the last one.
    pub groups: &'static [&'static str],
    /// Omits the command from help and completion. It still runs.
    pub hidden: bool,
    /// Disables abbreviated command names. Read only on the root.
    pub whole_names: bool,
    /// Requires the exact name, so that a new command does not make an existing abbreviation ambiguous.
    pub is_unabbreviated: bool,
    /// Flags that subcommands do not inherit.
    pub flags: &'static [Flag],
    /// Flags that subcommands inherit.
    pub persistent: &'static [Flag],
    pub arguments: Arguments,
    pub commands: &'static [Command<R>],
    /// `None` for a command that only groups subcommands.
    pub run: Option<R>,
}

/// Validation of the positional arguments. Most of etcd's commands accept `Any` and validate their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arguments {
    Any,
    Exactly(usize),
    /// Exactly one argument, from this list.
    OneOf(&'static [&'static str]),
}

/// Text to print instead of running a command: help, completions or a usage error.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Printout {
    pub stdout: String,
    pub stderr: String,
    /// With this, the exit status is 1. `stderr` already has its text.
    pub error: Option<UsageError>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UsageError {
    pub message: String,
    /// The usage of the command; `None` if there is no such command.
    pub usage: Option<String>,
}

impl UsageError {
    /// The message without the suggestions that can follow it.
    pub fn first_line(&self) -> &str {
        self.message.lines().next().unwrap_or_default()
    }
}

/// A parsed command line, ready to run.
#[derive(Clone, Debug)]
pub struct Call<R: 'static> {
    pub run: R,
    /// The full command name, such as `etcdctl member list`.
    pub path: String,
    /// The positional arguments, which need not be UTF-8.
    pub arguments: Vec<OsString>,
    /// The number of arguments before `--`, if present.
    pub before_dashes: Option<usize>,
    pub flags: Values,
}

impl<R: 'static> Command<R> {
    /// A visible command with no flags and no handler that accepts any arguments. Meant as the base for `..` updates.
    pub const fn new(usage: &'static str, short: &'static str) -> Command<R> {
        Command {
            usage,
            short,
            long: "",
            group: "",
            groups: &[],
            hidden: false,
            whole_names: false,
            is_unabbreviated: false,
            flags: &[],
            persistent: &[],
            arguments: Arguments::Any,
            commands: &[],
            run: None,
        }
    }

    /// The first word of the usage line.
    pub fn name(&self) -> &'static str {
        self.usage.split(' ').next().unwrap_or_default()
    }
}

impl<R: Copy + 'static> Command<R> {
    /// Parses `arguments`, which exclude the program name.
    ///
    /// # Errors
    /// The text to print if there is nothing to run: a usage error, but also help and completions.
    pub fn call(&'static self, arguments: &[OsString]) -> Result<Call<R>, Printout> {
        if let Some(first) = arguments.first()
            && (first == "__complete" || first == "__completeNoDesc")
        {
            return Err(complete::complete(self, &arguments[1..], first == "__complete"));
        }
        let found = find::find(self, arguments);
        if let Some(unknown) = found.unknown {
            return Err(Printout {
                stderr: format!("Error: {unknown}\nRun '{} --help' for usage.\n", self.name()),
                error: Some(UsageError {
                    message: unknown,
                    usage: None,
                }),
                ..Printout::default()
            });
        }
        if found.help {
            return Err(self.help_command(&found.rest));
        }
        let command = *found.path.last().expect("the path includes the root");
        let mut flags = Values::new(&found.path);
        let usage_error = |message: String| {
            let usage = format!("{}\n", help::usage(&found.path));
            Printout {
                stdout: String::new(),
                stderr: format!("Error: {message}\n{usage}"),
                error: Some(UsageError {
                    message,
                    usage: Some(usage),
                }),
            }
        };
        let parsed = match pflag::parse(&found.rest, &mut flags) {
            Ok(parsed) => parsed,
            Err(ParseError::Help) => return Err(help::help(&found.path)),
            Err(error) => return Err(usage_error(error.to_string())),
        };
        let Some(run) = command.run else {
            return Err(help::help(&found.path));
        };
        let path = help::path(&found.path);
        command.arguments.check(&parsed.arguments, &path).map_err(usage_error)?;
        flags.check_required().map_err(usage_error)?;
        Ok(Call {
            run,
            path,
            arguments: parsed.arguments,
            before_dashes: parsed.before_dashes,
            flags,
        })
    }

    /// Runs `help TOPIC`. As in cobra, an unknown topic prints a message and the root's usage, and exits with status 0.
    fn help_command(&'static self, words: &[OsString]) -> Printout {
        let found = find::find(self, words);
        if found.unknown.is_none() {
            return help::help(&found.path);
        }
        let topics: Vec<String> = words.iter().map(|word| format!("`{}`", word.to_string_lossy())).collect();
        Printout {
            stderr: format!("Unknown help topic [{}]\n{}", topics.join(" "), help::usage(&[self])),
            ..Printout::default()
        }
    }
}

impl Arguments {
    fn check(self, given: &[OsString], path: &str) -> Result<(), String> {
        let count = match self {
            Arguments::Any => return Ok(()),
            Arguments::Exactly(count) => count,
            Arguments::OneOf(_) => 1,
        };
        if given.len() != count {
            return Err(format!("accepts {count} arg(s), received {}", given.len()));
        }
        match self {
            Arguments::OneOf(valid) if !valid.iter().any(|valid| given[0] == *valid) => {
                let given = crate::strconv::quote(&given[0].to_string_lossy());
                Err(format!("invalid argument {given} for {}", crate::strconv::quote(path)))
            }
            _ => Ok(()),
        }
    }
}
