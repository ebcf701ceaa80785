//! Password prompts. Without a terminal, the input is read from stdin as it is.

use std::cell::Cell;
use std::io::{IsTerminal as _, Read as _, stdin};

use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcsetattr};

use crate::exit::{ERROR, Exit};
use crate::print;

/// The exit status of etcd's etcdctl when the user cancels a prompt.
const PROMPT_CANCELLED: i32 = 255;

/// Prompts for a password without echo. Surrounding whitespace is trimmed, because the user cannot see it.
///
/// # Errors
/// Stdin cannot be read, the input is not UTF-8, or the user cancels.
pub(crate) fn prompt_password(prompt: &str) -> Result<String, Exit> {
    print::out(prompt.as_bytes());
    let echo_guard = EchoGuard::new();
    let line = read_until(|_, byte| byte == b'\n' || echo_guard.check_cancel_key(byte));
    let is_cancelled = echo_guard.was_cancelled.get();
    drop(echo_guard);
    print::out(b"\n");
    if is_cancelled {
        return Err(Exit::silent(PROMPT_CANCELLED));
    }
    let line = line.map_err(|error| Exit::new(ERROR, error.to_string()))?;
    Ok(password(line)?.trim().to_owned())
}

fn password(bytes: Vec<u8>) -> Result<String, Exit> {
    String::from_utf8(bytes).map_err(|_| Exit::new(ERROR, "the password is not valid UTF-8"))
}

/// Reads the first word of stdin and no more, because a script may keep the pipe open. A read error counts as an empty
/// word, which the server may reject.
///
/// # Errors
/// The word is not UTF-8.
pub(crate) fn first_word() -> Result<String, Exit> {
    let has_begun = |read: &[u8]| !read.trim_ascii_start().is_empty();
    let text = read_until(|read, byte| byte == b'\n' || byte.is_ascii_whitespace() && has_begun(read));
    password(text.unwrap_or_default().trim_ascii().to_vec())
}

/// Reads byte by byte, because the rest belongs to the next prompt. `is_end` gets the bytes so far and the new one.
fn read_until(is_end: impl Fn(&[u8], u8) -> bool) -> std::io::Result<Vec<u8>> {
    let (mut read, mut byte) = (Vec::new(), [0]);
    while stdin().read(&mut byte)? == 1 && !is_end(&read, byte[0]) {
        read.push(byte[0]);
    }
    Ok(read)
}

/// Turns the terminal's echo off until dropped. The interrupt and quit keys end the line instead of sending a signal,
/// so that the terminal is restored before the process exits.
struct EchoGuard {
    saved: Option<Termios>,
    was_cancelled: Cell<bool>,
}

impl EchoGuard {
    fn new() -> EchoGuard {
        let saved = tcgetattr(stdin()).ok().filter(|_| stdin().is_terminal());
        if let Some(saved) = &saved {
            let mut silent = saved.clone();
            silent.local_modes.remove(LocalModes::ECHO | LocalModes::ISIG);
            silent.special_codes[SpecialCodeIndex::VEOL] = saved.special_codes[SpecialCodeIndex::VINTR];
            silent.special_codes[SpecialCodeIndex::VEOL2] = saved.special_codes[SpecialCodeIndex::VQUIT];
            let _ = tcsetattr(stdin(), OptionalActions::Flush, &silent);
        }
        EchoGuard {
            saved,
            was_cancelled: Cell::new(false),
        }
    }

    /// Records and returns whether `byte` is the terminal's interrupt or quit key.
    fn check_cancel_key(&self, byte: u8) -> bool {
        let cancel_keys = [SpecialCodeIndex::VINTR, SpecialCodeIndex::VQUIT];
        let is_cancel_key =
            |saved: &Termios| byte != 0 && cancel_keys.iter().any(|key| saved.special_codes[*key] == byte);
        self.was_cancelled.set(self.saved.as_ref().is_some_and(is_cancel_key));
        self.was_cancelled.get()
    }
}

impl Drop for EchoGuard {
    fn drop(&mut self) {
        if let Some(saved) = &self.saved {
            let _ = tcsetattr(stdin(), OptionalActions::Now, saved);
        }
    }
}
