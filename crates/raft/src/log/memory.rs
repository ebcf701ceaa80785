//! An in-memory [`Storage`]. A member keeps the tail of its Raft log in one; the WAL holds the durable copy.

use std::collections::VecDeque;

use api::pb::raftpb::{ConfState, Entry, HardState, Snapshot, SnapshotMetadata};
use bytes::Bytes;

use super::size::limit_len;
use super::storage::{Storage, StorageError};

/// The hard state, the latest snapshot, and the entries after the compaction point.
#[derive(Clone, Debug, Default)]
pub struct MemoryStorage {
    hard_state: HardState,
    snapshot: Snapshot,
    /// The index before the first entry.
    offset: u64,
    offset_term: u64,
    entries: VecDeque<Entry>,
}

impl MemoryStorage {
    pub fn new() -> MemoryStorage {
        MemoryStorage::default()
    }

    fn last(&self) -> u64 {
        self.offset + self.entries.len() as u64
    }

    pub fn get(&self, index: u64) -> Option<&Entry> {
        self.entries.get(usize::try_from(index.checked_sub(self.offset + 1)?).ok()?)
    }

    pub fn hard_state(&self) -> &HardState {
        &self.hard_state
    }

    pub fn set_hard_state(&mut self, hard_state: HardState) {
        self.hard_state = hard_state;
    }

    /// Replaces all entries with the snapshot. A snapshot at index 0 only sets the initial configuration.
    ///
    /// # Errors
    /// `SnapOutOfDate` if the stored snapshot is at least as recent.
    pub fn apply_snapshot(&mut self, snapshot: Snapshot) -> Result<(), StorageError> {
        let (index, term) = index_and_term(&snapshot);
        let stored = index_and_term(&self.snapshot).0;
        if stored >= index && stored > 0 {
            return Err(StorageError::SnapOutOfDate);
        }
        self.offset = index;
        self.offset_term = term;
        self.entries.clear();
        self.snapshot = snapshot;
        Ok(())
    }

    /// Stores `data` as the latest snapshot, at `index`. Without `conf_state`, it keeps the previous configuration.
    ///
    /// # Errors
    /// `SnapOutOfDate` if the stored snapshot is at least as recent, `Compacted` or `Unavailable` if the term of
    /// `index` is unknown.
    pub fn create_snapshot(
        &mut self,
        index: u64,
        conf_state: Option<ConfState>,
        data: Bytes,
    ) -> Result<&Snapshot, StorageError> {
        if index <= index_and_term(&self.snapshot).0 {
            return Err(StorageError::SnapOutOfDate);
        }
        let term = self.term(index)?;
        let previous = self.snapshot.metadata.take();
        self.snapshot.metadata = Some(SnapshotMetadata {
            conf_state: conf_state.or(previous.and_then(|metadata| metadata.conf_state)),
            index: Some(index),
            term: Some(term),
        });
        self.snapshot.data = Some(data);
        Ok(&self.snapshot)
    }

    /// Drops the entries up to and including `index`, which must have been applied.
    ///
    /// # Errors
    /// `Compacted` if they are already dropped, `Unavailable` if `index` is beyond the last entry.
    pub fn compact(&mut self, index: u64) -> Result<(), StorageError> {
        if index <= self.offset {
            return Err(StorageError::Compacted);
        }
        let term = self.term(index)?;
        self.entries.drain(..(index - self.offset) as usize);
        self.offset = index;
        self.offset_term = term;
        Ok(())
    }

    /// Appends entries, after truncating stored entries at the same or later indexes.
    ///
    /// # Errors
    /// `Unavailable` if there would be a gap.
    pub fn append(&mut self, entries: &[Entry]) -> Result<(), StorageError> {
        let Some(first) = entries.first().map(Entry::index) else {
            return Ok(());
        };
        if first > self.last() + 1 {
            return Err(StorageError::Unavailable);
        }
        // Skip entries that are already compacted.
        let compacted = (self.offset + 1).saturating_sub(first).min(entries.len() as u64) as usize;
        let Some(start) = entries[compacted..].first().map(Entry::index) else {
            return Ok(());
        };
        self.entries.truncate((start - self.offset - 1) as usize);
        self.entries.extend(entries[compacted..].iter().cloned());
        Ok(())
    }
}

fn index_and_term(snapshot: &Snapshot) -> (u64, u64) {
    snapshot
        .metadata
        .as_ref()
        .map_or((0, 0), |metadata| (metadata.index(), metadata.term()))
}

impl Storage for MemoryStorage {
    fn initial_state(&self) -> Result<(HardState, ConfState), StorageError> {
        let conf_state = self.snapshot.metadata.as_ref().and_then(|metadata| metadata.conf_state.clone());
        Ok((self.hard_state, conf_state.unwrap_or_default()))
    }

    fn entries(&self, lo: u64, hi: u64, max_size: u64) -> Result<Vec<Entry>, StorageError> {
        if lo <= self.offset {
            return Err(StorageError::Compacted);
        }
        if hi > self.last() + 1 || lo > hi {
            return Err(StorageError::Unavailable);
        }
        let range = (lo - self.offset - 1) as usize..(hi - self.offset - 1) as usize;
        let count = limit_len(self.entries.range(range.clone()), max_size);
        Ok(self.entries.range(range.start..range.start + count).cloned().collect())
    }

    fn term(&self, index: u64) -> Result<u64, StorageError> {
        match index.checked_sub(self.offset) {
            None => Err(StorageError::Compacted),
            Some(0) => Ok(self.offset_term),
            Some(distance) => self
                .entries
                .get(distance as usize - 1)
                .map(Entry::term)
                .ok_or(StorageError::Unavailable),
        }
    }

    fn last_index(&self) -> Result<u64, StorageError> {
        Ok(self.last())
    }

    fn first_index(&self) -> Result<u64, StorageError> {
        Ok(self.offset + 1)
    }

    fn snapshot(&self) -> Result<Snapshot, StorageError> {
        Ok(self.snapshot.clone())
    }
}
