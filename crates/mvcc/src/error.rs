//! The errors of reads and writes on the store.

use backend::{BackendError, RevisionKey};

/// An error of a read or a write. Those that [`MvccError::api`] maps are returned to the client. The others, except
/// `Long`, mean that the database is corrupt; on the write path, the process then exits.
#[derive(Debug, thiserror::Error)]
pub enum MvccError {
    #[error("mvcc: required revision has been compacted")]
    Compacted,
    #[error("mvcc: required revision is a future revision")]
    FutureRevision,
    /// `ignore_value` or `ignore_lease` on a key that does not exist.
    #[error("etcdserver: key not found")]
    KeyNotFound,
    #[error("requested lease not found")]
    LeaseNotFound,
    #[error(transparent)]
    Backend(#[from] BackendError),
    /// A read exceeded the limits of a short read. It is internal, and never returned by this crate.
    #[error("the read exceeds the limits of a short read")]
    Long,
    /// The key index refers to a revision that is not in the database.
    #[error("bucket key: revision {0:?} is missing")]
    Missing(RevisionKey),
    /// A key in the `key` bucket is not a valid revision.
    #[error("bucket key: key {0:?} is not a revision")]
    NotARevision(Vec<u8>),
    /// A value in the `key` bucket is not a valid `mvccpb.KeyValue`.
    #[error("bucket key: a value is not a key-value pair")]
    Malformed,
    /// As `Malformed`, with the revision.
    #[error("bucket key: the value of revision {0:?} is not a key-value pair")]
    MalformedAt(RevisionKey),
}

impl MvccError {
    /// Whether a database with checksums has found damage, which [`backend::Backend::damage`] then reports.
    pub fn is_damage(&self) -> bool {
        matches!(self, MvccError::Backend(BackendError::Damaged(_)))
    }

    /// The error to return to the client, or `None` if this is not a client error.
    pub fn api(&self) -> Option<api::Error> {
        match self {
            MvccError::Compacted => Some(api::Error::Compacted),
            MvccError::FutureRevision => Some(api::Error::FutureRev),
            MvccError::KeyNotFound => Some(api::Error::KeyNotFound),
            MvccError::LeaseNotFound => Some(api::Error::LeaseNotFound),
            _ => None,
        }
    }
}

impl From<crate::kv::Malformed> for MvccError {
    fn from(_: crate::kv::Malformed) -> MvccError {
        MvccError::Malformed
    }
}
