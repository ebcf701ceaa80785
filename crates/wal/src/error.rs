//! Errors of the WAL and of snapshot files. Messages name the file and the offset, where they apply.

use std::io;
use std::path::{Path, PathBuf};

/// A WAL error. Messages start like those of etcd 3.7, because tools and operators search for them.
#[derive(Debug, thiserror::Error)]
pub enum WalError {
    /// A disk operation failed.
    #[error("wal: {call} {} failed: {source}", path.display())]
    Disk {
        call: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// An earlier write or sync failed. The file's content is unknown, so the WAL does not retry.
    #[error("wal: an earlier write or sync of {} failed, so further writes are rejected", dir.display())]
    Poisoned { dir: PathBuf },
    #[error(
        "walpb: crc mismatch: expected: {expected:x} computed: {computed:x}: in file '{file}' at position: {offset}"
    )]
    CrcMismatch {
        expected: u32,
        computed: u32,
        file: String,
        offset: u64,
    },
    /// A record extends past the end of its file, or is a torn write. `Wal::open` repairs this in the last segment.
    #[error("unexpected EOF: {detail}: in file '{file}' at position: {offset}")]
    UnexpectedEof { detail: String, file: String, offset: u64 },
    #[error("wal: {what} cannot be decoded: {detail}: in file '{file}' at position: {offset}")]
    Undecodable {
        what: &'static str,
        detail: String,
        file: String,
        offset: u64,
    },
    #[error("wal: unexpected block type {kind}: in file '{file}' at position: {offset}")]
    UnknownRecord { kind: i64, file: String, offset: u64 },
    #[error("wal: conflicting metadata found: in file '{file}' at position: {offset}")]
    MetadataConflict { file: String, offset: u64 },
    #[error("wal: file not found which matches the snapshot index '{index}': in '{}'", dir.display())]
    FileNotFound { index: u64, dir: PathBuf },
    #[error("wal: file sequence numbers do not increase continuously: '{before}' is followed by '{after}'")]
    NotContinuous { before: String, after: String },
    #[error(
        "wal: snapshot mismatch: index {index} was asked for with term {wanted} and is recorded with term {found}: in \
         file '{file}' at position: {offset}"
    )]
    SnapshotMismatch {
        index: u64,
        wanted: u64,
        found: u64,
        file: String,
        offset: u64,
    },
    #[error(
        "wal: slice bounds out of range, snapshot[Index: {start_index}, Term: {start_term}], current entry[Index: \
         {index}, Term: {term}], len(ents): {entries}: in file '{file}' at position: {offset}"
    )]
    Gap {
        start_index: u64,
        start_term: u64,
        index: u64,
        term: u64,
        entries: usize,
        file: String,
        offset: u64,
    },
    #[error("fileutil: file already locked: '{}'", path.display())]
    Locked { path: PathBuf },
    #[error("wal: a WAL already exists in '{}'", dir.display())]
    AlreadyExists { dir: PathBuf },
    #[error("wal: '{}' does not belong to the WAL, but has a name that the WAL needs: move it, or use another WAL \
         directory",
        path.display())]
    NameTaken { path: PathBuf },
    /// etcd 3.5 and later require a `ConfState` in every snapshot record except the initial one.
    #[error("wal: a snapshot record for index {index} without its ConfState")]
    SnapshotWithoutConfState { index: u64 },
}

impl WalError {
    /// Whether a record is incomplete, as after a torn write in the last segment.
    pub fn is_unexpected_eof(&self) -> bool {
        matches!(self, WalError::UnexpectedEof { .. })
    }
}

/// An error with a `.snap` file.
#[derive(Debug, thiserror::Error)]
pub enum SnapError {
    #[error("snap: {call} {} failed: {source}", path.display())]
    Disk {
        call: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("snap: no available snapshot: in '{}'", dir.display())]
    NoSnapshot { dir: PathBuf },
    #[error("snap: empty snapshot: '{}'", path.display())]
    Empty { path: PathBuf },
    #[error("snap: crc mismatch: expected: {expected:x} computed: {computed:x}: in file '{}'", path.display())]
    CrcMismatch { expected: u32, computed: u32, path: PathBuf },
    #[error("snap: '{}' cannot be decoded: {detail}", path.display())]
    Undecodable { detail: String, path: PathBuf },
    /// The `.snap.db` file of a received snapshot is missing.
    #[error("snap: snapshot file doesn't exist: '{}'", path.display())]
    NoDatabase { path: PathBuf },
    /// The content of the directory after a power loss is unknown. A running member must exit.
    #[error("snap: sync {} failed: {source}", dir.display())]
    DirectorySync {
        dir: PathBuf,
        #[source]
        source: io::Error,
    },
}

/// Adds the operation and the path to an `io::Error`.
pub(crate) trait IoContext<T> {
    fn at(self, call: &'static str, path: &Path) -> Result<T, WalError>;
    fn at_snap(self, call: &'static str, path: &Path) -> Result<T, SnapError>;
}

impl<T> IoContext<T> for io::Result<T> {
    fn at(self, call: &'static str, path: &Path) -> Result<T, WalError> {
        self.map_err(|source| WalError::Disk {
            call,
            path: path.to_owned(),
            source,
        })
    }

    fn at_snap(self, call: &'static str, path: &Path) -> Result<T, SnapError> {
        self.map_err(|source| SnapError::Disk {
            call,
            path: path.to_owned(),
            source,
        })
    }
}
