//! The error types, one per kind of operation. Where bbolt has the same error, the message begins with bbolt's.

use std::io;
use std::path::PathBuf;

/// A page is invalid for its position in the tree: the file is corrupt.
#[derive(Debug, thiserror::Error)]
#[error("{}: page {}: {}", .0.path.display(), .0.page, .0.fault)]
pub struct PageError(Box<Inner>);

#[derive(Debug)]
struct Inner {
    path: PathBuf,
    page: u64,
    fault: PageFault,
    is_cold: bool,
}

impl PageError {
    #[cold]
    pub(crate) fn new(path: &std::path::Path, page: u64, fault: PageFault) -> PageError {
        PageError(Box::new(Inner {
            path: path.to_owned(),
            page,
            fault,
            is_cold: false,
        }))
    }

    #[cold]
    pub(crate) fn cold(path: &std::path::Path, page: u64) -> PageError {
        let mut error = PageError::new(path, page, PageFault::Other("is not in memory".to_owned()));
        error.0.is_cold = true;
        error
    }

    /// Whether this is no corruption: a [`crate::Bucket::warm_only`] lookup would have had to wait for the disk.
    pub fn is_cold(&self) -> bool {
        self.0.is_cold
    }

    /// The page ID. Multiply by the page size for the file offset.
    pub(crate) fn page(&self) -> u64 {
        self.0.page
    }

    pub(crate) fn fault(&self) -> &PageFault {
        &self.0.fault
    }
}

/// What is wrong with a page.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PageFault {
    #[error("out of bounds: {mark}")]
    OutOfBounds { mark: u64 },
    #[error("Page expected to be: {expected}, but self identifies as {found}")]
    WrongId { expected: u64, found: u64 },
    #[error("invalid type: flags {flags:#06x}")]
    InvalidType { flags: u16 },
    #[error("{overflow} overflow pages reach beyond the high-water mark {mark}")]
    Overflow { overflow: u32, mark: u64 },
    #[error("element {index} of {count} lies outside the page")]
    Element { index: usize, count: usize },
    #[error("bucket header of {len} bytes is too short")]
    BucketHeader { len: usize },
    /// The tree has a cycle, or is too deep to be valid.
    #[error("the tree is deeper than {limit} levels or has a cycle")]
    Circle { limit: u64 },
    #[error("multiple references")]
    MultipleReferences,
    #[error("page already freed")]
    AlreadyFreed,
    #[error("{0}")]
    Other(String),
}

/// Why a database failed to open.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process holds the file lock. The caller may retry; etcd does so every 50 ms, forever.
    #[error("timeout")]
    Locked,
    /// No valid meta page was found.
    #[error("invalid database ({}: no meta page at offset {offset})", path.display())]
    Invalid { path: PathBuf, offset: u64 },
    #[error("version mismatch ({}: version {found} at offset {offset})", path.display())]
    VersionMismatch { path: PathBuf, offset: u64, found: u32 },
    #[error("checksum error ({}: meta at offset {offset})", path.display())]
    Checksum { path: PathBuf, offset: u64 },
    #[error("file size too small {size} ({}: {needed} bytes needed)", path.display())]
    TooSmall { path: PathBuf, size: u64, needed: u64 },
    /// The consistency check found `count` faults.
    #[error("{}: {count} consistency errors, the first: {first}", path.display())]
    Faulty { path: PathBuf, count: usize, first: String },
    #[error("{}: page size {size} is not a power of two from 1024 to 65536", path.display())]
    PageSize { path: PathBuf, size: u64 },
    #[error(transparent)]
    Page(#[from] PageError),
    #[error("{}: {action}: {source}", path.display())]
    Disk {
        path: PathBuf,
        action: &'static str,
        source: io::Error,
    },
}

/// Why an operation in a write transaction failed. The operation has no effect, and the transaction stays usable.
#[derive(Debug, thiserror::Error)]
pub enum TxError {
    #[error("bucket not found")]
    BucketNotFound,
    #[error("bucket already exists")]
    BucketExists,
    #[error("bucket name required")]
    BucketNameRequired,
    #[error("key required")]
    KeyRequired,
    #[error("key too large")]
    KeyTooLarge,
    #[error("value too large")]
    ValueTooLarge,
    /// The key names a bucket where a value is expected, or the reverse.
    #[error("incompatible value")]
    IncompatibleValue,
    #[error(transparent)]
    Page(#[from] PageError),
}

/// Why a commit failed. After `Disk` or `Poisoned`, the file's content is unknown until it is reopened.
#[derive(Debug, thiserror::Error)]
pub enum CommitError {
    /// Nothing was written.
    #[error(transparent)]
    Page(#[from] PageError),
    #[error("{}: {action} at offset {offset}: {source}", path.display())]
    Disk {
        path: PathBuf,
        action: &'static str,
        offset: u64,
        source: io::Error,
    },
    #[error("{}: no more commits after an earlier failure: {reason}", path.display())]
    Poisoned { path: PathBuf, reason: String },
}
