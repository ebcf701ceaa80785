//! Tests the simulated cluster: the invariants hold, runs are deterministic, and injected bugs are caught.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use member::bootstrap::{self, Config};
use sim::cluster::{Operations, Planted, Report, Settings, run};
use sim::recovery::why_not;
use world::recovery::Way;
use world::sim::{Fault, SimDisk};

fn hold(seeds: std::ops::Range<u64>, settings: &Settings) -> Report {
    let mut sum = Report::default();
    for seed in seeds {
        let report = run(seed, settings).unwrap_or_else(|failure| panic!("{failure}"));
        sum.answered += report.answered;
        sum.restarts += report.restarts;
        sum.terms += report.terms;
        sum.watched += report.watched;
        sum.joined += report.joined;
        sum.removed += report.removed;
        sum.contradicted += report.contradicted;
        for (path, times) in report.reached {
            *sum.reached.entry(path).or_default() += times;
        }
        for (way, times) in report.recoveries {
            *sum.recoveries.entry(way).or_default() += times;
        }
    }
    sum
}

/// Checks a regression seed: it must pass, and still reach the path on which it found its bug. Any change to the
/// product or the simulator can move a seed off its path; the failure then names a replacement.
fn holds_on_path(seed: u64, settings: &Settings, path: &str) {
    let reaches = |seed: &u64| hold(*seed..seed + 1, settings).reached.contains_key(path);
    assert!(
        reaches(&seed),
        "seed {seed} no longer reaches {path:?}; replace it with {:?}",
        (1..5_000).find(reaches)
    );
}

fn of_members(members: usize) -> Settings {
    Settings {
        members: Some(members),
        ..Settings::default()
    }
}

#[test]
fn three_members_hold() {
    let sum = hold(1..121, &of_members(3));
    // Passing proves nothing if the runs did no work.
    assert!(
        sum.answered > 10_000 && sum.restarts > 100 && sum.terms > 200 && sum.watched > 5_000,
        "{sum:?}"
    );
    for path in ["a database was defragmented", "a member ended on an error of its disk"] {
        assert!(sum.reached.contains_key(path), "{path}: {:#?}", sum.reached);
    }
}

#[test]
fn one_member_holds() {
    let sum = hold(1_000..1_040, &of_members(1));
    assert!(sum.answered > 500 && sum.restarts > 10, "{sum:?}");
}

#[test]
fn five_members_hold() {
    let sum = hold(2_000..2_020, &of_members(5));
    assert!(sum.answered > 300 && sum.restarts > 3, "{sum:?}");
}

fn with(members: usize, operations: Operations) -> Settings {
    Settings {
        operations: Some(operations),
        ..of_members(members)
    }
}

#[test]
fn members_come_and_go() {
    let mut sum = hold(3_000..3_080, &with(3, Operations::ChangeMembers));
    let two = hold(3_100..3_140, &with(2, Operations::ChangeMembers));
    sum.joined += two.joined;
    sum.removed += two.removed;
    assert!(sum.joined > 20 && sum.removed > 15, "{sum:?}");
}

#[test]
fn disks_that_are_put_back_make_no_second_history() {
    let sum = hold(4_000..4_120, &with(3, Operations::PutDisksBack));
    assert!(sum.contradicted > 10, "{sum:?}");
}

/// A disk copy taken after a member learns of a term, but before it votes, would let it vote twice in that term.
#[test]
fn disks_that_are_put_back_forget_no_deciding_vote() {
    let path = "a copy of a disk was discarded, because it lacked a deciding vote";
    holds_on_path(19, &with(3, Operations::PutDisksBack), path);
}

/// NOSPACE recovery must not compact to a revision that clients saw only before the rollback.
#[test]
fn a_full_database_gets_room_after_disks_were_put_back() {
    let full = Settings {
        quota: Some(128 << 10),
        seconds: Some(14),
        without: vec!["rot", "misplaced-write", "settings", "auth", "downgrade", "leases"],
        ..with(3, Operations::PutDisksBack)
    };
    let sum = hold(4_330..4_340, &full);
    assert!(sum.reached.contains_key("a database was full"), "{sum:?}");
}

#[test]
fn one_member_begins_a_new_cluster_when_all_others_are_lost() {
    let sum = hold(5_000..5_040, &with(3, Operations::ForceNewCluster));
    assert!(sum.recoveries.get(&Way::ClusterForced).is_some_and(|times| *times > 10), "{sum:?}");
}

/// Guards against a scenario silently dropping out of the simulation.
#[test]
fn rare_things_happen() {
    let sum = hold(6_500..6_600, &Settings::default());
    for path in [
        "a lease request was forwarded",
        "a lease checkpoint was reset",
        "a guard rejected a membership change",
        "a member learned of its removal from its peers",
        "a member yielded to a forced cluster",
        "the only voter skipped a read index",
        "a write was lost with its leader",
        "a lost write was retried",
        "a follower was served from the WAL",
        "a fenced proposal arrived in a later term",
        "a leader was elected after a disconnect",
        "members' hashes were compared",
        "a store was compacted automatically",
        "a database was defragmented automatically",
        "a database was looked through",
        "damage to a disk did no harm",
        "damage to a disk was noticed",
        "the cluster's version was raised",
        "a full database had room again, and its alarm went",
        "a message of another cluster was turned away",
        "a cluster was well, and heard messages of minutes ago",
    ] {
        assert!(sum.reached.contains_key(path), "{path}: {:#?}", sum.reached);
    }
}

/// Some run must reach each recovery path that `sim::recovery` does not exempt.
#[test]
fn every_way_of_recovery_is_taken() {
    let mut left: BTreeSet<Way> = Way::ALL
        .iter()
        .map(|(way, ..)| *way)
        .filter(|way| why_not(*way).is_none())
        .collect();
    for seed in 6_000..8_000 {
        let report = run(seed, &Settings::default()).unwrap_or_else(|failure| panic!("{failure}"));
        left.retain(|way| !report.recoveries.contains_key(way));
        if left.is_empty() {
            return;
        }
    }
    panic!("no life has taken {left:?}");
}

#[test]
fn a_seed_is_the_same_run_twice() {
    let settings = Settings::default();
    for seed in [1, 2, 3, 4, 5, 6, 7, 8] {
        let first = run(seed, &settings).unwrap_or_else(|failure| panic!("{failure}"));
        let second = run(seed, &settings).unwrap_or_else(|failure| panic!("{failure}"));
        assert_eq!(first, second, "seed {seed}");
        println!("seed {seed}: log hash {:016x}, {} events", first.log_hash, first.events);
    }
    let other = run(9, &settings).unwrap_or_else(|failure| panic!("{failure}"));
    let first = run(1, &settings).unwrap_or_else(|failure| panic!("{failure}"));
    assert_ne!(first.log_hash, other.log_hash);
}

/// Returns the failure text of the first seed that catches an injected bug. The same seed must pass without the bug.
fn found(planted: Planted, within: u64, operations: Operations) -> String {
    found_with(planted, within, with(3, operations))
}

fn found_with(planted: Planted, within: u64, without: Settings) -> String {
    let settings = Settings {
        planted: Some(planted),
        ..without.clone()
    };
    let failure = (1..=within).find_map(|seed| run(seed, &settings).err());
    let failure = failure.unwrap_or_else(|| panic!("{planted:?} is not found within {within} seeds"));
    println!("{planted:?}: seed {}: {}", failure.options.seed, failure.what);
    hold(failure.options.seed..failure.options.seed + 1, &without);
    failure.what.clone()
}

#[test]
fn an_acknowledgement_before_the_sync_is_found() {
    found(Planted::AckBeforeSync, 60, Operations::None);
}

#[test]
fn an_entry_applied_twice_after_a_crash_is_found() {
    found(Planted::ApplyTwice, 60, Operations::None);
}

/// The corruption check also uses a read index, so a stale one can surface as a follower that is ahead of the leader.
fn is_stale_read(what: &str) -> bool {
    what.contains("not linearizable") || what.contains("went back") || what.contains("revision from follower")
}

#[test]
fn a_read_served_by_a_deposed_leader_is_found() {
    let what = found(Planted::ReadOfTheDeposed, 200, Operations::None);
    assert!(is_stale_read(&what), "{what}");
}

#[test]
fn a_read_served_by_a_removed_member_is_found() {
    let what = found(Planted::ReadOfTheRemoved, 200, Operations::ChangeMembers);
    assert!(is_stale_read(&what), "{what}");
}

#[test]
fn a_lease_ended_by_a_deposed_leader_is_found() {
    let what = found(Planted::LeaseOfTheDeposed, 400, Operations::None);
    assert!(what.contains("lease"), "{what}");
}

#[test]
fn a_member_that_keeps_a_lost_history_is_found() {
    found(Planted::LostHistory, 60, Operations::PutDisksBack);
}

#[test]
fn a_bug_in_each_decision_is_found() {
    use Operations::{ChangeMembers, None};
    for (planted, operations, symptom) in [
        (Planted::ForwardFailureIsNotFound, None, "is reported as not found"),
        (Planted::CheckpointKept, None, "had to live until"),
        (Planted::GuardsIgnoreLinks, ChangeMembers, "leaves no quorum"),
        (Planted::FirstClaimBelieved, None, "stops as removed"),
        (Planted::CompactionsConfused, None, "false CORRUPT alarm"),
        (Planted::CheckSkipsReadIndex, None, "false CORRUPT alarm"),
        (Planted::RetentionShort, None, "compacts to revision"),
        (Planted::DefragStopsEarly, None, "ends a defragmentation"),
        (Planted::AnswerBeforeApplied, ChangeMembers, "still holds as pending"),
        (Planted::RetryWithoutFence, None, "is committed twice"),
        (Planted::RetryAcrossSnapshot, None, "is committed twice"),
    ] {
        let what = found(planted, 1_000, operations);
        assert!(what.contains(symptom), "{planted:?}: {what}");
    }
    let what = found(Planted::TimeoutIsRejection, 1_000, None);
    assert!(what.contains("not linearizable") || what.contains("nobody wrote"), "{what}");
    // The symptom varies: a rejected write takes effect, or the overload never ends.
    found(Planted::ShedWriteSubmitted, 1_000, None);
}

#[test]
fn a_former_only_voter_that_reads_locally_is_found() {
    let what = found_with(Planted::ReadsStayLocal, 2_000, with(1, Operations::ChangeMembers));
    assert!(is_stale_read(&what), "{what}");
}

#[test]
fn each_shortcut_that_lost_or_hid_data_is_found() {
    for (planted, symptom) in [
        (Planted::NotCanonical, "etcd would encode differently"),
        (Planted::OverwrittenEntriesReturn, "starts with overwritten entries"),
        (Planted::CompactionAnnouncedLate, "installs a snapshot, a watcher"),
        (Planted::LeasesRunFromElection, "nobody could renew"),
        (Planted::EmptyRevisionCompared, "false CORRUPT alarm"),
    ] {
        let what = found(planted, 3_000, Operations::None);
        assert!(what.contains(symptom), "{planted:?}: {what}");
    }
}

/// The only voter must not skip the read index while a learner, or a member that is being promoted, can be ahead of it.
#[test]
fn a_cluster_that_grows_from_one_member_serves_no_stale_read() {
    let path = "a former only voter with a learner waited for a read index";
    holds_on_path(2, &with(1, Operations::ChangeMembers), path);
}

/// The leader's hash of a revision without keys must not be compared with a follower's hash of a compaction to that
/// revision.
#[test]
fn an_empty_store_raises_no_false_alarm() {
    holds_on_path(12, &of_members(3), "a leader hashed a store without keys");
    holds_on_path(17, &of_members(3), "a leader had the hash of a compacted revision without keys");
}

/// A learner that has caught up and then failed must not be promoted.
#[test]
fn a_promotion_keeps_the_quorum() {
    let path = "a guard rejected the promotion of a learner that had caught up";
    holds_on_path(219, &with(2, Operations::ChangeMembers), path);
}

/// A leader without a quorum cannot revoke an expired lease, so it must not report the lease as not found.
#[test]
fn a_lease_that_cannot_be_revoked_is_not_reported_as_gone() {
    holds_on_path(886, &Settings::default(), "a renewal of an expired lease timed out");
}

#[test]
fn overwritten_entries_stay_overwritten() {
    holds_on_path(871, &of_members(3), "a member started with overwritten entries after its snapshot");
}

#[test]
fn a_watch_has_no_gap_while_a_snapshot_is_installed() {
    let path = "watchers ran while a snapshot from beyond a compaction was installed";
    holds_on_path(15, &of_members(3), path);
}

#[test]
fn leases_outlive_a_slow_catch_up() {
    holds_on_path(
        9,
        &of_members(3),
        "a leader with leases waited for its quorum for longer than a TTL",
    );
}

/// A killed start can leave directories that it created but did not sync. The next start must sync them, or a later
/// power cut loses the entire data directory, with all acknowledged writes.
#[test]
fn a_killed_first_start_leaves_no_folder_that_a_power_cut_takes() {
    let config = Config::single("m0", PathBuf::from("/var/data"), "http://10.0.0.1:2380", "http://10.0.0.1:2379");
    let open = |disk: &SimDisk| bootstrap::open(&disk.dyn_disk(), &config, Duration::ZERO, 1);
    let whole = SimDisk::new();
    open(&whole).expect("starts");
    for at in 1..=whole.calls() {
        let disk = SimDisk::new();
        disk.fault_at(at, Fault::Kill);
        assert!(open(&disk).is_err(), "call {at}");
        let disk = disk.kill();
        open(&disk).unwrap_or_else(|error| panic!("call {at}: {error}"));
        let disk = disk.crash_losing_all();
        assert!(
            bootstrap::has_log(&disk.dyn_disk(), &config).expect("reads"),
            "killed in call {at}: the log is gone"
        );
    }
}
