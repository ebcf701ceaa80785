//! Why a member's settings prevent its start, and how etcd reports that.

use std::path::PathBuf;

use telemetry::log::{self, Level, error_field};

use super::Exit;

/// etcd logs any failure before it serves under this heading, unless the failure has its own.
const CATCH_ALL: &str = "discovery failed";

/// A failed check before startup, under the heading that etcd logs for it.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{}: {reason}", heading.unwrap_or(CATCH_ALL))]
pub struct StartupError {
    pub(crate) heading: Option<&'static str>,
    pub(crate) directory: Option<PathBuf>,
    pub(crate) reason: String,
}

impl From<Refusal> for StartupError {
    fn from(refusal: Refusal) -> StartupError {
        let (heading, reason) = match refusal {
            Refusal::Start(reason) => (None, reason),
            Refusal::Listener(reason) => (Some("listener failed"), reason),
        };
        StartupError {
            heading,
            directory: None,
            reason,
        }
    }
}

impl StartupError {
    /// The reason, with the heading unless that is etcd's misleading catch-all.
    pub fn message(&self) -> String {
        if self.heading.is_none() {
            self.reason.clone()
        } else {
            self.to_string()
        }
    }

    /// Logs the failure as etcd does, and returns the exit status.
    pub fn report(&self) -> Exit {
        let mut fields: Vec<_> = self.directory.iter().map(|path| log::display("dir", &path.display())).collect();
        fields.push(error_field(&self.reason));
        log::current().log(Level::Fatal, self.heading.unwrap_or(CATCH_ALL), &fields);
        Exit::REFUSED
    }
}

/// A startup failure, classified by the message under which etcd logs it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// "discovery failed", which etcd logs for any failure before it serves.
    #[error("{0}")]
    Start(String),
    /// "listener failed", for failures that etcd detects only when it serves.
    #[error("{0}")]
    Listener(String),
}

impl Refusal {
    /// Logs the failure as etcd does, and returns the exit status.
    pub fn report(&self) -> Exit {
        StartupError::from(self.clone()).report()
    }
}

pub(super) fn start_error<T>(error: impl ToString) -> Result<T, StartupError> {
    Err(Refusal::Start(error.to_string()).into())
}
