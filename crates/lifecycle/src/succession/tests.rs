use api::{Birth, ClusterId};
use member::State;

use super::*;
use crate::lineage::Predecessor;

const OLD: ClusterId = ClusterId(100);
const NEW: ClusterId = ClusterId(200);

/// Members 1, 11 and 21 have the same URL.
fn member(id: u64) -> Member {
    Member {
        id,
        peer_urls: vec![format!("url{}", id % 10)],
        ..Member::default()
    }
}

fn predecessor(cluster: ClusterId, own: u64, members: &[u64]) -> Predecessor {
    let state = State {
        members: members.iter().map(|id| (*id, member(*id))).collect(),
        ..State::default()
    };
    Predecessor::new(Some(cluster), Some(Birth(5)), MemberId(own), &state)
}

fn lineage() -> Lineage {
    Lineage::new(NEW, MemberId(11), predecessor(OLD, 1, &[1, 2, 3]), &[])
}

/// What member 2 of three finds at the URL of member 1.
struct Meeting {
    members: Vec<Member>,
    birth: Option<Birth>,
    own_lineage: Option<Lineage>,
    reception: Reception,
    /// Its first member responds.
    found: ExistingCluster,
    serves: bool,
    lineage: Option<Lineage>,
}

fn recovered() -> Meeting {
    Meeting {
        members: [1, 2, 3].map(member).into(),
        birth: None,
        own_lineage: None,
        reception: Reception::Unknown,
        found: ExistingCluster {
            birth: None,
            cluster_id: NEW,
            members: vec![member(11)],
            is_restored: false,
        },
        serves: true,
        lineage: Some(lineage()),
    }
}

fn forced_etcd() -> Meeting {
    let mut meeting = recovered();
    (meeting.found.cluster_id, meeting.found.members) = (OLD, vec![member(1)]);
    (meeting.reception, meeting.lineage) = (Reception::Removed, None);
    meeting
}

impl Meeting {
    fn latest(&mut self) -> &mut Predecessor {
        &mut self.lineage.as_mut().unwrap().predecessors[0]
    }

    fn stops_if(mut self, change: impl FnOnce(&mut Meeting)) -> bool {
        change(&mut self);
        let observer = Observer {
            owner: Owner {
                member: MemberId(2),
                cluster: OLD,
                birth: self.birth,
            },
            members: self.members,
            lineage: self.own_lineage.as_ref(),
        };
        let mut detector = RemovalDetector::default();
        detector.observe((MemberId(1), "url1".to_owned()), self.reception, true);
        let status = Status {
            member: Some(self.found.members[0].id()),
            cluster: Some(self.found),
            lineage: self.lineage,
            is_current: self.serves,
            ..Status::default()
        };
        let suspects = observer.suspects(&detector);
        suspects.iter().any(|it| observer.judge(it, &status).is_some())
    }
}

#[test]
fn a_recovered_voter_stops_an_old_member() {
    assert!(recovered().stops_if(|_| {}));
    assert!(recovered().stops_if(|it| it.serves = false), "no quorum");
    assert!(recovered().stops_if(|it| it.birth = Some(Birth(5))));
    assert!(forced_etcd().stops_if(|_| {}));
    assert!(recovered().stops_if(|it| it.latest().cluster = None), "without a WAL");
    assert!(
        recovered().stops_if(|it| it.latest().abandoned.retain(|it| it.id != 2)),
        "added later"
    );
    let take_its_id = |it: &mut Meeting| {
        it.found.members[0].id = 2;
        it.lineage = Some(Lineage::new(NEW, MemberId(2), predecessor(OLD, 1, &[1, 2, 3]), &[]));
    };
    assert!(recovered().stops_if(take_its_id));
    for meeting in [recovered(), forced_etcd()] {
        assert!(meeting.stops_if(|it| it.found.members.push(member(13))), "it has grown");
    }
    let recover_again = |it: &mut Meeting| {
        (it.found.cluster_id, it.found.members) = (ClusterId(300), vec![member(21)]);
        it.lineage = Some(Lineage::new(
            ClusterId(300),
            MemberId(21),
            predecessor(NEW, 11, &[11, 14]),
            &[lineage()],
        ));
    };
    assert!(recovered().stops_if(recover_again));
}

#[test]
fn nothing_but_a_recovered_voter_stops_an_old_member() {
    let keep_birth = |it: &mut Meeting| (it.birth, it.found.birth) = (Some(Birth(5)), Some(Birth(5)));
    assert!(!forced_etcd().stops_if(keep_birth), "the others were removed");
    for meeting in [recovered, forced_etcd] {
        assert!(!meeting().stops_if(|it| it.members[0].is_learner = true), "a learner");
        assert!(
            !meeting().stops_if(|it| it.found.members[0].peer_urls = vec!["copy".into()]),
            "a copy"
        );
        assert!(!meeting().stops_if(|it| it.found.members[0].id = 3), "another member");
        assert!(!meeting().stops_if(|it| it.found.members.push(member(2))), "still a member");
        assert!(!meeting().stops_if(|it| it.members[1] = member(4)), "a new member that replays");
        let own = Lineage::new(OLD, MemberId(2), predecessor(OLD, 2, &[1, 2, 3]), &[]);
        assert!(!meeting().stops_if(|it| it.own_lineage = Some(own)), "a forced member that replays");
    }
    assert!(
        !recovered().stops_if(|it| (it.latest().cluster, it.serves) = (None, false)),
        "a stale host beside a later restore"
    );
    assert!(!recovered().stops_if(|it| it.lineage = None), "a restore by etcd's tool");
    for has_moved in [false, true] {
        let restored = |it: &mut Meeting| {
            it.latest().is_restored = true;
            it.latest()
                .abandoned
                .iter_mut()
                .filter(|_| has_moved)
                .for_each(|it| it.peer_urls.clear());
        };
        assert_eq!(
            recovered().stops_if(restored),
            !has_moved,
            "members that have moved since a snapshot"
        );
    }
    assert!(
        !recovered().stops_if(|it| it.birth = Some(Birth(6))),
        "a later cluster with the same IDs"
    );
    assert!(!recovered().stops_if(|it| it.latest().member = 3), "a wrong address");
    assert!(!recovered().stops_if(|it| it.latest().cluster = Some(7)), "another cluster");
    assert!(
        !recovered().stops_if(|it| *it.latest() = predecessor(OLD, 1, &[1, 8, 9])),
        "other members"
    );
    assert!(
        !forced_etcd().stops_if(|it| it.reception = Reception::Unknown),
        "a restore with the same IDs"
    );
    assert!(!forced_etcd().stops_if(|it| it.found.members.push(member(3))), "a removal");
    assert!(!forced_etcd().stops_if(|it| it.members.truncate(2)), "the removal of one of two");
}

#[test]
fn a_forced_etcd_without_a_quorum_wins_only_while_its_second_voter_has_not_started() {
    for (names, stops) in [
        (&["m1", ""][..], true),
        (&["m1", "learner", ""], true),
        (&["m1", "m2"], false),
        (&["m1", "m2", ""], false),
    ] {
        let named = |(name, id): (&&str, u64)| Member {
            name: (*name).to_owned(),
            is_learner: *name == "learner",
            ..member(id)
        };
        let members = names.iter().zip([1, 12, 13]).map(named).collect();
        assert_eq!(
            forced_etcd().stops_if(|it| (it.found.members, it.serves) = (members, false)),
            stops,
            "{names:?}"
        );
    }
}

#[test]
fn the_rivals_are_the_predecessor_and_its_other_successors() {
    for cluster in [Some(OLD), None] {
        let members = predecessor(OLD, 2, &[1, 2, 3]).abandoned;
        let rivals = Rivals {
            cluster,
            former: MemberId(2),
            successor: None,
            recovered_to: None,
            members,
        };
        assert!(rivals.include(&elsewhere(forced_etcd().found, None)));
        assert!(rivals.include(&elsewhere(recovered().found, Some(lineage()))));
        assert!(!rivals.include(&elsewhere(recovered().found, None)));
        let alone = Lineage::new(NEW, MemberId(11), predecessor(OLD, 1, &[1]), &[]);
        assert!(
            rivals.include(&elsewhere(recovered().found, Some(alone))),
            "a survivor that knew no other member"
        );
        let twin = Rivals {
            successor: Some(MemberId(11)),
            ..rivals
        };
        assert!(
            twin.include(&elsewhere(recovered().found, None)),
            "a member that has joined the same result"
        );
    }
}

/// The response at an address that is not the responder's own.
fn elsewhere(found: ExistingCluster, lineage: Option<Lineage>) -> crate::Response {
    crate::Response {
        url: "another".to_owned(),
        status: running(found, lineage),
    }
}

fn running(found: ExistingCluster, lineage: Option<Lineage>) -> Status {
    Status {
        cluster: Some(found),
        lineage,
        ..Status::default()
    }
}

#[test]
fn data_from_before_a_replacement_stops_the_old_members_only_if_the_new_voter_has_run() {
    for (former, name, stops) in [(21, "m1", true), (21, "", false), (3, "m1", false)] {
        let change = |it: &mut Meeting| (it.latest().member, it.members[0].name) = (former, name.to_owned());
        assert_eq!(recovered().stops_if(change), stops);
    }
}

#[test]
fn a_sibling_from_before_its_replacement_is_a_rival() {
    let rivals = Rivals {
        cluster: Some(OLD),
        former: MemberId(2),
        successor: None,
        recovered_to: None,
        members: predecessor(OLD, 2, &[21, 2, 3]).abandoned,
    };
    assert!(rivals.include(&elsewhere(recovered().found, Some(lineage()))));
}
