//! The gRPC status of a failed call: a code and a message.

use std::borrow::Cow;
use std::fmt;

/// A gRPC status code. The constants cover those that the transport uses; handlers may return any code up to 16.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Code(pub u8);

impl Code {
    pub(crate) const OK: Code = Code(0);
    pub(crate) const CANCELED: Code = Code(1);
    pub(crate) const UNKNOWN: Code = Code(2);
    pub const INVALID_ARGUMENT: Code = Code(3);
    pub(crate) const DEADLINE_EXCEEDED: Code = Code(4);
    pub const RESOURCE_EXHAUSTED: Code = Code(8);
    pub(crate) const UNIMPLEMENTED: Code = Code(12);
    pub const INTERNAL: Code = Code(13);
    pub const UNAVAILABLE: Code = Code(14);
    pub(crate) const UNAUTHENTICATED: Code = Code(16);
}

/// The code and message of a failed call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    pub code: Code,
    pub message: Cow<'static, str>,
    /// The client should repeat the call on another connection, so it gets GOAWAY first. If no response has started,
    /// `REFUSED_STREAM` replaces this status.
    pub unprocessed: bool,
}

impl Status {
    pub fn new(code: Code, message: impl Into<Cow<'static, str>>) -> Status {
        Status {
            code,
            message: message.into(),
            unprocessed: false,
        }
    }

    /// Uses the message of Go's `context.Canceled`.
    pub fn canceled() -> Status {
        Status::new(Code::CANCELED, "context canceled")
    }

    /// Uses the message of Go's `context.DeadlineExceeded`.
    pub fn deadline_exceeded() -> Status {
        Status::new(Code::DEADLINE_EXCEEDED, "context deadline exceeded")
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "code {}: {}", self.code.0, self.message)
    }
}

impl std::error::Error for Status {}
