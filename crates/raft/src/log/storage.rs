//! The interface through which a node reads its stored Raft log.

use api::pb::raftpb::{ConfState, Entry, HardState, Snapshot};

/// Why a storage operation failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StorageError {
    /// The index is before the first entry.
    #[error("requested index is unavailable due to compaction")]
    Compacted,
    /// The snapshot is older than the stored one.
    #[error("requested index is older than the existing snapshot")]
    SnapOutOfDate,
    /// The index is after the last entry.
    #[error("requested entry at index is unavailable")]
    Unavailable,
    /// A snapshot is being prepared; retry later.
    #[error("snapshot is temporarily unavailable")]
    SnapshotTemporarilyUnavailable,
    /// The entries are applied and only on disk. The leader sends nothing instead, until the application has loaded
    /// them and calls [`crate::RawNode::send_entries`].
    #[error("entries are temporarily unavailable")]
    EntriesTemporarilyUnavailable,
}

/// Read access to the stored Raft log. Results include everything written to the storage, synced or not. Methods must
/// not block on the disk.
///
/// The term of the last compacted entry (`first_index - 1`) remains available, but its content does not.
pub trait Storage {
    /// The stored state at startup, or empty values for a new node.
    fn initial_state(&self) -> Result<(HardState, ConfState), StorageError>;

    /// The entries of `[lo, hi)`, as many as fit into `max_size` encoded bytes, but at least one.
    ///
    /// # Errors
    /// `Compacted` if `lo` is before the first entry, `Unavailable` if the range extends beyond the last entry, or
    /// `EntriesTemporarilyUnavailable`.
    fn entries(&self, lo: u64, hi: u64, max_size: u64) -> Result<Vec<Entry>, StorageError>;

    /// The term of entry `index`, in `[first_index - 1, last_index]`.
    fn term(&self, index: u64) -> Result<u64, StorageError>;

    /// The last entry's index.
    fn last_index(&self) -> Result<u64, StorageError>;

    /// The index of the first available entry, or `last_index + 1` if there is none.
    fn first_index(&self) -> Result<u64, StorageError>;

    /// The latest snapshot, for a peer that needs compacted entries.
    fn snapshot(&self) -> Result<Snapshot, StorageError>;
}
