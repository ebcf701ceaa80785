//! A returning member gets compacted entries from the WAL, unless a snapshot costs less.

use super::*;
use crate::progress::WalExtent;

pub(super) const LEADER: usize = 0;
pub(super) const ABSENT: usize = 2;
const SEGMENT_BYTES: u64 = 100_000;
const LARGE: u64 = 1 << 30;

fn write(cluster: &mut TestCluster, leader: usize, count: u64) {
    for id in 0..count {
        let proposal = Proposal {
            id: ProposalId(id),
            kind: EntryKind::Normal,
            data: vec![id as u8; 10_000].into(),
            of_leader: false,
        };
        cluster.step(leader, Input::Propose(vec![proposal]));
    }
}

fn transfer(cluster: &mut TestCluster, from: usize, to: usize) {
    cluster.step(from, Input::TransferLeader(MemberId(to as u64 + 1)));
}

/// A cluster in a later term than that of a bootstrap, which `leader` leads.
fn led_by(leader: usize) -> TestCluster {
    let mut cluster = TestCluster::new(3);
    let first = cluster.elect();
    transfer(&mut cluster, first, 1);
    transfer(&mut cluster, 1, leader);
    cluster
}

/// One member misses 40 writes, most of which are then compacted.
fn miss_writes(cluster: TestCluster, database_bytes: u64) -> TestCluster {
    let mut cluster = miss_uncompacted_writes(cluster, database_bytes);
    let node = &mut cluster.members[LEADER].node;
    let last = node.last_index();
    node.storage_mut().compact(last - 2);
    cluster
}

fn miss_uncompacted_writes(mut cluster: TestCluster, database_bytes: u64) -> TestCluster {
    cluster.partitioned[ABSENT] = true;
    write(&mut cluster, LEADER, 40);
    let leader = &mut cluster.members[LEADER];
    leader.enable_wal_catch_up(true);
    let last = leader.node.last_index();
    let segment = |sequence| {
        (
            wal::SegmentName {
                sequence,
                index: 10 * sequence,
            },
            SEGMENT_BYTES,
        )
    };
    let segments = (0..=last / 10).map(segment).collect();
    *leader.progress.wal.extent.lock() = WalExtent { segments, database_bytes };
    cluster
}

/// Returns the number of WAL reads.
fn come_back(cluster: &mut TestCluster) -> usize {
    cluster.partitioned[ABSENT] = false;
    let mut reads = 0;
    for _ in 0..10 {
        cluster.tick();
        while let Some(read) = cluster.wal_reads.pop() {
            reads += 1;
            assert!(reads < 200, "the leader keeps reading");
            let entries = cluster.wals[LEADER].iter().filter(|entry| entry.index() >= read.from).take(7);
            cluster.step(LEADER, Input::WalRead(read, entries.cloned().collect()));
        }
    }
    reads
}

fn assert_caught_up(cluster: &TestCluster) {
    assert_eq!(cluster.snapshots_sent, 0);
    assert!(cluster.applied[ABSENT].len() >= 40 && cluster.applied[ABSENT] == cluster.applied[LEADER]);
}

#[test]
fn a_returning_member_gets_compacted_entries() {
    for (database_bytes, max_reads) in [(LARGE, 7), (2 * SEGMENT_BYTES, 12)] {
        let mut cluster = miss_writes(led_by(LEADER), database_bytes);
        assert!(come_back(&mut cluster) <= max_reads);
        assert_caught_up(&cluster);
    }
}

#[test]
fn a_deposed_leader_with_overwritten_entries_needs_few_scans() {
    let mut cluster = led_by(ABSENT);
    cluster.partitioned[ABSENT] = true;
    write(&mut cluster, ABSENT, 30);
    (0..60).for_each(|_| cluster.tick());
    transfer(&mut cluster, 1, LEADER);
    write(&mut cluster, LEADER, 40);
    transfer(&mut cluster, LEADER, 1);
    transfer(&mut cluster, 1, LEADER);
    let mut cluster = miss_writes(cluster, LARGE);
    assert!(come_back(&mut cluster) < 30);
    assert_caught_up(&cluster);
}

#[test]
fn a_gap_much_larger_than_the_database_needs_a_snapshot() {
    for (database_bytes, max_reads) in [(SEGMENT_BYTES, 0), (160_000, 5)] {
        let mut cluster = miss_writes(led_by(LEADER), database_bytes);
        assert!(come_back(&mut cluster) <= max_reads);
        assert_eq!(cluster.snapshots_sent, 1);
    }
}

#[test]
fn a_member_without_an_entry_of_an_elected_leader_needs_a_snapshot() {
    let mut cluster = miss_writes(led_by(LEADER), LARGE);
    cluster.wals[LEADER][..5].iter_mut().for_each(|entry| entry.term = Some(1));
    assert_eq!((come_back(&mut cluster), cluster.snapshots_sent), (1, 1));
}

/// The absent member is an initial one, and has not followed the current leader.
pub(super) fn with_absent_initial_member(client_urls: Vec<String>) -> TestCluster {
    let mut cluster = miss_writes(led_by(LEADER), LARGE);
    transfer(&mut cluster, LEADER, 1);
    transfer(&mut cluster, 1, LEADER);
    let member = crate::cluster::Member {
        id: ABSENT as u64 + 1,
        name: "absent".to_owned(),
        client_urls,
        ..Default::default()
    };
    let membership = crate::cluster::Cluster::new(api::ClusterId(1), MemberId(1), Default::default());
    membership.update(|state| state.members.insert(member.id, member));
    cluster.members[LEADER].observe_membership(membership);
    cluster.tick();
    cluster
}

#[test]
fn an_initial_member_that_has_never_followed_needs_a_snapshot() {
    for (client_urls, snapshots) in [(vec!["http://absent".to_owned()], 0), (Vec::new(), 1)] {
        let mut cluster = with_absent_initial_member(client_urls);
        come_back(&mut cluster);
        assert_eq!(cluster.snapshots_sent, snapshots);
    }
}

#[test]
fn an_initial_member_publishes_its_urls_only_after_it_has_followed() {
    let mut cluster = with_absent_initial_member(Vec::new());
    let (last, term) = (cluster.members[LEADER].node.last_index(), cluster.members[LEADER].term());
    let message = |kind: raftpb::MessageType| raftpb::Message {
        r#type: Some(kind as i32),
        from: Some(ABSENT as u64 + 1),
        to: Some(LEADER as u64 + 1),
        ..Default::default()
    };
    let mut proposal = message(raftpb::MessageType::MsgProp);
    proposal.entries.push(raftpb::Entry {
        data: Some(crate::propose::wrap_request(
            &Default::default(),
            crate::propose::Body::ClusterMemberAttrSet,
            &[],
        )),
        ..Default::default()
    });
    cluster.step(LEADER, Input::FromPeer(Box::new(proposal)));
    assert_eq!(cluster.members[LEADER].node.last_index(), last);
    let mut accepted = message(raftpb::MessageType::MsgAppResp);
    (accepted.term, accepted.index) = (Some(term), Some(last));
    cluster.step(LEADER, Input::FromPeer(Box::new(accepted)));
    assert_eq!(cluster.members[LEADER].node.last_index(), last + 1);
}

#[test]
fn a_wal_without_the_missed_entries_leads_to_one_snapshot() {
    let changes: [fn(&mut Vec<raftpb::Entry>); 3] = [
        Vec::clear,
        |wal| wal.retain(|entry| entry.index() != 20),
        |wal| wal.iter_mut().for_each(|entry| entry.term = Some(99)),
    ];
    for change in changes {
        let mut cluster = miss_writes(led_by(LEADER), LARGE);
        change(&mut cluster.wals[LEADER]);
        come_back(&mut cluster);
        assert_eq!(cluster.snapshots_sent, 1);
    }
}

#[test]
fn the_wal_is_kept_for_an_absent_member_up_to_the_size_of_the_database() {
    let needed = |cluster: &TestCluster| cluster.members[LEADER].wal_needed_from();
    assert!(needed(&miss_writes(led_by(LEADER), 3 * SEGMENT_BYTES)).unwrap() < 10);
    let mut cluster = miss_writes(led_by(LEADER), 2 * SEGMENT_BYTES);
    assert!(needed(&cluster).unwrap() > 40);
    transfer(&mut cluster, LEADER, 1);
    transfer(&mut cluster, 1, LEADER);
    assert_eq!(needed(&cluster), Some(10), "a new leader does not know the member's position");
    cluster.members[LEADER].enable_wal_catch_up(false);
    assert_eq!(needed(&cluster), None);
}

#[test]
fn the_wal_of_an_absent_member_yields_to_free_space_at_once() {
    let mut cluster = miss_writes(led_by(LEADER), LARGE);
    (0..cluster.members[LEADER].intervals.purge).for_each(|_| cluster.tick());
    cluster.members[LEADER].progress.wal.note_disk(1 << 30, 1 << 40);
    (0..3).for_each(|_| cluster.tick());
    assert_eq!((cluster.purges[LEADER], cluster.members[LEADER].wal_needed_from()), (2, None));
}

#[test]
fn a_gap_that_could_exceed_the_quota_needs_a_snapshot_as_early_as_in_etcd() {
    for miss in [miss_writes, miss_uncompacted_writes] {
        for (room, catch_up_entries, snapshots) in [(LARGE, 10, 0), (SEGMENT_BYTES, 100, 0), (SEGMENT_BYTES, 10, 1)] {
            let mut cluster = miss(led_by(LEADER), LARGE);
            cluster.members[LEADER].limit_catch_up(crate::quota::Quota::new((LARGE + room) as i64));
            cluster.members[LEADER].retention.catch_up_entries = catch_up_entries;
            cluster.tick();
            come_back(&mut cluster);
            assert_eq!(cluster.snapshots_sent, snapshots, "{room}, {catch_up_entries}");
        }
    }
}
