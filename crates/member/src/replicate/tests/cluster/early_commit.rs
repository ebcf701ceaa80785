//! Early commits, and renewals that a follower confirms.

use api::Body;

use super::*;
use crate::replicate::Witness;

/// A cluster in which only `without` lack early commits. Returns it with the positions of the leader and two followers.
fn cluster_of(members: u64, without: &[usize]) -> (TestCluster, usize, [usize; 2]) {
    let mut cluster = TestCluster::new(members);
    let leader = cluster.elect();
    let at = |offset: usize| (leader + offset) % members as usize;
    for offset in (0..members as usize).filter(|offset| !without.contains(offset)) {
        cluster.members[at(offset)].enable_early_commit();
    }
    cluster.tick();
    (cluster, leader, [at(1), at(2)])
}

/// Proposes one write, whose acknowledgements never reach the leader.
fn write_unacknowledged(cluster: &mut TestCluster, leader: usize) {
    cluster.lost = Some((leader, MessageType::MsgAppResp));
    cluster.step(leader, propose(0..1));
}

/// Rolls a member back to a release without early commits, which the leader learns with the next heartbeat.
fn roll_back(cluster: &mut TestCluster, member: usize) {
    cluster.members[member].early = Default::default();
}

fn counts(cluster: &TestCluster, members: [usize; 3]) -> [usize; 3] {
    members.map(|at| cluster.applied[at].len())
}

#[test]
fn only_three_voters_that_all_support_it_commit_early() {
    for (members, without, expected) in [
        (3, &[][..], [0, 1, 1]),
        (3, &[1], [0, 0, 0]),
        (3, &[0], [0, 0, 0]),
        (4, &[], [0, 0, 0]),
        (5, &[], [0, 0, 0]),
    ] {
        let (mut cluster, leader, [one, other]) = cluster_of(members, without);
        write_unacknowledged(&mut cluster, leader);
        assert_eq!(counts(&cluster, [leader, one, other]), expected, "{members} {without:?}");
    }
}

#[test]
fn an_early_commit_needs_both_syncs() {
    let (mut cluster, leader, [one, other]) = cluster_of(3, &[]);
    cluster.stalled[leader] = true;
    write_unacknowledged(&mut cluster, leader);
    assert_eq!(counts(&cluster, [leader, one, other]), [0, 0, 0]);

    let (mut cluster, leader, [one, other]) = cluster_of(3, &[]);
    cluster.stalled[one] = true;
    write_unacknowledged(&mut cluster, leader);
    assert_eq!(cluster.members[one].commit + 1, cluster.members[other].commit);
}

#[test]
fn nothing_commits_early_during_a_membership_change() {
    let (mut cluster, leader, [one, other]) = cluster_of(3, &[]);
    cluster.lost = Some((leader, MessageType::MsgAppResp));
    cluster.step(leader, removal(other));
    cluster.step(leader, propose(0..1));
    assert_eq!(cluster.members[one].commit, cluster.members[leader].commit);
}

/// A member checks these before the Raft log, so the leader would reject or admit a client's next request wrongly.
#[test]
fn a_change_of_permissions_or_alarms_does_not_commit_early() {
    for (body, is_early) in [
        (Body::Put, true),
        (Body::AuthEnable, false),
        (Body::Authenticate, false),
        (Body::Alarm, false),
        (Body::Compaction, false),
    ] {
        let (mut cluster, leader, [one, _]) = cluster_of(3, &[]);
        let mut data = Vec::new();
        prost::encoding::bytes::encode(body as u32, &Vec::new(), &mut data);
        let proposal = Proposal {
            id: ProposalId(9),
            kind: EntryKind::Normal,
            data: data.into(),
            of_leader: false,
        };
        cluster.lost = Some((leader, MessageType::MsgAppResp));
        cluster.step(leader, Input::Propose(vec![proposal]));
        cluster.step(leader, propose(0..1));
        assert_eq!(cluster.applied[one].len(), if is_early { 2 } else { 0 }, "{body:?}");

        cluster.lost = None;
        cluster.tick();
        write_unacknowledged(&mut cluster, leader);
        assert_eq!(cluster.applied[one].len(), 3, "{body:?}");
    }
}

#[test]
fn a_voter_that_is_down_does_not_prevent_early_commits() {
    let (mut cluster, old, _) = cluster_of(3, &[]);
    cluster.partitioned[old] = true;
    let leader = cluster.elect();
    cluster.tick();
    write_unacknowledged(&mut cluster, leader);
    assert_eq!(counts(&cluster, [leader, 3 - old - leader, old]), [0, 1, 0]);
}

#[test]
fn an_announcement_replaces_the_commit_message() {
    let (mut cluster, leader, [one, other]) = cluster_of(3, &[]);
    cluster.sent.clear();
    cluster.step(leader, propose(0..1));
    assert_eq!(counts(&cluster, [leader, one, other]), [1, 1, 1]);
    assert_eq!(cluster.sent.len(), 6, "{:?}", cluster.sent);
}

#[test]
fn a_lost_announcement_is_repaired_by_the_next_heartbeat() {
    let (mut cluster, leader, [one, _]) = cluster_of(3, &[]);
    cluster.lost = Some((one, MessageType::MsgHeartbeat));
    cluster.step(leader, propose(0..1));
    cluster.lost = None;
    cluster.tick();
    assert_eq!(cluster.applied[one].len(), 1);
}

#[test]
fn every_read_waits_for_a_write_that_a_follower_has_committed_early() {
    for is_rolled_back in [false, true] {
        let (mut cluster, leader, [one, other]) = cluster_of(3, &[]);
        if is_rolled_back {
            roll_back(&mut cluster, other);
        }
        cluster.stalled[other] = true;
        write_unacknowledged(&mut cluster, leader);
        let written = RaftIndex(cluster.members[one].commit);
        for at in [leader, one, other] {
            cluster.step(at, Input::Read(ReadContext(7)));
        }
        assert_eq!(
            [leader, one, other].map(|at| cluster.reads[at].len()),
            [0, 1, 0],
            "{is_rolled_back}"
        );
        cluster.lost = None;
        cluster.tick();
        assert_eq!(cluster.reads[leader], [(written, 7)]);
        assert!(cluster.reads[other].is_empty(), "it has not synced the write");
    }
}

#[test]
fn a_member_without_support_gets_only_a_committed_read_index() {
    let (mut cluster, leader, [_, other]) = cluster_of(3, &[]);
    roll_back(&mut cluster, other);
    write_unacknowledged(&mut cluster, leader);
    cluster.sent.clear();
    cluster.step(other, Input::Read(ReadContext(7)));
    assert_eq!(cluster.sent, [MessageType::MsgReadIndex]);
    cluster.lost = None;
    cluster.tick();
    assert_eq!(cluster.reads[other], [(RaftIndex(cluster.members[leader].commit), 7)]);
}

#[test]
fn a_read_does_not_wait_for_announced_entries_that_are_lost_with_their_leader() {
    let (mut cluster, leader, [one, other]) = cluster_of(3, &[]);
    cluster.partitioned[other] = true;
    cluster.lost = Some((one, MessageType::MsgApp));
    cluster.step(leader, propose(0..5));
    cluster.step(one, Input::Read(ReadContext(7)));
    assert!(cluster.reads[one].is_empty());
    (cluster.partitioned[leader], cluster.partitioned[other], cluster.lost) = (true, false, None);
    cluster.elect();
    assert_eq!(cluster.reads[one], [(RaftIndex(cluster.members[one].commit), 7)]);
    assert!(cluster.applied[one].is_empty());
}

#[test]
fn a_witness_confirms_a_renewal_only_if_it_completes_the_quorum_in_the_same_term() {
    for (members, terms_ahead, has_heartbeats) in [(3, 0, false), (3, 1, true), (5, 0, true)] {
        let (mut cluster, leader, [one, _]) = cluster_of(members, &[]);
        let witness = Witness {
            member: MemberId(one as u64 + 1),
            term: Term(cluster.members[leader].term() + terms_ahead),
        };
        cluster.sent.clear();
        cluster.step(leader, Input::ConfirmWith(ReadContext(7), witness));
        assert_eq!(cluster.reads[leader].len(), 1);
        assert_eq!(cluster.sent.contains(&MessageType::MsgHeartbeat), has_heartbeats, "{members}");
    }
}

#[test]
fn reads_do_not_wait_for_entries_that_no_follower_was_sent() {
    let (mut cluster, leader, [one, other]) = cluster_of(3, &[]);
    cluster.partitioned[other] = true;
    cluster.step(leader, Input::PeerUnreachable(MemberId(other as u64 + 1)));
    cluster.lost = Some((one, MessageType::MsgApp));
    let window = crate::limits::MAX_INFLIGHT_MESSAGES as u64;
    (0..window + 5).for_each(|id| cluster.step(leader, propose(id..id + 1)));
    let leader = &cluster.members[leader];
    assert_eq!(leader.early.announced(), leader.commit + window);
}
