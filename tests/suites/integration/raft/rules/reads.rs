//! Read index requests.

use api::pb::raftpb::MessageType;
use bytes::Bytes;
use raft::{ReadOnlyOption, Role};

use super::cluster::{Cluster, message, process_ready};

fn contexts(cluster: &Cluster, id: u64) -> Vec<Bytes> {
    let reads = cluster.reads.get(&id).map(Vec::as_slice).unwrap_or_default();
    reads.iter().map(|read| read.request_ctx.clone()).collect()
}

#[test]
fn read_index_returns_commit_index_on_leader_and_follower() {
    for requester in [1, 2] {
        let mut cluster = Cluster::new(3);
        cluster.elect(1);
        cluster.propose(1, "x");
        cluster.node(requester).read_index(Bytes::from_static(b"ctx"));
        cluster.stabilize();
        let reads = &cluster.reads[&requester];
        assert_eq!(reads.len(), 1, "requested on node {requester}");
        assert_eq!((reads[0].index, reads[0].request_ctx.as_ref()), (cluster.commit(1), &b"ctx"[..]));
    }
}

#[test]
fn heartbeat_context_is_the_request_count() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    for (context, count) in [(&b"same"[..], 1u64), (&b"same"[..], 2)] {
        cluster.node(1).read_index(Bytes::from_static(context));
        let messages = process_ready(cluster.node(1)).messages;
        assert_eq!(messages.len(), 2);
        for heartbeat in messages {
            assert_eq!(heartbeat.r#type(), MessageType::MsgHeartbeat);
            assert_eq!(heartbeat.context(), count.to_le_bytes());
        }
    }
}

#[test]
fn echo_does_not_confirm_later_read_with_same_context() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.propose(1, "x");
    // The response to the first request's heartbeat is delayed.
    cluster.node(1).read_index(Bytes::from_static(b"try"));
    let term = cluster.term(1);
    process_ready(cluster.node(1));
    let mut echo = message(MessageType::MsgHeartbeatResp, 2, 1, term);
    echo.context = Some(Bytes::copy_from_slice(&1u64.to_le_bytes()));
    // The retry has the same context, and another leader may have committed more by then.
    cluster.node(1).read_index(Bytes::from_static(b"try"));
    process_ready(cluster.node(1));
    cluster.node(1).step(echo.clone()).expect("accepted");
    let ready = process_ready(cluster.node(1));
    assert_eq!(ready.read_states.len(), 1, "the first is confirmed, the second is not");
    cluster.node(1).step(echo.clone()).expect("accepted");
    assert!(drain_read_states(&mut cluster).is_empty(), "an echo counts once");
    echo.context = Some(Bytes::copy_from_slice(&2u64.to_le_bytes()));
    cluster.node(1).step(echo).expect("accepted");
    assert_eq!(drain_read_states(&mut cluster).len(), 1);
}

fn drain_read_states(cluster: &mut Cluster) -> Vec<raft::ReadState> {
    let node = cluster.node(1);
    let mut reads = Vec::new();
    while node.has_ready() {
        reads.extend(process_ready(node).read_states);
    }
    reads
}

#[test]
fn invalid_heartbeat_context_confirms_nothing() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    let term = cluster.term(1);
    cluster.node(1).read_index(Bytes::from_static(b"ctx"));
    process_ready(cluster.node(1));
    // Contexts that are too short, a count not yet reached, and a client's 8-byte ID as leaders up to etcd 3.6 send it.
    for context in [
        &b"\x01"[..],
        &b"\x01\0\0\0\0\0\0"[..],
        &2u64.to_le_bytes(),
        &1u64.to_be_bytes(),
        &[0xff; 8],
    ] {
        let mut echo = message(MessageType::MsgHeartbeatResp, 2, 1, term);
        echo.context = Some(Bytes::copy_from_slice(context));
        cluster.node(1).step(echo).expect("accepted and ignored");
        assert!(drain_read_states(&mut cluster).is_empty(), "{context:?}");
    }
    let mut echo = message(MessageType::MsgHeartbeatResp, 2, 1, term);
    echo.context = Some(Bytes::copy_from_slice(&[1, 0, 0, 0, 0, 0, 0, 0, 9]));
    cluster.node(1).step(echo).expect("accepted");
    assert_eq!(drain_read_states(&mut cluster).len(), 1, "bytes after the count are ignored");
}

#[test]
fn one_round_of_heartbeats_confirms_all_reads_before_it() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    let requested: Vec<Bytes> = (0..50u8).map(|nth| Bytes::copy_from_slice(&[nth])).collect();
    for context in &requested {
        cluster.node(1).read_index(context.clone());
    }
    cluster.stabilize();
    assert_eq!(contexts(&cluster, 1), requested, "all, once, in order");
}

#[test]
fn next_heartbeat_confirms_reads_after_loss() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.drop_messages(MessageType::MsgHeartbeat);
    cluster.node(1).read_index(Bytes::from_static(b"ctx"));
    cluster.stabilize();
    assert!(contexts(&cluster, 1).is_empty());
    cluster.heal();
    cluster.tick(1, 1);
    assert_eq!(contexts(&cluster, 1).len(), 1);
}

#[test]
fn reads_wait_for_first_commit_of_the_term() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.propose(1, "x");
    cluster.drop_messages(MessageType::MsgAppResp);
    cluster.elect(2);
    cluster.node(2).read_index(Bytes::from_static(b"ctx"));
    cluster.stabilize();
    assert!(contexts(&cluster, 2).is_empty(), "it may not know the newest commit yet");
    cluster.heal();
    cluster.tick(2, 1);
    cluster.tick(2, 1);
    assert_eq!(contexts(&cluster, 2).len(), 1);
    assert_eq!(cluster.reads[&2][0].index, cluster.commit(2));
}

#[test]
fn partitioned_leader_serves_no_read() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.isolate(1);
    cluster.node(1).read_index(Bytes::from_static(b"ctx"));
    cluster.stabilize();
    cluster.elect(2);
    cluster.propose(2, "new");
    cluster.heal();
    cluster.tick(1, 1);
    cluster.tick(2, 1);
    assert_eq!(cluster.role(1), Role::Follower);
    assert!(
        contexts(&cluster, 1).is_empty(),
        "its index would be older than what 2 has committed"
    );
}

#[test]
fn lease_based_read_sends_no_heartbeats() {
    let mut cluster = Cluster::with_config(3, |config| {
        config.read_only_option = ReadOnlyOption::LeaseBased;
        config.check_quorum = true;
    });
    cluster.elect(1);
    cluster.node(1).read_index(Bytes::from_static(b"ctx"));
    let ready = process_ready(cluster.node(1));
    assert_eq!(ready.read_states.len(), 1);
    assert!(ready.messages.is_empty());
}

#[test]
fn without_a_leader_a_read_is_dropped() {
    let mut cluster = Cluster::new(3);
    cluster.node(1).read_index(Bytes::from_static(b"ctx"));
    cluster.stabilize();
    assert!(contexts(&cluster, 1).is_empty());
    cluster.elect(1);
    assert!(contexts(&cluster, 1).is_empty(), "a dropped request is not revived");
}

/// Removing the leader of a two-node cluster leaves one voter, which is not the leader.
#[test]
fn removed_leader_needs_confirmation_from_the_remaining_voter() {
    let mut cluster = Cluster::new(2);
    cluster.elect(1);
    cluster.propose(1, "x");
    let removal = raft::to_v2(&api::pb::raftpb::ConfChange {
        r#type: Some(api::pb::raftpb::ConfChangeType::ConfChangeRemoveNode as i32),
        node_id: Some(1),
        ..Default::default()
    });
    for id in [1, 2] {
        cluster.node(id).apply_conf_change(&removal).expect("one voter is left");
    }
    assert!(!cluster.node(1).is_only_voter() && cluster.node(2).is_only_voter());
    cluster.isolate(1);
    cluster.node(1).read_index(Bytes::from_static(b"ctx"));
    cluster.stabilize();
    assert!(contexts(&cluster, 1).is_empty(), "node 2 may be the leader by now");
    cluster.heal();
    cluster.tick(1, 1);
    assert_eq!(contexts(&cluster, 1).len(), 1, "node 2 still follows node 1");
}

#[test]
fn single_voter_serves_reads_immediately() {
    let mut cluster = Cluster::new(1);
    cluster.elect(1);
    cluster.node(1).read_index(Bytes::from_static(b"ctx"));
    assert_eq!(process_ready(cluster.node(1)).read_states.len(), 1);
}
