//! The recovery paths that simulation runs rarely or never reach, and why.

use world::RecoveryPath;

/// The reason why runs need not reach a recovery path, or `None` if a few hundred runs must reach it.
pub fn exemption(path: RecoveryPath) -> Option<&'static str> {
    Some(match path {
        RecoveryPath::VoterCorrected => {
            "only databases of etcd 3.5 record a voter as a learner (`tests/suites/integration/member/sets.rs`)"
        }
        RecoveryPath::LeaseMissing => "only databases of older etcd releases have keys with a missing lease",
        RecoveryPath::FileShort => "requires a page size below the host's",
        RecoveryPath::DatabaseMissing => {
            "requires a manual deletion: no disk fault removes a file whose directory entry is synced"
        }
        RecoveryPath::SnapBroken => "rare: requires a bit flip in this file before the cluster version is raised",
        RecoveryPath::SnapshotUncommitted => "rare: requires a power loss between two consecutive syncs",
        RecoveryPath::FileTorn => "rare: requires a torn first write to the database",
        RecoveryPath::ImageLeft => "rare: requires a crash while a snapshot is received",
        RecoveryPath::SwapFinished => "rare: requires a crash between two consecutive steps",
        RecoveryPath::ImageTwice => {
            "rare: requires a crash between two steps, and no write until the next snapshot is sent"
        }
        RecoveryPath::ImageOvertaken => "rare: requires a crash between two steps, and catching up without a snapshot",
        RecoveryPath::CompactionReceived => "rare: requires a snapshot that is sent during a compaction",
        RecoveryPath::RemovalDropped => "rare: requires a pending removal of the last surviving member",
        _ => return None,
    })
}
