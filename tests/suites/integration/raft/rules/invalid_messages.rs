//! Messages that no correct node sends must not cause a panic, and a malformed message must have no effect.

use api::pb::raftpb::{ConfState, Entry, Message, MessageType, Snapshot, SnapshotMetadata};
use bytes::Bytes;
use proptest::prelude::*;
use raft::{LOCAL_APPEND_THREAD, StepError};

use super::cluster::{Cluster, Node, drain_ready, entry, message, node};

/// A node of a three-node cluster with one committed proposal. Node 1 is the leader.
fn member(id: u64) -> Node {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.propose(1, "x");
    cluster.nodes.remove(&id).expect("a node of the cluster")
}

#[test]
fn invalid_messages_are_rejected_without_effect() {
    use MessageType::*;
    let term = 1;
    let with = |kind, change: &dyn Fn(&mut Message)| {
        let mut message = message(kind, 2, 1, term);
        change(&mut message);
        message
    };
    let cases = [
        (
            "an unknown type",
            Message {
                r#type: Some(99),
                ..with(MsgApp, &|_| {})
            },
            StepError::Malformed,
        ),
        ("a local type", with(MsgHup, &|_| {}), StepError::LocalMessage),
        (
            "a storage response from a peer",
            with(MsgStorageApplyResp, &|_| {}),
            StepError::LocalMessage,
        ),
        (
            "a response from an unknown node",
            with(MsgAppResp, &|m| m.from = Some(9)),
            StepError::PeerNotFound,
        ),
        ("a vote without a sender", with(MsgVote, &|m| m.from = None), StepError::Malformed),
        (
            "a vote from the storage",
            with(MsgVote, &|m| m.from = Some(LOCAL_APPEND_THREAD)),
            StepError::Malformed,
        ),
        ("a vote without a term", with(MsgVote, &|m| m.term = None), StepError::Malformed),
        ("an append without a term", with(MsgApp, &|m| m.term = None), StepError::Malformed),
        ("an append from itself", with(MsgApp, &|m| m.from = Some(1)), StepError::Malformed),
        (
            "an append with a gap",
            with(MsgApp, &|m| m.entries = vec![entry(1, 1, ""), entry(1, 3, "")]),
            StepError::Malformed,
        ),
        (
            "entries with decreasing terms",
            with(MsgApp, &|m| {
                m.term = Some(9);
                m.entries = vec![entry(2, 1, ""), entry(1, 2, "")]
            }),
            StepError::Malformed,
        ),
        (
            "an entry of a later term",
            with(MsgApp, &|m| m.entries = vec![entry(2, 1, "")]),
            StepError::Malformed,
        ),
        (
            "a term above the limit",
            with(MsgApp, &|m| m.term = Some(u64::MAX)),
            StepError::Malformed,
        ),
        (
            "an index above the limit",
            with(MsgApp, &|m| m.index = Some(u64::MAX)),
            StepError::Malformed,
        ),
        (
            "an acknowledgement beyond the log",
            with(MsgAppResp, &|m| m.index = Some(1000)),
            StepError::BeyondLog,
        ),
        (
            "a rejection from the leader itself",
            with(MsgAppResp, &|m| (m.from, m.reject) = (Some(1), Some(true))),
            StepError::Malformed,
        ),
        (
            "a proposal without entries",
            with(MsgProp, &|m| m.term = None),
            StepError::Malformed,
        ),
        (
            "a change that does not decode",
            with(MsgProp, &|m| {
                m.term = None;
                m.entries = vec![Entry {
                    r#type: Some(1),
                    data: Some(Bytes::from_static(b"\xff")),
                    ..Entry::default()
                }];
            }),
            StepError::Malformed,
        ),
        (
            "a read index request without a context",
            with(MsgReadIndex, &|m| m.term = None),
            StepError::Malformed,
        ),
    ];
    for (case, message, expected) in cases {
        let mut node = member(1);
        let before = node.status();
        assert_eq!(node.step(message), Err(expected), "{case}");
        let after = node.status();
        assert!(!node.has_ready(), "{case}");
        assert_eq!(before.basic, after.basic, "{case}");
    }
}

#[test]
fn heartbeat_commit_beyond_the_log_is_a_contradiction() {
    let mut node = node(1, &[1, 2, 3]);
    let mut heartbeat = message(MessageType::MsgHeartbeat, 2, 1, 1);
    heartbeat.commit = Some(5);
    let error = node.step(heartbeat).expect_err("a lost log");
    assert_eq!(error, StepError::Lost { commit: 5, last: 0 });
    assert!(error.is_contradiction());
}

/// A leader whose disk was rolled back, or that such nodes elected, can have different entries at committed indexes.
#[test]
fn append_conflicting_with_committed_entries_is_a_contradiction() {
    let conflict = |prev: (u64, u64), entries: Vec<Entry>| {
        let mut node = node(1, &[1, 2, 3]);
        let append = |term, prev: (u64, u64), entries, commit| Message {
            log_term: Some(prev.0),
            index: Some(prev.1),
            entries,
            commit: Some(commit),
            ..message(MessageType::MsgApp, 2, 1, term)
        };
        let ours = vec![entry(1, 1, "a"), entry(1, 2, "b"), entry(1, 3, "c"), entry(1, 4, "d")];
        node.step(append(1, (0, 0), ours, 3)).expect("accepted");
        drain_ready(&mut node);
        let before = node.last_index();
        let result = node.step(append(3, prev, entries, 0));
        assert_eq!(node.last_index(), before);
        result.err()
    };
    let at = |index| Some(StepError::Conflict { index, committed: 3 });
    assert_eq!(conflict((2, 2), vec![]), at(2), "a different previous term");
    assert_eq!(
        conflict((2, 3), vec![entry(3, 4, "new")]),
        at(3),
        "a different previous term at the commit index"
    );
    assert_eq!(
        conflict((1, 1), vec![entry(1, 2, "b"), entry(3, 3, "new")]),
        at(3),
        "an entry with a different term"
    );
    assert_eq!(
        conflict((1, 1), vec![entry(1, 2, "other")]),
        at(2),
        "the same term with different data"
    );
    assert_eq!(conflict((1, 1), vec![entry(1, 2, "b"), entry(1, 3, "c")]), None, "a stale append");
    assert_eq!(conflict((1, 3), vec![entry(1, 4, "d")]), None);
}

fn mostly_small() -> impl Strategy<Value = u64> {
    prop_oneof![8 => 0u64..6, 1 => any::<u64>(), 1 => Just(u64::MAX)]
}

fn entries() -> impl Strategy<Value = Vec<Entry>> {
    let arbitrary = (
        0i32..4,
        mostly_small(),
        mostly_small(),
        proptest::collection::vec(any::<u8>(), 0..4),
    )
        .prop_map(|(kind, term, index, data)| Entry {
            r#type: Some(kind),
            term: Some(term),
            index: Some(index),
            data: Some(data.into()),
        });
    let consecutive = (1u64..4, 0u64..6, 0u64..4)
        .prop_map(|(term, first, count)| (first..first + count).map(|index| entry(term, index, "x")).collect());
    prop_oneof![consecutive, proptest::collection::vec(arbitrary, 0..3)]
}

fn snapshots() -> impl Strategy<Value = Option<Snapshot>> {
    let ids = || proptest::collection::vec(0u64..5, 0..4);
    let some = (ids(), ids(), ids(), ids(), mostly_small(), mostly_small(), any::<bool>()).prop_map(
        |(voters, learners, outgoing, next, index, term, leave)| Snapshot {
            data: None,
            metadata: Some(SnapshotMetadata {
                conf_state: Some(ConfState {
                    voters,
                    learners,
                    voters_outgoing: outgoing,
                    learners_next: next,
                    auto_leave: Some(leave),
                }),
                index: Some(index),
                term: Some(term),
            }),
        },
    );
    proptest::option::of(some)
}

fn messages() -> impl Strategy<Value = Message> {
    let numbers = (mostly_small(), mostly_small(), mostly_small(), mostly_small(), mostly_small());
    let rest = (entries(), snapshots(), any::<bool>(), proptest::collection::vec(any::<u8>(), 0..10));
    (0i32..26, 0u64..5, numbers, rest).prop_map(
        |(kind, from, (term, log_term, index, commit, hint), (entries, snapshot, reject, context))| Message {
            r#type: Some(kind),
            to: Some(1),
            from: Some(from),
            term: Some(term),
            log_term: Some(log_term),
            index: Some(index),
            entries,
            commit: Some(commit),
            snapshot,
            reject: Some(reject),
            reject_hint: Some(hint),
            context: Some(context.into()),
            ..Message::default()
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    #[test]
    fn arbitrary_peer_messages_never_panic(id in 1u64..4, stream in proptest::collection::vec(messages(), 1..60),
        ticks in 0u64..40) {
        let mut node = member(id);
        for (nth, message) in stream.into_iter().enumerate() {
            let _ = node.step(message);
            if nth % 3 == 0 {
                node.tick();
            }
            // Committed configuration changes hold arbitrary data here. An application that validates them would not
            // apply them.
            if nth % 2 == 0 {
                drain_without_conf_changes(&mut node);
            }
        }
        for _ in 0..ticks {
            node.tick();
        }
        drain_without_conf_changes(&mut node);
    }
}

/// Like `drain_ready`, but does not apply configuration changes.
fn drain_without_conf_changes(node: &mut Node) {
    while node.has_ready() {
        let ready = node.ready();
        let storage = node.storage_mut();
        if let Some(snapshot) = &ready.snapshot {
            storage.apply_snapshot(snapshot.clone()).expect("Ready has only newer snapshots");
        }
        storage.append(&ready.entries).expect("Ready entries leave no gap");
        if let Some(state) = ready.hard_state {
            storage.set_hard_state(state);
        }
        node.advance();
    }
}
