//! Clusters of replicators with a fake WAL, network and clock: agreement, reads and leadership transfers.

use prost::Message as _;
use raft::Storage;

use super::*;

mod failover;
mod lagging;
mod overload;
mod parting;

struct Machines {
    list: Vec<Replicator>,
    /// The requests that each member has applied.
    applied: Vec<Vec<Bytes>>,
    reads: Vec<Vec<(RaftIndex, u64)>>,
    refused: Vec<Vec<u64>>,
    /// Partitioned members, which neither send nor receive.
    cut: Vec<bool>,
    /// Members whose WAL never acknowledges a sync.
    stalled: Vec<bool>,
    /// Members whose applier reports nothing.
    not_applying: Vec<bool>,
    stopped: Vec<Option<String>>,
    turned_away: Vec<Vec<u64>>,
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

impl Machines {
    fn new(count: u64) -> Machines {
        let list: Vec<_> = (1..=count)
            .map(|id| Replicator::new(new_member(id, count), Arc::default()).unwrap())
            .collect();
        let count = list.len();
        Machines {
            list,
            applied: vec![Vec::new(); count],
            reads: vec![Vec::new(); count],
            refused: vec![Vec::new(); count],
            cut: vec![false; count],
            stalled: vec![false; count],
            not_applying: vec![false; count],
            stopped: vec![None; count],
            turned_away: vec![Vec::new(); count],
            lost: None,
            sent: Vec::new(),
            wals: vec![Vec::new(); count],
            wal_reads: Vec::new(),
            snapshots_sent: 0,
            purges: vec![0; count],
            wakes: vec![None; count],
            elections: Vec::new(),
        }
    }

    /// The state from which this member would restart now.
    fn disk(&self, at: usize) -> Start {
        let node = &self.list[at].node;
        Start {
            hard_state: node.basic_status().hard_state,
            entries: node.storage().entries(1, node.last_index() + 1, u64::MAX).unwrap(),
            ..new_member(at as u64 + 1, self.list.len() as u64)
        }
    }

    fn restart(&mut self, at: usize, disk: Start) {
        self.list[at] = Replicator::new(disk, Arc::default()).unwrap();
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
            for effect in step(&mut self.list[at], input) {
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
        match effect {
            Effect::Append(batch) if batch.must_sync && !self.stalled[at] => {
                inputs.push_back((at, Input::LogSynced(batch.ack)))
            }
            Effect::Apply(_) if self.not_applying[at] => {}
            Effect::Apply(entries) => {
                let last = entries.last().unwrap().index;
                let (changes, requests): (Vec<_>, Vec<_>) =
                    entries.into_iter().partition(|entry| entry.kind == EntryKind::ConfChange);
                let change =
                    |entry: Committed| raft::conf_change::to_v2(&raftpb::ConfChange::decode(entry.data).unwrap());
                self.applied[at].extend(requests.into_iter().map(|entry| entry.data).filter(|data| !data.is_empty()));
                inputs.push_back((at, Input::Applied(last, changes.into_iter().map(change).collect())));
            }
            Effect::Send(messages) => {
                for message in messages {
                    let to = message.to.unwrap() as usize - 1;
                    self.sent.push(message.r#type());
                    if self.lost == Some((to, message.r#type())) {
                        continue;
                    }
                    if !self.cut[at] && !self.cut[to] {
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
            Effect::RefuseReads(contexts) => self.turned_away[at].extend(contexts.into_iter().map(|context| context.0)),
            Effect::WakeAfter(delay) => self.wakes[at] = Some(self.list[at].now + delay),
            Effect::Elected(election) => self.elections.push(election),
            Effect::ReadWal(read) => self.wal_reads.push(read),
            Effect::SendSnapshot(_) => self.snapshots_sent += 1,
            Effect::Purge => self.purges[at] += 1,
            Effect::Stop(reason) => self.stopped[at] = Some(reason),
            _ => {}
        }
    }

    fn tick(&mut self) {
        for at in 0..self.list.len() {
            self.step(at, Input::Tick);
        }
    }

    /// Ticks until all connected members agree on a leader, and returns its position.
    fn elect(&mut self) -> usize {
        for _ in 0..200 {
            self.tick();
            let leaders: Vec<u64> = (0..self.list.len())
                .filter(|at| !self.cut[*at])
                .map(|at| self.list[at].progress.leader())
                .collect();
            if leaders[0] != 0
                && !self.cut[leaders[0] as usize - 1]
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
    let mut machines = Machines::new(3);
    machines.elect();
    for at in 0..3 {
        machines.step(at, propose(at as u64 * 10..at as u64 * 10 + 3));
    }
    machines.tick();
    machines.tick();
    assert_eq!(machines.applied[0].len(), 9);
    assert_eq!(machines.applied[0], machines.applied[1]);
    assert_eq!(machines.applied[0], machines.applied[2]);
}

#[test]
fn a_commit_index_alone_is_not_answered() {
    let mut machines = Machines::new(3);
    let leader = machines.elect();
    machines.sent.clear();
    machines.step(leader, propose(0..1));
    assert!(machines.applied.iter().all(|applied| applied.len() == 1));
    let count = |kind| machines.sent.iter().filter(|sent| **sent == kind).count();
    assert_eq!((count(MessageType::MsgApp), count(MessageType::MsgAppResp)), (4, 2));
}

#[test]
fn answers_that_were_lost_are_given_again_behind_a_heartbeat() {
    let mut machines = Machines::new(3);
    let leader = machines.elect();
    machines.lost = Some((leader, MessageType::MsgAppResp));
    machines.step(leader, propose(0..1));
    assert!(machines.applied[leader].is_empty());
    machines.lost = None;
    machines.tick();
    let status = machines.list[leader].status();
    assert!(status.peers.iter().all(|peer| peer.matched == status.last.0));
    assert!(machines.applied.iter().all(|applied| applied.len() == 1));
}

#[test]
fn a_follower_reads_what_was_committed_before_it_asked() {
    let mut machines = Machines::new(3);
    let leader = machines.elect();
    let follower = (leader + 1) % 3;
    machines.step(leader, propose(0..5));
    let committed = machines.list[leader].progress.committed();
    machines.step(follower, Input::Read(ReadContext(7)));
    assert_eq!(machines.reads[follower], [(committed, 7)]);
    assert!(!machines.list[leader].progress.reads_are_local(), "not alone");
}

#[test]
fn a_follower_that_completes_the_quorum_reads_without_heartbeats() {
    for (members, has_heartbeats) in [(2, false), (3, false), (4, true), (5, true)] {
        let mut machines = Machines::new(members);
        let follower = (machines.elect() + 1) % members as usize;
        machines.sent.clear();
        machines.step(follower, Input::Read(ReadContext(7)));
        assert_eq!(machines.reads[follower].len(), 1);
        assert_eq!(machines.sent.contains(&MessageType::MsgHeartbeat), has_heartbeats, "{members}");
    }
}

#[test]
fn a_follower_in_a_later_term_ignores_the_read_index_of_a_deposed_leader() {
    let mut machines = Machines::new(3);
    let old = machines.elect();
    let follower = (old + 1) % 3;
    let only_message = |effects: Vec<Effect>| match &effects[..] {
        [Effect::Send(messages)] if messages.len() == 1 => Input::FromPeer(Box::new(messages[0].clone())),
        other => panic!("{other:?}"),
    };
    let request = only_message(step(&mut machines.list[follower], Input::Read(ReadContext(7))));
    let response = only_message(step(&mut machines.list[old], request));
    machines.cut[old] = true;
    let later = Message {
        r#type: Some(MessageType::MsgAppResp as i32),
        from: Some((old as u64 + 2) % 3 + 1),
        to: Some(follower as u64 + 1),
        term: Some(machines.list[old].term() + 1),
        ..Message::default()
    };
    machines.step(follower, Input::FromPeer(Box::new(later)));
    machines.step(follower, response);
    assert!(machines.reads[follower].is_empty());
}

/// Rolls back two of three disks, so that the third member has entries that the others have lost. The new leader then
/// commits `new_writes` proposals.
fn put_two_back(after: u64) -> (Machines, usize) {
    let mut machines = Machines::new(3);
    machines.elect();
    machines.step(0, propose(0..3));
    machines.tick();
    let disks = [machines.disk(0), machines.disk(1)];
    machines.step(0, propose(10..20));
    machines.tick();
    machines.tick();
    assert_eq!(machines.applied[2].len(), 13);
    machines.cut[2] = true;
    for (at, disk) in disks.into_iter().enumerate() {
        machines.restart(at, disk);
    }
    let leader = machines.elect();
    machines.step(leader, propose(100..100 + after));
    (machines, leader)
}

#[test]
fn who_has_what_the_others_lost_stops_with_advice() {
    // The new history is shorter than the lost one, or longer.
    for after in [1, 50] {
        let (mut machines, leader) = put_two_back(after);
        machines.cut[2] = false;
        for _ in 0..30 {
            machines.tick();
        }
        let reason = machines.stopped[2].as_ref().expect("it can't go on");
        assert!(
            reason.contains("conflict with committed entry") && reason.contains("Delete nothing"),
            "{reason}"
        );
        assert_eq!(machines.applied[2].len(), 13, "nothing of the other history");
        assert!(machines.stopped[leader].is_none());
    }
}

/// A read index response can overtake the leader's entries, because they use different connections.
#[test]
fn a_lost_history_is_never_read() {
    for after in [1, 50] {
        let (mut machines, _) = put_two_back(after);
        machines.cut[2] = false;
        machines.lost = Some((2, MessageType::MsgApp));
        for context in 0..60 {
            machines.step(2, Input::Read(ReadContext(context)));
            machines.tick();
        }
        assert_ne!(machines.list[2].progress.leader(), 0, "it follows the new leader");
        assert!(machines.stopped[2].is_none() && machines.reads[2].is_empty());
    }
}

#[test]
fn a_term_has_one_leader() {
    let mut machines = Machines::new(3);
    let leader = machines.elect();
    let (follower, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let term = machines.list[leader].term();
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
        let effects = step(&mut machines.list[to], input.clone());
        assert!(matches!(effects[..], [Effect::BadMessage(_, Some(_))]), "not answered: {effects:?}");
        assert_eq!(step(&mut machines.list[to], input), refused(None), "told once");
        assert_eq!(machines.list[to].progress.leader(), leader as u64 + 1);
    }
}

/// Two members each believed that the other led, and the one that forwarded the proposal has been elected.
#[test]
fn a_proposal_that_comes_back_is_taken() {
    let mut machines = Machines::new(3);
    let leader = machines.elect();
    let proposal = Message {
        r#type: Some(MessageType::MsgProp as i32),
        from: Some(leader as u64 + 1),
        entries: vec![raftpb::Entry {
            data: Some(Bytes::from("p1")),
            ..raftpb::Entry::default()
        }],
        ..Message::default()
    };
    machines.step(leader, Input::FromPeer(Box::new(proposal)));
    assert_eq!(machines.applied[leader], [Bytes::from("p1")]);
}

/// One member is restarted with `--force-new-cluster`, while the rest of the old cluster still has a leader.
#[test]
fn a_forced_cluster_and_its_old_members_do_not_become_one() {
    let mut machines = Machines::new(3);
    machines.elect();
    machines.step(0, propose(0..3));
    machines.tick();
    let mut forced = machines.disk(2);
    // As bootstrap writes it: the removals of the others, committed.
    let (last, term) = (forced.entries.len() as u64, forced.hard_state.term());
    for (index, gone) in (last + 1..).zip([0, 1]) {
        let Input::Propose(removal) = removal(gone) else { unreachable!() };
        forced.entries.push(raftpb::Entry {
            r#type: Some(raftpb::EntryType::EntryConfChange as i32),
            term: Some(term),
            index: Some(index),
            data: Some(removal[0].data.clone()),
        });
    }
    forced.hard_state.commit = Some(last + 2);
    machines.cut[2] = true;
    machines.restart(2, forced);
    for _ in 0..40 {
        machines.tick();
    }
    assert!(machines.list[2].progress.reads_are_local(), "alone");
    let old = machines.elect();
    machines.step(old, propose(7..9));
    machines.cut[2] = false;
    for context in 0..40 {
        machines.step(2, Input::Read(ReadContext(context)));
        machines.tick();
        let follows = machines.list[2].progress.leader() != 3;
        assert!(!follows || !machines.list[2].progress.reads_are_local());
    }
    let own = &machines.applied[2];
    assert!(!own.contains(&Bytes::from("p7")), "nothing of the other history: {own:?}");
}

#[test]
fn what_a_follower_could_not_send_to_a_dead_leader_goes_to_the_next_one_once() {
    let mut machines = Machines::new(3);
    let old = machines.elect();
    let follower = (old + 1) % 3;
    machines.cut[old] = true;
    machines.step(follower, propose(7..9));
    machines.tick();
    let new = machines.elect();
    machines.tick();
    assert_eq!(machines.applied[new], [Bytes::from("p7"), Bytes::from("p8")]);
    assert!(machines.refused.iter().all(Vec::is_empty));
}

#[test]
fn what_comes_to_a_leader_that_hands_over_goes_to_the_next_one() {
    let mut machines = Machines::new(3);
    let old = machines.elect();
    let (follower, next) = ((old + 1) % 3, (old + 2) % 3);
    // The transferee is partitioned, so the transfer is still pending when the proposal arrives.
    machines.cut[next] = true;
    machines.step(old, Input::TransferLeader(MemberId(next as u64 + 1)));
    machines.step(follower, propose(7..8));
    assert!(machines.applied[old].is_empty());
    machines.cut[next] = false;
    machines.elect();
    for _ in 0..20 {
        machines.tick();
    }
    assert_eq!(machines.applied[follower], [Bytes::from("p7")]);
}

/// The next leader may have renewed the lease that the old one found expired.
#[test]
fn what_a_leader_decided_is_not_for_the_next_one() {
    let mut machines = Machines::new(3);
    let old = machines.elect();
    let next = (old + 1) % 3;
    machines.cut[next] = true;
    machines.step(old, Input::TransferLeader(MemberId(next as u64 + 1)));
    let Input::Propose(mut proposals) = propose(7..9) else {
        unreachable!()
    };
    proposals[0].of_leader = true;
    machines.step(old, Input::Propose(proposals.clone()));
    machines.cut = vec![false; 3];
    let new = machines.elect();
    machines.step((new + 1) % 3, Input::Propose(proposals));
    for _ in 0..20 {
        machines.tick();
    }
    assert_eq!(machines.applied[new], [Bytes::from("p8"), Bytes::from("p8")]);
}

#[test]
fn a_deposed_leader_answers_no_read_and_its_proposals_move() {
    let mut machines = Machines::new(3);
    let old = machines.elect();
    machines.cut[old] = true;
    machines.step(old, Input::Read(ReadContext(1)));
    machines.step(old, propose(100..101));
    let new = machines.elect();
    assert_ne!(old, new);
    machines.step(new, propose(0..1));
    assert!(machines.reads[old].is_empty() && machines.applied[old].is_empty());
    machines.cut[old] = false;
    for _ in 0..30 {
        machines.tick();
    }
    let committed = machines.list[new].progress.committed();
    assert_eq!(machines.reads[old], [(committed, 1)], "asked again, of the new leader");
    assert_eq!(machines.applied[old], machines.applied[new]);
    assert!(
        !machines.applied[old].contains(&Bytes::from("p100")),
        "what the old leader alone had is gone"
    );
}

#[test]
fn proposals_and_reads_wait_while_there_is_no_leader() {
    let mut machines = Machines::new(3);
    machines.step(1, propose(5..6));
    machines.step(1, Input::Read(ReadContext(9)));
    assert!(machines.applied[1].is_empty());
    machines.elect();
    for _ in 0..10 {
        machines.tick();
    }
    assert_eq!(machines.applied[0], [Bytes::from("p5")]);
    assert_eq!(machines.reads[1].len(), 1);
    assert!(machines.refused[1].is_empty());
}

#[test]
fn proposals_do_not_outlive_their_clients_patience() {
    let mut machines = Machines::new(3);
    machines.cut = vec![true; 3];
    machines.step(1, propose(5..6));
    while machines.refused[1].is_empty() {
        machines.tick();
    }
    machines.cut = vec![false; 3];
    machines.elect();
    for _ in 0..10 {
        machines.tick();
    }
    assert!(machines.applied[0].is_empty());
}

#[test]
fn leadership_is_handed_over_on_request() {
    let mut machines = Machines::new(3);
    let old = machines.elect();
    let new = (old + 2) % 3;
    machines.step(old, Input::TransferLeader(MemberId(new as u64 + 1)));
    assert_eq!(machines.list[old].progress.leader(), new as u64 + 1);
    machines.step(old, propose(1..2));
    machines.tick();
    assert_eq!(machines.applied[old], [Bytes::from("p1")]);
}

#[test]
fn a_leader_whose_log_stalls_gives_leadership_away() {
    let mut machines = Machines::new(3);
    let old = machines.elect();
    machines.stalled[old] = true;
    machines.step(old, propose(1..2));
    for _ in 0..25 {
        machines.tick();
    }
    assert_ne!(machines.list[old].progress.leader(), old as u64 + 1);
    let others: Vec<_> = (0..3).filter(|at| *at != old).collect();
    for at in others {
        assert_eq!(machines.applied[at], [Bytes::from("p1")], "two of three have it");
    }
}

#[test]
fn a_member_that_lost_its_log_stops_with_advice() {
    let mut machines = Machines::new(3);
    let leader = machines.elect();
    machines.step(leader, propose(0..5));
    machines.tick();
    let lost = (leader + 1) % 3;
    machines.list[lost] = Machines::new(3).list.remove(lost);
    machines.tick();
    let reason = machines.stopped[lost].as_ref().unwrap();
    assert!(reason.contains("etcdctl member remove"), "{reason}");
    assert!(machines.stopped.iter().filter(|stopped| stopped.is_some()).count() == 1);
}
