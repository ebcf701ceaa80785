//! Graceful removal: the requests in flight at a member that is removed.

use super::*;

#[test]
fn a_removed_member_serves_no_read_and_stops_leading() {
    for (members, leads) in [(2, true), (2, false), (3, true), (3, false)] {
        let mut cluster = TestCluster::new(members);
        let leader = cluster.elect();
        let removed = if leads { leader } else { (leader + 1) % members as usize };
        let other = (removed + 1) % members as usize;
        cluster.step(leader, removal(removed));
        for _ in 0..3 {
            cluster.tick();
        }
        assert_eq!(cluster.members[removed].progress.leader(), 0);
        let next = cluster.members[other].progress.leader() as usize - 1;
        assert_ne!(next, removed, "{members} members: another one leads soon");
        cluster.step(next, propose(5..6));
        assert_eq!(cluster.applied[next], [Bytes::from("p5")]);

        cluster.step(removed, Input::Read(ReadContext(9)));
        let request = Message {
            r#type: Some(MessageType::MsgReadIndex as i32),
            from: Some(other as u64 + 1),
            entries: vec![raftpb::Entry::default()],
            ..Message::default()
        };
        cluster.step(removed, Input::FromPeer(Box::new(request)));
        cluster.tick();
        assert!(cluster.reads.iter().all(Vec::is_empty));
        assert_eq!(cluster.refused_reads[removed], [9]);
        assert!(!cluster.members[removed].progress.reads_are_local());
        assert_eq!(cluster.members[next].progress.reads_are_local(), members == 2, "alone now");
    }
}

/// Its proposal is sent concurrently with the removal, and is appended after it.
#[test]
fn a_removed_member_applies_its_last_proposals() {
    for members in [2, 3, 5] {
        let mut cluster = TestCluster::new(members);
        let leader = cluster.elect();
        let removed = (leader + 1) % members as usize;
        cluster.step_at_once([(leader, removal(removed)), (removed, propose(7..8))]);
        assert_eq!(cluster.applied[leader], [Bytes::from("p7")]);
        assert_eq!(cluster.applied[removed], [Bytes::from("p7")], "{members} members");
        assert_eq!(cluster.members[removed].progress.leader(), 0, "removed");
    }
}

/// The leader's wait is bounded, because it applies nothing meanwhile.
#[test]
fn the_wait_for_a_silent_removed_member_times_out() {
    let mut cluster = TestCluster::new(3);
    let leader = cluster.elect();
    let removed = (leader + 1) % 3;
    cluster.partitioned[removed] = true;
    cluster.step(leader, removal(removed));
    cluster.step(leader, propose(7..8));
    cluster.step(leader, Input::Read(ReadContext(1)));
    assert!(cluster.applied[leader].is_empty() && cluster.reads[leader].is_empty());
    for _ in 0..3 {
        cluster.tick();
    }
    assert_eq!(cluster.applied[leader], [Bytes::from("p7")]);
    assert_eq!(cluster.reads[leader].len(), 1);
}

/// Raft replaces a membership change with an empty entry until a new leader has applied the entries that it inherited.
#[test]
fn a_new_leader_loses_no_membership_change() {
    let mut cluster = TestCluster::new(3);
    let old = cluster.elect();
    let (new, other) = ((old + 1) % 3, (old + 2) % 3);
    cluster.partitioned[other] = true;
    cluster.stalled[old] = true;
    cluster.step(old, propose(7..8));
    cluster.partitioned[other] = false;
    cluster.lost = Some((new, MessageType::MsgAppResp));
    cluster.step(old, Input::TransferLeader(MemberId(new as u64 + 1)));
    assert_eq!(cluster.members[new].progress.leader(), new as u64 + 1);
    assert!(cluster.applied[new].is_empty(), "not committed yet");
    cluster.step(new, removal(other));
    cluster.lost = None;
    cluster.stalled[old] = false;
    for _ in 0..8 {
        cluster.tick();
    }
    assert_eq!(cluster.members[new].status().peers.len(), 2);
    assert_eq!(cluster.applied[new], [Bytes::from("p7")]);
}

/// A follower can apply a change, and answer its client, before the leader has applied it.
#[test]
fn a_slow_leader_loses_no_change_that_follows_a_finished_one() {
    let mut cluster = TestCluster::new(5);
    let leader = cluster.elect();
    let [follower, first, second] = [1, 2, 3].map(|offset| (leader + offset) % 5);
    let mut held = Vec::new();
    let mut inputs = VecDeque::from([(follower, removal(first))]);
    while let Some((at, input)) = inputs.pop_front() {
        if at == leader && matches!(input, Input::Applied(..)) {
            held.push((at, input));
            continue;
        }
        for effect in step(&mut cluster.members[at], input) {
            cluster.carry_out(at, effect, &mut inputs);
        }
    }
    assert!(!held.is_empty(), "the leader is applying the first change");
    cluster.step(follower, removal(second));
    cluster.step_at_once(held);
    assert_eq!(cluster.members[leader].status().peers.len(), 3);
}

#[test]
fn a_member_stops_proposing_once_its_removal_is_appended() {
    let mut cluster = TestCluster::new(3);
    let leader = cluster.elect();
    let (removed, other) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.partitioned[other] = true;
    cluster.stalled[leader] = true;
    cluster.step(leader, removal(removed));
    cluster.step(removed, propose(7..8));
    assert!(cluster.refused[removed].is_empty(), "the removal may never commit");
    cluster.stalled[leader] = false;
    cluster.partitioned[other] = false;
    cluster.step(leader, propose(8..9));
    for _ in 0..3 {
        cluster.tick();
    }
    assert_eq!(cluster.applied[leader], [Bytes::from("p8")]);
    assert_eq!(cluster.refused[removed], [7], "it is in no Raft log");
}

#[test]
fn a_removed_member_rejects_its_waiting_reads() {
    let mut cluster = TestCluster::new(3);
    let leader = cluster.elect();
    cluster.lost = Some((leader, MessageType::MsgHeartbeatResp));
    cluster.step(leader, Input::Read(ReadContext(1)));
    cluster.step(leader, Input::Read(ReadContext(2)));
    cluster.step(leader, removal(leader));
    assert!(cluster.reads[leader].is_empty());
    assert_eq!(cluster.refused_reads[leader], [1, 2]);
}
