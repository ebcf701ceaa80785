//! Leader election: voting rules, timeouts, PreVote and CheckQuorum.

use api::pb::raftpb::{HardState, MessageType};
use raft::{MemoryStorage, RawNode, Role};

use super::cluster::{Cluster, basic_config, drain_ready, entry, members, message, node, process_ready, storage};

/// A storage with entries of these terms. Its current term is that of the last entry.
fn storage_with_terms(terms: &[u64]) -> MemoryStorage {
    let mut storage = storage(members(&[1, 2, 3], &[]));
    let entries: Vec<_> = terms.iter().zip(1..).map(|(term, index)| entry(*term, index, "x")).collect();
    storage.append(&entries).expect("no gap");
    storage.set_hard_state(HardState {
        term: Some(terms.last().copied().unwrap_or(1)),
        ..HardState::default()
    });
    storage
}

#[test]
fn vote_requires_up_to_date_log() {
    // The candidate's last term and index, and whether a node with terms [1, 2, 2] grants its vote (Raft thesis,
    // section 3.6.1).
    for (log_term, index, granted) in [(1, 9, false), (2, 2, false), (2, 3, true), (2, 4, true), (3, 1, true)] {
        let mut node = RawNode::new(basic_config(1), storage_with_terms(&[1, 2, 2])).expect("starts");
        let mut request = message(MessageType::MsgVote, 2, 1, 5);
        request.log_term = Some(log_term);
        request.index = Some(index);
        node.step(request).expect("accepted");
        let responses = process_ready(&mut node).messages;
        assert_eq!(responses.len(), 1);
        assert_eq!(responses[0].r#type(), MessageType::MsgVoteResp);
        assert_eq!(responses[0].reject(), !granted, "log {log_term}/{index}");
        assert_eq!(responses[0].term(), 5);
    }
}

#[test]
fn one_vote_per_term() {
    let mut node = node(1, &[1, 2, 3]);
    let mut rejects_vote_from = |from| {
        node.step(message(MessageType::MsgVote, from, 1, 4)).expect("accepted");
        process_ready(&mut node).messages[0].reject()
    };
    assert!(!rejects_vote_from(2));
    assert!(rejects_vote_from(3), "the node has already voted in term 4");
    assert!(!rejects_vote_from(2), "the same candidate may ask again");
}

#[test]
fn a_vote_is_not_sent_before_it_is_stored() {
    let mut config = basic_config(1);
    config.async_storage_writes = true;
    let mut node = RawNode::new(config, storage(members(&[1, 2, 3], &[]))).expect("starts");
    node.step(message(MessageType::MsgVote, 2, 1, 4)).expect("accepted");
    let ready = node.ready();
    assert_eq!(ready.messages.len(), 1, "only the storage append is sent");
    let append = &ready.messages[0];
    assert_eq!(append.r#type(), MessageType::MsgStorageAppend);
    assert_eq!((append.term(), append.vote()), (4, 2));
    assert_eq!(append.responses[0].r#type(), MessageType::MsgVoteResp);
    assert!(ready.must_sync);
}

#[test]
fn most_up_to_date_log_wins_and_overwrites_the_others() {
    let mut cluster = Cluster::new(0);
    for (id, terms) in [(1, vec![1]), (2, vec![1, 2, 2]), (3, vec![1, 3])] {
        cluster.add(basic_config(id), storage_with_terms(&terms));
    }
    cluster.node(1).campaign().expect("campaign cannot fail");
    cluster.stabilize();
    assert_ne!(cluster.role(1), Role::Leader, "both others are more up-to-date");
    cluster.elect(3);
    for id in 1..=3 {
        assert_eq!(cluster.terms(id), [1, 3, cluster.term(3)], "node {id}");
    }
}

#[test]
fn follower_campaigns_only_after_election_timeout() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.isolate(1);
    cluster.node(2).set_election_timeout(10);
    cluster.tick(2, 9);
    assert_eq!(cluster.role(2), Role::Follower);
    cluster.tick(2, 1);
    assert_eq!(cluster.role(2), Role::Leader);
}

#[test]
fn timeouts_spread_between_one_and_two_election_timeouts() {
    let mut seen = std::collections::BTreeSet::new();
    for seed in 0..200 {
        let mut config = basic_config(1);
        config.seed = seed;
        let mut node = RawNode::new(config, storage(members(&[1, 2, 3], &[]))).expect("starts");
        let mut ticks = 0;
        while !node.has_ready() {
            node.tick();
            ticks += 1;
        }
        assert!((10..20).contains(&ticks), "seed {seed}: {ticks} ticks");
        seen.insert(ticks);
    }
    assert_eq!(seen.len(), 10, "every value occurs");
}

#[test]
fn pre_vote_does_not_disrupt_the_leader() {
    let mut cluster = Cluster::with_config(3, |config| config.pre_vote = true);
    cluster.elect(1);
    cluster.propose(1, "x");
    let term = cluster.term(1);
    cluster.isolate(3);
    for _ in 0..5 {
        cluster.tick(3, 20);
    }
    assert_eq!(cluster.term(3), term, "a pre-vote must not increment the term");
    assert_eq!(cluster.role(3), Role::PreCandidate);
    cluster.propose(1, "y");
    cluster.heal();
    cluster.tick(3, 20);
    assert_eq!(
        (cluster.role(1), cluster.term(1)),
        (Role::Leader, term),
        "node 3 lags, so it cannot win a pre-vote"
    );
    cluster.tick(1, 1);
    assert_eq!(cluster.lead(3), 1);
    assert_eq!(cluster.applied[&3], ["x", "y"]);
}

#[test]
fn lease_blocks_votes_except_for_leadership_transfer() {
    let mut cluster = Cluster::with_config(3, |config| config.check_quorum = true);
    cluster.elect(1);
    let term = cluster.term(2);
    let mut request = message(MessageType::MsgVote, 3, 2, term + 1);
    request.log_term = Some(term);
    request.index = Some(9);
    cluster.node(2).step(request.clone()).expect("accepted");
    assert!(!cluster.node(2).has_ready(), "no response and no new term");
    request.context = Some(bytes::Bytes::from_static(b"CampaignTransfer"));
    cluster.node(2).step(request).expect("accepted");
    let responses = process_ready(cluster.node(2)).messages;
    assert_eq!((responses[0].reject(), responses[0].term()), (false, term + 1));
}

#[test]
fn a_leader_without_a_quorum_steps_down() {
    let mut cluster = Cluster::with_config(3, |config| config.check_quorum = true);
    cluster.elect(1);
    cluster.isolate(1);
    // Responses from before the partition count for the first election timeout.
    cluster.tick(1, 10);
    assert_eq!(cluster.role(1), Role::Leader);
    cluster.tick(1, 10);
    assert_eq!((cluster.role(1), cluster.lead(1)), (Role::Follower, 0));
}

#[test]
fn heartbeat_to_node_with_higher_term_deposes_the_leader() {
    let mut cluster = Cluster::with_config(3, |config| config.check_quorum = true);
    cluster.elect(1);
    cluster.isolate(3);
    cluster.tick(3, 20);
    let stuck = cluster.term(3);
    assert!(stuck > cluster.term(1));
    cluster.heal();
    cluster.network.clear();
    cluster.tick(1, 1);
    assert_eq!(cluster.role(1), Role::Follower, "the leader has learned the higher term");
    assert_eq!(cluster.term(1), stuck);
}

#[test]
fn learners_vote_when_asked_but_do_not_campaign() {
    let mut cluster = Cluster::with_conf_state(&members(&[1, 2], &[3]), |_| {});
    cluster.tick(3, 40);
    assert_eq!((cluster.role(3), cluster.term(3)), (Role::Follower, 0));
    cluster.node(3).campaign().expect("campaign cannot fail");
    assert!(!cluster.node(3).has_ready());
    cluster.node(3).step(message(MessageType::MsgVote, 1, 3, 4)).expect("accepted");
    assert!(
        !process_ready(cluster.node(3)).messages[0].reject(),
        "a learner may not know yet that it was promoted"
    );
}

#[test]
fn candidate_follows_a_leader_of_its_term() {
    for kind in [MessageType::MsgApp, MessageType::MsgHeartbeat] {
        let mut node = node(1, &[1, 2, 3]);
        node.campaign().expect("campaign cannot fail");
        drain_ready(&mut node);
        node.step(message(kind, 2, 1, 1)).expect("accepted");
        let state = node.basic_status();
        assert_eq!((state.soft_state.role, state.soft_state.lead), (Role::Follower, 2));
        assert_eq!(state.hard_state.vote(), 1, "the vote is kept within the term");
    }
}

#[test]
fn single_voter_elects_itself() {
    let mut cluster = Cluster::with_config(1, |config| {
        config.pre_vote = true;
        config.check_quorum = true;
    });
    cluster.tick(1, 20);
    assert_eq!(cluster.role(1), Role::Leader);
    cluster.propose(1, "x");
    assert_eq!(cluster.applied[&1], ["x"]);
}
