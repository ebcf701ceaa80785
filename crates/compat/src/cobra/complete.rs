//! The hidden `__complete` command, which the completion scripts run on each Tab: `etcdctl __complete get --pre`.

use std::ffi::OsString;

use super::find::{Found, find, first_positional, flags, takes_value};
use super::{Arguments, Command, Printout};

/// cobra's completion directives, printed as the last line: whether the shell falls back to file names.
const DIRECTIVE_DEFAULT: &str = ":0\n";
const DIRECTIVE_NO_FILES: &str = ":4\n";

/// `words` are the arguments up to the cursor. The last one is being completed, and may be empty.
pub(super) fn complete<R>(root: &'static Command<R>, words: &[OsString], with_descriptions: bool) -> Printout {
    let (partial, words) = match words.split_last() {
        Some((last, words)) => (last.to_string_lossy().into_owned(), words),
        None => (String::new(), words),
    };
    let (candidates, directive) = candidates(root, words, &partial);
    let mut stdout = String::new();
    for (word, description) in candidates.iter().filter(|(word, _)| word.starts_with(&partial)) {
        stdout += word;
        if with_descriptions && !description.is_empty() {
            stdout += &format!("\t{description}");
        }
        stdout.push('\n');
    }
    stdout += directive;
    Printout {
        stdout,
        ..Printout::default()
    }
}

fn candidates<R>(
    root: &'static Command<R>,
    words: &[OsString],
    partial: &str,
) -> (Vec<(String, &'static str)>, &'static str) {
    // Pad with empty words, because `first_positional` stops at a flag whose value is the last argument.
    let padded: Vec<OsString> = words.iter().cloned().chain([OsString::new(), OsString::new()]).collect();
    let Found { path, rest, help, .. } = find(root, &padded);
    if help {
        return (commands(root), DIRECTIVE_NO_FILES);
    }
    let before = words.last().map(|word| word.to_string_lossy()).unwrap_or_default();
    if before.starts_with('-') && before != "--" && takes_value(&path, &before) {
        return (Vec::new(), DIRECTIVE_DEFAULT);
    }
    if partial.starts_with('-') {
        if partial.contains('=') {
            return (Vec::new(), DIRECTIVE_DEFAULT);
        }
        let mut names: Vec<_> = flags(&path).map(|flag| (format!("--{}", flag.name), flag.help)).collect();
        names.sort_unstable();
        return (names, DIRECTIVE_NO_FILES);
    }
    let command = path.last().expect("the path includes the root");
    if !command.commands.is_empty() {
        // The line already has an unknown subcommand, so there is nothing to offer.
        let done = first_positional(&path, &rest).is_some();
        return (if done { Vec::new() } else { commands(command) }, DIRECTIVE_NO_FILES);
    }
    match command.arguments {
        Arguments::OneOf(valid) => (valid.iter().map(|word| ((*word).to_owned(), "")).collect(), DIRECTIVE_NO_FILES),
        _ => (Vec::new(), DIRECTIVE_DEFAULT),
    }
}

fn commands<R>(command: &'static Command<R>) -> Vec<(String, &'static str)> {
    let mut names: Vec<_> = command
        .commands
        .iter()
        .filter(|subcommand| !subcommand.hidden)
        .map(|subcommand| (subcommand.name().to_owned(), subcommand.short))
        .collect();
    names.sort_unstable();
    names
}
