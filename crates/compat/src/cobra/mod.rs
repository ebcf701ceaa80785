//! The command lines of Go's tools, which are built on `cobra`: a tree of commands as data, and what it makes of the
//! arguments.
//!
//! Scripts rely on shortened command names, exit codes and messages, so they are cobra's; the help texts have its
//! layout. The tools give a static tree ([`Command`]) and get back either what to run ([`Call`]) or what to print
//! ([`Said`]). Never prints, never runs anything, never reads the environment.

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

/// A command and all below it. `R` is what the tool runs, usually a function.
#[derive(Clone, Copy, Debug)]
pub struct Command<R: 'static> {
    /// Its name, and behind a space what it takes: `get [options] <key> [range_end]`.
    pub usage: &'static str,
    /// What it does, in a line.
    pub short: &'static str,
    /// What help says instead of `short`; may be empty.
    pub long: &'static str,
    /// The heading of [`Command::groups`] that it stands under in its parent's help.
    pub group: &'static str,
    /// The headings that the commands below it stand under, in this order; `help` stands under the last one.
    pub groups: &'static [&'static str],
    /// Works, but is in no help and no completion.
    pub hidden: bool,
    /// Of the root: commands can't be called by the beginnings of their names.
    pub whole_names: bool,
    /// Is called only by its whole name, so that it makes no abbreviation of an older command ambiguous.
    pub is_unabbreviated: bool,
    /// Flags of this command alone.
    pub flags: &'static [Flag],
    /// Flags of this command and of all below it.
    pub persistent: &'static [Flag],
    pub arguments: Arguments,
    pub commands: &'static [Command<R>],
    /// Nothing for a mere group of commands.
    pub run: Option<R>,
}

/// How many arguments a command takes, where cobra is to check it; most of etcd's commands check for themselves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arguments {
    Any,
    Exactly(usize),
    /// One, and it must be one of these.
    OneOf(&'static [&'static str]),
}

/// What to print where nothing is to be run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Said {
    pub stdout: String,
    pub stderr: String,
    /// Whether the exit status is 1.
    pub failed: bool,
}

/// A command that is to be run.
#[derive(Clone, Debug)]
pub struct Call<R: 'static> {
    pub run: R,
    /// The command's own words, `etcdctl member list`.
    pub path: String,
    /// What is neither command nor flag, as it came.
    pub arguments: Vec<OsString>,
    /// How many of the arguments stood before `--`, if there was one.
    pub before_dashes: Option<usize>,
    pub flags: Values,
}

impl<R: 'static> Command<R> {
    /// A visible command without flags, arguments of any number, and nothing to run: the base of a tree's entries.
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
    /// What the arguments (without the process's own name) ask of this tree.
    ///
    /// # Errors
    /// Not only errors: also help, and answers to completion scripts.
    pub fn call(&'static self, arguments: &[OsString]) -> Result<Call<R>, Said> {
        if let Some(first) = arguments.first()
            && (first == "__complete" || first == "__completeNoDesc")
        {
            return Err(complete::answer(self, &arguments[1..], first == "__complete"));
        }
        let found = find::find(self, arguments);
        if let Some(unknown) = found.unknown {
            return Err(Said {
                stderr: format!("Error: {unknown}\nRun '{} --help' for usage.\n", self.name()),
                failed: true,
                ..Said::default()
            });
        }
        if found.help {
            return Err(self.help_command(&found.rest));
        }
        let command = *found.path.last().expect("the root at least");
        let mut flags = Values::new(&found.path);
        let refused = |error: String| Said {
            stderr: format!("Error: {error}\n{}\n", help::usage(&found.path)),
            failed: true,
            ..Said::default()
        };
        let parsed = match pflag::parse(&found.rest, &mut flags) {
            Ok(parsed) => parsed,
            Err(ParseError::Help) => return Err(help::help(&found.path)),
            Err(error) => return Err(refused(error.to_string())),
        };
        let Some(run) = command.run else {
            return Err(help::help(&found.path));
        };
        let path = help::path(&found.path);
        command.arguments.check(&parsed.arguments, &path).map_err(refused)?;
        flags.check_required().map_err(refused)?;
        Ok(Call {
            run,
            path,
            arguments: parsed.arguments,
            before_dashes: parsed.before_dashes,
            flags,
        })
    }

    /// `help get`; of what does not exist it says so, shows the whole and calls it no failure.
    fn help_command(&'static self, words: &[OsString]) -> Said {
        let found = find::find(self, words);
        if found.unknown.is_none() {
            return help::help(&found.path);
        }
        let topics: Vec<String> = words.iter().map(|word| format!("`{}`", word.to_string_lossy())).collect();
        Said {
            stderr: format!("Unknown help topic [{}]\n{}", topics.join(" "), help::usage(&[self])),
            ..Said::default()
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
