//! Questions to whoever sits before the terminal; in a pipe the answers are read from stdin.

use std::cell::Cell;
use std::io::{IsTerminal as _, Read as _, stdin};

use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcsetattr};

use crate::exit::{ERROR, Exit};
use crate::print;

/// The status of a command that was given up at a question, as etcdctl has it.
const GIVEN_UP: i32 = 255;

/// Asks for a password. What is typed is not shown, and blanks around it do not count: nobody sees them.
///
/// # Errors
/// When stdin can't be read, or gives no text.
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

/// The first word on stdin. Does not wait for more than its end: a script may keep the pipe open. What can't be read
/// counts as empty, which the server may or may not take.
///
/// # Errors
/// When it is no text.
pub fn first_word() -> Result<String, Exit> {
    let has_begun = |read: &[u8]| !read.trim_ascii_start().is_empty();
    let text = read_until(|read, byte| byte == b'\n' || byte.is_ascii_whitespace() && has_begun(read));
    password(text.unwrap_or_default().trim_ascii().to_vec())
}

/// Byte by byte: what follows belongs to the next question. `is_end` is told what was read before the byte.
fn read_until(is_end: impl Fn(&[u8], u8) -> bool) -> std::io::Result<Vec<u8>> {
    let (mut read, mut byte) = (Vec::new(), [0]);
    while stdin().read(&mut byte)? == 1 && !is_end(&read, byte[0]) {
        read.push(byte[0]);
    }
    Ok(read)
}

/// Turns the echo off until dropped. The keys that would end the process end the line instead, so that the terminal is
/// put in order first.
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

    /// Whether this key ends the process elsewhere.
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
