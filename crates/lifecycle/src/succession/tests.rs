use api::Term;
use member::State;
use world::Disk;
use world::sim::SimDisk;

use super::*;
use crate::bootstrap::{Config, ExistingCluster, OpenError};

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
    Predecessor::new(Some(cluster), MemberId(own), &state)
}

fn lineage() -> Lineage {
    Lineage::new(NEW, MemberId(11), predecessor(OLD, 1, &[1, 2, 3]), &[])
}

/// What member 2 of three finds at the URL of member 1.
struct Meeting {
    members: Vec<Member>,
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
        own_lineage: None,
        reception: Reception::Unknown,
        found: ExistingCluster {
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
            cluster: OLD,
            member: MemberId(2),
            members: self.members,
            lineage: self.own_lineage.as_ref(),
        };
        let mut detector = RemovalDetector::default();
        detector.observe((MemberId(1), "url1".to_owned()), self.reception, true);
        let status = Status {
            member: Some(self.found.members[0].id()),
            cluster: Some(self.found),
            is_current: self.serves,
            ..Status::default()
        };
        let suspects = observer.suspects(&detector);
        suspects
            .iter()
            .any(|it| observer.is_succeeded_by(it, &status, self.lineage.as_ref()))
    }
}

#[test]
fn a_recovered_voter_stops_an_old_member() {
    assert!(recovered().stops_if(|_| {}));
    assert!(forced_etcd().stops_if(|_| {}));
    assert!(recovered().stops_if(|it| it.latest().cluster = None), "without a WAL");
    assert!(
        recovered().stops_if(|it| it.latest().abandoned.retain(|it| it.id != 2)),
        "added later"
    );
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
    for meeting in [recovered, forced_etcd] {
        assert!(!meeting().stops_if(|it| it.members[0].is_learner = true), "a learner");
        assert!(!meeting().stops_if(|it| it.serves = false), "no quorum");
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
    assert!(!recovered().stops_if(|it| it.lineage = None), "a restore");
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
fn a_successor_without_a_quorum_wins_only_while_its_second_voter_has_not_started() {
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
        let members = names.iter().zip(11..).map(named).collect();
        assert_eq!(
            recovered().stops_if(|it| (it.found.members, it.serves) = (members, false)),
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
            successor: None,
            members,
        };
        assert!(rivals.include(&forced_etcd().found, None));
        assert!(rivals.include(&recovered().found, Some(&lineage())));
        assert!(!rivals.include(&recovered().found, None));
        let alone = Lineage::new(NEW, MemberId(11), predecessor(OLD, 1, &[1]), &[]);
        assert!(
            rivals.include(&recovered().found, Some(&alone)),
            "a survivor that knew no other member"
        );
        let twin = Rivals {
            successor: Some(MemberId(11)),
            ..rivals
        };
        assert!(twin.include(&recovered().found, None), "a member that has joined the same result");
    }
}

fn directory() -> (SimDisk, Config, LineageFiles) {
    let (disk, config) = (SimDisk::new(), Config::single("m", "/data".into(), "", ""));
    disk.create_dir_durably(&config.snap_dir(), 0o700).unwrap();
    disk.install_file(&config.db_path(), b"data").unwrap();
    let files = LineageFiles::new(&disk.dyn_disk(), &config.member_dir());
    (disk, config, files)
}

#[test]
fn only_the_first_start_of_a_successor_checks_its_rivals() {
    let (disk, mut config, files) = directory();
    files.record_recovered(&lineage()).unwrap();
    assert!(disk.unsynced().is_empty());
    assert_eq!(files.before_start(&config).unwrap().unwrap().members.len(), 2);
    config.others_given_up = true;
    assert_eq!(files.before_start(&config).unwrap(), None);
    config.others_given_up = false;
    files.mark_started().unwrap();
    assert!(disk.unsynced().is_empty());
    assert_eq!(files.before_start(&config).unwrap(), None);
    assert_eq!(files.lineage().unwrap(), Some(lineage()));

    let later = String::from_utf8(lineage().encode())
        .unwrap()
        .replace(r#""version":1"#, r#""version":2"#);
    disk.install_file(&config.member_dir().join("predecessor.new"), later.as_bytes())
        .unwrap();
    assert!(matches!(files.before_start(&config), Err(OpenError::Refused(_))));
}

#[test]
fn a_superseded_member_stays_down_until_it_is_forced_or_emptied() {
    let (disk, mut config, files) = directory();
    let successor = (MemberId(1), "url1".to_owned());
    files.record_superseded(&successor, Term(1)).unwrap();
    assert!(files.before_start(&config).is_ok());
    files.record_superseded(&successor, Term(2)).unwrap();
    assert!(matches!(files.before_start(&config), Err(OpenError::Removed(_))));

    config.force_new_cluster = true;
    assert!(files.before_start(&config).is_ok());
    files.record_forced(OLD, predecessor(OLD, 2, &[1, 2, 3])).unwrap();
    config.force_new_cluster = false;
    assert!(files.before_start(&config).is_ok());

    files.record_superseded(&successor, Term(2)).unwrap();
    disk.remove_file(&config.db_path()).unwrap();
    assert!(files.before_start(&config).is_ok());
    assert_eq!(files.lineage().unwrap(), None);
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
        successor: None,
        members: predecessor(OLD, 2, &[21, 2, 3]).abandoned,
    };
    assert!(rivals.include(&recovered().found, Some(&lineage())));
}
