//! The recovery paths that simulation runs rarely or never reach, and why.

use world::recovery::Way;

pub use crate::deprecated::recovery::*;

/// The reason why runs need not reach a recovery path, or `None` if a few hundred runs must reach it.
pub fn exemption(path: Way) -> Option<&'static str> {
    Some(match path {
        Way::VoterCorrected => "only databases of etcd 3.5 are wrong about that (`crates/member/tests/it/sets.rs`)",
        Way::LeaseMissing => "only databases of older etcds hold such keys",
        Way::FileShort => "only a file whose pages are smaller than those of the machine can end so",
        Way::DatabaseMissing => "no fault of a disk takes a file whose name is durable: somebody has deleted it",
        Way::SnapBroken => "seldom: a bit of just this file has to flip, in a cluster whose version is not raised yet",
        Way::SnapshotUncommitted => "seldom: a power cut has to fall between two syncs that follow each other",
        Way::FileTorn => "seldom: a power cut has to tear the first write to the database",
        Way::ImageLeft => "seldom: the member has to end while it receives",
        Way::SwapFinished => "seldom: the member has to end between two steps that follow each other",
        Way::ImageTwice => {
            "seldom: the member has to end between two steps, and nobody to write until it is sent the next one"
        }
        Way::ImageOvertaken => "seldom: the member has to end between two steps, and to catch up without a snapshot",
        Way::CompactionReceived => "seldom: two rare things have to meet",
        Way::RemovalDropped => "seldom: the last survivor has to be one whose removal was just asked for",
        _ => return None,
    })
}
