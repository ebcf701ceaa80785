//! How a command ends that did not do what was asked.

use api::{Code, Error, Status};

pub const ERROR: i32 = 1;
pub const CONNECTION: i32 = 2;
pub const INPUT: i32 = 3;
pub const UNSUPPORTED: i32 = 4;
pub const INTERRUPTED: i32 = 5;
pub const ARGUMENTS: i32 = 128;

/// The status of a process that Go ends for a fault.
const CRASHED: i32 = 2;

/// An exit status, and what is said behind `Error: `; nothing is said if that is empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exit {
    pub status: i32,
    pub message: String,
    /// The panic message of etcd's etcdctl for the same input. Only its exit status is imitated.
    pub crash: Option<&'static str>,
}

impl Exit {
    pub fn new(status: i32, message: impl Into<String>) -> Exit {
        Exit {
            status,
            message: message.into(),
            crash: None,
        }
    }

    /// For what etcdctl dies of.
    pub fn crash(last_words: &'static str, message: impl Into<String>) -> Exit {
        Exit {
            crash: Some(last_words),
            ..Exit::new(CRASHED, message)
        }
    }

    /// For arguments that make no sense.
    pub fn arguments(message: impl Into<String>) -> Exit {
        Exit::new(ARGUMENTS, message)
    }

    /// When all has been said already.
    pub fn silent(status: i32) -> Exit {
        Exit::new(status, "")
    }
}

impl From<Status> for Exit {
    fn from(status: Status) -> Exit {
        Exit::new(ERROR, say(&status))
    }
}

/// A failed call in etcd's words: its own errors by their text alone, others with their code.
pub fn say(status: &Status) -> String {
    match status.code {
        _ if Error::ALL.iter().any(|error| error.message() == status.message) => status.message.to_string(),
        Code::DeadlineExceeded => "context deadline exceeded".to_owned(),
        Code::Canceled => "context canceled".to_owned(),
        _ => status.to_string(),
    }
}
