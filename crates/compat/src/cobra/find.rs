//! Resolves the arguments to a command, by exact name or unique prefix.

use std::ffi::{OsStr, OsString};

use super::Command;
use super::flag::{Flag, Kind};

pub(super) struct Found<R: 'static> {
    /// From the root to the command.
    pub path: Vec<&'static Command<R>>,
    /// The arguments without the names of the commands.
    pub rest: Vec<OsString>,
    /// The error message, if the root has no such subcommand.
    pub unknown: Option<String>,
    /// The command is `help`, and `rest` is its topic.
    pub help: bool,
}

pub(super) fn find<R>(root: &'static Command<R>, arguments: &[OsString]) -> Found<R> {
    let mut found = Found {
        path: vec![root],
        rest: arguments.to_vec(),
        unknown: None,
        help: false,
    };
    loop {
        let command = *found.path.last().expect("the path includes the root");
        let Some(at) = first_positional(&found.path, &found.rest) else {
            return found;
        };
        let word = found.rest[at].to_string_lossy().into_owned();
        match next(command, &word, found.path.len() == 1, root.whole_names) {
            Some(Next::Command(next)) => found.path.push(next),
            Some(Next::Help) => found.help = true,
            None => {
                if found.path.len() == 1 && !command.commands.is_empty() {
                    let root = crate::strconv::quote(root.name());
                    let word = crate::strconv::quote(&word);
                    found.unknown = Some(format!(
                        "unknown command {word} for {root}{}",
                        suggestions(command, &found.rest[at])
                    ));
                }
                return found;
            }
        }
        found.rest.remove(at);
        if found.help {
            return found;
        }
    }
}

enum Next<R: 'static> {
    Command(&'static Command<R>),
    Help,
}

/// The subcommand named `word` or, unless `exact_only`, the only one with that prefix.
fn next<R>(command: &'static Command<R>, word: &str, is_root: bool, exact_only: bool) -> Option<Next<R>> {
    if let Some(exact) = command.commands.iter().find(|subcommand| subcommand.name() == word) {
        return Some(Next::Command(exact));
    }
    if exact_only {
        return None;
    }
    let mut matches: Vec<Next<R>> = command
        .commands
        .iter()
        .filter(|subcommand| !subcommand.is_unabbreviated && subcommand.name().starts_with(word))
        .map(Next::Command)
        .collect();
    if is_root && "help".starts_with(word) {
        matches.push(Next::Help);
    }
    if matches.len() == 1 { matches.pop() } else { None }
}

/// The index of the first argument that is neither a flag nor a flag's value. As in cobra, an unknown flag is assumed
/// to take a value.
pub(super) fn first_positional<R>(path: &[&'static Command<R>], arguments: &[OsString]) -> Option<usize> {
    let mut at = 0;
    while at < arguments.len() {
        let argument = arguments[at].to_string_lossy();
        if argument == "--" {
            return None;
        }
        if takes_value(path, &argument) {
            // The last argument is this flag's value, even if it is also a command's name.
            if at + 2 >= arguments.len() {
                return None;
            }
            at += 1;
        } else if !argument.is_empty() && !argument.starts_with('-') {
            return Some(at);
        }
        at += 1;
    }
    None
}

/// Whether the argument is a flag whose value is the next argument.
pub(super) fn takes_value<R>(path: &[&'static Command<R>], argument: &str) -> bool {
    if argument.contains('=') || matches!(argument, "--help" | "-h") {
        return false;
    }
    let is_bool = |wanted: &dyn Fn(&Flag) -> bool| flags(path).any(|flag| flag.kind == Kind::Bool && wanted(flag));
    if let Some(name) = argument.strip_prefix("--") {
        return !name.is_empty() && !is_bool(&|flag| flag.name == name);
    }
    let mut letters = argument.strip_prefix('-').unwrap_or_default().chars();
    match (letters.next(), letters.next()) {
        (Some(letter), None) => !is_bool(&|flag| flag.letter == Some(letter)),
        _ => false,
    }
}

/// All flags of the last command on the path.
pub(super) fn flags<R>(path: &[&'static Command<R>]) -> impl Iterator<Item = &'static Flag> {
    let own = path.last().map_or(&[][..], |command| command.flags);
    own.iter().chain(path.iter().rev().flat_map(|command| command.persistent))
}

/// cobra's "Did you mean this?" list: names that start with `word` or are within edit distance 2 of it.
fn suggestions<R>(command: &'static Command<R>, word: &OsStr) -> String {
    let word = word.to_string_lossy().to_lowercase();
    let similar: Vec<&str> = command
        .commands
        .iter()
        .filter(|subcommand| !subcommand.hidden)
        .map(|subcommand| subcommand.name())
        .filter(|name| name.starts_with(&word) || strsim::levenshtein(&word, name) <= 2)
        .collect();
    if similar.is_empty() {
        return String::new();
    }
    let lines: String = similar.iter().map(|name| format!("\t{name}\n")).collect();
    format!("\n\nDid you mean this?\n{lines}")
}
