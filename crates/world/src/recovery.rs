//! Markers for recovery paths: code that runs only after an earlier failure. The simulator counts them, to check that
//! every path is exercised. In production, a marker compiles to nothing.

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
    LogTorn: "wal", "a torn write at the end of the WAL is saved to a `.broken` file and truncated";
    EntriesReplaced: "wal", "WAL replay skips entries that a later leader overwrote";
    SnapshotUncommitted: "wal", "a snapshot record beyond the WAL's commit index is ignored";
    SegmentFull: "wal", "the last WAL segment is full: the process exited before it created the next one";
    SegmentLeft: "wal", "a previous process's leftover temporary file is truncated and reused as a WAL segment";
    SegmentLate: "wal", "the next WAL segment is not preallocated in time, and is created synchronously";
    SnapBroken: "wal", "a corrupt `.snap` file is renamed to `.snap.broken`";
    ImageCutOff: "wal", "a snapshot transfer is interrupted: the partial file is removed";
    ImageTwice: "wal", "a snapshot is received twice: the second copy replaces the first";
    ImageLeft: "wal", "a snapshot that a previous process received only in part is removed";
    ImageOvertaken: "wal", "an obsolete snapshot that was received but never installed is removed";
    FileTorn: "bolt", "a database file whose creation was interrupted is re-created";
    MetaTorn: "bolt", "one of the two meta pages is torn: the other one is used";
    FileShort: "bolt", "a database file that ends inside its last page is extended";
    FreePagesFound: "bolt", "the freelist is rebuilt by a full scan of the database";
    ScanSkipped: "backend", "the key index and the freelist are restored from the checksum file";
    DatabaseReplaced: "backend", "a received database replaces the open one";
    CleanStop: "member", "the previous process shut down cleanly: the page cache is kept";
    FirstStartCutOff: "member", "the WAL has no entries: an interrupted bootstrap is completed";
    DatabaseMissing: "member", "the database is missing: it is rebuilt by replaying the WAL";
    SwapFinished: "member", "a snapshot installation that a previous process left unfinished is completed";
    EntriesRepeated: "member", "committed entries after the database's consistent index are replayed";
    CompactionResumed: "member", "a compaction that a previous process left unfinished is resumed";
    CompactionReceived: "member", "a compaction that a snapshot's sender left unfinished is resumed by the receiver";
    SnapshotInstalled: "member", "a snapshot from the leader replaces a running member's entire state";
    ClusterForced: "member", "`--force-new-cluster` creates a single-member cluster from the member's data";
    RemovalDropped: "member", "`--force-new-cluster` drops uncommitted entries that would remove the only member";
    VoterCorrected: "member", "a voter that the database records as a learner is corrected";
    LeaseMissing: "member", "keys that refer to a missing lease are kept without a lease";
    OverwrittenHidden: "wal", "a new segment hides overwritten entries above a snapshot from etcd's replay";
    LeadershipGivenAway: "member", "a leader that was removed, or whose disk has stalled, transfers leadership";
}

/// Marks the start of a recovery path.
#[cfg(not(any(test, feature = "sim")))]
#[inline(always)]
pub fn mark(_path: RecoveryPath) {}

#[cfg(any(test, feature = "sim"))]
pub use counted::{mark, take_recovery_counts, uncounted};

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
    pub fn take_recovery_counts() -> BTreeMap<RecoveryPath, u64> {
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
    fn take_recovery_counts_returns_and_resets_counts() {
        mark(RecoveryPath::LogTorn);
        mark(RecoveryPath::LogTorn);
        uncounted(|| mark(RecoveryPath::SegmentFull));
        assert_eq!(take_recovery_counts(), BTreeMap::from([(RecoveryPath::LogTorn, 2)]));
        assert!(take_recovery_counts().is_empty());
    }
}
