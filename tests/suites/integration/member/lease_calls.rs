//! Lease renewals across a change of the leader.

use std::time::Duration;

use api::{LeaseId, Term};
use lifecycle::Config;
use member::{Handles, LEASE_RETRY_INTERVAL, LeaseCall, LeaseEvent, LeaseOutcome, LeaseQuery, LeaseStep, Member};

/// A member, and another one of its cluster.
fn members() -> (Handles, Member) {
    let config = Config::single("a", "/data".into(), "http://a:2380", "http://a:2379");
    let opened = lifecycle::open(&world::sim::SimDisk::new().dyn_disk(), &config, Duration::ZERO, 1).unwrap();
    let other = Member {
        id: 2,
        peer_urls: vec!["http://b:2380".to_owned()],
        is_learner: false,
        name: "b".to_owned(),
        client_urls: Vec::new(),
    };
    opened.cluster.update(|state| state.members.insert(other.id, other.clone()));
    (opened.handles(), other)
}

#[test]
fn a_follower_discards_a_renewal_after_it_has_left_the_term() {
    let (member, leader) = members();
    member.progress.set_leader(leader.id);
    for (term, expected) in [
        (2, LeaseStep::Done(Ok(LeaseOutcome::Renewed(5)))),
        (3, LeaseStep::Sleep(LEASE_RETRY_INTERVAL)),
    ] {
        let mut call = LeaseCall::new(LeaseId(1), LeaseQuery::Renew, Duration::MAX);
        member.progress.set_term(Term(2));
        assert_eq!(
            call.step(Duration::ZERO, &member, LeaseEvent::Continue),
            LeaseStep::Forward(leader.clone())
        );
        member.progress.set_term(Term(term));
        assert_eq!(
            call.step(Duration::ZERO, &member, LeaseEvent::Answered(LeaseOutcome::Renewed(5))),
            expected
        );
    }
}

/// While its disk hangs, a deposed leader applies no entry of the new term, so its lessor stays primary.
#[test]
fn a_deposed_leader_forwards_a_renewal_before_its_lessor_is_demoted() {
    let (member, successor) = members();
    member.lessor.promote(Duration::ZERO, Duration::ZERO);
    for (leader, expected) in [
        (member.member_id.0, LeaseStep::Confirm),
        (successor.id, LeaseStep::Forward(successor)),
    ] {
        member.progress.set_leader(leader);
        let mut call = LeaseCall::new(LeaseId(1), LeaseQuery::Renew, Duration::MAX);
        assert_eq!(call.step(Duration::ZERO, &member, LeaseEvent::Continue), expected);
    }
}
