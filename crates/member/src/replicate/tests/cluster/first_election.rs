//! The first election after all members have started from disks of different ages.

use super::*;

/// The last member has the longest Raft log.
fn of_different_ages(count: u64, seed: u64) -> TestCluster {
    let mut cluster = TestCluster::new(count);
    for id in 1..=count {
        let old = start((1..=id).map(|index| entry(index, 1)).collect(), 1, id);
        let disk = Start {
            hard_state: old.hard_state,
            entries: old.entries,
            seed: seed * count + id,
            ..new_member(id, count)
        };
        cluster.restart(id as usize - 1, disk);
    }
    cluster
}

#[test]
fn the_newest_raft_log_wins() {
    for (count, seed) in [3, 5].into_iter().flat_map(|count| (0..30).map(move |seed| (count, seed))) {
        let mut cluster = of_different_ages(count, seed);
        assert_eq!(cluster.elect() as u64, count - 1, "seed {seed}");
        assert!(cluster.stopped.iter().all(Option::is_none));
    }
}

#[test]
fn a_newer_member_that_is_down_or_cannot_win_only_delays_the_election() {
    for seed in 0..30 {
        let mut cluster = of_different_ages(3, seed);
        if seed % 2 == 0 {
            cluster.partitioned[2] = true;
        } else {
            cluster.lost = Some((2, MessageType::MsgPreVoteResp));
        }
        assert_eq!(cluster.elect(), 1, "seed {seed}");
    }
}
