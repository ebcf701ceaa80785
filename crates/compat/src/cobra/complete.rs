//! The hidden `__complete` command, which the completion scripts run on each Tab: `etcdctl __complete get --pre`.

use std::ffi::OsString;

use super::find::{Found, find, first_word, flags, takes_next};
use super::{Arguments, Command, Said};

/// cobra's completion directives, printed as the last line: whether the shell falls back to file names.
const FILES: &str = ":0\n";
const NO_FILES: &str = ":4\n";

/// `words` are the arguments up to the cursor. The last one is being completed, and may be empty.
pub(super) fn answer<R>(root: &'static Command<R>, words: &[OsString], described: bool) -> Said {
    let (begun, words) = match words.split_last() {
        Some((last, words)) => (last.to_string_lossy().into_owned(), words),
        None => (String::new(), words),
    };
    let (candidates, otherwise) = candidates(root, words, &begun);
    let mut stdout = String::new();
    for (word, about) in candidates.iter().filter(|(word, _)| word.starts_with(&begun)) {
        stdout += word;
        if described && !about.is_empty() {
            stdout += &format!("\t{about}");
        }
        stdout.push('\n');
    }
    stdout += otherwise;
    Said { stdout, ..Said::default() }
}

fn candidates<R>(
    root: &'static Command<R>,
    words: &[OsString],
    begun: &str,
) -> (Vec<(String, &'static str)>, &'static str) {
    // Pad with empty words, because `first_positional` stops at a flag whose value is the last argument.
    let padded: Vec<OsString> = words.iter().cloned().chain([OsString::new(), OsString::new()]).collect();
    let Found { path, rest, help, .. } = find(root, &padded);
    if help {
        return (commands(root), NO_FILES);
    }
    let before = words.last().map(|word| word.to_string_lossy()).unwrap_or_default();
    if before.starts_with('-') && before != "--" && takes_next(&path, &before) {
        return (Vec::new(), FILES);
    }
    if begun.starts_with('-') {
        if begun.contains('=') {
            return (Vec::new(), FILES);
        }
        let mut names: Vec<_> = flags(&path).map(|flag| (format!("--{}", flag.name), flag.help)).collect();
        names.sort_unstable();
        return (names, NO_FILES);
    }
    let command = path.last().expect("the root at least");
    if !command.commands.is_empty() {
        // The line already has an unknown subcommand, so there is nothing to offer.
        let done = first_word(&path, &rest).is_some();
        return (if done { Vec::new() } else { commands(command) }, NO_FILES);
    }
    match command.arguments {
        Arguments::OneOf(valid) => (valid.iter().map(|word| ((*word).to_owned(), "")).collect(), NO_FILES),
        _ => (Vec::new(), FILES),
    }
}

fn commands<R>(command: &'static Command<R>) -> Vec<(String, &'static str)> {
    let mut names: Vec<_> = command
        .commands
        .iter()
        .filter(|below| !below.hidden)
        .map(|below| (below.name().to_owned(), below.short))
        .collect();
    names.sort_unstable();
    names
}
