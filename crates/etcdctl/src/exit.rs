//! The exit statuses and error messages of failed commands.

use api::{Code, Error, Status};

pub(crate) const ERROR: i32 = 1;
pub(crate) const CONNECTION: i32 = 2;
pub(crate) const INPUT: i32 = 3;
pub(crate) const UNSUPPORTED: i32 = 4;
pub(crate) const INTERRUPTED: i32 = 5;
pub(crate) const ARGUMENTS: i32 = 128;

/// The exit status of a Go panic.
const CRASHED: i32 = 2;

/// An exit status, and the message that is printed after `Error: `. An empty message prints nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exit {
    pub status: i32,
    pub message: String,
    /// The panic message of etcd's etcdctl for the same input. Only its exit status is imitated.
    pub crash: Option<&'static str>,
}

impl Exit {
    pub(crate) fn new(status: i32, message: impl Into<String>) -> Exit {
        Exit {
            status,
            message: message.into(),
            crash: None,
        }
    }

    /// For input on which etcd's etcdctl panics.
    pub(crate) fn crash(panic_message: &'static str, message: impl Into<String>) -> Exit {
        Exit {
            crash: Some(panic_message),
            ..Exit::new(CRASHED, message)
        }
    }

    /// For invalid arguments.
    pub(crate) fn arguments(message: impl Into<String>) -> Exit {
        Exit::new(ARGUMENTS, message)
    }

    /// For a failure that has already been reported.
    pub(crate) fn silent(status: i32) -> Exit {
        Exit::new(status, "")
    }
}

impl From<Status> for Exit {
    fn from(status: Status) -> Exit {
        Exit::new(ERROR, error_text(&status))
    }
}

/// Formats a failed call as etcd's client does: etcd's own errors by their message alone, others with their gRPC code.
pub(crate) fn error_text(status: &Status) -> String {
    match status.code {
        _ if Error::ALL.iter().any(|error| error.message() == status.message) => status.message.to_string(),
        Code::DeadlineExceeded => "context deadline exceeded".to_owned(),
        Code::Canceled => "context canceled".to_owned(),
        _ => status.to_string(),
    }
}
