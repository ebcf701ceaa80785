//! Password prompts. Without a terminal, the input is read from stdin as it is.

use std::cell::Cell;
use std::io::{IsTerminal as _, Read as _, stdin};

use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcsetattr};

use crate::exit::{ERROR, Exit};
use crate::print;

/// The exit status of etcd's etcdctl when the user cancels a prompt.
const GIVEN_UP: i32 = 255;

/// Prompts for a password without echo. Surrounding whitespace is trimmed, because the user cannot see it.
///
/// # Errors
/// Stdin cannot be read, the input is not UTF-8, or the user cancels.
pub fn ask_password(question: &str) -> Result<String, Exit> {
    print::out(question.as_bytes());
    let hidden = Hidden::new();
    let line = read_until(|_, byte| byte == b'\n' || hidden.gives_up(byte));
    let given_up = hidden.was_given_up.get();
    drop(hidden);
    print::out(b"\n");
    if given_up {
        return Err(Exit::silent(GIVEN_UP));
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
pub fn first_word() -> Result<String, Exit> {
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
struct Hidden {
    before: Option<Termios>,
    was_given_up: Cell<bool>,
}

impl Hidden {
    fn new() -> Hidden {
        let before = tcgetattr(stdin()).ok().filter(|_| stdin().is_terminal());
        if let Some(before) = &before {
            let mut silent = before.clone();
            silent.local_modes.remove(LocalModes::ECHO | LocalModes::ISIG);
            silent.special_codes[SpecialCodeIndex::VEOL] = before.special_codes[SpecialCodeIndex::VINTR];
            silent.special_codes[SpecialCodeIndex::VEOL2] = before.special_codes[SpecialCodeIndex::VQUIT];
            let _ = tcsetattr(stdin(), OptionalActions::Flush, &silent);
        }
        Hidden {
            before,
            was_given_up: Cell::new(false),
        }
    }

    /// Records and returns whether `byte` is the terminal's interrupt or quit key.
    fn gives_up(&self, byte: u8) -> bool {
        let ending = [SpecialCodeIndex::VINTR, SpecialCodeIndex::VQUIT];
        let is_one = |before: &Termios| byte != 0 && ending.iter().any(|key| before.special_codes[*key] == byte);
        self.was_given_up.set(self.before.as_ref().is_some_and(is_one));
        self.was_given_up.get()
    }
}

impl Drop for Hidden {
    fn drop(&mut self) {
        if let Some(before) = &self.before {
            let _ = tcsetattr(stdin(), OptionalActions::Now, before);
        }
    }
}
