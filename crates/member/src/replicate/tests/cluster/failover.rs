//! Staggered elections, and the retry of lost writes.

use api::pb::etcdserverpb::RequestHeader;

use super::*;
use crate::admission::{Content, Origin, Submission};
use crate::propose::Body;
use crate::replicate::ElectionCause;

const MS: Duration = Duration::from_millis(1);

fn write(id: u64) -> Input {
    request(id, Body::Put)
}

fn request(id: u64, body: Body) -> Input {
    let header = RequestHeader {
        id,
        ..RequestHeader::default()
    };
    Input::Submit(vec![Submission {
        origin: Origin::default(),
        deadline: Duration::from_secs(60),
        submitted: Duration::ZERO,
        content: Content::Request(header, body, Bytes::new()),
    }])
}

/// A cluster whose last member leads, so that the others have the ranks 0, 1 and so on.
fn cluster(count: u64, prepare: impl FnOnce(&mut [Replicator])) -> Machines {
    let mut machines = Machines::new(count);
    prepare(&mut machines.list);
    let leader = machines.elect();
    machines.step(leader, Input::TransferLeader(MemberId(count)));
    machines.tick();
    assert!(machines.list.iter().all(|machine| machine.leader == count));
    machines.elections.clear();
    machines
}

impl Machines {
    /// Advances the time. Each member ticks at a different offset.
    fn pass(&mut self, time: Duration) {
        for _ in 0..time.as_millis() {
            let now = self.list[0].now + MS;
            self.list.iter_mut().for_each(|machine| machine.set_time(now));
            for at in 0..self.list.len() {
                if self.wakes[at].take_if(|due| *due <= now).is_some() {
                    self.step(at, Input::Wake);
                }
                if (now.as_millis() + 37 * at as u128).is_multiple_of(100) {
                    self.step(at, Input::Tick);
                }
            }
        }
    }

    fn leaders(&self) -> Vec<u64> {
        let connected = self.list.iter().zip(&self.cut).filter(|(_, cut)| !**cut);
        connected.map(|(machine, _)| machine.progress.leader()).collect()
    }

    /// The last member fails, and the others notice it at once.
    fn kill_leader(&mut self) {
        let last = self.list.len() - 1;
        self.cut[last] = true;
        let gone = |at| (at, Input::PeerGone(MemberId(last as u64 + 1)));
        self.step_at_once((0..last).map(gone).collect::<Vec<_>>());
    }

    /// Returns the proposal that a write becomes, without delivering it.
    fn forward(&mut self, at: usize, id: u64) -> Box<Message> {
        match step(&mut self.list[at], write(id)).remove(0) {
            Effect::Send(mut messages) => Box::new(messages.remove(0)),
            effect => panic!("{effect:?}"),
        }
    }
}

#[test]
fn a_disconnected_leader_is_replaced_at_once() {
    for count in [3, 5] {
        let mut machines = cluster(count, |_| ());
        let term = machines.list[0].term();
        machines.kill_leader();
        assert_eq!(machines.leaders(), vec![1; count as usize - 1]);
        assert_eq!(machines.list[0].term(), term + 1);
        let causes: Vec<_> = machines.elections.iter().map(|election| election.cause).collect();
        assert_eq!(causes, vec![ElectionCause::LeaderDisconnected; count as usize - 1]);
    }
}

#[test]
fn the_first_rank_wins_although_it_noticed_the_failure_before_its_voter() {
    let mut machines = cluster(3, |_| ());
    machines.cut[2] = true;
    machines.step(0, Input::PeerGone(MemberId(3)));
    machines.step(1, Input::PeerGone(MemberId(3)));
    assert!(machines.list[0].progress.expects_leader() && machines.leaders() == [0, 0]);
    machines.pass(25 * MS);
    assert_eq!(machines.leaders(), [1, 1]);
}

#[test]
fn a_newer_log_beats_a_better_rank_without_a_wait() {
    let mut machines = cluster(3, |_| ());
    machines.lost = Some((0, MessageType::MsgApp));
    machines.step(2, write(1));
    machines.lost = None;
    machines.kill_leader();
    assert_eq!(machines.leaders(), [2, 2]);
}

/// As when the network delay exceeds the spacing of the ranks.
#[test]
fn simultaneous_campaigns_do_not_split_the_vote() {
    for count in [3, 5, 7] {
        let mut machines = cluster(count, |_| ());
        let (term, followers) = (machines.list[0].term(), count as usize - 1);
        machines.cut.fill(true);
        machines.kill_leader();
        machines.cut[..followers].fill(false);
        machines.list.iter_mut().for_each(|machine| machine.set_time(200 * MS));
        machines.step_at_once((0..followers).rev().map(|at| (at, Input::Wake)).collect::<Vec<_>>());
        assert_eq!((machines.leaders(), machines.list[0].term()), (vec![1; followers], term + 1));
    }
}

#[test]
fn a_silent_leader_costs_one_election_timeout() {
    for phase in (0..100).step_by(7) {
        let mut machines = cluster(5, |_| ());
        machines.pass((100 + phase) * MS);
        machines.step(4, write(1));
        machines.cut[4] = true;
        machines.pass(900 * MS);
        assert_eq!(machines.leaders(), [5; 4]);
        machines.pass(100 * MS);
        let leaders = machines.leaders();
        assert!((1..5).contains(&leaders[0]) && leaders == [leaders[0]; 4], "{leaders:?}");
        assert!(
            machines
                .elections
                .iter()
                .any(|election| election.cause == ElectionCause::LeaderTimeout)
        );
    }
}

#[test]
fn one_followers_bad_link_deposes_no_leader() {
    let mut machines = cluster(3, |_| ());
    let (term, changes) = (machines.list[0].term(), machines.list[0].progress.leader_changes());
    for _ in 0..50 {
        machines.step(0, Input::PeerGone(MemberId(3)));
        machines.step(1, Input::PeerGone(MemberId(1)));
        machines.pass(130 * MS);
    }
    assert_eq!((machines.leaders(), machines.list[0].term()), (vec![3; 3], term));
    assert_eq!((machines.list[0].progress.leader_changes(), machines.elections.len()), (changes, 0));
}

#[test]
fn a_member_without_a_quorum_stops_expecting_a_leader() {
    let mut machines = cluster(3, |_| ());
    machines.cut[1] = true;
    machines.kill_leader();
    machines.pass(1400 * MS);
    assert!(machines.list[0].progress.expects_leader());
    machines.pass(700 * MS);
    assert!(machines.list.iter().all(|machine| !machine.progress.expects_leader()));
}

#[test]
fn without_the_gate_or_pre_vote_a_disconnect_starts_no_election() {
    let no_gate = |list: &mut [Replicator]| list.iter_mut().for_each(Replicator::disable_fast_failover);
    let no_pre_vote = |list: &mut [Replicator]| {
        for (machine, id) in list.iter_mut().zip(1..) {
            let start = Start {
                pre_vote: false,
                ..new_member(id, 3)
            };
            *machine = Replicator::new(start, Arc::default()).unwrap();
        }
    };
    for mut machines in [cluster(3, no_gate), cluster(3, no_pre_vote)] {
        machines.kill_leader();
        machines.pass(800 * MS);
        assert_eq!(machines.leaders(), [3, 3]);
    }
}

#[test]
fn a_lost_write_is_retried_and_its_late_first_attempt_is_dropped() {
    let mut machines = cluster(3, |_| ());
    let late = machines.forward(1, 7);
    machines.kill_leader();
    assert_eq!(machines.ids(1), [7]);
    machines.cut[2] = false;
    machines.tick();
    for at in 0..3 {
        machines.step(at, Input::FromPeer(late.clone()));
    }
    machines.step(1, Input::Unsent(late));
    machines.tick();
    assert!((0..3).all(|at| machines.ids(at) == [7]));
    assert_eq!(machines.list[1].progress.write_retries(), 1);
}

#[test]
fn a_write_that_the_new_leader_inherits_is_not_retried() {
    let mut machines = cluster(3, |_| ());
    machines.lost = Some((1, MessageType::MsgApp));
    machines.step(1, write(7));
    machines.lost = None;
    machines.kill_leader();
    assert_eq!((machines.ids(1), machines.list[1].progress.write_retries()), (vec![7], 0));
}

#[test]
fn a_deposed_leader_retries_its_own_writes() {
    let mut machines = cluster(3, |_| ());
    machines.kill_leader();
    machines.step(2, write(7));
    machines.cut[2] = false;
    machines.tick();
    assert_eq!(machines.ids(2), [7]);
}

#[test]
fn no_retry_without_a_fence_or_without_a_caller() {
    let mut unfenced = cluster(3, |list| list[2].disable_fast_failover());
    assert_eq!(unfenced.forward(1, 7).term(), 0);
    let mut cancelled = cluster(3, |_| ());
    cancelled.forward(1, 7);
    cancelled.step(1, Input::Cancel(ProposalId(7)));
    for mut machines in [unfenced, cancelled] {
        machines.kill_leader();
        machines.step(1, write(8));
        assert_eq!(machines.ids(1), [8]);
    }
}

#[test]
fn no_retry_across_a_snapshot() {
    let mut machines = cluster(3, |_| ());
    let proposal = machines.forward(1, 7);
    machines.cut[1] = true;
    machines.step(2, Input::FromPeer(proposal));
    let (term, index) = (machines.list[2].term(), machines.list[2].commit);
    let metadata = raftpb::SnapshotMetadata {
        conf_state: Some(new_member(1, 3).conf_state),
        index: Some(index),
        term: Some(term),
    };
    let snapshot = Message {
        r#type: Some(MessageType::MsgSnap as i32),
        from: Some(3),
        to: Some(2),
        term: Some(term),
        snapshot: Some(raftpb::Snapshot {
            data: None,
            metadata: Some(metadata),
        }),
        ..Message::default()
    };
    machines.cut[1] = false;
    machines.step(1, Input::FromPeer(Box::new(snapshot)));
    assert_eq!(machines.list[1].restored, index);
    machines.kill_leader();
    machines.step(1, write(8));
    assert_eq!(machines.ids(0), [7, 8]);
}

#[test]
fn a_fenced_write_survives_a_leadership_transfer_whether_or_not_that_succeeds() {
    for succeeds in [true, false] {
        let mut machines = cluster(3, |_| ());
        machines.lost = Some((0, MessageType::MsgTimeoutNow));
        machines.step(2, Input::TransferLeader(MemberId(1)));
        machines.step(1, write(7));
        assert!(machines.ids(1).is_empty());
        if succeeds {
            machines.lost = None;
            machines.step(2, Input::TransferLeader(MemberId(2)));
            assert!(
                machines
                    .elections
                    .iter()
                    .all(|election| election.cause == ElectionCause::LeaderTransfer)
            );
        }
        machines.pass(1200 * MS);
        assert_eq!((machines.ids(1), machines.leaders()[0]), (vec![7], if succeeds { 2 } else { 3 }));
    }
}

#[test]
fn requests_that_skip_admission_leave_nothing_in_the_window() {
    let mut machines = cluster(3, |_| ());
    machines.lost = Some((0, MessageType::MsgTimeoutNow));
    machines.step(2, Input::TransferLeader(MemberId(1)));
    machines.step(1, request(7, Body::Compaction));
    machines.pass(1200 * MS);
    step(&mut machines.list[1], request(8, Body::Compaction));
    machines.kill_leader();
    assert_eq!(machines.ids(1), [7, 8]);
    assert!(machines.list.iter().all(|machine| machine.backlog.window.writes() == 0));
}

#[test]
fn a_cancelled_request_that_waits_for_a_leader_is_never_proposed() {
    let mut machines = Machines::new(3);
    machines.step(0, request(1, Body::LeaseRevoke));
    machines.step(0, request(2, Body::Compaction));
    machines.step(0, Input::Cancel(ProposalId(1)));
    machines.elect();
    machines.tick();
    let ids = machines.applied[0]
        .iter()
        .map(|data| crate::request::decode(data.clone()).unwrap().id);
    assert_eq!(ids.collect::<Vec<_>>(), [2]);
}

#[test]
fn a_stall_does_not_keep_lost_writes_in_the_window() {
    let mut machines = cluster(3, |_| ());
    let follower = &mut machines.list[0];
    let stall = Duration::from_secs(600);
    follower.backlog.window.admit(ProposalId(1), 100, Duration::ZERO);
    follower.backlog.window.applied([(ProposalId(1), 100)].into_iter(), stall);
    assert!(follower.backlog.window.latency() > Duration::from_secs(10));
    follower.backlog.window.admit(ProposalId(2), 100, stall);
    follower.set_time(stall + Duration::from_secs(8));
    follower.release_lost_writes();
    assert_eq!(follower.backlog.window.writes(), 0);
}
