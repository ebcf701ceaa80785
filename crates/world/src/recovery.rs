//! Markers for recovery paths: code that runs only after an earlier failure. The simulator counts them, to check that
//! every path is exercised. In production, a marker compiles to nothing.

pub use crate::deprecated::recovery::*;

macro_rules! recovery_paths {
    ($($name:ident: $package:literal, $description:literal;)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum RecoveryPath {
            $(#[doc = $description] $name,)*
        }

        impl RecoveryPath {
            /// Every recovery path, with its crate and a description.
            pub const ALL: &[(RecoveryPath, &str, &str)] = &[$((RecoveryPath::$name, $package, $description),)*];
        }
    };
}

recovery_paths! {
    LogTorn: "wal", "the torn end of the log is copied aside and cut off";
    EntriesReplaced: "wal", "entries of the log that a later leader replaced are passed over";
    SnapshotUncommitted: "wal", "a snapshot that the log records and does not commit is passed over";
    SegmentFull: "wal", "the log ends with a full segment: the next one was not made any more";
    SegmentLeft: "wal", "a file that an earlier run left half made is emptied and becomes a segment";
    SegmentLate: "wal", "the next segment is not ready when the log needs it, and made on the spot";
    SnapBroken: "wal", "a broken `.snap` file is set aside";
    ImageCutOff: "wal", "the connection ended inside a snapshot: what has come of it is removed";
    ImageTwice: "wal", "a snapshot comes a second time: the first one stays";
    ImageLeft: "wal", "what an earlier run had received of a snapshot is removed";
    ImageOvertaken: "wal", "a snapshot was received and never used: it is removed";
    FileTorn: "bolt", "a database file whose making was cut off is made anew";
    MetaTorn: "bolt", "one of the two meta pages is torn: the other one says what the file holds";
    FileShort: "bolt", "a database file that ends inside its last page is extended";
    FreePagesFound: "bolt", "the free pages are found again by a walk through the whole file";
    DatabaseReplaced: "backend", "a received database takes the place of the open one";
    CleanStop: "member", "the last run stopped cleanly: the page cache is kept";
    FirstStartCutOff: "member", "the log has no entry yet: the first start was cut off, and is finished";
    DatabaseMissing: "member", "there is a log and no database: everything is applied again from the log";
    SwapFinished: "member", "an earlier run ended before a received database took its place: it does now";
    EntriesRepeated: "member", "committed entries behind what the database holds are applied again";
    CompactionResumed: "member", "a compaction that an earlier run did not finish goes on";
    CompactionReceived: "member", "a compaction that the sender of a snapshot had not finished goes on here";
    SnapshotInstalled: "member", "a leader's snapshot takes the place of all that a running member holds";
    ClusterForced: "member", "a member makes a new cluster of what it holds";
    RemovalDropped: "member", "a forced cluster drops entries that were never committed and would remove its only \
                               member";
    VoterCorrected: "member", "a voter that the database calls a learner is corrected";
    LeaseMissing: "member", "keys name a lease that is not there: they stay without one";
    OverwrittenHidden: "wal", "a new segment hides overwritten entries above a snapshot from etcd's replay";
    LeadershipGivenAway: "member", "a leader that was removed, or whose disk stands still, has another one elected";
}

/// Marks the start of a recovery path.
#[cfg(not(any(test, feature = "sim")))]
#[inline(always)]
pub fn mark(_path: RecoveryPath) {}

#[cfg(any(test, feature = "sim"))]
pub use counted::{mark, take_counts, uncounted};

#[cfg(any(test, feature = "sim"))]
mod counted {
    use std::cell::RefCell;
    use std::collections::BTreeMap;

    use super::RecoveryPath;

    thread_local! {
        static TAKEN: RefCell<BTreeMap<RecoveryPath, u64>> = const { RefCell::new(BTreeMap::new()) };
    }

    /// Marks the start of a recovery path.
    pub fn mark(path: RecoveryPath) {
        TAKEN.with_borrow_mut(|taken| *taken.entry(path).or_default() += 1);
    }

    /// Returns and resets this thread's count of each recovery path.
    pub fn take_counts() -> BTreeMap<RecoveryPath, u64> {
        TAKEN.take()
    }

    /// Runs `operation` without counting its recovery paths, for example to inspect a copy of a member's disk.
    pub fn uncounted<T>(operation: impl FnOnce() -> T) -> T {
        let before = TAKEN.take();
        let result = operation();
        TAKEN.set(before);
        result
    }

    #[test]
    fn take_counts_returns_and_resets_counts() {
        mark(RecoveryPath::LogTorn);
        mark(RecoveryPath::LogTorn);
        uncounted(|| mark(RecoveryPath::SegmentFull));
        assert_eq!(take_counts(), BTreeMap::from([(RecoveryPath::LogTorn, 2)]));
        assert!(take_counts().is_empty());
    }
}
