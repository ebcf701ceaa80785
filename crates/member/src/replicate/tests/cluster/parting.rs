//! Graceful removal: the requests in flight at a member that is removed.

use super::*;

#[test]
fn who_is_removed_answers_no_read_and_leads_nobody() {
    for (members, leads) in [(2, true), (2, false), (3, true), (3, false)] {
        let mut machines = Machines::new(members);
        let leader = machines.elect();
        let gone = if leads { leader } else { (leader + 1) % members as usize };
        let other = (gone + 1) % members as usize;
        machines.step(leader, removal(gone));
        for _ in 0..3 {
            machines.tick();
        }
        assert_eq!(machines.list[gone].progress.leader(), 0);
        let next = machines.list[other].progress.leader() as usize - 1;
        assert_ne!(next, gone, "{members} members: another one leads soon");
        machines.step(next, propose(5..6));
        assert_eq!(machines.applied[next], [Bytes::from("p5")]);

        machines.step(gone, Input::Read(ReadContext(9)));
        let question = Message {
            r#type: Some(MessageType::MsgReadIndex as i32),
            from: Some(other as u64 + 1),
            entries: vec![raftpb::Entry::default()],
            ..Message::default()
        };
        machines.step(gone, Input::FromPeer(Box::new(question)));
        machines.tick();
        assert!(machines.reads.iter().all(Vec::is_empty));
        assert_eq!(machines.turned_away[gone], [9]);
        assert!(!machines.list[gone].progress.reads_are_local());
        assert_eq!(machines.list[next].progress.reads_are_local(), members == 2, "alone now");
    }
}

/// Its proposal is sent concurrently with the removal, and is appended after it.
#[test]
fn who_is_removed_hears_what_became_of_its_proposals() {
    for members in [2, 3, 5] {
        let mut machines = Machines::new(members);
        let leader = machines.elect();
        let gone = (leader + 1) % members as usize;
        machines.step_at_once([(leader, removal(gone)), (gone, propose(7..8))]);
        assert_eq!(machines.applied[leader], [Bytes::from("p7")]);
        assert_eq!(machines.applied[gone], [Bytes::from("p7")], "{members} members");
        assert_eq!(machines.list[gone].progress.leader(), 0, "removed");
    }
}

/// The leader's wait is bounded, because it applies nothing meanwhile.
#[test]
fn who_is_removed_and_says_nothing_is_not_waited_for() {
    let mut machines = Machines::new(3);
    let leader = machines.elect();
    let gone = (leader + 1) % 3;
    machines.cut[gone] = true;
    machines.step(leader, removal(gone));
    machines.step(leader, propose(7..8));
    machines.step(leader, Input::Read(ReadContext(1)));
    assert!(machines.applied[leader].is_empty() && machines.reads[leader].is_empty());
    for _ in 0..3 {
        machines.tick();
    }
    assert_eq!(machines.applied[leader], [Bytes::from("p7")]);
    assert_eq!(machines.reads[leader].len(), 1);
}

/// Raft replaces a membership change with an empty entry until a new leader has applied the entries that it inherited.
#[test]
fn a_new_leader_loses_no_change_of_members() {
    let mut machines = Machines::new(3);
    let old = machines.elect();
    let (new, other) = ((old + 1) % 3, (old + 2) % 3);
    machines.cut[other] = true;
    machines.stalled[old] = true;
    machines.step(old, propose(7..8));
    machines.cut[other] = false;
    machines.lost = Some((new, MessageType::MsgAppResp));
    machines.step(old, Input::TransferLeader(MemberId(new as u64 + 1)));
    assert_eq!(machines.list[new].progress.leader(), new as u64 + 1);
    assert!(machines.applied[new].is_empty(), "not committed yet");
    machines.step(new, removal(other));
    machines.lost = None;
    machines.stalled[old] = false;
    for _ in 0..8 {
        machines.tick();
    }
    assert_eq!(machines.list[new].status().peers.len(), 2);
    assert_eq!(machines.applied[new], [Bytes::from("p7")]);
}

#[test]
fn who_finds_its_removal_in_its_log_proposes_nothing_more() {
    let mut machines = Machines::new(3);
    let leader = machines.elect();
    let (gone, other) = ((leader + 1) % 3, (leader + 2) % 3);
    machines.cut[other] = true;
    machines.stalled[leader] = true;
    machines.step(leader, removal(gone));
    machines.step(gone, propose(7..8));
    assert!(machines.refused[gone].is_empty(), "the removal may come to nothing");
    machines.stalled[leader] = false;
    machines.cut[other] = false;
    machines.step(leader, propose(8..9));
    for _ in 0..3 {
        machines.tick();
    }
    assert_eq!(machines.applied[leader], [Bytes::from("p8")]);
    assert_eq!(machines.refused[gone], [7], "it is in no log");
}

#[test]
fn what_waits_at_a_member_that_is_removed_is_turned_away() {
    let mut machines = Machines::new(3);
    let leader = machines.elect();
    machines.lost = Some((leader, MessageType::MsgHeartbeatResp));
    machines.step(leader, Input::Read(ReadContext(1)));
    machines.step(leader, Input::Read(ReadContext(2)));
    machines.step(leader, removal(leader));
    assert!(machines.reads[leader].is_empty());
    assert_eq!(machines.turned_away[leader], [1, 2]);
}
