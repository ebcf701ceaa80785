//! Why one of the doctor's requests failed, and how a support bundle stores that.
//!
//! A bundle has each error's text, which every release reads. Its kind is in a separate, optional field. If a bundle
//! lacks that field, the kind is derived from the text, so the texts in this file must not change.

use std::fmt;

use serde::{Deserialize, Serialize};

const WAITING: &str = "no member runs there yet: ";
const NO_RESPONSE: &str = "no response in time";
/// The table of connection faults looks for this phrase, in our errors and in those that members report.
pub(crate) const CONNECTION_CLOSED: &str = "connection was closed";

/// The causes of a failure that the doctor acts on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum FailureKind {
    /// The host refused the connection.
    Refused,
    /// The Unix socket does not exist.
    NoSocket,
    Timeout,
    /// The TLS handshake failed.
    Tls,
    /// A process responded, but it has no running member yet.
    Waiting,
    PermissionDenied,
    /// Also a kind that a later release has added.
    #[serde(other)]
    Other,
}

/// A failed request. `Display` gives the text for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestError {
    pub kind: FailureKind,
    /// For [`FailureKind::Waiting`], the reason that the process gave. Otherwise the whole text.
    pub(crate) detail: String,
}

impl RequestError {
    pub fn new(kind: FailureKind, detail: impl ToString) -> RequestError {
        RequestError {
            kind,
            detail: detail.to_string(),
        }
    }

    /// An error that is only shown.
    pub fn other(detail: impl ToString) -> RequestError {
        RequestError::new(FailureKind::Other, detail)
    }

    pub fn timeout() -> RequestError {
        RequestError::new(FailureKind::Timeout, NO_RESPONSE)
    }

    /// The other side closed a TLS connection without a response.
    pub fn closed() -> RequestError {
        RequestError::other(format!("the {CONNECTION_CLOSED}; the port may serve only gRPC"))
    }

    /// Classifies the message of a gRPC status, which comes from a member, the kernel or the TLS library.
    pub fn from_message(message: &str) -> RequestError {
        let kind = if message.contains("connection refused") {
            FailureKind::Refused
        } else if message == "no such file or directory" {
            FailureKind::NoSocket
        } else if ["tls: ", "x509: ", "fatal alert"].iter().any(|mark| message.contains(mark)) {
            FailureKind::Tls
        } else if message.contains("permission denied") {
            FailureKind::PermissionDenied
        } else {
            FailureKind::Other
        };
        RequestError::new(kind, message)
    }

    /// The error that a bundle has stored as `text`. Bundles of 0.4.0 and earlier have no `kind`.
    pub(crate) fn from_bundle(text: &str, kind: Option<FailureKind>) -> RequestError {
        match (kind, text.strip_prefix(WAITING)) {
            (Some(FailureKind::Waiting) | None, Some(reason)) => RequestError::new(FailureKind::Waiting, reason),
            (Some(kind), _) => RequestError::new(kind, text),
            (None, None) if text == NO_RESPONSE => RequestError::timeout(),
            (None, None) => RequestError::from_message(text),
        }
    }
}

impl fmt::Display for RequestError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.kind == FailureKind::Waiting {
            out.write_str(WAITING)?;
        }
        out.write_str(&self.detail)
    }
}

/// Stores a probe's errors as the fields `errors` and `errorKinds`.
pub(crate) mod stored_errors {
    use std::collections::BTreeMap;

    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::{FailureKind, RequestError};

    type Errors = BTreeMap<String, RequestError>;

    #[derive(Default, Serialize, Deserialize)]
    #[serde(default, rename_all = "camelCase")]
    struct Stored {
        errors: BTreeMap<String, String>,
        #[serde(skip_serializing_if = "BTreeMap::is_empty")]
        error_kinds: BTreeMap<String, FailureKind>,
    }

    pub(crate) fn serialize<S: Serializer>(errors: &Errors, serializer: S) -> Result<S::Ok, S::Error> {
        let mut stored = Stored::default();
        for (request, error) in errors {
            stored.errors.insert(request.clone(), error.to_string());
            stored.error_kinds.insert(request.clone(), error.kind);
        }
        stored.serialize(serializer)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Errors, D::Error> {
        let stored = Stored::deserialize(deserializer)?;
        let mut errors = Errors::new();
        for (request, text) in stored.errors {
            let kind = stored.error_kinds.get(&request).copied();
            errors.insert(request, RequestError::from_bundle(&text, kind));
        }
        Ok(errors)
    }
}

/// Stores the error of the hashes as the fields `hashError`, which is empty without one, and `hashErrorKind`.
pub(crate) mod stored_hash_error {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::{FailureKind, RequestError};

    #[derive(Default, Serialize, Deserialize)]
    #[serde(default, rename_all = "camelCase")]
    struct Stored {
        hash_error: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        hash_error_kind: Option<FailureKind>,
    }

    pub(crate) fn serialize<S: Serializer>(error: &Option<RequestError>, serializer: S) -> Result<S::Ok, S::Error> {
        let stored = match error {
            Some(error) => Stored {
                hash_error: error.to_string(),
                hash_error_kind: Some(error.kind),
            },
            None => Stored::default(),
        };
        stored.serialize(serializer)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<RequestError>, D::Error> {
        let stored = Stored::deserialize(deserializer)?;
        if stored.hash_error.is_empty() {
            return Ok(None);
        }
        Ok(Some(RequestError::from_bundle(&stored.hash_error, stored.hash_error_kind)))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::Evidence;

    fn read(evidence: &Value) -> Evidence {
        let bundle = json!({"doctorBundleFormat": 1, "evidence": evidence});
        Evidence::from_bundle(bundle.to_string().as_bytes()).unwrap()
    }

    #[test]
    fn a_bundle_without_kinds_is_classified_and_keeps_its_texts() {
        for (text, kind) in [
            ("connection refused", FailureKind::Refused),
            ("no such file or directory", FailureKind::NoSocket),
            ("no response in time", FailureKind::Timeout),
            ("remote error: tls: bad certificate", FailureKind::Tls),
            ("no member runs there yet: tls: connection refused", FailureKind::Waiting),
            ("etcdserver: permission denied", FailureKind::PermissionDenied),
            ("HTTP 500", FailureKind::Other),
        ] {
            let evidence = read(&json!({"probes": [{"errors": {"Status": text}}], "hashError": text}));
            assert_eq!(evidence.probes[0].errors["Status"].kind, kind, "{text}");
            assert_eq!(evidence.hash_error.as_ref().unwrap().kind, kind, "{text}");

            let saved: Value = serde_json::from_slice(&evidence.to_bundle()).unwrap();
            assert_eq!(saved["evidence"]["probes"][0]["errors"]["Status"], text);
            assert_eq!(saved["evidence"]["hashError"], text);
            assert_eq!(read(&saved["evidence"]), evidence);
        }
        assert_eq!(read(&json!({"hashError": ""})), Evidence::default());
    }

    #[test]
    fn a_stored_kind_decides_and_may_be_unknown() {
        for (stored, kind) in [("timeout", FailureKind::Timeout), ("ofALaterRelease", FailureKind::Other)] {
            let probe = json!({"errors": {"Status": "connection refused"}, "errorKinds": {"Status": stored}});
            assert_eq!(read(&json!({"probes": [probe]})).probes[0].errors["Status"].kind, kind);
        }
    }
}
