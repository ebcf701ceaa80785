//! A follower of three whose WAL is slower than the quorum's.

use super::*;

const LEADER: u64 = 7;

fn follower(voters: &[u64], learners: &[u64]) -> (Replicator, Arc<Progress>) {
    let (mut start, progress) = (start(vec![entry(1, 1)], 1, 1), Arc::<Progress>::default());
    (start.conf_state.voters, start.conf_state.learners) = (voters.to_vec(), learners.to_vec());
    start.catch_up_bytes = 0;
    let mut replicator = Replicator::new(start, progress.clone()).unwrap();
    replicator.enable_early_apply();
    step(&mut replicator, Input::Tick);
    (replicator, progress)
}

fn voter() -> (Replicator, Arc<Progress>) {
    follower(&[SELF, LEADER, 8], &[])
}

/// The entry follows one of term 1.
fn receive(replicator: &mut Replicator, entry: raftpb::Entry, commit: u64) -> Vec<Effect> {
    let append = Message {
        r#type: Some(MessageType::MsgApp as i32),
        from: Some(LEADER),
        to: Some(SELF),
        term: entry.term,
        log_term: Some(1),
        index: Some(entry.index() - 1),
        commit: Some(commit),
        entries: vec![entry],
        ..Message::default()
    };
    step(replicator, Input::FromPeer(Box::new(append)))
}

fn conf_change(index: u64, term: u64) -> raftpb::Entry {
    raftpb::Entry {
        r#type: Some(raftpb::EntryType::EntryConfChange as i32),
        data: None,
        ..entry(index, term)
    }
}

#[test]
fn a_committed_entry_is_applied_early_but_counts_as_synced_only_afterwards() {
    let (mut replicator, progress) = voter();
    let effects = receive(&mut replicator, entry(2, 1), 2);
    assert_eq!(applied(&effects), [2]);
    assert!(!effects.iter().any(|effect| matches!(effect, Effect::Send(_))), "{effects:?}");
    step(&mut replicator, Input::Applied(RaftIndex(2), Vec::new()));
    let state = |replicator: &Replicator| (progress.is_synced(RaftIndex(2)), replicator.node.storage().evicted().0);
    assert_eq!(state(&replicator), (false, 1));
    step(&mut replicator, Input::LogSynced(appended(&effects).ack));
    replicator.evict_applied();
    assert_eq!(state(&replicator), (true, 2));
}

#[test]
fn a_membership_change_and_all_later_entries_wait_for_the_wal() {
    let (mut replicator, _) = voter();
    let change = receive(&mut replicator, conf_change(2, 1), 2);
    let write = receive(&mut replicator, entry(3, 1), 3);
    assert!(applied(&change).is_empty() && applied(&write).is_empty());
    assert_eq!(applied(&step(&mut replicator, Input::LogSynced(appended(&change).ack))), [2, 3]);
}

#[test]
fn a_login_holds_back_no_write_but_a_new_user_does() {
    use api::pb::etcdserverpb::InternalRaftRequest;
    let is_applied_early = |request: InternalRaftRequest| {
        let data = Some(prost::Message::encode_to_vec(&request).into());
        applied(&receive(&mut voter().0, raftpb::Entry { data, ..entry(2, 1) }, 2)) == [2]
    };
    assert!(is_applied_early(InternalRaftRequest {
        authenticate: Some(Default::default()),
        ..InternalRaftRequest::default()
    }));
    assert!(!is_applied_early(InternalRaftRequest {
        auth_user_add: Some(Default::default()),
        ..InternalRaftRequest::default()
    }));
}

#[test]
fn a_replaced_write_does_not_let_its_replacement_pass() {
    let (mut replicator, _) = voter();
    receive(&mut replicator, entry(2, 1), 1);
    assert!(applied(&receive(&mut replicator, conf_change(2, 2), 2)).is_empty());
}

#[test]
fn the_lead_ends_with_a_stall_too_many_bytes_or_a_shutdown() {
    let is_applied_after = |bytes: usize, inputs: Vec<Input>| {
        let (mut replicator, _) = voter();
        let first = raftpb::Entry {
            data: Some(vec![0xff; bytes].into()),
            ..entry(2, 1)
        };
        assert_eq!(applied(&receive(&mut replicator, first, 2)), [2]);
        inputs.into_iter().for_each(|input| drop(step(&mut replicator, input)));
        applied(&receive(&mut replicator, entry(3, 1), 3)) == [3]
    };
    let ticks = |count| std::iter::repeat_with(|| Input::Tick).take(count).collect();
    assert!(is_applied_after(1, ticks(4)));
    assert!(!is_applied_after(1, ticks(5)));
    assert!(!is_applied_after(8 << 20, Vec::new()));
    assert!(!is_applied_after(1, vec![Input::Leave]));
}

#[test]
fn a_learner_waits_for_its_wal() {
    let (mut replicator, _) = follower(&[LEADER], &[SELF]);
    assert!(applied(&receive(&mut replicator, entry(2, 1), 2)).is_empty());
}
