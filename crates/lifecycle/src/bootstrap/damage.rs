//! Which startup errors mean that stored data is damaged, and what the operator can do then.

use backend::BackendError;
use member::{LoadError, StartError};
use mvcc::MvccError;
use wal::{SnapError, WalError};
use world::DynDisk;

use super::{Config, OpenError, lost};
use crate::repair::{Evidence, Quarantine};

/// For callers that have only the error. [`super::assessment`] gives the commands for a particular directory.
const NEXT_STEP: &str = "while the other members have a quorum, move this member's data aside and \
    replace it (etcdctl member replace); restoring it alone would make it diverge. If it is the only member, or the \
    quorum is lost for good, stop all members, then run etcdutl recover, or restore all of them from one snapshot or \
    backup";

impl OpenError {
    /// The next step, if the error shows damaged data.
    pub(crate) fn advice(&self) -> Option<&'static str> {
        self.evidence().map(|_| NEXT_STEP)
    }

    /// The damage that the error shows, if any.
    pub(crate) fn quarantine(&self) -> Option<Quarantine> {
        self.evidence().map(|evidence| Quarantine::new(evidence, self))
    }

    /// Whether the database may be sound, and only differ from its checksums.
    pub(super) fn contradicts_checksums(&self) -> bool {
        let (OpenError::Backend(error) | OpenError::Store(MvccError::Backend(error))) = self else {
            return false;
        };
        matches!(error, BackendError::Damaged(_) | BackendError::MissingBucket(_))
    }

    /// Whether the disk has failed to read a file.
    pub(crate) fn is_read_error(&self) -> bool {
        match self {
            OpenError::Wal(WalError::Disk { call, source, .. })
            | OpenError::Snap(SnapError::Disk { call, source, .. })
            | OpenError::Backend(BackendError::Open(backend::OpenError::Disk { action: call, source, .. })) => {
                *call == "read" && world::is_io_error(source)
            }
            _ => false,
        }
    }

    /// What is damaged, if the error shows that anything is.
    pub fn evidence(&self) -> Option<Evidence> {
        match self {
            OpenError::Backend(_) if self.is_read_error() => Some(Evidence::Database),
            _ if self.is_read_error() => Some(Evidence::Wal),
            OpenError::Wal(
                WalError::Disk { .. }
                | WalError::Poisoned { .. }
                | WalError::Locked { .. }
                | WalError::AlreadyExists { .. }
                | WalError::NameTaken { .. },
            )
            | OpenError::Snap(SnapError::Disk { .. }) => None,
            OpenError::Wal(_) | OpenError::Snap(_) | OpenError::Replicate(StartError::CommitBeyondLog { .. }) => {
                Some(Evidence::Wal)
            }
            OpenError::Backend(error)
            | OpenError::Membership(LoadError::Backend(error))
            | OpenError::Store(MvccError::Backend(error)) => is_damaged_database(error).then_some(Evidence::Database),
            OpenError::Membership(_) | OpenError::Store(_) => Some(Evidence::Database),
            OpenError::Lost(evidence, _) => Some(*evidence),
            OpenError::Replicate(_)
            | OpenError::Disk { .. }
            | OpenError::DatabaseLocked(_)
            | OpenError::Undecided(_)
            | OpenError::Removed(_)
            | OpenError::NoInitialCluster
            | OpenError::Refused(_) => None,
        }
    }
}

/// A WAL that was given up must not be used again, even if what is left of it can be read. Returns any other
/// recorded quarantine.
pub(super) fn check_wal_is_trusted(disk: &DynDisk, config: &Config) -> Result<Option<Quarantine>, OpenError> {
    match config.repair_files(disk).quarantine().map_err(config.disk_error())? {
        Some(Quarantine {
            evidence: Evidence::Wal,
            detail,
            ..
        }) => lost(Evidence::Wal, format!("this member's WAL was found damaged ({detail})")),
        recorded => Ok(recorded),
    }
}

fn is_damaged_database(error: &BackendError) -> bool {
    match error {
        BackendError::Open(error) => !matches!(error, backend::OpenError::Locked | backend::OpenError::Disk { .. }),
        BackendError::Page(_)
        | BackendError::Damaged(_)
        | BackendError::MissingBucket(_)
        | BackendError::Schema { .. } => true,
        _ => false,
    }
}
