//! The recovery paths that simulation runs rarely or never reach, and why.

use world::recovery::RecoveryPath;

pub use crate::deprecated::recovery::*;

/// The reason why runs need not reach a recovery path, or `None` if a few hundred runs must reach it.
pub fn exemption(path: RecoveryPath) -> Option<&'static str> {
    Some(match path {
        RecoveryPath::VoterCorrected => {
            "only databases of etcd 3.5 are wrong about that (`crates/member/tests/it/sets.rs`)"
        }
        RecoveryPath::LeaseMissing => "only databases of older etcds hold such keys",
        RecoveryPath::FileShort => "only a file whose pages are smaller than those of the machine can end so",
        RecoveryPath::DatabaseMissing => {
            "no fault of a disk takes a file whose name is durable: somebody has deleted it"
        }
        RecoveryPath::SnapBroken => {
            "seldom: a bit of just this file has to flip, in a cluster whose version is not raised yet"
        }
        RecoveryPath::SnapshotUncommitted => "seldom: a power cut has to fall between two syncs that follow each other",
        RecoveryPath::FileTorn => "seldom: a power cut has to tear the first write to the database",
        RecoveryPath::ImageLeft => "seldom: the member has to end while it receives",
        RecoveryPath::SwapFinished => "seldom: the member has to end between two steps that follow each other",
        RecoveryPath::ImageTwice => {
            "seldom: the member has to end between two steps, and nobody to write until it is sent the next one"
        }
        RecoveryPath::ImageOvertaken => {
            "seldom: the member has to end between two steps, and to catch up without a snapshot"
        }
        RecoveryPath::CompactionReceived => "seldom: two rare things have to meet",
        RecoveryPath::RemovalDropped => "seldom: the last survivor has to be one whose removal was just asked for",
        _ => return None,
    })
}
