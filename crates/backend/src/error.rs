//! The errors of the backend.

/// An error of the backend. An error from a commit is fatal: the file's content is unknown, and the process must exit.
#[derive(Debug, thiserror::Error)]
pub enum BackendError {
    /// The file cannot be opened. `Locked` means that another process holds it, and the caller may retry.
    #[error(transparent)]
    Open(#[from] bolt::OpenError),
    /// A page of the file is corrupt.
    #[error(transparent)]
    Page(#[from] bolt::PageError),
    /// The content differs from its checksum, or a database with checksums has a corrupt page.
    #[error("the database is damaged: {0}")]
    Damaged(String),
    /// The storage engine rejected a change that exceeds its limits.
    #[error("the database rejected a change: {0}")]
    Refused(#[from] bolt::TxError),
    /// A write or a sync failed.
    #[error(transparent)]
    Commit(#[from] bolt::CommitError),
    /// An earlier commit failed.
    #[error("the database accepts no more commits after a failed one")]
    Poisoned,
    /// Copying the database image to its receiver failed.
    #[error("cannot send the database snapshot: {0}")]
    Image(#[source] std::io::Error),
    /// The file lacks a bucket that every database of etcd has.
    #[error("bucket {0} is missing")]
    MissingBucket(&'static str),
    /// A key or value does not have the format that the schema requires.
    #[error("bucket {bucket}, key {key}: {problem}")]
    Schema {
        bucket: &'static str,
        key: String,
        problem: String,
    },
    /// The database's storage version is not supported.
    #[error("cannot use the database: {0}")]
    Version(#[from] crate::schema::VersionError),
}

impl BackendError {
    /// Whether another process holds the file lock. The caller may retry.
    pub fn is_locked(&self) -> bool {
        matches!(self, BackendError::Open(bolt::OpenError::Locked))
    }

    pub(crate) fn schema(bucket: crate::Bucket, key: &[u8], problem: impl Into<String>) -> BackendError {
        BackendError::Schema {
            bucket: bucket.title(),
            key: key.escape_ascii().to_string(),
            problem: problem.into(),
        }
    }
}
