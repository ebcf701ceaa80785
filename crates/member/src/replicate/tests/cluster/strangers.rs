//! A forced member and a leader that it does not know.

use super::*;

const STRANGER: u64 = 99;

/// Returns after how many election timeouts the member follows the stranger, if it ever does.
fn elections_until_it_follows(cluster: &mut TestCluster, member: usize) -> Option<u32> {
    let heartbeat = raftpb::Message {
        r#type: Some(raftpb::MessageType::MsgHeartbeat as i32),
        from: Some(STRANGER),
        to: Some(member as u64 + 1),
        term: Some(1000),
        ..Default::default()
    };
    let election = cluster.members[member].intervals.election;
    let ticks = (0..20 * election).find(|_| {
        cluster.tick();
        let member = &mut cluster.members[member];
        member.handle_message(heartbeat.clone(), &mut Effects::default());
        member.node.basic_status().hard_state.term() == 1000
    });
    ticks.map(|ticks| ticks / election)
}

#[test]
fn a_forced_member_follows_a_stranger_only_after_long_without_a_known_leader() {
    let mut cluster = TestCluster::new(3);
    let leader = cluster.elect();
    let follower = (leader + 1) % 3;
    for member in [leader, follower] {
        cluster.members[member].distrust_strangers();
        assert_eq!(elections_until_it_follows(&mut cluster, member), None);
    }
    cluster.partitioned[follower] = true;
    assert!(matches!(elections_until_it_follows(&mut cluster, follower), Some(5..=7)));
}
