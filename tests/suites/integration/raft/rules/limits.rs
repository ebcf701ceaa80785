//! Flow control, and the limits on message size, uncommitted entries and entries being applied.

use api::pb::raftpb::{Message, MessageType};
use bytes::Bytes;
use raft::{NO_LIMIT, ProgressState, RawNode, StepError};

use super::cluster::{Cluster, Node, basic_config, drain_ready, members, message, process_ready, storage};

/// The number of entries in each `MsgApp` to node 2.
fn append_sizes(messages: &[Message]) -> Vec<usize> {
    let to_2 = messages
        .iter()
        .filter(|message| message.r#type() == MessageType::MsgApp && message.to() == 2);
    to_2.map(|message| message.entries.len()).collect()
}

/// The leader of a two-node cluster. Its peer is in the replicate state and has acknowledged everything.
fn leader(tweak: impl Fn(&mut raft::Config)) -> Node {
    let mut config = basic_config(1);
    tweak(&mut config);
    let mut node = RawNode::new(config, storage(members(&[1, 2], &[]))).expect("starts");
    node.campaign().expect("campaign cannot fail");
    drain_ready(&mut node);
    node.step(message(MessageType::MsgVoteResp, 2, 1, 1)).expect("accepted");
    drain_ready(&mut node);
    acknowledge(&mut node, 1);
    drain_ready(&mut node);
    assert_eq!(node.status().progress[&2].state, ProgressState::Replicate);
    node
}

fn acknowledge(node: &mut Node, index: u64) {
    let mut ack = message(MessageType::MsgAppResp, 2, 1, 1);
    ack.index = Some(index);
    node.step(ack).expect("accepted");
}

fn propose(node: &mut Node, size: usize) -> Result<(), StepError> {
    node.propose(Bytes::from(vec![b'x'; size]))
}

#[test]
fn inflight_count_limit_pauses_until_acknowledged() {
    let mut node = leader(|config| config.max_inflight_msgs = 3);
    for _ in 0..5 {
        propose(&mut node, 1).expect("there is a leader");
    }
    assert_eq!(append_sizes(&drain_ready(&mut node)), [1, 1, 1]);
    acknowledge(&mut node, 2);
    assert_eq!(append_sizes(&drain_ready(&mut node)), [2], "waiting entries are batched");
    // With a full window, a heartbeat response triggers one empty append, which detects lost appends.
    propose(&mut node, 1).expect("there is a leader");
    assert_eq!(append_sizes(&drain_ready(&mut node)), [0usize; 0]);
    node.step(message(MessageType::MsgHeartbeatResp, 2, 1, 1)).expect("accepted");
    assert_eq!(append_sizes(&drain_ready(&mut node)), [0]);
}

#[test]
fn inflight_byte_limit_pauses_appends() {
    let mut node = leader(|config| {
        config.max_size_per_msg = 100;
        config.max_inflight_bytes = 250;
    });
    for _ in 0..5 {
        propose(&mut node, 90).expect("there is a leader");
    }
    assert_eq!(
        append_sizes(&drain_ready(&mut node)),
        [1, 1, 1],
        "the third goes over the limit, the fourth may not start"
    );
    acknowledge(&mut node, 2);
    assert_eq!(
        append_sizes(&drain_ready(&mut node)),
        [1],
        "one acknowledgement allows one more append"
    );
}

#[test]
fn message_size_limit_always_allows_one_entry() {
    let mut node = leader(|config| config.max_size_per_msg = 250);
    node.report_unreachable(2);
    for size in [100, 100, 100, 1000, 10] {
        propose(&mut node, size).expect("there is a leader");
    }
    assert_eq!(append_sizes(&drain_ready(&mut node)), [1], "a probe");
    acknowledge(&mut node, 2);
    assert_eq!(
        append_sizes(&drain_ready(&mut node)),
        [2, 1, 1],
        "then the remaining entries, split by size"
    );
}

#[test]
fn one_probe_is_in_flight_at_a_time() {
    let mut node = leader(|_| {});
    node.report_unreachable(2);
    propose(&mut node, 1).expect("there is a leader");
    assert_eq!(append_sizes(&drain_ready(&mut node)), [1]);
    propose(&mut node, 1).expect("there is a leader");
    assert_eq!(append_sizes(&drain_ready(&mut node)), [0usize; 0], "paused");
    node.step(message(MessageType::MsgHeartbeatResp, 2, 1, 1)).expect("accepted");
    assert_eq!(
        append_sizes(&drain_ready(&mut node)),
        [2],
        "a heartbeat response allows the next probe"
    );
}

#[test]
fn uncommitted_size_limit_drops_proposals() {
    let mut node = leader(|config| config.max_uncommitted_entries_size = 100);
    propose(&mut node, 150).expect("any size fits when nothing is uncommitted");
    assert_eq!(propose(&mut node, 1), Err(StepError::ProposalDropped));
    propose(&mut node, 0).expect("an empty entry always fits");
    drain_ready(&mut node);
    acknowledge(&mut node, 3);
    drain_ready(&mut node);
    propose(&mut node, 60).expect("committed and applied: room again");
    propose(&mut node, 40).expect("just fits");
    assert_eq!(propose(&mut node, 1), Err(StepError::ProposalDropped));
}

#[test]
fn new_leader_resets_uncommitted_size() {
    let mut cluster = Cluster::with_config(3, |config| config.max_uncommitted_entries_size = 10);
    cluster.elect(1);
    cluster.drop_messages(MessageType::MsgAppResp);
    cluster.propose(1, "0123456789");
    cluster.elect(2);
    cluster
        .node(2)
        .propose(Bytes::from_static(b"0123456789"))
        .expect("its estimate begins at 0");
}

#[test]
fn entries_being_applied_are_limited_by_size() {
    let mut config = basic_config(1);
    config.async_storage_writes = true;
    config.max_committed_size_per_ready = 250;
    config.max_size_per_msg = NO_LIMIT;
    let mut node = RawNode::new(config, storage(members(&[1], &[]))).expect("starts");
    node.campaign().expect("campaign cannot fail");
    let process_appends = |node: &mut Node| {
        let mut applies = Vec::new();
        while node.has_ready() {
            for message in node.ready().messages {
                match message.r#type() {
                    MessageType::MsgStorageAppend => {
                        node.storage_mut().append(&message.entries).expect("in order");
                        for response in message.responses {
                            node.step(response).expect("a local response");
                        }
                    }
                    MessageType::MsgStorageApply => applies.push(message),
                    other => panic!("a lone voter sends no {other:?}"),
                }
            }
        }
        applies
    };
    for _ in 0..5 {
        propose_once_leader(&mut node);
    }
    let mut applies = process_appends(&mut node);
    let mut sizes = Vec::new();
    while !applies.is_empty() {
        for apply in std::mem::take(&mut applies) {
            sizes.push(apply.entries.len());
            for response in apply.responses {
                node.step(response).expect("a local response");
            }
        }
        applies = process_appends(&mut node);
        assert!(applies.len() <= 1, "one at a time");
    }
    assert_eq!(sizes, [3, 2, 1], "the term's first entry is empty, so the first batch has three");
    assert_eq!(node.basic_status().applied, 6);
}

/// Proposes an entry. A single voter becomes leader only once its vote is stored, so this steps storage responses until
/// then.
fn propose_once_leader(node: &mut Node) {
    while propose(node, 100) == Err(StepError::ProposalDropped) {
        for response in node.ready().messages.into_iter().flat_map(|message| message.responses) {
            node.step(response).expect("a local response");
        }
    }
}

#[test]
fn proposals_are_forwarded_or_dropped() {
    let mut cluster = Cluster::new(3);
    assert_eq!(cluster.node(2).propose(Bytes::from_static(b"x")), Err(StepError::ProposalDropped));
    cluster.elect(1);
    cluster.propose(2, "passed on");
    assert_eq!(cluster.applied[&3], ["passed on"]);
    let mut cluster = Cluster::with_config(3, |config| config.disable_proposal_forwarding = true);
    cluster.elect(1);
    assert_eq!(cluster.node(2).propose(Bytes::from_static(b"x")), Err(StepError::ProposalDropped));
    let _ = process_ready(cluster.node(1));
    assert_eq!(cluster.node(1).propose_entries(Vec::new()), Err(StepError::Malformed));
}
