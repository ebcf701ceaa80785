//! A quarantined leader whose snapshot fails serves a voter from its WAL.

use super::catch_up::{ABSENT, LEADER, with_absent_initial_member};
use super::lagging::with_lagging_follower;
use super::*;
use crate::replicate::backfill::SNAPSHOT_PAUSE_ELECTIONS;

/// Also returns the leader, and the only follower within its reach.
fn after_failed_snapshot() -> (TestCluster, usize, usize) {
    let (mut cluster, leader, lagging, _) = with_lagging_follower();
    cluster.partitioned[3 - leader - lagging] = true;
    cluster.members[leader].node.storage_mut().compact(30);
    cluster.serve_wal_reads(leader);
    cluster.tick();
    assert_eq!(cluster.snapshots_sent, 1);
    cluster.members[leader].enable_fitness(super::fitness::DEFAULT.unwrap());
    cluster.step(leader, Input::Quarantine);
    cluster.step(leader, Input::SnapshotSent(MemberId(lagging as u64 + 1), false));
    (cluster, leader, lagging)
}

fn run(cluster: &mut TestCluster, leader: usize, ticks: u64) {
    for _ in 0..ticks {
        cluster.tick();
        cluster.serve_wal_reads(leader);
    }
}

#[test]
fn a_voter_gets_compacted_entries_from_the_wal_of_a_quarantined_leader() {
    let (mut cluster, leader, lagging) = after_failed_snapshot();
    run(&mut cluster, leader, 10);
    assert!(cluster.applied[lagging] == cluster.applied[leader]);
    assert_eq!(cluster.snapshots_sent, 1);
}

#[test]
fn a_voter_that_may_have_missed_a_restore_gets_no_entries_from_the_wal() {
    for (client_urls, is_served) in [(vec!["http://absent".to_owned()], true), (Vec::new(), false)] {
        let mut cluster = with_absent_initial_member(client_urls);
        cluster.partitioned = vec![false, true, false];
        cluster.members[LEADER].enable_fitness(super::fitness::DEFAULT.unwrap());
        cluster.step(LEADER, Input::Quarantine);
        cluster.step(LEADER, Input::SnapshotSent(MemberId(ABSENT as u64 + 1), false));
        run(&mut cluster, LEADER, 10);
        assert_eq!(cluster.applied[ABSENT] == cluster.applied[LEADER], is_served);
    }
}

#[test]
fn a_wal_that_does_not_lead_to_the_raft_log_is_not_sent() {
    let changes: [fn(&mut Vec<raftpb::Entry>); 3] = [
        Vec::clear,
        |wal| wal.retain(|entry| entry.index() != 20),
        |wal| wal.iter_mut().for_each(|entry| entry.term = Some(99)),
    ];
    for change in changes {
        let (mut cluster, leader, _) = after_failed_snapshot();
        change(&mut cluster.wals[leader]);
        run(&mut cluster, leader, 10);
        assert!(cluster.members[leader].node.storage().compacted() >= 30);
        assert_eq!(cluster.snapshots_sent, 1);
        let pause = SNAPSHOT_PAUSE_ELECTIONS * u64::from(cluster.members[leader].intervals.election);
        run(&mut cluster, leader, pause);
        assert_eq!(cluster.snapshots_sent, 2);
    }
}
