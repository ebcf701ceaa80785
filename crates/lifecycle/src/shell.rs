//! Words for the commands that an operator runs as printed.

use std::path::Path;

/// Quotes a word for a POSIX shell, if it needs that.
pub fn shell_word(word: impl std::fmt::Display) -> String {
    let word = word.to_string();
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-+=.,:/@".contains(c);
    match !word.is_empty() && word.chars().all(is_plain) {
        true => word,
        false => format!("'{}'", word.replace('\'', "'\\''")),
    }
}

/// The operator's working directory is not the member's.
pub(crate) fn shell_path(path: &Path) -> String {
    shell_word(std::path::absolute(path).as_deref().unwrap_or(path).display())
}
