//! The error of a failed command: etcd's message and exit status for scripts, and advice for the operator.

use std::fmt::Write;

/// The command failed.
const ERROR: u8 = 1;
/// The status of a Go panic, for failures on which etcd's etcdutl panics. Scripts may check it.
const PANIC: u8 = 2;
/// The output format is unknown or unsupported.
const FORMAT: u8 = 4;
/// Invalid arguments.
const ARGUMENTS: u8 = 128;

/// A failed command.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Failure {
    /// The exit status.
    pub status: u8,
    /// etcd's message, where etcd has a useful one.
    pub text: String,
    /// An explanation and the next step.
    pub advice: Option<String>,
}

impl Failure {
    pub(crate) fn new(text: impl Into<String>) -> Failure {
        Failure {
            status: ERROR,
            text: text.into(),
            advice: None,
        }
    }

    pub(crate) fn arguments(text: impl Into<String>) -> Failure {
        Failure {
            status: ARGUMENTS,
            ..Failure::new(text)
        }
    }

    pub(crate) fn format(text: impl Into<String>) -> Failure {
        Failure {
            status: FORMAT,
            ..Failure::new(text)
        }
    }

    /// For a failure on which etcd's etcdutl panics with this text.
    pub(crate) fn panic(text: impl Into<String>) -> Failure {
        Failure {
            status: PANIC,
            ..Failure::new(text)
        }
    }

    #[must_use]
    pub(crate) fn advise(self, advice: impl Into<String>) -> Failure {
        Failure {
            advice: Some(advice.into()),
            ..self
        }
    }

    /// The text for stderr. Without advice it equals that of etcd's etcdutl, for scripts that compare all of it. A
    /// panic always has its advice.
    pub fn to_stderr(&self, with_advice: bool) -> String {
        let prefix = if self.status == PANIC { "panic" } else { "Error" };
        let mut output = format!("{prefix}: {}\n", self.text);
        if let Some(advice) = self.advice.as_ref().filter(|_| with_advice || self.status == PANIC) {
            // Writing into a String cannot fail.
            let _ = writeln!(output, "{advice}");
        }
        output
    }
}
