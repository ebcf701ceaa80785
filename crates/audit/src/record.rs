//! The fields that every record has.

use std::net::SocketAddr;

use api::{Code, Error, Method, Status};
use member::Response;

use crate::json::Fields;
use crate::subject::{Subject, without_credentials};

/// Empty where unknown.
#[derive(Clone, Debug, Default)]
pub struct Identity {
    pub user: String,
    /// The common name of the client certificate.
    pub certificate: String,
    pub address: Option<SocketAddr>,
    /// Authentication is on, and there is no such user. `UserNotFound` is then about the caller, and so a denial.
    pub is_unknown: bool,
}

/// Whether a call failed for its credentials or permissions.
pub fn is_denial(error: &Status) -> bool {
    matches!(error.code, Code::PermissionDenied | Code::Unauthenticated)
        || [Error::UserEmpty, Error::AuthFailed, Error::AuthOldRevision]
            .into_iter()
            .any(|denial| error.is(denial))
}

pub(crate) struct Outcome<'e> {
    error: Option<&'e Status>,
    /// The call has ended with that error, and may take effect nevertheless.
    is_unknown: bool,
    revision: Option<i64>,
}

impl<'e> Outcome<'e> {
    pub(crate) fn of_applied(result: &'e Result<Response, Status>, revision: Option<i64>) -> Outcome<'e> {
        Outcome {
            error: result.as_ref().err(),
            is_unknown: false,
            revision,
        }
    }

    /// The outcome of a call that submitted an entry, and ended before the entry was applied here.
    pub(crate) fn of_unapplied(error: &'e Status) -> Outcome<'e> {
        let is_rejection =
            error.unprocessed || error.is(Error::RequestTooManyRequests) || error.is(Error::LeaderChanged);
        Outcome {
            error: Some(error),
            is_unknown: !is_rejection,
            revision: None,
        }
    }

    /// The outcome of a call without an entry of its own.
    pub(crate) fn of_call(method: Method, error: Option<&'e Status>) -> Outcome<'e> {
        use Method::*;
        let outlives_caller = matches!(method, MemberPromote | MoveLeader | Downgrade | Defragment | BackupSnapshot);
        let is_interrupted =
            |error: &api::Status| matches!(error.code, Code::Canceled | Code::DeadlineExceeded | Code::Unavailable);
        Outcome {
            error,
            is_unknown: outlives_caller && error.is_some_and(is_interrupted),
            revision: None,
        }
    }

    pub(crate) fn is_unknown(&self) -> bool {
        self.is_unknown
    }

    fn result(&self, identity: &Identity) -> &'static str {
        match self.error {
            None => "ok",
            Some(_) if self.is_unknown => "unknown",
            Some(error) if is_denial(error) || identity.is_unknown && error.is(Error::UserNotFound) => "denied",
            Some(_) => "failed",
        }
    }
}

pub(crate) struct Record<'r> {
    pub identity: &'r Identity,
    pub op: &'static str,
    pub subject: &'r Subject,
    pub outcome: Outcome<'r>,
    /// Links the record of an unknown result to a later one.
    pub request_id: Option<u64>,
}

impl Record<'_> {
    /// The line after the fields that the queue adds. A long list of operations takes several, which repeat the rest.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let (identity, subject) = (self.identity, self.subject);
        let mut line = Fields(Vec::with_capacity(256 + subject.details.0.len()));
        line.text("user", &identity.user).text("certificate", &identity.certificate);
        match identity.address {
            Some(address) => line.plain("address", SocketAddr::new(address.ip().to_canonical(), address.port())),
            None => line.text("address", ""),
        };
        line.text("op", self.op)
            .text("key", &subject.key)
            .text("range_end", &subject.range_end);
        line.number("revision", self.outcome.revision.unwrap_or(0));
        line.text("result", self.outcome.result(identity));
        if let Some(error) = self.outcome.error {
            line.text("error", without_credentials(&error.message));
        }
        if let Some(id) = self.request_id {
            line.id("request_id", id);
        }
        line.0.extend_from_slice(&subject.details.0);
        let parts = subject.operations.len().max(subject.comparisons.len());
        if parts == 0 {
            line.close("}\n");
            return line.0;
        }
        let mut lines = Fields(Vec::with_capacity(2 * parts * line.0.len()));
        for part in 0..parts {
            lines.0.extend_from_slice(&line.0);
            if parts > 1 {
                lines.number("part", part + 1).number("parts", parts);
            }
            let operations = subject.operations.get(part).map_or(&[][..], |line| &line.0);
            lines.open_array("ops").0.extend_from_slice(operations);
            if let Some(comparisons) = subject.comparisons.get(part) {
                lines.close("],").open_array("compares").0.extend_from_slice(&comparisons.0);
            }
            lines.close("]}\n");
        }
        lines.0
    }
}
