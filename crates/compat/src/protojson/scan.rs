//! The first stage of decoding: splits a byte stream into JSON values, with the syntax errors of Go's `encoding/json`.
//!
//! Scanning is incremental, so a malformed body is rejected early, and a value that arrives in many chunks is scanned
//! only once.

use std::fmt;

/// The maximum nesting of arrays and objects.
const MAX_DEPTH: usize = 10_000;

/// A JSON syntax error, with the message of `encoding/json`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScanError {
    /// The stream ended within a value.
    #[error("unexpected EOF")]
    UnexpectedEof,
    #[error("invalid character {} {context}", Quoted(*byte))]
    Character { byte: u8, context: &'static str },
    #[error("exceeded max depth")]
    Depth,
    /// Quorate only: etcd's gateway has no limit.
    #[error("JSON value larger than {limit} bytes")]
    TooLarge { limit: usize },
}

/// Displays a byte as Go does: as the character with that code point, in single quotes.
struct Quoted(u8);

impl fmt::Display for Quoted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            b'\'' => f.write_str(r"'\''"),
            b'"' => f.write_str("'\"'"),
            b'\\' => f.write_str(r"'\\'"),
            0x07 => f.write_str(r"'\a'"),
            0x08 => f.write_str(r"'\b'"),
            0x0c => f.write_str(r"'\f'"),
            b'\n' => f.write_str(r"'\n'"),
            b'\r' => f.write_str(r"'\r'"),
            b'\t' => f.write_str(r"'\t'"),
            0x0b => f.write_str(r"'\v'"),
            b @ (0..0x20 | 0x7f) => write!(f, r"'\x{b:02x}'"),
            // Not printable: the C1 control characters, the no-break space and the soft hyphen.
            b @ (0x80..=0xa0 | 0xad) => write!(f, r"'\u{b:04x}'"),
            b => write!(f, "'{}'", char::from(b)),
        }
    }
}

/// The raw bytes of one well-formed JSON value, without surrounding white space. Its strings may be invalid UTF-8.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Value<'a>(pub(super) &'a [u8]);

impl<'a> Value<'a> {
    #[cfg(test)]
    pub(crate) fn as_bytes(self) -> &'a [u8] {
        self.0
    }
}

/// The result of [`Values::next`].
#[derive(Debug, PartialEq, Eq)]
pub enum Next<'a> {
    Value(Value<'a>),
    /// The caller must call [`Values::push`] or [`Values::end`].
    NeedMore,
    /// The stream ended between values.
    End,
}

/// Splits a byte stream into consecutive JSON values.
#[derive(Debug)]
pub struct Values {
    buffer: Vec<u8>,
    /// The bytes before this offset have been returned.
    consumed: usize,
    /// The bytes before this offset have been scanned.
    scanned: usize,
    scanner: Scanner,
    ended: bool,
    limit: usize,
    failed: Option<ScanError>,
}

impl Values {
    /// `limit` is the maximum size of one value, in bytes.
    pub fn new(limit: usize) -> Values {
        Values {
            buffer: Vec::new(),
            consumed: 0,
            scanned: 0,
            scanner: Scanner::default(),
            ended: false,
            limit,
            failed: None,
        }
    }

    pub fn push(&mut self, bytes: &[u8]) {
        assert!(!self.ended, "bytes after the end of a stream");
        if self.consumed > 0 {
            self.buffer.drain(..self.consumed);
            self.scanned -= self.consumed;
            self.consumed = 0;
        }
        self.buffer.extend_from_slice(bytes);
    }

    /// Marks the end of the stream.
    pub fn end(&mut self) {
        self.ended = true;
    }

    /// Returns the next value. After an error, every call returns that error.
    ///
    /// # Errors
    /// A syntax error, or a value that is too large or too deeply nested.
    #[allow(clippy::should_implement_trait)]
    pub fn next(&mut self) -> Result<Next<'_>, ScanError> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        match self.find() {
            Ok(Found::Value { start, end }) => {
                self.consumed = end;
                self.scanned = end;
                self.scanner = Scanner::default();
                Ok(Next::Value(Value(&self.buffer[start..end])))
            }
            Ok(Found::NeedMore) => Ok(Next::NeedMore),
            Ok(Found::End) => Ok(Next::End),
            Err(error) => {
                self.failed = Some(error.clone());
                Err(error)
            }
        }
    }

    fn find(&mut self) -> Result<Found, ScanError> {
        while self.scanned < self.buffer.len() {
            let byte = self.buffer[self.scanned];
            match self.scanner.step(byte)? {
                Step::Continue => self.scanned += 1,
                // The end of a number, literal or string is only detected at the next byte.
                Step::EndedBefore => return Ok(self.found(self.scanned)),
                Step::Ended => return Ok(self.found(self.scanned + 1)),
            }
            if self.scanned - self.consumed > self.limit {
                return Err(ScanError::TooLarge { limit: self.limit });
            }
        }
        if !self.ended {
            return Ok(Found::NeedMore);
        }
        if self.scanner.complete_at_end() {
            return Ok(self.found(self.scanned));
        }
        if self.buffer[self.consumed..].iter().all(|b| is_space(*b)) {
            return Ok(Found::End);
        }
        Err(ScanError::UnexpectedEof)
    }

    fn found(&self, end: usize) -> Found {
        let lead = self.buffer[self.consumed..end].iter().take_while(|b| is_space(**b)).count();
        Found::Value {
            start: self.consumed + lead,
            end,
        }
    }
}

enum Found {
    Value { start: usize, end: usize },
    NeedMore,
    End,
}

fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\r' | b'\n')
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Context {
    /// Before the colon.
    Key,
    /// After the colon.
    Member,
    Array,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    /// Before a value.
    #[default]
    Value,
    /// After `[`: a value or `]`.
    FirstElement,
    /// After `{`: a key or `}`.
    FirstKey,
    /// After `,` in an object.
    Key,
    /// After a value or an object key.
    After,
    Text,
    Escape,
    /// Hexadecimal digits still to come.
    Unicode(u8),
    Minus,
    Zero,
    Digits,
    Dot,
    Fraction,
    E,
    ESign,
    Exponent,
    /// A literal, and how many of its letters have been matched.
    Literal(Literal, u8),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Literal {
    True,
    False,
    Null,
}

impl Literal {
    fn letters(self) -> &'static [u8] {
        match self {
            Literal::True => b"true",
            Literal::False => b"false",
            Literal::Null => b"null",
        }
    }

    fn context(self, seen: u8) -> &'static str {
        const TRUE: [&str; 3] = [
            "in literal true (expecting 'r')",
            "in literal true (expecting 'u')",
            "in literal true (expecting 'e')",
        ];
        const FALSE: [&str; 4] = [
            "in literal false (expecting 'a')",
            "in literal false (expecting 'l')",
            "in literal false (expecting 's')",
            "in literal false (expecting 'e')",
        ];
        const NULL: [&str; 3] = [
            "in literal null (expecting 'u')",
            "in literal null (expecting 'l')",
            "in literal null (expecting 'l')",
        ];
        let i = usize::from(seen) - 1;
        match self {
            Literal::True => TRUE[i],
            Literal::False => FALSE[i],
            Literal::Null => NULL[i],
        }
    }
}

enum Step {
    Continue,
    Ended,
    EndedBefore,
}

#[derive(Debug, Default)]
struct Scanner {
    state: State,
    stack: Vec<Context>,
}

impl Scanner {
    fn invalid(byte: u8, context: &'static str) -> Result<Step, ScanError> {
        Err(ScanError::Character { byte, context })
    }

    fn transition(&mut self, state: State) -> Result<Step, ScanError> {
        self.state = state;
        Ok(Step::Continue)
    }

    /// Whether the end of the stream completes a top-level number, literal or string.
    fn complete_at_end(&self) -> bool {
        self.stack.is_empty()
            && matches!(
                self.state,
                State::After | State::Zero | State::Digits | State::Fraction | State::Exponent
            )
    }

    fn step(&mut self, byte: u8) -> Result<Step, ScanError> {
        match self.state {
            State::Value if is_space(byte) => Ok(Step::Continue),
            State::Value => self.begin(byte),
            State::FirstElement if is_space(byte) => Ok(Step::Continue),
            State::FirstElement if byte == b']' => self.close(),
            State::FirstElement => self.begin(byte),
            State::FirstKey | State::Key if is_space(byte) => Ok(Step::Continue),
            State::FirstKey if byte == b'}' => self.close(),
            State::FirstKey | State::Key if byte == b'"' => self.transition(State::Text),
            State::FirstKey | State::Key => Self::invalid(byte, "looking for beginning of object key string"),
            State::After => self.after(byte),
            State::Text | State::Escape | State::Unicode(_) => self.text(byte),
            State::Literal(literal, seen) => self.literal(literal, seen, byte),
            _ => self.number(byte),
        }
    }

    fn begin(&mut self, byte: u8) -> Result<Step, ScanError> {
        match byte {
            b'{' => self.open(Context::Key, State::FirstKey),
            b'[' => self.open(Context::Array, State::FirstElement),
            b'"' => self.transition(State::Text),
            b'-' => self.transition(State::Minus),
            b'0' => self.transition(State::Zero),
            b'1'..=b'9' => self.transition(State::Digits),
            b't' => self.transition(State::Literal(Literal::True, 1)),
            b'f' => self.transition(State::Literal(Literal::False, 1)),
            b'n' => self.transition(State::Literal(Literal::Null, 1)),
            _ => Self::invalid(byte, "looking for beginning of value"),
        }
    }

    fn open(&mut self, context: Context, state: State) -> Result<Step, ScanError> {
        if self.stack.len() >= MAX_DEPTH {
            return Err(ScanError::Depth);
        }
        self.stack.push(context);
        self.transition(state)
    }

    /// Handles the byte that closes an array or object.
    fn close(&mut self) -> Result<Step, ScanError> {
        self.stack.pop();
        self.state = State::After;
        Ok(if self.stack.is_empty() { Step::Ended } else { Step::Continue })
    }

    /// Handles a byte after a value or an object key.
    fn after(&mut self, byte: u8) -> Result<Step, ScanError> {
        self.state = State::After;
        let Some(context) = self.stack.last_mut() else {
            return Ok(Step::EndedBefore);
        };
        if is_space(byte) {
            return Ok(Step::Continue);
        }
        match (*context, byte) {
            (Context::Key, b':') => {
                *context = Context::Member;
                self.transition(State::Value)
            }
            (Context::Member, b',') => {
                *context = Context::Key;
                self.transition(State::Key)
            }
            (Context::Array, b',') => self.transition(State::Value),
            (Context::Member, b'}') | (Context::Array, b']') => self.close(),
            (Context::Key, _) => Self::invalid(byte, "after object key"),
            (Context::Member, _) => Self::invalid(byte, "after object key:value pair"),
            (Context::Array, _) => Self::invalid(byte, "after array element"),
        }
    }

    fn text(&mut self, byte: u8) -> Result<Step, ScanError> {
        match self.state {
            State::Text => match byte {
                b'"' => self.transition(State::After),
                b'\\' => self.transition(State::Escape),
                0..0x20 => Self::invalid(byte, "in string literal"),
                _ => Ok(Step::Continue),
            },
            State::Escape => match byte {
                b'b' | b'f' | b'n' | b'r' | b't' | b'\\' | b'/' | b'"' => self.transition(State::Text),
                b'u' => self.transition(State::Unicode(4)),
                _ => Self::invalid(byte, "in string escape code"),
            },
            State::Unicode(left) if byte.is_ascii_hexdigit() => {
                self.transition(if left == 1 { State::Text } else { State::Unicode(left - 1) })
            }
            _ => Self::invalid(byte, "in \\u hexadecimal character escape"),
        }
    }

    fn literal(&mut self, literal: Literal, seen: u8, byte: u8) -> Result<Step, ScanError> {
        if literal.letters()[usize::from(seen)] != byte {
            return Self::invalid(byte, literal.context(seen));
        }
        let seen = seen + 1;
        self.transition(if usize::from(seen) == literal.letters().len() {
            State::After
        } else {
            State::Literal(literal, seen)
        })
    }

    fn number(&mut self, byte: u8) -> Result<Step, ScanError> {
        match (self.state, byte) {
            (State::Minus, b'0') => self.transition(State::Zero),
            (State::Minus, b'1'..=b'9') => self.transition(State::Digits),
            (State::Minus, _) => Self::invalid(byte, "in numeric literal"),
            (State::Digits, b'0'..=b'9') => Ok(Step::Continue),
            (State::Zero | State::Digits, b'.') => self.transition(State::Dot),
            (State::Dot | State::Fraction, b'0'..=b'9') => self.transition(State::Fraction),
            (State::Dot, _) => Self::invalid(byte, "after decimal point in numeric literal"),
            (State::Zero | State::Digits | State::Fraction, b'e' | b'E') => self.transition(State::E),
            (State::E, b'+' | b'-') => self.transition(State::ESign),
            (State::E | State::ESign | State::Exponent, b'0'..=b'9') => self.transition(State::Exponent),
            (State::E | State::ESign, _) => Self::invalid(byte, "in exponent of numeric literal"),
            _ => self.after(byte),
        }
    }
}
