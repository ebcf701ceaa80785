//! Why a JSON value is not the message that was expected.

/// `protojson`'s error for JSON that does not match the message type.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// A value of the wrong type, a duplicate field, or a second field of a oneof.
    #[error("proto: (line {line}:{column}): {what}")]
    Value { line: usize, column: usize, what: String },
    /// Another token where an object or array is expected, or a string that is not valid Unicode.
    #[error("proto: syntax error (line {line}:{column}): {what}")]
    Syntax { line: usize, column: usize, what: String },
}
