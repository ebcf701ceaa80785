//! Admission, lease confirmation and stalled disks.

use api::pb::etcdserverpb::{LeaseRevokeRequest, RequestHeader};

use super::*;
use crate::admission::{Content, Origin, Submission};
use crate::propose::Body;

const BUDGET: u64 = 800_000;

fn request(id: u64, body: Body, raw: Vec<u8>) -> Submission {
    let header = RequestHeader {
        id,
        ..RequestHeader::default()
    };
    Submission {
        origin: Origin::default(),
        deadline: Duration::from_secs(id),
        submitted: Duration::ZERO,
        content: Content::Request(header, body, raw.into()),
    }
}

/// Fills the window of [`BUDGET`], and expires after `id` seconds.
fn large(id: u64) -> Submission {
    request(id, Body::Put, vec![0; 100_000])
}

/// A cluster of three with a small write budget. Also returns the leader and a follower.
fn new_cluster() -> (TestCluster, usize, usize) {
    let mut cluster = TestCluster::new(3);
    cluster.members.iter_mut().for_each(|member| member.set_write_budget(BUDGET));
    let leader = cluster.elect();
    (cluster, leader, (leader + 1) % 3)
}

impl TestCluster {
    pub(super) fn ids(&self, at: usize) -> Vec<u64> {
        self.applied[at]
            .iter()
            .map(|data| crate::request::summarize(data.clone()).unwrap().id)
            .collect()
    }

    fn resume_apply(&mut self, at: usize) {
        self.not_applying[at] = false;
        self.step(at, Input::Applied(RaftIndex(self.members[at].last_dispatched.index), Vec::new()));
    }
}

#[test]
fn an_admitted_write_counts_until_applied_and_a_queued_one_can_be_dropped() {
    for at_leader in [true, false] {
        let (mut cluster, leader, follower) = new_cluster();
        let (at, other) = if at_leader { (leader, follower) } else { (follower, leader) };
        cluster.not_applying[at] = true;
        cluster.step(at, Input::Submit((1..=9).map(large).collect()));
        assert_eq!(cluster.refused[at], [9], "the queue is full");
        cluster.step_at_once([1, 5].map(|id| (at, Input::Cancel(ProposalId(id)))));
        cluster.step(
            at,
            Input::Submit(vec![request(10, Body::Compaction, vec![]), request(11, Body::Put, vec![])]),
        );
        assert_eq!(cluster.ids(other), [1, 10, 11]);
        cluster.members[at].set_time(Duration::from_secs(3));
        cluster.resume_apply(at);
        assert_eq!(cluster.ids(other), [1, 10, 11, 4, 6, 7, 8]);
    }
}

#[test]
fn a_follower_without_admission_cannot_exceed_the_leaders_budget() {
    let (mut cluster, leader, follower) = new_cluster();
    cluster.not_applying[leader] = true;
    (1..=50).for_each(|id| cluster.step(follower, Input::Propose(vec![large(id).into_proposal()])));
    cluster.step(leader, Input::Tick);
    assert!(cluster.members[leader].backlog.bytes() < BUDGET);
    let admitted = cluster.ids(follower).len() as u64;
    cluster.resume_apply(leader);
    assert_eq!(
        cluster.ids(follower),
        (1..=admitted + 7).collect::<Vec<_>>(),
        "the queue held seven"
    );
}

#[test]
fn a_lost_proposal_does_not_block_the_window() {
    let (mut cluster, leader, follower) = new_cluster();
    cluster.lost = Some((leader, MessageType::MsgProp));
    cluster.step(follower, Input::Submit(vec![large(5), large(6)]));
    cluster.lost = None;
    cluster.members[follower].set_time(Duration::from_secs(1));
    cluster.tick();
    assert_eq!(cluster.ids(leader), [6]);
}

#[test]
fn a_follower_that_cannot_apply_holds_a_bounded_backlog_and_catches_up() {
    let (mut cluster, leader, follower) = new_cluster();
    cluster.not_applying[follower] = true;
    (1..=50).for_each(|id| cluster.step(leader, Input::Submit(vec![large(id)])));
    assert!(cluster.members[follower].backlog.bytes() < 2 * BUDGET);
    cluster.resume_apply(follower);
    for _ in 0..10 {
        cluster.tick();
        cluster.serve_wal_reads(leader);
    }
    assert_eq!(cluster.ids(follower).last(), Some(&50));
}

#[test]
fn a_renewal_needs_a_quorum_and_waits_only_for_entries_of_its_lease() {
    let (mut cluster, leader, _) = new_cluster();
    let applied = cluster.members[leader].applied;
    cluster.not_applying[leader] = true;
    let revoke = request(2, Body::LeaseRevoke, LeaseRevokeRequest { id: 8 }.encode_to_vec());
    cluster.step(leader, Input::Submit(vec![large(1), revoke]));
    let confirm = |lease: u64| Input::Confirm(ReadContext(lease), vec![LeaseId(lease as i64)]);
    cluster.step(leader, confirm(7));
    cluster.step(leader, confirm(8));
    cluster.partitioned[leader] = true;
    cluster.step(leader, confirm(9));
    assert_eq!(cluster.reads[leader], [(RaftIndex(applied), 7), (RaftIndex(applied + 2), 8)]);
}

#[test]
fn a_stalled_database_moves_leadership() {
    let (mut cluster, leader, _) = new_cluster();
    cluster.step(leader, Input::DatabaseStalled);
    assert_ne!(cluster.elect(), leader);
}

#[test]
fn queued_writes_follow_a_leadership_transfer() {
    let (mut cluster, leader, follower) = new_cluster();
    let transfer = Input::TransferLeader(MemberId(follower as u64 + 1));
    cluster.step_at_once([(leader, transfer), (leader, Input::Submit(vec![large(1), large(2)]))]);
    assert_eq!((cluster.elect(), cluster.ids(leader)), (follower, vec![1, 2]));
}
