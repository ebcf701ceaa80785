//! Disk snapshots, which bound WAL replay and allow purging, and snapshots for members that lag too far for the Raft
//! log.
//!
//! A disk snapshot is safe because of its order (`docs/internals/data-directory.md#disk-snapshots`). First the database commits,
//! with a consistent index at or above the snapshot's. Then the `.snap` file is written and synced, and the WAL records
//! it. Only then are older segments unlocked.

pub(crate) mod parts;
mod receive;
mod send;

use std::path::Path;

use api::pb::{raftpb, walpb};
use api::{RaftIndex, Term};
use wal::{SnapError, WalError, snap, v2store};
use world::DynDisk;

use crate::cluster::State;

pub use wal::snap::Saved;

pub use parts::write_part;
pub use receive::{Incoming, ReceiveError};
pub use send::{Outgoing, SendError};

/// Begins the `context` of a MsgSnap that carries the image's [`backend::Digest`]. Raft ignores that field.
const DIGEST_PREFIX: &[u8] = b"quorate-digest-1";

fn wal_record(snapshot: &raftpb::Snapshot) -> walpb::Snapshot {
    let metadata = snapshot.metadata.clone().unwrap_or_default();
    walpb::Snapshot {
        index: metadata.index,
        term: metadata.term,
        conf_state: metadata.conf_state,
    }
}

/// A disk snapshot that is due. The driver commits the database, calls [`DiskSnapshot::write_file`], and then reports
/// `Input::SnapshotSaved(record())`.
#[derive(Clone, Debug, PartialEq)]
pub struct DiskSnapshot {
    /// Its data is the v2 store's JSON, which etcd 3.5 and 3.6 need to start after a rollback.
    pub snapshot: raftpb::Snapshot,
}

impl DiskSnapshot {
    /// The snapshot of a membership as of this index.
    pub fn of(state: &State, index: RaftIndex, term: Term) -> DiskSnapshot {
        let data = v2store::encode(&membership(state));
        let metadata = raftpb::SnapshotMetadata {
            conf_state: Some(state.conf_state()),
            index: Some(index.0),
            term: Some(term.0),
        };
        DiskSnapshot {
            snapshot: raftpb::Snapshot {
                data: Some(data.into()),
                metadata: Some(metadata),
            },
        }
    }

    /// The index of the last entry that it covers.
    pub fn index(&self) -> RaftIndex {
        RaftIndex(self.snapshot.metadata.as_ref().and_then(|m| m.index).unwrap_or(0))
    }

    /// The snapshot's WAL record.
    pub fn record(&self) -> walpb::Snapshot {
        wal_record(&self.snapshot)
    }

    /// Writes and syncs the `.snap` file, and deletes received databases with a lower index. The database must already
    /// have committed an index at or above [`DiskSnapshot::index`]. `on_progress` is called after each stage of the
    /// write.
    ///
    /// # Errors
    /// A disk operation failed. The process must exit.
    pub fn write_file(
        &self,
        disk: &DynDisk,
        snap_dir: &Path,
        on_progress: &mut dyn FnMut(Saved),
    ) -> Result<(), SnapError> {
        snap::save(disk, snap_dir, &self.snapshot, on_progress)?;
        snap::remove_databases_below(disk, snap_dir, self.index().0)?;
        Ok(())
    }
}

fn membership(state: &State) -> v2store::Membership {
    let member = |m: &crate::cluster::Member| v2store::Member {
        id: m.id,
        peer_urls: m.peer_urls.clone(),
        is_learner: m.is_learner,
        name: m.name.clone(),
        client_urls: m.client_urls.clone(),
    };
    v2store::Membership {
        members: state.members.values().map(member).collect(),
        removed: state.removed.iter().copied().collect(),
        cluster_version: state.version.map(|version| version.to_string()),
    }
}

/// A failure to delete old files. No data is lost, and the next purge tries again.
#[derive(Debug, thiserror::Error)]
pub enum PurgeError {
    #[error(transparent)]
    Wal(#[from] WalError),
    #[error(transparent)]
    Snap(#[from] SnapError),
}

/// Deletes the WAL segments, `.snap` and `.snap.db` files beyond the limits (0 keeps all), and returns their names.
/// Locked segments are kept: the WAL locks those that a startup from the newest disk snapshot needs.
///
/// # Errors
/// A disk operation failed.
pub fn purge_old_files(
    disk: &DynDisk,
    wal_dir: &Path,
    snap_dir: &Path,
    max_wals: usize,
    max_snapshots: usize,
) -> Result<Vec<String>, PurgeError> {
    let mut deleted = Vec::new();
    if max_snapshots > 0 {
        deleted.extend(snap::purge(disk, snap_dir, max_snapshots)?);
    }
    if max_wals > 0 {
        deleted.extend(wal::purge(disk, wal_dir, max_wals)?);
    }
    Ok(deleted)
}
