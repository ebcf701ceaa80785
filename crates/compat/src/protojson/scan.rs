//! The first stage of decoding: splits a byte stream into JSON values, and has serde_json check their syntax.
//!
//! serde_json cannot resume at the end of a chunk. So a splitter, which follows only brackets and quotes, first finds
//! the end of a value.

use serde::de::IgnoredAny;

/// The maximum nesting of arrays and objects, as in Go. serde_json skips a value without recursion, and with no limit.
const MAX_DEPTH: usize = 10_000;
/// Up to this size, an incomplete value is checked after each chunk.
const SMALL_VALUE_BYTES: usize = 4096;

/// Why a stream has no next value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScanError {
    /// The stream ended within a value.
    #[error("unexpected EOF")]
    UnexpectedEof,
    #[error("invalid JSON: {0}")]
    Syntax(String),
    #[error("exceeded max depth")]
    Depth,
    /// Quorate only: etcd's gateway has no limit.
    #[error("JSON value larger than {limit} bytes")]
    TooLarge { limit: usize },
}

/// The raw bytes of one well-formed JSON value, without surrounding white space. Its strings may be invalid UTF-8.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Value<'a>(pub(super) &'a [u8]);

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
#[derive(Debug, Default)]
pub struct Values {
    buffer: Vec<u8>,
    /// The bytes before this offset have been returned.
    consumed: usize,
    splitter: Splitter,
    /// The length of the incomplete value at its last syntax check.
    checked: usize,
    ended: bool,
    limit: usize,
}

impl Values {
    /// `limit` is the maximum size of one value, in bytes.
    pub fn new(limit: usize) -> Values {
        Values {
            limit,
            ..Values::default()
        }
    }

    pub fn push(&mut self, bytes: &[u8]) {
        assert!(!self.ended, "bytes after the end of a stream");
        self.buffer.drain(..self.consumed);
        self.consumed = 0;
        self.buffer.extend_from_slice(bytes);
    }

    /// Marks the end of the stream.
    pub fn end(&mut self) {
        self.ended = true;
    }

    /// Returns the next value. The stream cannot continue after an error.
    ///
    /// # Errors
    /// A syntax error, or a value that is too large or too deeply nested.
    #[allow(clippy::should_implement_trait)]
    pub fn next(&mut self) -> Result<Next<'_>, ScanError> {
        let pending = &self.buffer[self.consumed..];
        let pending = &pending[..pending.len().min(self.limit.saturating_add(1))];
        let length = match self.splitter.find_end(pending)? {
            Some(length) => length,
            None if pending.len() > self.limit => {
                check_prefix(pending)?;
                return Err(ScanError::TooLarge { limit: self.limit });
            }
            None if !self.ended => {
                // A malformed value may never end. A large one is checked only whenever it has doubled, which keeps the
                // total time linear.
                if pending.len() <= SMALL_VALUE_BYTES || pending.len() > 2 * self.checked {
                    check_prefix(pending)?;
                    self.checked = pending.len();
                }
                return Ok(Next::NeedMore);
            }
            None if pending.iter().all(|byte| is_space(*byte)) => return Ok(Next::End),
            None => pending.len(),
        };
        let value = &pending[..length];
        check_syntax(value)?;
        self.consumed += length;
        self.splitter = Splitter::default();
        self.checked = 0;
        Ok(Next::Value(Value(value.trim_ascii())))
    }
}

fn check_syntax(json: &[u8]) -> Result<(), ScanError> {
    match serde_json::from_slice(json) {
        Ok(IgnoredAny) => Ok(()),
        Err(error) if error.is_eof() => Err(ScanError::UnexpectedEof),
        Err(error) => Err(ScanError::Syntax(error.to_string())),
    }
}

/// Fails if no further input can turn `prefix` into a well-formed value.
fn check_prefix(prefix: &[u8]) -> Result<(), ScanError> {
    // serde_json reports a number that stops before a digit, such as `1e-`, as invalid and not as incomplete.
    let unfinished = prefix.iter().rev().take(2).take_while(|byte| b"+-.eE".contains(byte)).count();
    match check_syntax(&prefix[..prefix.len() - unfinished]) {
        Err(ScanError::UnexpectedEof) => Ok(()),
        result => result,
    }
}

pub(super) fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\r' | b'\n')
}

/// Finds the end of one value, and looks at each byte only once.
#[derive(Debug, Default)]
struct Splitter {
    /// The offset of the next byte. It is beyond the input if that ends with the backslash of an escape.
    at: usize,
    depth: usize,
    in_string: bool,
}

impl Splitter {
    /// The length of the first value with its leading white space, if `input` has all of it. Each call's `input` must
    /// start with that of the previous call.
    fn find_end(&mut self, input: &[u8]) -> Result<Option<usize>, ScanError> {
        while self.at < input.len() {
            let byte = input[self.at];
            self.at += 1;
            match byte {
                b'\\' if self.in_string => self.at += 1,
                b'"' => self.in_string = !self.in_string,
                _ if self.in_string => {}
                b'{' | b'[' if self.depth == MAX_DEPTH => return Err(ScanError::Depth),
                b'{' | b'[' => self.depth += 1,
                b'}' | b']' => self.depth = self.depth.saturating_sub(1),
                _ => {}
            }
            if self.depth == 0 && !self.in_string {
                // A number or a literal has no closing character, so it ends at white space.
                let ends_word = is_space(byte) && self.at > 1 && !is_space(input[self.at - 2]);
                if ends_word || matches!(byte, b'}' | b']' | b'"') {
                    return Ok(Some(self.at));
                }
            }
        }
        Ok(None)
    }
}
