//! Simulates continuous backups: the product's uploader, applier and restore against a faulty object store.
//!
//! Consensus is abstracted to a committed log that members apply with a lag; `cluster` simulates it in full. That
//! leaves time for several clusters per run: twins, copies, and clusters restored from the backup.
//!
//! | Module | Contents |
//! | --- | --- |
//! | `world` | the run: time, writes, faults and the operator |
//! | `model` | a cluster's committed Raft log and database: the reference for all checks |
//! | `host` | a member: its WAL, and the uploader's requests in flight |
//! | `bucket` | the object store |
//! | `checks` | invariants 1 to 4 of `docs/internals/backup-format.md#invariants` |

mod bucket;
mod checks;
mod host;
mod model;
mod world;

use std::collections::BTreeMap;
use std::time::Duration;

use backup::Timing;

/// Virtual milliseconds since the start of a run.
type Millis = u64;

const KEEP: Duration = Duration::from_secs(28);
/// Scaled down so that retention acts within a run. The durations keep the relative order that they have in the
/// product.
const TIMING: Timing = Timing {
    upload: Duration::from_millis(500),
    takeover: Duration::from_millis(1500),
    recheck: Duration::from_secs(3),
    audit: Duration::from_secs(4),
    audit_valid: Duration::from_secs(8),
    doubt: Duration::from_secs(6),
    merge: Duration::from_secs(4),
    grace: Duration::from_secs(10),
    retry: Duration::from_millis(200),
};

/// A bug that is injected into the simulator's driver, and that the checks must catch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A restore chooses the newest history, regardless of lineage.
    NewestHistoryWins,
    /// Merged segments are deleted without a grace period.
    NoGracePeriod,
    /// A failed upload is reported as a success.
    FailedUploadCounts,
    /// A partitioned member reports that a read index has confirmed its position.
    ConfirmsWithoutQuorum,
    /// A restore adds the bump to the restored revision, and ignores higher revisions that the target has recorded.
    IgnoresRecordedRevisions,
    /// Ages are measured with the wall clock.
    AgesByWallClock,
}

impl Bug {
    /// Each bug with its name and the invariant that it breaks.
    pub const ALL: [(Bug, &str, u8); 6] = [
        (Bug::NewestHistoryWins, "newest-history-wins", 1),
        (Bug::NoGracePeriod, "no-grace-period", 2),
        (Bug::FailedUploadCounts, "failed-upload-counts", 3),
        (Bug::ConfirmsWithoutQuorum, "confirms-without-quorum", 3),
        (Bug::IgnoresRecordedRevisions, "ignores-recorded-revisions", 4),
        (Bug::AgesByWallClock, "ages-by-wall-clock", 4),
    ];
}

/// How often each kind of event occurred in a run.
pub type Counts = BTreeMap<&'static str, u64>;

/// Runs a seed. With `is_verbose`, prints every fault, request and log line.
///
/// # Errors
/// The first violated invariant.
pub fn run(seed: u64, bug: Option<Bug>, is_verbose: bool) -> Result<Counts, String> {
    world::World::new(seed, bug, is_verbose).run()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "long"]
    fn invariants_hold_and_runs_are_deterministic() {
        // The seeds after 40 are regression seeds for bugs in the uploader or in the checks.
        for seed in (1..=40).chain([242, 5784, 7468, 7791, 10655, 11964, 18793, 101137]) {
            run(seed, None, false).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
        }
        assert_eq!(run(1, None, false), run(1, None, false));
    }

    #[test]
    fn every_injected_bug_is_caught() {
        for (bug, name, invariant) in Bug::ALL {
            let mut violations = (1..=200).filter_map(|seed| run(seed, Some(bug), false).err());
            assert!(violations.any(|text| text.contains(&format!("invariant {invariant}"))), "{name}");
        }
    }
}
