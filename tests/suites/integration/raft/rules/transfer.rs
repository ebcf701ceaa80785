//! Leadership transfer.

use api::pb::raftpb::MessageType;
use bytes::Bytes;
use raft::{Role, StepError};

use super::cluster::{Cluster, members};

#[test]
fn up_to_date_transferee_takes_over_immediately() {
    for requester in [1, 3] {
        let mut cluster = Cluster::with_config(3, |config| config.check_quorum = true);
        cluster.elect(1);
        cluster.node(requester).transfer_leader(2);
        cluster.stabilize();
        assert_eq!(
            (cluster.role(2), cluster.role(1)),
            (Role::Leader, Role::Follower),
            "requested on node {requester}"
        );
    }
}

#[test]
fn lagging_transferee_catches_up_first() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.isolate(3);
    cluster.propose(1, "x");
    cluster.heal();
    cluster.node(1).transfer_leader(3);
    cluster.stabilize();
    assert_eq!(cluster.role(3), Role::Leader);
    assert_eq!(cluster.applied[&3], ["x"]);
}

#[test]
fn transfer_drops_proposals_until_it_times_out() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.isolate(3);
    cluster.node(1).transfer_leader(3);
    assert_eq!(cluster.node(1).propose(Bytes::from_static(b"x")), Err(StepError::ProposalDropped));
    assert_eq!(cluster.nodes[&1].basic_status().lead_transferee, 3);
    cluster.tick(1, 9);
    assert_eq!(cluster.node(1).propose(Bytes::from_static(b"x")), Err(StepError::ProposalDropped));
    cluster.tick(1, 1);
    cluster.propose(1, "x");
    assert_eq!(cluster.applied[&1], ["x"]);
}

#[test]
fn new_transfer_replaces_the_pending_one() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.isolate(3);
    cluster.node(1).transfer_leader(3);
    cluster.stabilize();
    cluster.node(1).transfer_leader(2);
    cluster.stabilize();
    assert_eq!(cluster.role(2), Role::Leader);
}

#[test]
fn transfer_to_self_learner_or_unknown_node_is_ignored() {
    let mut cluster = Cluster::with_conf_state(&members(&[1, 2], &[3]), |_| {});
    cluster.elect(1);
    for to in [1, 3, 9] {
        cluster.node(1).transfer_leader(to);
        cluster.stabilize();
        assert_eq!(cluster.role(1), Role::Leader, "to {to}");
        assert_eq!(cluster.nodes[&1].basic_status().lead_transferee, 0, "to {to}");
    }
    cluster.propose(1, "x");
}

#[test]
fn transfer_overrides_pre_vote_and_lease() {
    let mut cluster = Cluster::with_config(3, |config| {
        config.check_quorum = true;
        config.pre_vote = true;
    });
    cluster.elect(1);
    cluster.drop_messages(MessageType::MsgPreVote);
    cluster.node(1).transfer_leader(2);
    cluster.stabilize();
    assert_eq!(cluster.role(2), Role::Leader);
}
