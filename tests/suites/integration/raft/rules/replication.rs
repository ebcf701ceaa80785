//! Log replication and the commit rules.

use api::pb::raftpb::{HardState, Message, MessageType};
use raft::{MemoryStorage, ProgressState, RawNode, Role};

use super::cluster::{Cluster, Node, basic_config, drain_ready, entry, members, message, process_ready, storage};

/// A node whose stored entries have these terms.
fn node_with_terms(terms: &[u64], committed: u64) -> Node {
    let mut storage: MemoryStorage = storage(members(&[1, 2, 3], &[]));
    let entries: Vec<_> = terms.iter().zip(1..).map(|(term, index)| entry(*term, index, "x")).collect();
    storage.append(&entries).expect("no gap");
    storage.set_hard_state(HardState {
        term: terms.last().copied(),
        vote: Some(0),
        commit: Some(committed),
    });
    RawNode::new(basic_config(1), storage).expect("starts")
}

fn append(term: u64, prev: (u64, u64), terms: &[u64], commit: u64) -> Message {
    let mut append = message(MessageType::MsgApp, 2, 1, term);
    append.log_term = Some(prev.0);
    append.index = Some(prev.1);
    append.entries = terms
        .iter()
        .zip(prev.1 + 1..)
        .map(|(term, index)| entry(*term, index, "y"))
        .collect();
    append.commit = Some(commit);
    append
}

/// A node's response to an append: accepted up to an index, or rejected with a hint.
#[derive(Debug, PartialEq)]
enum AppendResponse {
    Accepted(u64),
    Rejected { hint: u64, hint_term: u64 },
}

fn step_append(node: &mut Node, append: Message) -> AppendResponse {
    node.step(append).expect("well formed");
    let messages = process_ready(node).messages;
    assert_eq!(messages.len(), 1);
    let response = &messages[0];
    assert_eq!(response.r#type(), MessageType::MsgAppResp);
    if response.reject() {
        AppendResponse::Rejected {
            hint: response.reject_hint(),
            hint_term: response.log_term(),
        }
    } else {
        AppendResponse::Accepted(response.index())
    }
}

#[test]
fn append_is_accepted_only_where_logs_match() {
    let rejected = |hint, hint_term| AppendResponse::Rejected { hint, hint_term };
    // The node has terms [1, 1, 2, 2]. Columns: previous term and index, terms sent, response, resulting terms.
    type Case = ((u64, u64), &'static [u64], AppendResponse, &'static [u64]);
    let cases: [Case; 8] = [
        ((2, 4), &[], AppendResponse::Accepted(4), &[1, 1, 2, 2]),
        ((2, 4), &[3, 3], AppendResponse::Accepted(6), &[1, 1, 2, 2, 3, 3]),
        ((2, 3), &[2], AppendResponse::Accepted(4), &[1, 1, 2, 2]),
        // A conflict truncates the entries from there on.
        ((2, 3), &[3], AppendResponse::Accepted(4), &[1, 1, 2, 3]),
        ((1, 2), &[3], AppendResponse::Accepted(3), &[1, 1, 3]),
        // A short append of known entries truncates nothing.
        ((1, 2), &[2], AppendResponse::Accepted(3), &[1, 1, 2, 2]),
        // Beyond the node's Raft log: the hint is its last entry.
        ((3, 9), &[3], rejected(4, 2), &[1, 1, 2, 2]),
        // A term mismatch: the hint is the last entry with at most the append's previous term.
        ((1, 4), &[3], rejected(2, 1), &[1, 1, 2, 2]),
    ];
    for (prev, terms, expected, log) in cases {
        let mut cluster = Cluster::new(0);
        cluster.nodes.insert(1, node_with_terms(&[1, 1, 2, 2], 0));
        assert_eq!(
            step_append(cluster.node(1), append(3, prev, terms, 0)),
            expected,
            "after {prev:?}: {terms:?}"
        );
        assert_eq!(cluster.terms(1), log, "after {prev:?}: {terms:?}");
    }
}

#[test]
fn follower_commits_only_up_to_the_last_matched_entry() {
    // Columns: commit index sent, previous term and index, terms sent, resulting commit index. Entries after the append
    // may differ from the leader's.
    for (commit, prev, terms, expected) in [
        (4, (2, 3), &[2][..], 4),
        (4, (2, 3), &[], 3),
        (9, (2, 4), &[], 4),
        (1, (2, 4), &[], 1),
    ] {
        let mut node = node_with_terms(&[1, 1, 2, 2], 0);
        step_append(&mut node, append(3, prev, terms, commit));
        assert_eq!(node.basic_status().hard_state.commit(), expected, "{commit} {prev:?} {terms:?}");
    }
}

#[test]
fn stale_append_acknowledges_commit_index_unless_same_term() {
    let mut node = node_with_terms(&[1, 1, 2, 2], 3);
    assert_eq!(step_append(&mut node, append(3, (1, 1), &[], 0)), AppendResponse::Accepted(3));
    let mut node = node_with_terms(&[1, 1, 2, 2], 3);
    assert_eq!(
        step_append(&mut node, append(2, (1, 1), &[], 0)),
        AppendResponse::Accepted(1),
        "only compared entries are acknowledged"
    );
}

#[test]
fn earlier_terms_commit_only_with_an_entry_of_the_current_term() {
    // Figure 8 of the Raft paper: index 2, of term 2, can be stored on a majority and still be overwritten.
    let mut node = node_with_terms(&[1, 2], 0);
    node.campaign().expect("campaign cannot fail");
    drain_ready(&mut node);
    node.step(message(MessageType::MsgVoteResp, 2, 1, 3)).expect("accepted");
    drain_ready(&mut node);
    let mut ack = message(MessageType::MsgAppResp, 2, 1, 3);
    ack.index = Some(2);
    node.step(ack.clone()).expect("accepted");
    assert_eq!(node.basic_status().hard_state.commit(), 0, "on a majority, but not of this term");
    ack.index = Some(3);
    node.step(ack).expect("accepted");
    assert_eq!(node.basic_status().hard_state.commit(), 3);
}

#[test]
fn leader_counts_itself_only_after_its_write_is_durable() {
    let mut config = basic_config(1);
    config.async_storage_writes = true;
    let mut node = RawNode::new(config, storage(members(&[1, 2, 3], &[]))).expect("starts");
    node.campaign().expect("campaign cannot fail");
    let vote = node.ready();
    for response in vote.messages.into_iter().flat_map(|message| message.responses) {
        node.step(response).expect("a local response");
    }
    node.step(message(MessageType::MsgVoteResp, 2, 1, 1)).expect("accepted");
    let ready = node.ready();
    assert!(
        ready.messages.iter().any(|message| message.r#type() == MessageType::MsgApp),
        "appends are sent in parallel with the write"
    );
    let mut ack = message(MessageType::MsgAppResp, 2, 1, 1);
    ack.index = Some(1);
    node.step(ack).expect("accepted");
    assert_eq!(node.basic_status().hard_state.commit(), 0, "one of three has it");
    let write = ready
        .messages
        .into_iter()
        .find(|message| message.r#type() == MessageType::MsgStorageAppend);
    let write = write.expect("there is an entry to write");
    node.storage_mut().append(&write.entries).expect("in order");
    for response in write.responses {
        node.step(response).expect("a local response");
    }
    assert_eq!(node.basic_status().hard_state.commit(), 1);
    let ready = node.ready();
    assert_eq!(
        ready.committed_entries.len(),
        1,
        "an entry is applied once it is stored and committed"
    );
}

#[test]
fn divergent_logs_need_one_probe_per_term() {
    let follower = [vec![1], vec![2; 200], vec![4; 200]].concat();
    let leader = [vec![1], vec![3; 100], vec![5; 100]].concat();
    let mut cluster = Cluster::new(0);
    for (id, terms) in [(1, &leader), (2, &follower), (3, &leader)] {
        let mut storage = storage(members(&[1, 2, 3], &[]));
        let entries: Vec<_> = terms.iter().zip(1..).map(|(term, index)| entry(*term, index, "x")).collect();
        storage.append(&entries).expect("no gap");
        storage.set_hard_state(HardState {
            term: Some(6),
            ..HardState::default()
        });
        cluster.add(basic_config(id), storage);
    }
    cluster.node(1).campaign().expect("campaign cannot fail");
    let mut appends = 0;
    while cluster.process_all_ready() || !cluster.network.is_empty() {
        for message in std::mem::take(&mut cluster.network) {
            appends += usize::from(message.r#type() == MessageType::MsgApp && message.to() == 2);
            cluster.node(message.to()).step(message).expect("well formed");
        }
    }
    assert_eq!(cluster.terms(2), cluster.terms(1));
    assert!(appends <= 8, "{appends} appends for 400 diverged entries");
}

#[test]
fn unreachable_peer_is_probed_until_it_responds() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.propose(1, "x");
    let state = |cluster: &Cluster| cluster.nodes[&1].status().progress[&2].state;
    assert_eq!(state(&cluster), ProgressState::Replicate);
    cluster.node(1).report_unreachable(2);
    assert_eq!(state(&cluster), ProgressState::Probe);
    cluster.tick(1, 1);
    assert_eq!(
        state(&cluster),
        ProgressState::Replicate,
        "a heartbeat response triggers a probe, even if no entry is missing"
    );
}

#[test]
fn heartbeats_recover_lost_appends() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.drop_messages(MessageType::MsgApp);
    for text in ["a", "b", "c"] {
        cluster.propose(1, text);
    }
    assert_eq!(cluster.applied[&1].len(), 0);
    cluster.heal();
    cluster.tick(1, 1);
    assert_eq!(cluster.applied[&1], ["a", "b", "c"]);
    cluster.tick(1, 1);
    assert_eq!(cluster.applied[&2], ["a", "b", "c"]);
    assert_eq!(cluster.applied[&3], ["a", "b", "c"]);
}

#[test]
fn restart_keeps_stored_state() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.propose(1, "x");
    let kept = cluster.nodes[&2].storage().clone();
    let mut config = basic_config(2);
    config.applied = cluster.commit(2);
    let term = cluster.term(2);
    cluster.add(config, kept);
    assert_eq!((cluster.role(2), cluster.term(2)), (Role::Follower, term));
    cluster.propose(1, "y");
    assert_eq!(cluster.applied[&2], ["x", "y"]);
    assert_eq!(cluster.terms(2), cluster.terms(1));
}

#[test]
fn deposed_leaders_uncommitted_entries_are_overwritten() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.isolate(1);
    cluster.propose(1, "never");
    cluster.elect(2);
    cluster.propose(2, "kept");
    cluster.heal();
    cluster.tick(2, 1);
    assert_eq!(cluster.role(1), Role::Follower);
    for id in 1..=3 {
        assert_eq!(cluster.applied[&id], ["kept"], "node {id}");
    }
}
