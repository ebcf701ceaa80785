//! Snapshots for followers that need compacted entries.

use api::pb::raftpb::{Message, MessageType, Snapshot, SnapshotMetadata};
use bytes::Bytes;
use raft::{ProgressState, RawNode, StepError, Storage};

use super::cluster::{Cluster, basic_config, drain_ready, members, message, node, storage};

/// A cluster in which node 3 was partitioned while the others committed, and the leader compacted.
fn cluster_with_lagging_follower() -> Cluster {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.isolate(3);
    for text in ["a", "b", "c"] {
        cluster.propose(1, text);
    }
    let commit = cluster.commit(1);
    let storage = cluster.node(1).storage_mut();
    storage
        .create_snapshot(commit, Some(members(&[1, 2, 3], &[])), Bytes::from_static(b"abc"))
        .expect("newer than none");
    storage.compact(commit).expect("stored");
    cluster.heal();
    cluster
}

fn state_of_3(cluster: &Cluster) -> ProgressState {
    cluster.nodes[&1].status().progress[&3].state
}

#[test]
fn follower_restores_snapshot_and_resumes_replication() {
    let mut cluster = cluster_with_lagging_follower();
    cluster.tick(1, 1);
    assert_eq!(
        state_of_3(&cluster),
        ProgressState::Replicate,
        "the response to a snapshot resumes replication"
    );
    assert_eq!(cluster.commit(3), cluster.commit(1));
    assert_eq!(
        cluster.nodes[&3].storage().snapshot().expect("present").data.as_deref(),
        Some(&b"abc"[..])
    );
    cluster.propose(1, "d");
    assert_eq!(cluster.applied[&3], ["d"]);
    assert_eq!(cluster.terms(3), [cluster.term(1)]);
}

#[test]
fn appends_pause_until_snapshot_arrives_or_fails() {
    let mut cluster = cluster_with_lagging_follower();
    cluster.drop_messages(MessageType::MsgSnap);
    cluster.tick(1, 1);
    assert_eq!(state_of_3(&cluster), ProgressState::Snapshot);
    cluster.propose(1, "d");
    cluster.tick(1, 5);
    assert_eq!(state_of_3(&cluster), ProgressState::Snapshot);
    cluster.node(1).report_snapshot(3, false);
    assert_eq!(state_of_3(&cluster), ProgressState::Probe);
    cluster.heal();
    cluster.tick(1, 1);
    assert_eq!(state_of_3(&cluster), ProgressState::Replicate);
    assert_eq!(cluster.applied[&3], ["d"]);
}

#[test]
fn success_report_resumes_replication_if_response_is_lost() {
    let mut cluster = cluster_with_lagging_follower();
    cluster.node(1).tick();
    // Node 3 rejects an append and receives the snapshot, but its acknowledgement is lost.
    while cluster.process_all_ready() || !cluster.network.is_empty() {
        for message in std::mem::take(&mut cluster.network) {
            let is_ack = message.from() == 3 && message.r#type() == MessageType::MsgAppResp && !message.reject();
            if !is_ack {
                cluster.node(message.to()).step(message).expect("well formed");
            }
        }
    }
    assert_eq!(state_of_3(&cluster), ProgressState::Snapshot);
    cluster.node(1).report_snapshot(3, true);
    cluster.tick(1, 1);
    assert_eq!(state_of_3(&cluster), ProgressState::Replicate);
}

#[test]
fn unresponsive_peer_gets_no_snapshot() {
    let mut cluster = cluster_with_lagging_follower();
    cluster.drop_messages(MessageType::MsgHeartbeatResp);
    cluster.tick(1, 1);
    assert_ne!(state_of_3(&cluster), ProgressState::Snapshot);
}

fn snapshot(index: u64, term: u64, voters: &[u64]) -> Snapshot {
    Snapshot {
        data: None,
        metadata: Some(SnapshotMetadata {
            conf_state: Some(members(voters, &[])),
            index: Some(index),
            term: Some(term),
        }),
    }
}

fn snapshot_message(snapshot: Snapshot) -> Message {
    Message {
        snapshot: Some(snapshot),
        ..message(MessageType::MsgSnap, 2, 1, 7)
    }
}

#[test]
fn snapshot_replaces_log_only_if_needed() {
    // Three entries of term 1, of which two are committed.
    let fresh = || {
        let mut node = node(1, &[1, 2, 3]);
        let mut append = message(MessageType::MsgApp, 2, 1, 1);
        append.entries = (1..=3).map(|index| super::cluster::entry(1, index, "x")).collect();
        append.commit = Some(2);
        node.step(append).expect("well formed");
        drain_ready(&mut node);
        node
    };
    // Columns: the snapshot, the acknowledged index, whether it is restored.
    let cases = [
        (snapshot(2, 1, &[1, 2, 3]), 2, false),
        // The Raft log already has this entry, so only the commit index advances.
        (snapshot(3, 1, &[1, 2, 3]), 3, false),
        (snapshot(3, 6, &[1, 2, 3]), 3, true),
        (snapshot(9, 6, &[1, 2, 3]), 9, true),
        // The node is not in the snapshot's configuration.
        (snapshot(9, 6, &[2, 3]), 2, false),
        (Snapshot::default(), 2, false),
    ];
    for (snapshot, acknowledged, restored) in cases {
        let mut node = fresh();
        node.step(snapshot_message(snapshot.clone())).expect("restored or ignored");
        let responses = drain_ready(&mut node);
        assert_eq!(responses.last().expect("a response").index(), acknowledged, "{snapshot:?}");
        assert_eq!(node.storage().snapshot().expect("present") == snapshot, restored, "{snapshot:?}");
    }
}

#[test]
fn snapshot_with_invalid_configuration_changes_nothing() {
    let mut node = node(1, &[1, 2, 3]);
    node.step(message(MessageType::MsgHeartbeat, 2, 1, 7)).expect("accepted");
    drain_ready(&mut node);
    let mut broken = snapshot(9, 6, &[1, 2, 3]);
    // `learners_next` is invalid outside a joint configuration.
    broken
        .metadata
        .as_mut()
        .and_then(|metadata| metadata.conf_state.as_mut())
        .expect("present")
        .learners_next = vec![2];
    assert_eq!(
        node.step(snapshot_message(broken)),
        Err(StepError::Malformed),
        "Go raft panics here"
    );
    assert!(!node.has_ready());
    assert_eq!(node.status().config.voters.ids().count(), 3);
}

#[test]
fn pending_snapshot_blocks_campaign_and_apply() {
    let mut config = basic_config(1);
    config.async_storage_writes = true;
    let mut node = RawNode::new(config, storage(members(&[1, 2, 3], &[]))).expect("starts");
    node.step(snapshot_message(snapshot(9, 6, &[1, 2, 3]))).expect("accepted");
    let write = node.ready().messages.remove(0);
    let mut append = message(MessageType::MsgApp, 2, 1, 7);
    append.log_term = Some(6);
    append.index = Some(9);
    append.entries = vec![super::cluster::entry(7, 10, "x")];
    append.commit = Some(10);
    node.step(append).expect("well formed");
    node.campaign().expect("campaign cannot fail");
    let ready = node.ready();
    assert!(
        ready.committed_entries.is_empty(),
        "index 10 is committed, but the snapshot is pending"
    );
    assert!(ready.soft_state.is_none(), "no candidate");
    node.storage_mut()
        .apply_snapshot(write.snapshot.clone().expect("the write carries the snapshot"))
        .expect("newer");
    for response in write.responses.into_iter().filter(|response| response.to() == 1) {
        node.step(response).expect("a local response");
    }
    node.storage_mut().append(&ready.entries).expect("no gap");
    for response in ready
        .messages
        .into_iter()
        .flat_map(|message| message.responses)
        .filter(|response| response.to() == 1)
    {
        node.step(response).expect("a local response");
    }
    assert_eq!(node.ready().committed_entries.len(), 1);
}
