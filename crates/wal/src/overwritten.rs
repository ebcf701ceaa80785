//! Tracks records of entries that Raft has overwritten, because etcd can mistake them for the end of the Raft log.
//!
//! etcd replays from the last segment whose name is not above its snapshot, and ignores entries up to that snapshot. It
//! thereby misses that such an entry, or the snapshot itself, discarded all later ones. The next entry after the snapshot
//! corrects that. Until there is one, the writer hides the discarded records by starting a segment that is named after
//! the snapshot.

use api::pb::raftpb::Entry;

#[derive(Debug, Default)]
pub(crate) struct Overwritten {
    /// The highest index of any entry record that a replay may read.
    highest: u64,
    /// The last entry, while there are records above it.
    last: Option<Entry>,
}

impl Overwritten {
    /// Call this with the last entry of each append.
    pub(crate) fn track(&mut self, entry: &Entry) {
        self.highest = self.highest.max(entry.index());
        self.last = (entry.index() < self.highest).then(|| entry.clone());
    }

    /// The last entry, if it has this index and there are overwritten records above it.
    pub(crate) fn last_entry_at(&self, index: u64) -> Option<Entry> {
        self.last.clone().filter(|last| last.index() == index)
    }

    pub(crate) fn has_records_above(&self, index: u64) -> bool {
        self.highest > index
    }
}
