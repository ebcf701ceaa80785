//! Applied entries are evicted from memory by size, and a follower that lacks them is served from the WAL.

use super::*;
use crate::limits::{MAX_SKIPPED_PURGES, MEMORY_SHARE};

const WRITES: u64 = 40;
const VALUE_BYTES: usize = 10_000;

/// A cluster in which one follower has missed large writes and reconnected. Also returns the leader, that follower and
/// the leader's WAL.
pub(super) fn with_lagging_follower() -> (TestCluster, usize, usize, Vec<raftpb::Entry>) {
    let mut cluster = TestCluster::new(3);
    let leader = cluster.elect();
    let lagging = (leader + 1) % 3;
    cluster.partitioned[lagging] = true;
    for id in 0..WRITES {
        let proposal = Proposal {
            id: ProposalId(id),
            kind: EntryKind::Normal,
            data: vec![id as u8; VALUE_BYTES].into(),
            of_leader: false,
        };
        cluster.step(leader, Input::Propose(vec![proposal]));
    }
    cluster.partitioned[lagging] = false;
    (0..3).for_each(|_| cluster.tick());
    let wal = cluster.wals[leader].clone();
    (cluster, leader, lagging, wal)
}

#[test]
fn a_lagging_follower_does_not_keep_entries_in_memory() {
    let (cluster, leader, lagging, _) = with_lagging_follower();
    let budget = new_member(1, 3).catch_up_bytes / MEMORY_SHARE;
    for at in [leader, 3 - leader - lagging] {
        let node = &cluster.members[at].node;
        assert_eq!(node.last_index() - node.storage().evicted().0, budget / VALUE_BYTES as u64);
        assert_eq!(node.storage().first_index(), Ok(1));
    }
}

#[test]
fn a_lagging_follower_is_served_from_the_wal_one_read_at_a_time() {
    let (mut cluster, leader, lagging, _) = with_lagging_follower();
    cluster.serve_wal_reads(leader);
    cluster.tick();
    assert_eq!(cluster.applied[lagging].len() as u64, WRITES);
    assert!(cluster.applied[lagging] == cluster.applied[leader]);
    assert_eq!(cluster.snapshots_sent, 0);
    assert!(cluster.members[leader].node.storage().loaded.is_empty());
}

#[test]
fn a_follower_gets_a_snapshot_if_the_wal_lacks_the_entries_or_has_others() {
    let of_another_term = |wal: Vec<raftpb::Entry>| {
        let change = |entry| raftpb::Entry { term: Some(99), ..entry };
        wal.into_iter().map(change).collect()
    };
    let results: [fn(Vec<raftpb::Entry>) -> Vec<raftpb::Entry>; 3] =
        [|_| Vec::new(), |wal| wal[2..].to_vec(), of_another_term];
    for result in results {
        let (mut cluster, leader, lagging, wal) = with_lagging_follower();
        let read = cluster.wal_reads.pop().unwrap();
        cluster.step(leader, Input::WalRead(read, result(wal)));
        assert_eq!((cluster.snapshots_sent, cluster.applied[lagging].len()), (1, 0));
    }
}

#[test]
fn a_snapshot_in_flight_postpones_a_bounded_number_of_purges() {
    let (mut cluster, leader, lagging, _) = with_lagging_follower();
    let read = cluster.wal_reads.pop().unwrap();
    cluster.step(leader, Input::WalRead(read, Vec::new()));
    let interval = cluster.members[leader].intervals.purge;
    (0..interval * u64::from(MAX_SKIPPED_PURGES)).for_each(|_| cluster.tick());
    assert_eq!((cluster.purges[leader], cluster.purges[lagging]), (0, MAX_SKIPPED_PURGES as usize));
    (0..interval).for_each(|_| cluster.tick());
    assert_eq!(cluster.purges[leader], 1);
}

/// A cluster whose leader has begun to send a snapshot of this size, and that leader and the receiver.
fn sending_snapshot(bytes: u64) -> (TestCluster, usize, usize) {
    let (mut cluster, leader, lagging, _) = with_lagging_follower();
    let read = cluster.wal_reads.pop().unwrap();
    cluster.step(leader, Input::WalRead(read, Vec::new()));
    cluster.step(leader, Input::SnapshotTaken(bytes));
    (cluster, leader, lagging)
}

/// The number of purges at `member` so far, after this many more intervals.
fn purges_after(cluster: &mut TestCluster, member: usize, intervals: u32) -> usize {
    (0..cluster.members[member].intervals.purge * u64::from(intervals)).for_each(|_| cluster.tick());
    cluster.purges[member]
}

#[test]
fn a_long_transfer_keeps_the_wal_until_it_has_grown_by_the_size_of_the_snapshot() {
    let (mut cluster, leader, _) = sending_snapshot(VALUE_BYTES as u64);
    assert_eq!(purges_after(&mut cluster, leader, 2 * MAX_SKIPPED_PURGES), 0);
    let proposal = Proposal {
        id: ProposalId(WRITES),
        kind: EntryKind::Normal,
        data: vec![0; VALUE_BYTES].into(),
        of_leader: false,
    };
    cluster.step(leader, Input::Propose(vec![proposal]));
    // A second attempt gets no more room.
    cluster.step(leader, Input::SnapshotTaken(u64::MAX));
    assert_eq!(purges_after(&mut cluster, leader, 1), 1);
}

#[test]
fn the_wal_is_kept_only_while_the_receiver_advances() {
    let (mut cluster, leader, lagging) = sending_snapshot(0);
    let peer = MemberId(lagging as u64 + 1);
    cluster.step(leader, Input::SnapshotSent(peer, true));
    let matched = cluster.members[leader]
        .node
        .progress()
        .find(|(id, _)| *id == peer.0)
        .unwrap()
        .1
        .matched;
    cluster.partitioned[lagging] = true;
    for index in matched + 1..=matched + 6 {
        let has_more = raftpb::Message {
            r#type: Some(raftpb::MessageType::MsgAppResp as i32),
            from: Some(peer.0),
            to: Some(leader as u64 + 1),
            term: cluster.wals[leader].last().unwrap().term,
            index: Some(index),
            ..raftpb::Message::default()
        };
        cluster.step(leader, Input::FromPeer(Box::new(has_more)));
        (0..cluster.members[leader].intervals.snapshot_grace / 2).for_each(|_| cluster.tick());
    }
    assert_eq!(cluster.purges[leader], 0);
    assert!(purges_after(&mut cluster, leader, 1) > 0);
}

#[test]
fn a_receiver_that_only_responds_does_not_keep_the_wal() {
    let (mut cluster, leader, lagging) = sending_snapshot(0);
    cluster.step(leader, Input::SnapshotSent(MemberId(lagging as u64 + 1), true));
    assert!(purges_after(&mut cluster, leader, 2) > 0);
}

#[test]
fn a_failed_transfer_releases_the_wal_at_once() {
    let (mut cluster, leader, lagging) = sending_snapshot(u64::MAX);
    assert_eq!(purges_after(&mut cluster, leader, 1), 0);
    cluster.step(leader, Input::SnapshotSent(MemberId(lagging as u64 + 1), false));
    assert_eq!(cluster.purges[leader], 1);
}

#[test]
fn the_failure_of_a_transfer_from_an_earlier_term_starts_no_further_one() {
    let (mut cluster, leader, lagging) = sending_snapshot(0);
    let other = 3 - leader - lagging;
    cluster.partitioned[lagging] = true;
    for (from, to) in [(leader, other), (other, leader)] {
        cluster.step(from, Input::TransferLeader(MemberId(to as u64 + 1)));
    }
    cluster.partitioned[lagging] = false;
    let sent_after_some_ticks = |cluster: &mut TestCluster| {
        for _ in 0..3 {
            cluster.tick();
            while let Some(read) = cluster.wal_reads.pop() {
                cluster.step(leader, Input::WalRead(read, Vec::new()));
            }
        }
        cluster.snapshots_sent
    };
    assert_eq!(sent_after_some_ticks(&mut cluster), 2);

    let failure = || Input::SnapshotSent(MemberId(lagging as u64 + 1), false);
    cluster.step(leader, failure());
    assert_eq!(sent_after_some_ticks(&mut cluster), 2);
    cluster.step(leader, failure());
    assert_eq!(sent_after_some_ticks(&mut cluster), 3);
}

#[test]
fn the_wal_is_not_kept_on_a_disk_that_is_short_of_space() {
    let (mut cluster, leader, _) = sending_snapshot(u64::MAX);
    cluster.members[leader].progress.wal.note_disk(3 << 30, 1 << 40);
    assert_eq!(purges_after(&mut cluster, leader, 2), 0);
    cluster.members[leader].progress.wal.note_disk(1 << 30, 1 << 40);
    cluster.tick();
    assert_eq!(cluster.purges[leader], 1);
    assert_eq!(purges_after(&mut cluster, leader, 2), 3);
}

#[test]
fn the_wal_is_kept_for_an_install_as_long_as_the_transfer_took() {
    let (mut cluster, leader, lagging) = sending_snapshot(0);
    assert_eq!(purges_after(&mut cluster, leader, 5), 0);
    let peer = MemberId(lagging as u64 + 1);
    cluster.step(leader, Input::SnapshotSent(peer, true));
    let node = &cluster.members[leader].node;
    let has_all = raftpb::Message {
        r#type: Some(raftpb::MessageType::MsgAppResp as i32),
        from: Some(peer.0),
        to: Some(leader as u64 + 1),
        term: cluster.wals[leader].last().unwrap().term,
        index: Some(node.last_index()),
        ..raftpb::Message::default()
    };
    // Without a heartbeat, the receiver cannot notice that it lacks the entries.
    let mut tick = |intervals: u64| {
        for _ in 0..cluster.members[leader].intervals.purge * intervals {
            cluster.partitioned[lagging] = false;
            cluster.step(leader, Input::FromPeer(Box::new(has_all.clone())));
            cluster.partitioned[lagging] = true;
            cluster.tick();
        }
        cluster.purges[leader]
    };
    assert_eq!(tick(5), 0);
    assert!(tick(3) > 0);
}
