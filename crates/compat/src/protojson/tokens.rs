//! Steps through a value whose syntax serde_json has checked, and has serde_json decode its strings.
//!
//! A serde visitor cannot take this place: it recurses for each level of nesting, and it sees neither the position nor
//! the digits of a token, which etcd's error messages and exact 64-bit integers need.

use std::borrow::Cow;

use super::DecodeError;
use super::scan::{Value, is_space};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Kind<'a> {
    Null,
    Bool(bool),
    Number,
    /// A string, which may be an object key.
    Text(Cow<'a, str>),
    ObjectOpen,
    ObjectClose,
    ArrayOpen,
    ArrayClose,
}

#[derive(Clone, Debug)]
pub(super) struct Token<'a> {
    pub kind: Kind<'a>,
    pub position: usize,
    pub raw: &'a [u8],
}

/// A string that is copied only if it has escapes.
#[derive(serde::Deserialize)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

pub(super) struct Tokens<'a> {
    input: &'a [u8],
    at: usize,
}

impl<'a> Tokens<'a> {
    pub(super) fn new(value: Value<'a>) -> Tokens<'a> {
        Tokens { input: value.0, at: 0 }
    }

    /// Returns the first byte of the next token.
    pub(super) fn peek(&mut self) -> u8 {
        while is_space(self.input[self.at]) || matches!(self.input[self.at], b',' | b':') {
            self.at += 1;
        }
        self.input[self.at]
    }

    /// Fails only for a string with invalid UTF-8 or a lone surrogate.
    pub(super) fn read(&mut self) -> Result<Token<'a>, DecodeError> {
        let first = self.peek();
        let position = self.at;
        let rest = &self.input[position..];
        let (kind, length) = match first {
            b'{' => (Kind::ObjectOpen, 1),
            b'}' => (Kind::ObjectClose, 1),
            b'[' => (Kind::ArrayOpen, 1),
            b']' => (Kind::ArrayClose, 1),
            b'n' => (Kind::Null, "null".len()),
            b't' => (Kind::Bool(true), "true".len()),
            b'f' => (Kind::Bool(false), "false".len()),
            b'"' => {
                let mut strings = serde_json::Deserializer::from_slice(rest).into_iter();
                let Some(Ok(Text(text))) = strings.next() else {
                    return Err(self.syntax_error(position, "invalid UTF-8 in string".to_owned()));
                };
                (Kind::Text(text), strings.byte_offset())
            }
            _ => {
                let number = rest.iter().take_while(|byte| byte.is_ascii_digit() || b"+-.eE".contains(byte));
                (Kind::Number, number.count())
            }
        };
        self.at += length;
        let raw = &rest[..length];
        Ok(Token { kind, position, raw })
    }

    /// Skips one value of any type. Its strings are still validated.
    pub(super) fn skip_value(&mut self) -> Result<(), DecodeError> {
        let mut depth = 0usize;
        loop {
            match self.read()?.kind {
                Kind::ObjectOpen | Kind::ArrayOpen => depth += 1,
                Kind::ObjectClose | Kind::ArrayClose => depth -= 1,
                _ => {}
            }
            if depth == 0 {
                return Ok(());
            }
        }
    }

    /// `proto: (line L:C): ...`
    pub(super) fn error(&self, position: usize, what: String) -> DecodeError {
        let (line, column) = self.line_and_column(position);
        DecodeError::Value { line, column, what }
    }

    /// `proto: syntax error (line L:C): ...`
    pub(super) fn syntax_error(&self, position: usize, what: String) -> DecodeError {
        let (line, column) = self.line_and_column(position);
        DecodeError::Syntax { line, column, what }
    }

    pub(super) fn unexpected(&self, token: &Token<'_>) -> DecodeError {
        self.syntax_error(token.position, format!("unexpected token {}", String::from_utf8_lossy(token.raw)))
    }

    /// The 1-based line and column. Each character and each invalid byte is one column.
    fn line_and_column(&self, position: usize) -> (usize, usize) {
        let before = &self.input[..position];
        let line = before.iter().filter(|b| **b == b'\n').count() + 1;
        let last = before.iter().rposition(|b| *b == b'\n').map_or(before, |i| &before[i + 1..]);
        let column: usize = last.utf8_chunks().map(|c| c.valid().chars().count() + c.invalid().len()).sum();
        (line, column + 1)
    }
}
