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
fn new_cluster(count: u64, prepare: impl FnOnce(&mut [Replicator])) -> TestCluster {
    let mut cluster = TestCluster::new(count);
    prepare(&mut cluster.members);
    let leader = cluster.elect();
    cluster.step(leader, Input::TransferLeader(MemberId(count)));
    cluster.tick();
    assert!(cluster.members.iter().all(|member| member.leader == count));
    cluster.elections.clear();
    cluster
}

impl TestCluster {
    /// Advances the time. Each member ticks at a different offset.
    fn advance(&mut self, time: Duration) {
        for _ in 0..time.as_millis() {
            let now = self.members[0].now + MS;
            self.members.iter_mut().for_each(|member| member.set_time(now));
            for at in 0..self.members.len() {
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
        let connected = self.members.iter().zip(&self.partitioned).filter(|(_, cut)| !**cut);
        connected.map(|(member, _)| member.progress.leader()).collect()
    }

    /// The last member fails, and the others notice it at once.
    fn kill_leader(&mut self) {
        let last = self.members.len() - 1;
        self.partitioned[last] = true;
        let gone = |at| (at, Input::PeerGone(MemberId(last as u64 + 1)));
        self.step_at_once((0..last).map(gone).collect::<Vec<_>>());
    }

    /// Returns the proposal that a write becomes, without delivering it.
    fn forward(&mut self, at: usize, id: u64) -> Box<Message> {
        match step(&mut self.members[at], write(id)).remove(0) {
            Effect::Send(mut messages) => Box::new(messages.remove(0)),
            effect => panic!("{effect:?}"),
        }
    }
}

#[test]
fn a_disconnected_leader_is_replaced_at_once() {
    for count in [3, 5] {
        let mut cluster = new_cluster(count, |_| ());
        let term = cluster.members[0].term();
        cluster.kill_leader();
        assert_eq!(cluster.leaders(), vec![1; count as usize - 1]);
        assert_eq!(cluster.members[0].term(), term + 1);
        let causes: Vec<_> = cluster.elections.iter().map(|election| election.cause).collect();
        assert_eq!(causes, vec![ElectionCause::LeaderDisconnected; count as usize - 1]);
    }
}

#[test]
fn the_first_rank_wins_although_it_noticed_the_failure_before_its_voter() {
    let mut cluster = new_cluster(3, |_| ());
    cluster.partitioned[2] = true;
    cluster.step(0, Input::PeerGone(MemberId(3)));
    cluster.step(1, Input::PeerGone(MemberId(3)));
    assert!(cluster.members[0].progress.expects_leader() && cluster.leaders() == [0, 0]);
    cluster.advance(25 * MS);
    assert_eq!(cluster.leaders(), [1, 1]);
}

#[test]
fn a_newer_log_beats_a_better_rank_without_a_wait() {
    let mut cluster = new_cluster(3, |_| ());
    cluster.lost = Some((0, MessageType::MsgApp));
    cluster.step(2, write(1));
    cluster.lost = None;
    cluster.kill_leader();
    assert_eq!(cluster.leaders(), [2, 2]);
}

/// As when the network delay exceeds the spacing of the ranks.
#[test]
fn simultaneous_campaigns_do_not_split_the_vote() {
    for count in [3, 5, 7] {
        let mut cluster = new_cluster(count, |_| ());
        let (term, followers) = (cluster.members[0].term(), count as usize - 1);
        cluster.partitioned.fill(true);
        cluster.kill_leader();
        cluster.partitioned[..followers].fill(false);
        cluster.members.iter_mut().for_each(|member| member.set_time(200 * MS));
        cluster.step_at_once((0..followers).rev().map(|at| (at, Input::Wake)).collect::<Vec<_>>());
        assert_eq!((cluster.leaders(), cluster.members[0].term()), (vec![1; followers], term + 1));
    }
}

#[test]
fn a_silent_leader_costs_one_election_timeout() {
    for phase in (0..100).step_by(7) {
        let mut cluster = new_cluster(5, |_| ());
        cluster.advance((100 + phase) * MS);
        cluster.step(4, write(1));
        cluster.partitioned[4] = true;
        cluster.advance(900 * MS);
        assert_eq!(cluster.leaders(), [5; 4]);
        cluster.advance(100 * MS);
        let leaders = cluster.leaders();
        assert!((1..5).contains(&leaders[0]) && leaders == [leaders[0]; 4], "{leaders:?}");
        assert!(
            cluster
                .elections
                .iter()
                .any(|election| election.cause == ElectionCause::LeaderTimeout)
        );
    }
}

#[test]
fn one_followers_bad_link_deposes_no_leader() {
    let mut cluster = new_cluster(3, |_| ());
    let (term, changes) = (cluster.members[0].term(), cluster.members[0].progress.counters.leader_changes.get());
    for _ in 0..50 {
        cluster.step(0, Input::PeerGone(MemberId(3)));
        cluster.step(1, Input::PeerGone(MemberId(1)));
        cluster.advance(130 * MS);
    }
    assert_eq!((cluster.leaders(), cluster.members[0].term()), (vec![3; 3], term));
    assert_eq!(
        (cluster.members[0].progress.counters.leader_changes.get(), cluster.elections.len()),
        (changes, 0)
    );
}

#[test]
fn a_member_without_a_quorum_stops_expecting_a_leader() {
    let mut cluster = new_cluster(3, |_| ());
    cluster.partitioned[1] = true;
    cluster.kill_leader();
    cluster.advance(1400 * MS);
    assert!(cluster.members[0].progress.expects_leader());
    cluster.advance(700 * MS);
    assert!(cluster.members.iter().all(|member| !member.progress.expects_leader()));
}

#[test]
fn without_fast_failover_or_pre_vote_a_disconnect_starts_no_election() {
    let no_gate = |members: &mut [Replicator]| members.iter_mut().for_each(Replicator::disable_fast_failover);
    let no_pre_vote = |members: &mut [Replicator]| {
        for (member, id) in members.iter_mut().zip(1..) {
            let start = Start {
                pre_vote: false,
                ..new_member(id, 3)
            };
            *member = Replicator::new(start, Arc::default()).unwrap();
        }
    };
    for mut cluster in [new_cluster(3, no_gate), new_cluster(3, no_pre_vote)] {
        cluster.kill_leader();
        cluster.advance(800 * MS);
        assert_eq!(cluster.leaders(), [3, 3]);
    }
}

#[test]
fn a_lost_write_is_retried_and_its_late_first_attempt_is_dropped() {
    let mut cluster = new_cluster(3, |_| ());
    let late = cluster.forward(1, 7);
    cluster.kill_leader();
    assert_eq!(cluster.ids(1), [7]);
    cluster.partitioned[2] = false;
    cluster.tick();
    for at in 0..3 {
        cluster.step(at, Input::FromPeer(late.clone()));
    }
    cluster.step(1, Input::Unsent(late));
    cluster.tick();
    assert!((0..3).all(|at| cluster.ids(at) == [7]));
    assert_eq!(cluster.members[1].progress.counters.write_retries.get(), 1);
}

#[test]
fn a_write_that_the_new_leader_inherits_is_not_retried() {
    let mut cluster = new_cluster(3, |_| ());
    cluster.lost = Some((1, MessageType::MsgApp));
    cluster.step(1, write(7));
    cluster.lost = None;
    cluster.kill_leader();
    assert_eq!(
        (cluster.ids(1), cluster.members[1].progress.counters.write_retries.get()),
        (vec![7], 0)
    );
}

#[test]
fn a_deposed_leader_retries_its_own_writes() {
    let mut cluster = new_cluster(3, |_| ());
    cluster.kill_leader();
    cluster.step(2, write(7));
    cluster.partitioned[2] = false;
    cluster.tick();
    assert_eq!(cluster.ids(2), [7]);
}

#[test]
fn no_retry_without_a_fence_or_without_a_caller() {
    let mut unfenced = new_cluster(3, |members| members[2].disable_fast_failover());
    assert_eq!(unfenced.forward(1, 7).term(), 0);
    let mut cancelled = new_cluster(3, |_| ());
    cancelled.forward(1, 7);
    cancelled.step(1, Input::Cancel(ProposalId(7)));
    for mut cluster in [unfenced, cancelled] {
        cluster.kill_leader();
        cluster.step(1, write(8));
        assert_eq!(cluster.ids(1), [8]);
    }
}

#[test]
fn no_retry_across_a_snapshot() {
    let mut cluster = new_cluster(3, |_| ());
    let proposal = cluster.forward(1, 7);
    cluster.partitioned[1] = true;
    cluster.step(2, Input::FromPeer(proposal));
    let (term, index) = (cluster.members[2].term(), cluster.members[2].commit);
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
    cluster.partitioned[1] = false;
    cluster.step(1, Input::FromPeer(Box::new(snapshot)));
    assert_eq!(cluster.members[1].received_snapshot_index, index);
    cluster.kill_leader();
    cluster.step(1, write(8));
    assert_eq!(cluster.ids(0), [7, 8]);
}

#[test]
fn a_fenced_write_survives_a_leadership_transfer_whether_or_not_that_succeeds() {
    for succeeds in [true, false] {
        let mut cluster = new_cluster(3, |_| ());
        cluster.lost = Some((0, MessageType::MsgTimeoutNow));
        cluster.step(2, Input::TransferLeader(MemberId(1)));
        cluster.step(1, write(7));
        assert!(cluster.ids(1).is_empty());
        if succeeds {
            cluster.lost = None;
            cluster.step(2, Input::TransferLeader(MemberId(2)));
            assert!(
                cluster
                    .elections
                    .iter()
                    .all(|election| election.cause == ElectionCause::LeaderTransfer)
            );
        }
        cluster.advance(1200 * MS);
        assert_eq!((cluster.ids(1), cluster.leaders()[0]), (vec![7], if succeeds { 2 } else { 3 }));
    }
}

#[test]
fn requests_that_skip_admission_leave_nothing_in_the_window() {
    let mut cluster = new_cluster(3, |_| ());
    cluster.lost = Some((0, MessageType::MsgTimeoutNow));
    cluster.step(2, Input::TransferLeader(MemberId(1)));
    cluster.step(1, request(7, Body::Compaction));
    cluster.advance(1200 * MS);
    step(&mut cluster.members[1], request(8, Body::Compaction));
    cluster.kill_leader();
    assert_eq!(cluster.ids(1), [7, 8]);
    assert!(cluster.members.iter().all(|member| member.backlog.window.writes() == 0));
}

#[test]
fn a_cancelled_request_that_waits_for_a_leader_is_never_proposed() {
    let mut cluster = TestCluster::new(3);
    cluster.step(0, request(1, Body::LeaseRevoke));
    cluster.step(0, request(2, Body::Compaction));
    cluster.step(0, Input::Cancel(ProposalId(1)));
    cluster.elect();
    cluster.tick();
    let ids = cluster.applied[0]
        .iter()
        .map(|data| crate::request::decode_request(data.clone()).unwrap().id);
    assert_eq!(ids.collect::<Vec<_>>(), [2]);
}

#[test]
fn a_stall_does_not_keep_lost_writes_in_the_window() {
    let mut cluster = new_cluster(3, |_| ());
    let follower = &mut cluster.members[0];
    let stall = Duration::from_secs(600);
    follower.backlog.window.admit(ProposalId(1), 100, Duration::ZERO);
    follower.backlog.window.applied([(ProposalId(1), 100)].into_iter(), stall);
    assert!(follower.backlog.window.latency() > Duration::from_secs(10));
    follower.backlog.window.admit(ProposalId(2), 100, stall);
    follower.set_time(stall + Duration::from_secs(8));
    follower.release_lost_writes();
    assert_eq!(follower.backlog.window.writes(), 0);
}
