//! Reads evicted entries from the WAL for lagging followers. Unlike the replicator, it waits for the disk.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};

use api::MemberId;
use api::pb::raftpb::Entry;
use wal::{Tail, WalError};
use world::DynDisk;

use crate::limits::MAX_MESSAGE_BYTES;

/// More followers than this seldom lag at once.
const MAX_POSITIONS: usize = 8;

/// A request for entries. [`super::Input::WalRead`] returns it with the result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalRead {
    pub peer: MemberId,
    pub from: u64,
    /// The index and term of an applied entry, at or after `from`.
    pub applied: (u64, u64),
}

pub struct WalReader {
    disk: DynDisk,
    dir: PathBuf,
    /// Where recent reads ended. Any other read scans its segment from the start.
    positions: VecDeque<Tail>,
}

impl WalReader {
    pub fn new(disk: &DynDisk, dir: &Path) -> WalReader {
        WalReader {
            disk: disk.clone(),
            dir: dir.to_owned(),
            positions: VecDeque::new(),
        }
    }

    /// About one message's worth of entries.
    ///
    /// # Errors
    /// The segment was purged or is corrupt, or the disk failed. The follower then needs a snapshot.
    pub fn read(&mut self, request: WalRead) -> Result<Vec<Entry>, WalError> {
        let known = self.positions.iter().position(|tail| tail.next_index() == request.from);
        let known = known.and_then(|at| self.positions.remove(at));
        let mut tail = known.unwrap_or_else(|| Tail::new(&self.disk, &self.dir, request.from));
        let entries = tail.read(request.applied, MAX_MESSAGE_BYTES as usize)?;
        self.positions.push_front(tail);
        self.positions.truncate(MAX_POSITIONS);
        Ok(entries)
    }
}
