//! Validates a replicator's initial state, and builds Raft's storage from it.

use api::pb::raftpb;

use super::entries::entry_kind;
use super::storage::LogStorage;
use super::{Start, StartError};
use crate::limits::{PURGE_INTERVAL, READ_RETRY, REQUEST_TIMEOUT, SNAPSHOT_GRACE};

impl Start {
    pub(super) fn committed(&self) -> u64 {
        self.hard_state.commit().max(self.snapshot.0.0).max(self.applied.0)
    }
}

/// The length of a tick, and the replicator's timeouts in ticks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Intervals {
    pub(super) tick: std::time::Duration,
    pub(super) election: u32,
    pub(super) purge: u64,
    pub(super) read_retry: u32,
    pub(super) snapshot_grace: u64,
    pub(super) request: u64,
}

impl Intervals {
    pub(super) fn new(start: &Start) -> Intervals {
        let ticks = |time: std::time::Duration| (time.as_millis() / start.tick.as_millis().max(1)).max(1) as u64;
        Intervals {
            tick: start.tick,
            election: start.election_ticks,
            purge: ticks(PURGE_INTERVAL),
            read_retry: ticks(READ_RETRY) as u32,
            snapshot_grace: ticks(SNAPSHOT_GRACE),
            request: ticks(REQUEST_TIMEOUT) + 2 * u64::from(start.election_ticks),
        }
    }
}

pub(super) fn check(start: &Start) -> Result<(), StartError> {
    let (snapshot_index, _) = start.snapshot;
    let last = start.entries.last().map_or(snapshot_index.0, |entry| entry.index.unwrap_or(0));
    let commit = start.committed();
    if commit > last {
        return Err(StartError::CommitBeyondLog { commit, last });
    }
    for (entry, expected) in start.entries.iter().zip(snapshot_index.0 + 1..) {
        assert_eq!(entry.index.unwrap_or(0), expected, "the WAL has a gap");
        if entry_kind(entry).is_none() {
            return Err(StartError::UnknownEntryType {
                index: expected,
                kind: entry.r#type.unwrap_or(0),
            });
        }
    }
    Ok(())
}

/// Raft's initial storage: the disk snapshot's index and term, the database's membership, and the entries after the
/// snapshot.
pub(super) fn initial_storage(start: &Start, hard_state: raftpb::HardState) -> Result<LogStorage, StartError> {
    let mut storage = LogStorage::new(hard_state);
    let (index, term) = start.snapshot;
    let failed = |error: raft::StorageError| StartError::Raft(error.to_string());
    let metadata = raftpb::SnapshotMetadata {
        conf_state: Some(start.conf_state.clone()),
        index: Some(index.0),
        term: Some(term.0),
    };
    let snapshot = raftpb::Snapshot {
        data: None,
        metadata: Some(metadata),
    };
    storage.apply_snapshot(snapshot).map_err(failed)?;
    storage.append(&start.entries).map_err(failed)?;
    Ok(storage)
}
