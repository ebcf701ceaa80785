//! Clusters of replicators with a fake WAL, network and clock: agreement, reads and leadership transfers.

use raft::Storage;

use super::*;

mod backfill;
mod catch_up;
mod departure;
mod early_commit;
mod failover;
mod first_election;
mod fitness;
mod lagging;
mod overload;
mod strangers;

struct TestCluster {
    members: Vec<Replicator>,
    /// The requests that each member has applied.
    applied: Vec<Vec<Bytes>>,
    reads: Vec<Vec<(RaftIndex, u64)>>,
    refused: Vec<Vec<u64>>,
    /// Partitioned members, which neither send nor receive.
    partitioned: Vec<bool>,
    /// Members whose WAL never acknowledges a sync.
    stalled: Vec<bool>,
    /// Members whose applier reports nothing.
    not_applying: Vec<bool>,
    stopped: Vec<Option<String>>,
    refused_reads: Vec<Vec<u64>>,
    /// Messages of this type to this member are lost.
    lost: Option<(usize, MessageType)>,
    sent: Vec<MessageType>,
    /// The entries that each member has appended.
    wals: Vec<Vec<raftpb::Entry>>,
    wal_reads: Vec<crate::replicate::WalRead>,
    snapshots_sent: usize,
    purges: Vec<usize>,
    wakes: Vec<Option<Duration>>,
    elections: Vec<crate::replicate::Election>,
    gray: fitness::Gray,
}

/// Member `id` of `count`, with an empty Raft log.
fn new_member(id: u64, count: u64) -> Start {
    Start {
        member: MemberId(id),
        conf_state: raftpb::ConfState {
            voters: (1..=count).collect(),
            ..raftpb::ConfState::default()
        },
        ids: Arc::new(RequestIds::new(MemberId(id), 0)),
        seed: id,
        ..start(Vec::new(), 0, 0)
    }
}

impl TestCluster {
    fn new(count: u64) -> TestCluster {
        let members: Vec<_> = (1..=count)
            .map(|id| Replicator::new(new_member(id, count), Arc::default()).unwrap())
            .collect();
        let count = members.len();
        TestCluster {
            members,
            applied: vec![Vec::new(); count],
            reads: vec![Vec::new(); count],
            refused: vec![Vec::new(); count],
            partitioned: vec![false; count],
            stalled: vec![false; count],
            not_applying: vec![false; count],
            stopped: vec![None; count],
            refused_reads: vec![Vec::new(); count],
            lost: None,
            sent: Vec::new(),
            wals: vec![Vec::new(); count],
            wal_reads: Vec::new(),
            snapshots_sent: 0,
            purges: vec![0; count],
            wakes: vec![None; count],
            elections: Vec::new(),
            gray: fitness::Gray::default(),
        }
    }

    /// The state from which this member would restart now.
    fn disk(&self, at: usize) -> Start {
        let node = &self.members[at].node;
        Start {
            hard_state: node.basic_status().hard_state,
            entries: node.storage().entries(1, node.last_index() + 1, u64::MAX).unwrap(),
            ..new_member(at as u64 + 1, self.members.len() as u64)
        }
    }

    fn restart(&mut self, at: usize, disk: Start) {
        self.members[at] = Replicator::new(disk, Arc::default()).unwrap();
        self.applied[at].clear();
    }

    /// Steps one member, and carries out the resulting effects in the whole cluster.
    fn step(&mut self, at: usize, input: Input) {
        self.step_at_once([(at, input)]);
    }

    /// As `step`, with inputs that arrive before any member has seen the effects of the others.
    fn step_at_once(&mut self, inputs: impl Into<VecDeque<(usize, Input)>>) {
        let mut inputs = inputs.into();
        while let Some((at, input)) = inputs.pop_front() {
            for effect in step(&mut self.members[at], input) {
                self.carry_out(at, effect, &mut inputs);
            }
        }
    }

    /// Responds to the leader's requests for WAL entries, a few entries at a time.
    fn serve_wal_reads(&mut self, leader: usize) {
        while let Some(read) = self.wal_reads.pop() {
            assert!(self.wal_reads.is_empty(), "one read at a time");
            let entries = self.wals[leader].iter().filter(|entry| entry.index() >= read.from).take(7);
            self.step(leader, Input::WalRead(read, entries.cloned().collect()));
        }
    }

    fn carry_out(&mut self, at: usize, effect: Effect, inputs: &mut VecDeque<(usize, Input)>) {
        if let Effect::Append(batch) = &effect {
            self.wals[at].extend_from_slice(&batch.entries);
        }
        let Some(effect) = self.carry_out_gray(at, effect, inputs) else {
            return;
        };
        match effect {
            Effect::Append(batch) if batch.must_sync && !self.stalled[at] => {
                inputs.push_back((at, Input::LogSynced(batch.ack)))
            }
            Effect::Apply(_) if self.not_applying[at] => {}
            Effect::Apply(entries) => {
                let Committed { index: last, term, .. } = *entries.last().unwrap();
                self.members[at].progress.set_applied(last, term, 0, last);
                let (changes, requests): (Vec<_>, Vec<_>) =
                    entries.into_iter().partition(|entry| entry.kind == EntryKind::ConfChange);
                let change = |entry: Committed| raft::to_v2(&raftpb::ConfChange::decode(entry.data).unwrap());
                self.applied[at].extend(requests.into_iter().map(|entry| entry.data).filter(|data| !data.is_empty()));
                inputs.push_back((at, Input::Applied(last, changes.into_iter().map(change).collect())));
            }
            Effect::Send(messages) => {
                for message in messages {
                    let to = message.to.unwrap() as usize - 1;
                    self.sent.push(message.r#type());
                    let is_large = message.encoded_len() > 1000;
                    if self.lost == Some((to, message.r#type())) || self.gray.loses(at, to, is_large) {
                        continue;
                    }
                    if !self.partitioned[at] && !self.partitioned[to] {
                        inputs.push_back((to, Input::FromPeer(Box::new(message))));
                    } else if message.r#type() == MessageType::MsgProp {
                        inputs.push_back((at, Input::Unsent(Box::new(message))));
                    }
                }
            }
            Effect::ReadAt(index, contexts) => {
                self.reads[at].extend(contexts.into_iter().map(|context| (index, context.0)))
            }
            Effect::Refuse(id, _) => self.refused[at].push(id.0),
            Effect::RefuseReads(contexts) => {
                self.refused_reads[at].extend(contexts.into_iter().map(|context| context.0))
            }
            Effect::WakeAfter(delay) => self.wakes[at] = Some(self.members[at].now + delay),
            Effect::Elected(election) => self.elections.push(election),
            Effect::ReadWal(read) => self.wal_reads.push(read),
            Effect::SendSnapshot(_) => self.snapshots_sent += 1,
            Effect::Purge => self.purges[at] += 1,
            Effect::Stop(reason) => self.stopped[at] = Some(reason),
            _ => {}
        }
    }

    fn tick(&mut self) {
        for at in 0..self.members.len() {
            self.step(at, Input::Tick);
        }
    }

    /// Ticks until all connected members agree on a leader, and returns its position.
    fn elect(&mut self) -> usize {
        for _ in 0..200 {
            self.tick();
            let leaders: Vec<u64> = (0..self.members.len())
                .filter(|at| !self.partitioned[*at])
                .map(|at| self.members[at].progress.leader())
                .collect();
            if leaders[0] != 0
                && !self.partitioned[leaders[0] as usize - 1]
                && leaders.iter().all(|leader| *leader == leaders[0])
            {
                return leaders[0] as usize - 1;
            }
        }
        panic!("no leader after 200 ticks");
    }
}

/// A proposal that removes the member at this position.
fn removal(at: usize) -> Input {
    let change = raftpb::ConfChange {
        id: Some(1),
        r#type: Some(ConfChangeType::ConfChangeRemoveNode as i32),
        node_id: Some(at as u64 + 1),
        context: None,
    };
    Input::Propose(vec![Proposal {
        id: ProposalId(1),
        kind: EntryKind::ConfChange,
        data: change.encode_to_vec().into(),
        of_leader: false,
    }])
}

#[test]
fn proposals_of_every_member_are_applied_everywhere_in_one_order() {
    let mut cluster = TestCluster::new(3);
    cluster.elect();
    for at in 0..3 {
        cluster.step(at, propose(at as u64 * 10..at as u64 * 10 + 3));
    }
    cluster.tick();
    cluster.tick();
    assert_eq!(cluster.applied[0].len(), 9);
    assert_eq!(cluster.applied[0], cluster.applied[1]);
    assert_eq!(cluster.applied[0], cluster.applied[2]);
}

#[test]
fn a_commit_only_append_gets_no_response() {
    let mut cluster = TestCluster::new(3);
    let leader = cluster.elect();
    cluster.sent.clear();
    cluster.step(leader, propose(0..1));
    assert!(cluster.applied.iter().all(|applied| applied.len() == 1));
    let count = |kind| cluster.sent.iter().filter(|sent| **sent == kind).count();
    assert_eq!((count(MessageType::MsgApp), count(MessageType::MsgAppResp)), (4, 2));
}

#[test]
fn lost_append_responses_are_repeated_after_a_heartbeat() {
    let mut cluster = TestCluster::new(3);
    let leader = cluster.elect();
    cluster.lost = Some((leader, MessageType::MsgAppResp));
    cluster.step(leader, propose(0..1));
    assert!(cluster.applied[leader].is_empty());
    cluster.lost = None;
    cluster.tick();
    let status = cluster.members[leader].status();
    assert!(status.peers.iter().all(|peer| peer.matched == status.last.0));
    assert!(cluster.applied.iter().all(|applied| applied.len() == 1));
}

#[test]
fn a_follower_read_sees_all_earlier_commits() {
    let mut cluster = TestCluster::new(3);
    let leader = cluster.elect();
    let follower = (leader + 1) % 3;
    cluster.step(leader, propose(0..5));
    let committed = cluster.members[leader].progress.committed();
    cluster.step(follower, Input::Read(ReadContext(7)));
    assert_eq!(cluster.reads[follower], [(committed, 7)]);
    assert!(!cluster.members[leader].progress.reads_are_local(), "not alone");
}

#[test]
fn a_follower_that_completes_the_quorum_reads_without_heartbeats() {
    for (members, has_heartbeats) in [(2, false), (3, false), (4, true), (5, true)] {
        let mut cluster = TestCluster::new(members);
        let follower = (cluster.elect() + 1) % members as usize;
        cluster.sent.clear();
        cluster.step(follower, Input::Read(ReadContext(7)));
        assert_eq!(cluster.reads[follower].len(), 1);
        assert_eq!(cluster.sent.contains(&MessageType::MsgHeartbeat), has_heartbeats, "{members}");
    }
}

#[test]
fn a_follower_in_a_later_term_ignores_the_read_index_of_a_deposed_leader() {
    let mut cluster = TestCluster::new(3);
    let old = cluster.elect();
    let follower = (old + 1) % 3;
    let only_message = |effects: Vec<Effect>| match &effects[..] {
        [Effect::Send(messages)] if messages.len() == 1 => Input::FromPeer(Box::new(messages[0].clone())),
        other => panic!("{other:?}"),
    };
    let request = only_message(step(&mut cluster.members[follower], Input::Read(ReadContext(7))));
    let response = only_message(step(&mut cluster.members[old], request));
    cluster.partitioned[old] = true;
    let later = Message {
        r#type: Some(MessageType::MsgAppResp as i32),
        from: Some((old as u64 + 2) % 3 + 1),
        to: Some(follower as u64 + 1),
        term: Some(cluster.members[old].term() + 1),
        ..Message::default()
    };
    cluster.step(follower, Input::FromPeer(Box::new(later)));
    cluster.step(follower, response);
    assert!(cluster.reads[follower].is_empty());
}

/// Rolls back two of three disks, so that the third member has entries that the others have lost. The new leader then
/// commits `new_writes` proposals.
fn roll_back_two_disks(new_writes: u64) -> (TestCluster, usize) {
    let mut cluster = TestCluster::new(3);
    cluster.elect();
    cluster.step(0, propose(0..3));
    cluster.tick();
    let disks = [cluster.disk(0), cluster.disk(1)];
    cluster.step(0, propose(10..20));
    cluster.tick();
    cluster.tick();
    assert_eq!(cluster.applied[2].len(), 13);
    cluster.partitioned[2] = true;
    for (at, disk) in disks.into_iter().enumerate() {
        cluster.restart(at, disk);
    }
    let leader = cluster.elect();
    cluster.step(leader, propose(100..100 + new_writes));
    (cluster, leader)
}

#[test]
fn a_member_with_entries_that_the_others_lost_exits_with_advice() {
    // The new history is shorter than the lost one, or longer.
    for new_writes in [1, 50] {
        let (mut cluster, leader) = roll_back_two_disks(new_writes);
        cluster.partitioned[2] = false;
        for _ in 0..30 {
            cluster.tick();
        }
        let reason = cluster.stopped[2].as_ref().expect("it must exit");
        assert!(
            reason.contains("conflict with committed entry") && reason.contains("Delete nothing"),
            "{reason}"
        );
        assert_eq!(cluster.applied[2].len(), 13, "nothing of the other history");
        assert!(cluster.stopped[leader].is_none());
    }
}

/// A read index response can overtake the leader's entries, because they use different connections.
#[test]
fn a_diverged_member_serves_no_linearizable_read() {
    for new_writes in [1, 50] {
        let (mut cluster, _) = roll_back_two_disks(new_writes);
        cluster.partitioned[2] = false;
        cluster.lost = Some((2, MessageType::MsgApp));
        for context in 0..60 {
            cluster.step(2, Input::Read(ReadContext(context)));
            cluster.tick();
        }
        assert_ne!(cluster.members[2].progress.leader(), 0, "it follows the new leader");
        assert!(cluster.stopped[2].is_none() && cluster.reads[2].is_empty());
    }
}

#[test]
fn a_second_leader_of_a_term_is_rejected() {
    let mut cluster = TestCluster::new(3);
    let leader = cluster.elect();
    let (follower, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let term = cluster.members[leader].term();
    let claim = |to: usize| {
        let heartbeat = Message {
            r#type: Some(MessageType::MsgHeartbeat as i32),
            from: Some(other as u64 + 1),
            to: Some(to as u64 + 1),
            term: Some(term),
            ..Message::default()
        };
        Input::FromPeer(Box::new(heartbeat))
    };
    for to in [follower, leader] {
        let input = claim(to);
        let refused = |text| [Effect::BadMessage(MemberId(other as u64 + 1), text)];
        let effects = step(&mut cluster.members[to], input.clone());
        assert!(matches!(effects[..], [Effect::BadMessage(_, Some(_))]), "no response: {effects:?}");
        assert_eq!(step(&mut cluster.members[to], input), refused(None), "logged once");
        assert_eq!(cluster.members[to].progress.leader(), leader as u64 + 1);
    }
}

/// Two members each believed that the other led, and the one that forwarded the proposal has been elected.
#[test]
fn a_proposal_forwarded_back_to_its_sender_is_accepted() {
    let mut cluster = TestCluster::new(3);
    let leader = cluster.elect();
    let proposal = Message {
        r#type: Some(MessageType::MsgProp as i32),
        from: Some(leader as u64 + 1),
        entries: vec![raftpb::Entry {
            data: Some(Bytes::from("p1")),
            ..raftpb::Entry::default()
        }],
        ..Message::default()
    };
    cluster.step(leader, Input::FromPeer(Box::new(proposal)));
    assert_eq!(cluster.applied[leader], [Bytes::from("p1")]);
}

/// One member is restarted with `--force-new-cluster`, while the rest of the old cluster still has a leader.
#[test]
fn a_forced_cluster_does_not_merge_with_its_old_members() {
    let mut cluster = TestCluster::new(3);
    cluster.elect();
    cluster.step(0, propose(0..3));
    cluster.tick();
    let mut forced = cluster.disk(2);
    // As bootstrap writes it: the removals of the others, committed.
    let (last, term) = (forced.entries.len() as u64, forced.hard_state.term());
    for (index, removed) in (last + 1..).zip([0, 1]) {
        let Input::Propose(removal) = removal(removed) else {
            unreachable!()
        };
        forced.entries.push(raftpb::Entry {
            r#type: Some(raftpb::EntryType::EntryConfChange as i32),
            term: Some(term),
            index: Some(index),
            data: Some(removal[0].data.clone()),
        });
    }
    forced.hard_state.commit = Some(last + 2);
    cluster.partitioned[2] = true;
    cluster.restart(2, forced);
    for _ in 0..40 {
        cluster.tick();
    }
    assert!(cluster.members[2].progress.reads_are_local(), "alone");
    let old = cluster.elect();
    cluster.step(old, propose(7..9));
    cluster.partitioned[2] = false;
    for context in 0..40 {
        cluster.step(2, Input::Read(ReadContext(context)));
        cluster.tick();
        let follows = cluster.members[2].progress.leader() != 3;
        assert!(!follows || !cluster.members[2].progress.reads_are_local());
    }
    let own = &cluster.applied[2];
    assert!(!own.contains(&Bytes::from("p7")), "nothing of the other history: {own:?}");
}

#[test]
fn unsent_proposals_reach_the_next_leader_once() {
    let mut cluster = TestCluster::new(3);
    let old = cluster.elect();
    let follower = (old + 1) % 3;
    cluster.partitioned[old] = true;
    cluster.step(follower, propose(7..9));
    cluster.tick();
    let new = cluster.elect();
    cluster.tick();
    assert_eq!(cluster.applied[new], [Bytes::from("p7"), Bytes::from("p8")]);
    assert!(cluster.refused.iter().all(Vec::is_empty));
}

#[test]
fn a_proposal_during_a_leadership_transfer_is_not_lost() {
    let mut cluster = TestCluster::new(3);
    let old = cluster.elect();
    let (follower, next) = ((old + 1) % 3, (old + 2) % 3);
    // The transferee is partitioned, so the transfer is still pending when the proposal arrives.
    cluster.partitioned[next] = true;
    cluster.step(old, Input::TransferLeader(MemberId(next as u64 + 1)));
    cluster.step(follower, propose(7..8));
    assert!(cluster.applied[old].is_empty());
    cluster.partitioned[next] = false;
    cluster.elect();
    for _ in 0..20 {
        cluster.tick();
    }
    assert_eq!(cluster.applied[follower], [Bytes::from("p7")]);
}

/// The next leader may have renewed the lease that the old one found expired.
#[test]
fn leader_only_proposals_are_neither_deferred_nor_forwarded() {
    let mut cluster = TestCluster::new(3);
    let old = cluster.elect();
    let next = (old + 1) % 3;
    cluster.partitioned[next] = true;
    cluster.step(old, Input::TransferLeader(MemberId(next as u64 + 1)));
    let Input::Propose(mut proposals) = propose(7..9) else {
        unreachable!()
    };
    proposals[0].of_leader = true;
    cluster.step(old, Input::Propose(proposals.clone()));
    cluster.partitioned = vec![false; 3];
    let new = cluster.elect();
    cluster.step((new + 1) % 3, Input::Propose(proposals));
    for _ in 0..20 {
        cluster.tick();
    }
    assert_eq!(cluster.applied[new], [Bytes::from("p8"), Bytes::from("p8")]);
}

#[test]
fn a_deposed_leader_retries_its_reads_and_loses_uncommitted_entries() {
    let mut cluster = TestCluster::new(3);
    let old = cluster.elect();
    cluster.partitioned[old] = true;
    cluster.step(old, Input::Read(ReadContext(1)));
    cluster.step(old, propose(100..101));
    let new = cluster.elect();
    assert_ne!(old, new);
    cluster.step(new, propose(0..1));
    assert!(cluster.reads[old].is_empty() && cluster.applied[old].is_empty());
    cluster.partitioned[old] = false;
    for _ in 0..30 {
        cluster.tick();
    }
    let committed = cluster.members[new].progress.committed();
    assert_eq!(cluster.reads[old], [(committed, 1)], "retried with the new leader");
    assert_eq!(cluster.applied[old], cluster.applied[new]);
    assert!(
        !cluster.applied[old].contains(&Bytes::from("p100")),
        "the old leader's uncommitted entry is overwritten"
    );
}

#[test]
fn proposals_and_reads_wait_while_there_is_no_leader() {
    let mut cluster = TestCluster::new(3);
    cluster.step(1, propose(5..6));
    cluster.step(1, Input::Read(ReadContext(9)));
    assert!(cluster.applied[1].is_empty());
    cluster.elect();
    for _ in 0..10 {
        cluster.tick();
    }
    assert_eq!(cluster.applied[0], [Bytes::from("p5")]);
    assert_eq!(cluster.reads[1].len(), 1);
    assert!(cluster.refused[1].is_empty());
}

#[test]
fn deferred_proposals_expire_with_the_request_timeout() {
    let mut cluster = TestCluster::new(3);
    cluster.partitioned = vec![true; 3];
    cluster.step(1, propose(5..6));
    while cluster.refused[1].is_empty() {
        cluster.tick();
    }
    cluster.partitioned = vec![false; 3];
    cluster.elect();
    for _ in 0..10 {
        cluster.tick();
    }
    assert!(cluster.applied[0].is_empty());
}

#[test]
fn leadership_is_transferred_on_request() {
    let mut cluster = TestCluster::new(3);
    let old = cluster.elect();
    let new = (old + 2) % 3;
    cluster.step(old, Input::TransferLeader(MemberId(new as u64 + 1)));
    assert_eq!(cluster.members[old].progress.leader(), new as u64 + 1);
    cluster.step(old, propose(1..2));
    cluster.tick();
    assert_eq!(cluster.applied[old], [Bytes::from("p1")]);
}

#[test]
fn a_leader_whose_wal_stalls_transfers_leadership() {
    let mut cluster = TestCluster::new(3);
    let old = cluster.elect();
    cluster.stalled[old] = true;
    cluster.step(old, propose(1..2));
    for _ in 0..25 {
        cluster.tick();
    }
    assert_ne!(cluster.members[old].progress.leader(), old as u64 + 1);
    let others: Vec<_> = (0..3).filter(|at| *at != old).collect();
    for at in others {
        assert_eq!(cluster.applied[at], [Bytes::from("p1")], "two of three have it");
    }
}

#[test]
fn a_leader_whose_wal_stalls_stays_if_a_successor_would_need_its_vote() {
    let mut cluster = TestCluster::new(3);
    let leader = cluster.elect();
    (cluster.stalled[leader], cluster.stalled[(leader + 1) % 3]) = (true, true);
    cluster.step(leader, propose(1..2));
    for _ in 0..35 {
        cluster.tick();
        assert!(cluster.members.iter().all(|member| member.progress.leader() == leader as u64 + 1));
    }
}

#[test]
fn a_member_that_lost_its_wal_exits_with_advice() {
    let mut cluster = TestCluster::new(3);
    let leader = cluster.elect();
    cluster.step(leader, propose(0..5));
    cluster.tick();
    let lost = (leader + 1) % 3;
    cluster.members[lost] = TestCluster::new(3).members.remove(lost);
    cluster.tick();
    let reason = cluster.stopped[lost].as_ref().unwrap();
    assert!(reason.contains("etcdctl member remove"), "{reason}");
    assert!(cluster.stopped.iter().filter(|stopped| stopped.is_some()).count() == 1);
}
