//! Receives a snapshot from the leader (`docs/internals/data-directory.md#disk-snapshots`).
//!
//! 1. The transport writes the image to `snap/tmp*`.
//! 2. [`Incoming::accept`] syncs and verifies it, and renames it to `snap/{index:016x}.snap.db`. The transport then
//!    passes the message to Raft.
//! 3. The WAL's thread calls [`Incoming::save`]. Only then may Raft respond to the leader.
//! 4. The applier installs it ([`crate::apply::Applier::install`]).
//!
//! After a power loss at any step, the member still starts: with its old state, or with the new one if the WAL has both
//! the record and a hard state that commits it.

use std::path::{Path, PathBuf};

use api::pb::{etcdserverpb, leasepb, raftpb, walpb};
use api::{RaftIndex, Term};
use backend::{Backend, BackendError, Digest, schema};
use wal::snap::{self, Saved};
use wal::{ReceivedDatabase, SnapError, Wal, WalBatch, WalError};
use world::{DynDisk, fail};

use super::DIGEST_PREFIX;
use crate::cluster::{self, LoadError};
use crate::database::{self, DatabaseFile, UnsupportedDatabase};

/// Why a received snapshot cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ReceiveError {
    #[error(transparent)]
    Wal(#[from] WalError),
    #[error(transparent)]
    Snap(#[from] SnapError),
    #[error(transparent)]
    Backend(#[from] BackendError),
    #[error(transparent)]
    Membership(#[from] LoadError),
    #[error(transparent)]
    Store(#[from] mvcc::MvccError),
    #[error("{}: {error}", path.display())]
    Swap { path: PathBuf, error: std::io::Error },
    #[error(
        "the received database has applied entries only up to index {held}, not up to the snapshot's index {index}"
    )]
    Behind { index: u64, held: u64 },
    /// This version does not support the received database.
    #[error("{0}")]
    Unfit(String),
}

impl ReceiveError {
    /// Whether [`Incoming::accept`] failed in a way that another transfer cannot correct. The process must exit.
    pub fn is_fatal(&self) -> bool {
        matches!(self, ReceiveError::Snap(SnapError::DirectorySync { .. }))
    }
}

impl From<UnsupportedDatabase> for ReceiveError {
    fn from(unsupported: UnsupportedDatabase) -> ReceiveError {
        match unsupported {
            UnsupportedDatabase::Backend(error) => error.into(),
            UnsupportedDatabase::Refused(text) => ReceiveError::Unfit(text),
        }
    }
}

/// The state of a received database, except for its keys.
pub(crate) struct Decoded {
    pub state: cluster::State,
    pub alarms: Vec<etcdserverpb::AlarmMember>,
    pub auth: schema::StoredAuth,
    pub leases: Vec<leasepb::Lease>,
}

/// A received snapshot, whose database image is stored in the `snap` directory.
#[derive(Clone, Debug, PartialEq)]
pub struct Incoming {
    snapshot: raftpb::Snapshot,
    digest: Option<Digest>,
}

impl Incoming {
    pub fn new(snapshot: raftpb::Snapshot) -> Incoming {
        Incoming { snapshot, digest: None }
    }

    /// The snapshot of a MsgSnap, with the digest that a Quorate member adds.
    pub fn of(message: &raftpb::Message) -> Incoming {
        let digest = message
            .context()
            .strip_prefix(DIGEST_PREFIX)
            .and_then(|digest| digest.try_into().ok());
        Incoming {
            snapshot: message.snapshot.clone().unwrap_or_default(),
            digest: digest.map(Digest),
        }
    }

    /// The index of the last entry that it covers.
    pub fn index(&self) -> RaftIndex {
        RaftIndex(self.snapshot.metadata.as_ref().and_then(|metadata| metadata.index).unwrap_or(0))
    }

    pub fn term(&self) -> Term {
        Term(self.snapshot.metadata.as_ref().and_then(|metadata| metadata.term).unwrap_or(0))
    }

    /// Verifies the whole image before Raft sees the message, and only then gives it its final name. A fault of the
    /// sender or the network must cost this member neither its current state, nor an image of the same index that Raft
    /// has already accepted. Returns the size in bytes.
    ///
    /// # Errors
    /// The image is corrupt, stale or unsupported, and is deleted. The caller rejects the message.
    pub fn accept(&self, file: &DatabaseFile, mut image: ReceivedDatabase) -> Result<u64, ReceiveError> {
        self.verify(file, image.sync()?)?;
        Ok(image.finish()?)
    }

    /// Verifies an image that already has its final name.
    ///
    /// # Errors
    /// The image is missing, corrupt, stale or unsupported.
    pub fn check(&self, file: &DatabaseFile) -> Result<(), ReceiveError> {
        self.verify(file, &snap::find_database(&file.disk, &file.snap_dir, self.index().0)?)
    }

    pub fn verify(&self, file: &DatabaseFile, path: &Path) -> Result<(), ReceiveError> {
        let options = backend::Options {
            read_only: true,
            verify: self.digest.is_none(),
            checksums: None,
            ..file.options.clone()
        };
        let (received, _) = Backend::open(&file.disk, path, options)?;
        if let Some(digest) = self.digest
            && received.view().verify()? != digest
        {
            return Err(
                BackendError::Damaged("the received copy differs from the one that was sent".to_owned()).into(),
            );
        }
        // The install decodes it only after it has replaced the database, when an error is fatal.
        self.decode(&received, path).map(drop)
    }

    /// Checks that the database has reached this snapshot's index, and that this version supports it.
    pub(crate) fn decode(&self, received: &Backend, path: &Path) -> Result<Decoded, ReceiveError> {
        let (index, held) = (self.index().0, received.consistent_index().0);
        if held < index {
            return Err(ReceiveError::Behind { index, held });
        }
        let view = received.view();
        let state = cluster::load_cluster(&view)?;
        database::check_database(&view, &state, path)?;
        Ok(Decoded {
            state,
            alarms: schema::read_alarms(&view)?,
            auth: schema::read_auth(&view)?,
            leases: schema::read_leases(&view)?,
        })
    }

    /// The snapshot's WAL record.
    pub fn record(&self) -> walpb::Snapshot {
        super::wal_record(&self.snapshot)
    }

    /// Makes the snapshot durable: writes the `.snap` file, its WAL record, and then Raft's batch, whose hard state
    /// commits its index. In the opposite order, a power loss could leave a WAL that commits entries that it lacks.
    /// `on_progress` is called after each stage of writing the file.
    ///
    /// # Errors
    /// A disk operation failed. The process must exit.
    pub fn save(
        &self,
        disk: &DynDisk,
        snap_dir: &Path,
        wal: &mut Wal,
        batch: &WalBatch<'_>,
        on_progress: &mut dyn FnMut(Saved),
    ) -> Result<(), ReceiveError> {
        fail::point("raftBeforeSaveSnap");
        snap::save(disk, snap_dir, &self.snapshot, on_progress)?;
        fail::point("raftBeforeWALSaveSnaphot");
        wal.save_received_snapshot(&self.record())?;
        fail::point("raftAfterSaveSnap");
        wal.append(batch)?;
        wal.sync()?;
        fail::point("raftBeforeApplySnap");
        wal.release_locks_to(self.index().0);
        fail::point("raftAfterWALRelease");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use world::sim::SimDisk;

    use super::*;

    /// The install may follow at once, and startup ignores a snapshot that no hard state commits.
    #[test]
    fn the_hard_state_that_commits_a_saved_snapshot_is_durable() {
        let (disk, wal_dir) = (SimDisk::new(), Path::new("/wal"));
        let mut log = Wal::create(&disk.dyn_disk(), wal_dir, b"metadata", wal::Options::default()).unwrap();
        let metadata = raftpb::SnapshotMetadata {
            index: Some(7),
            term: Some(2),
            conf_state: Some(raftpb::ConfState::default()),
        };
        let incoming = Incoming::new(raftpb::Snapshot {
            metadata: Some(metadata),
            data: None,
        });
        let hard_state = raftpb::HardState {
            term: Some(2),
            vote: None,
            commit: Some(7),
        };
        let batch = WalBatch {
            entries: &[],
            hard_state: Some(&hard_state),
        };
        incoming
            .save(&disk.dyn_disk(), Path::new("/"), &mut log, &batch, &mut |_| {})
            .unwrap();
        let valid = wal::valid_snapshots(&disk.crash_losing_all().dyn_disk(), wal_dir).unwrap();
        assert_eq!(valid.last().unwrap().index(), 7);
    }
}
