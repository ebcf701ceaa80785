//! The member's last disk snapshot, and the requests to take or postpone the next one.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

#[derive(Debug, Default)]
pub struct Snapshots {
    index: AtomicU64,
    recorded: AtomicU64,
    wanted: AtomicU64,
    is_held: AtomicBool,
}

impl Snapshots {
    /// The index of the last disk snapshot.
    pub fn index(&self) -> u64 {
        self.index.load(Ordering::Acquire)
    }

    pub(crate) fn set_index(&self, index: u64) {
        self.index.store(index, Ordering::Release);
    }

    /// The index of the newest snapshot whose WAL record is synced. It follows [`Snapshots::index`].
    pub fn recorded(&self) -> u64 {
        self.recorded.load(Ordering::Acquire)
    }

    /// The driver calls this once it has carried out a `RecordSnapshot`.
    pub fn note_recorded(&self, index: u64) {
        self.recorded.fetch_max(index, Ordering::AcqRel);
    }

    /// Makes a disk snapshot due as soon as this index is applied.
    pub fn want(&self, index: u64) {
        self.wanted.store(index, Ordering::Release);
    }

    pub(crate) fn wanted(&self) -> u64 {
        self.wanted.load(Ordering::Acquire)
    }

    /// Postpones disk snapshots while a repair fetches a copy of the database. After a snapshot beyond the copy's
    /// index, the WAL could not continue from the copy.
    pub fn hold(&self, is_held: bool) {
        self.is_held.store(is_held, Ordering::SeqCst);
    }

    pub(crate) fn is_held(&self) -> bool {
        self.is_held.load(Ordering::SeqCst)
    }
}
