//! Reads evicted entries from the WAL for lagging followers. Unlike the replicator, it waits for the disk.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};

use api::MemberId;
use api::pb::raftpb::Entry;
use api::pb::walpb;
use prost::Message;
use wal::{Record, Records, Tail, WalError, kind};
use world::DynDisk;

use crate::limits::MAX_MESSAGE_BYTES;

/// More followers than this seldom lag at once.
const MAX_POSITIONS: usize = 8;

/// A request for entries. [`super::Input::WalRead`] returns it with the result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalRead {
    pub peer: MemberId,
    /// 0 requests the first entries, but only if the WAL alone can bring an empty member up to date.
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
        if request.from == 0 && self.is_restored()? {
            return Ok(Vec::new());
        }
        let known = self.positions.iter().position(|tail| tail.next_index() == request.from);
        let known = known.and_then(|at| self.positions.remove(at));
        let mut tail = known.unwrap_or_else(|| Tail::new(&self.disk, &self.dir, request.from.max(1)));
        let entries = tail.read(request.applied, MAX_MESSAGE_BYTES as usize)?;
        self.positions.push_front(tail);
        self.positions.truncate(MAX_POSITIONS);
        Ok(entries)
    }

    /// A restore writes a WAL that begins at index 1, but its keys are only in the database, so an empty member must not
    /// be served from it. Such a WAL has a snapshot before the first entry of an elected leader.
    fn is_restored(&self) -> Result<bool, WalError> {
        let segments = wal::segments(&self.disk, &self.dir)?;
        if segments.is_empty() {
            return Ok(false);
        }
        let mut records = Records::open_live(&self.disk, &self.dir, &segments, 0, 0)?;
        while let Some(Record { kind, data, .. }) = records.next()? {
            match kind {
                kind::ENTRY if Entry::decode(&data[..]).is_ok_and(|entry| entry.term() > 1) => break,
                kind::SNAPSHOT if !walpb::Snapshot::decode(&data[..]).is_ok_and(|at| at.index() == 0) => {
                    return Ok(true);
                }
                _ => {}
            }
        }
        Ok(false)
    }
}
