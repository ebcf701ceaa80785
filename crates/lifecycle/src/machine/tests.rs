//! The decisions that the simulator's clusters do not reach: other clusters, earlier releases and operators.

use std::time::Duration;

use api::pb::raftpb;
use api::{ClusterId, METHODS, MemberId, Method};
use member::Member;

use super::policy::{Refusal, Treatment, treatment};
use super::*;
use crate::bootstrap::repair::Identity;
use crate::bootstrap::{Config, FirstContact, derive_ids, formation_of};
use crate::repair::{Evidence, Quarantine};
use crate::survey::ExistingCluster;

mod late_volumes;
mod manual;
mod peers;
mod waiting;

const LATER: Duration = Duration::from_secs(10);

impl Lifecycle {
    /// A step of a process whose files do not change.
    fn feed(&mut self, now: Duration, event: Event) -> Action {
        match self.step(now, event) {
            Action::Recheck(_) => self.step(now, Event::Rechecked(None)),
            action => action,
        }
    }
}

fn url(name: &str) -> String {
    format!("http://{name}:2380")
}

fn config(name: &str, listed: &[&str]) -> Config {
    let mut config = Config::single(name, "data".into(), &url(name), "http://client:2379");
    config.initial_cluster = listed.iter().map(|name| ((*name).to_owned(), url(name))).collect();
    config.auto_join = true;
    config
}

/// A process that has begun to join, and awaits its first survey.
fn joining(config: &Config, first: Event) -> Lifecycle {
    let settings = Settings {
        repairs: true,
        stays_learner: false,
        random: 77,
        backup: None,
    };
    let mut lifecycle = Lifecycle::new(config.clone(), settings);
    assert_eq!(lifecycle.feed(Duration::ZERO, first), Action::List);
    lifecycle.feed(Duration::ZERO, Event::Listed(config.initial_cluster.clone()));
    lifecycle
}

fn unusable() -> Event {
    Event::StartFailed(Some(Damage {
        found: Quarantine::new(Evidence::Wal, "a CRC differs"),
        is_read_error: false,
        advice: String::new(),
        is_alone: false,
        identity: None,
    }))
}

fn running(names: &[&str], token: Option<&str>) -> Status {
    let member = |(name, id): (&&str, u64)| Member {
        id,
        name: (*name).to_owned(),
        peer_urls: vec![url(name)],
        client_urls: vec!["http://client".to_owned()],
        is_learner: false,
    };
    Status {
        token: token.map(token_hash),
        cluster: Some(ExistingCluster {
            cluster_id: ClusterId(9),
            birth: None,
            members: names.iter().zip(1..).map(member).collect(),
            is_restored: false,
        }),
        is_current: true,
        database_bytes: 1000,
        ..Status::default()
    }
}

fn empty(config: &Config) -> Status {
    Status {
        name: config.name.clone(),
        token: Some(token_hash(&config.initial_cluster_token)),
        empty_for: super::identity::listing(config),
        ..Status::default()
    }
}

const ROOMY: Local = Local {
    is_disproved: false,
    free_bytes: 1250,
    database_bytes: 0,
    has_wal: true,
    has_wal_room: true,
    since_last_repair: None,
    is_replacing: false,
    has_verdict: false,
    has_leftovers: false,
};

/// The first decision that is not another survey, if there is one soon.
fn decide(lifecycle: &mut Lifecycle, responses: &[(&str, Status)], local: Local) -> Option<Action> {
    let respond = |(name, status): &(&str, Status)| Response {
        url: url(name),
        status: status.clone(),
    };
    let survey = Survey {
        failures: Vec::new(),
        responses: responses.iter().map(respond).collect(),
        callers: Vec::new(),
        local,
    };
    let mut actions = (0..3).map(|_| lifecycle.feed(LATER, Event::Surveyed(survey.clone())));
    actions.find(|action| !matches!(action, Action::Survey { .. }))
}

#[test]
fn a_member_asks_only_the_cluster_that_it_was_meant_for() {
    let ours = Some("etcd-cluster");
    for (listed, members, token, reason) in [
        (&["a", "b", "c"][..], &["a", "b", "c"][..], ours, ""),
        (&["a", "b", "c"], &["b", "c"], ours, ""),
        (&["a", "b", "c"], &["a", "b", "c"], Some("other"), "another --initial-cluster-token"),
        (&["a", "b", "c"], &["a", "b", "c"], None, "runs etcd, or Quorate before 0.3.0"),
        (&["a", "b", "c"], &["b", "x", "y"], ours, "lacks most of its voters"),
    ] {
        let mut lifecycle = joining(&config("a", listed), Event::Empty(None));
        let action = decide(&mut lifecycle, &[("b", running(members, token))], ROOMY);
        assert_eq!(
            matches!(action, Some(Action::Ask { .. })),
            reason.is_empty(),
            "{members:?} {token:?}"
        );
        assert!(lifecycle.reason().contains(reason), "{}", lifecycle.reason());
    }
}

/// etcd derives a member's ID from its peer URLs and the token alone, so two clusters can have the same one.
#[test]
fn two_clusters_are_told_apart_even_if_they_share_a_member_id() {
    let ours = Status {
        member: Some(MemberId(2)),
        ..running(&["a", "b", "c"], Some("etcd-cluster"))
    };
    let mut other = ours.clone();
    other.cluster.as_mut().unwrap().cluster_id = ClusterId(10);
    let mut lifecycle = joining(&config("a", &["a", "b", "c"]), Event::Empty(None));
    assert_eq!(decide(&mut lifecycle, &[("b", ours), ("c", other)], ROOMY), None);
    assert!(lifecycle.reason().contains("different clusters"), "{}", lifecycle.reason());
}

#[test]
fn a_member_asks_only_if_the_database_would_fit() {
    for local in [
        Local { free_bytes: 1249, ..ROOMY },
        Local {
            has_wal_room: false,
            ..ROOMY
        },
    ] {
        let mut lifecycle = joining(&config("a", &["a", "b", "c"]), Event::Empty(None));
        let cluster = running(&["a", "b", "c"], Some("etcd-cluster"));
        assert_eq!(decide(&mut lifecycle, &[("b", cluster)], local), None);
        assert!(lifecycle.reason().contains("no room"), "{}", lifecycle.reason());
    }
}

fn starting() -> Lifecycle {
    let settings = joining(&config("a", &["a"]), Event::Empty(None)).settings;
    Lifecycle::new(config("a", &["a", "b", "c"]), settings)
}

#[test]
fn a_new_member_stays_out_of_raft_until_a_peer_knows_that_its_id_has_not_run() {
    for has_run in [false, true] {
        let mut lifecycle = starting();
        let contact = FirstContact::new(MemberId(1), ClusterId(9), 3);
        lifecycle.feed(LATER, Event::Started(Some(contact.clone()), None));
        assert_eq!(lifecycle.feed(LATER, Event::Reported(Vec::new())), Action::Contact(contact));
        assert_eq!(lifecycle.phase(), Phase::Confirming);
        let mut cluster = running(&["a", "b", "c"], None).cluster.unwrap();
        if !has_run {
            cluster.members[0].client_urls.clear();
        }
        let action = lifecycle.feed(LATER, Event::Reported(vec![(MemberId(2), cluster)]));
        assert_eq!(action, if has_run { Action::Stop(End::Failed) } else { Action::Confirm });
        assert_eq!(lifecycle.take_refusal().is_some(), has_run);
        if has_run {
            assert_eq!(lifecycle.feed(LATER, Event::Done(Ok(()))), Action::Store(Task::DiscardUnconfirmed));
            assert_eq!(lifecycle.interrupt(End::Requested), Action::Exit(End::Requested));
        }
    }
}

fn donor(id: u64) -> Status {
    Status {
        member: Some(MemberId(id)),
        offers_copy: true,
        is_verified: true,
        ..running(&["a", "b", "c"], None)
    }
}

fn corrupt_page() -> Quarantine {
    Quarantine::new(Evidence::Database, "a page is corrupt")
}

fn observed_in_quarantine(snapshot_index: u64) -> Event {
    Event::Observed(Observation {
        cluster: ClusterId(9),
        birth: Some(api::Birth(1)),
        member: MemberId(1),
        members: donor(2).cluster.unwrap().members,
        leader: MemberId(2),
        is_current: true,
        is_fit: false,
        snapshot_index,
        quarantine: Some((corrupt_page(), ROOMY)),
    })
}

/// A running voter that has downloaded a copy at Raft index 50.
fn voter_with_copy(donors: &[(&str, Status)]) -> Lifecycle {
    let mut lifecycle = starting();
    lifecycle.feed(LATER, Event::Started(None, None));
    if let Action::Store(Task::Record(_)) = lifecycle.feed(LATER, observed_in_quarantine(0)) {
        lifecycle.feed(LATER, Event::Done(Ok(())));
    }
    decide(&mut lifecycle, donors, ROOMY);
    let mut message = raftpb::Message::default();
    message.snapshot.get_or_insert_default().metadata.get_or_insert_default().index = Some(50);
    let offer = Offer {
        token: 1,
        size: 0,
        message,
    };
    lifecycle.feed(LATER, Event::Offered(Ok(Box::new(offer))));
    lifecycle.feed(LATER, Event::Room(Ok(1)));
    lifecycle.feed(LATER, Event::Fetched(Ok(bytes::Bytes::new())));
    lifecycle.feed(LATER, Event::Done(Ok(())));
    lifecycle
}

#[test]
fn a_voter_stops_only_for_a_copy_that_its_wal_can_continue() {
    let donors = [("b", donor(2)), ("c", donor(3))];
    for (snapshot_index, expected) in [(50, Action::Stop(End::Restart)), (51, Action::Store(Task::DropCopy))] {
        let mut lifecycle = voter_with_copy(&donors);
        decide(&mut lifecycle, &donors, ROOMY);
        assert_eq!(lifecycle.feed(LATER, observed_in_quarantine(snapshot_index)), expected);
    }
}

#[test]
fn a_member_of_another_birth_is_no_donor() {
    for (birth, is_asked) in [(1, true), (2, false)] {
        let mut donors = [("b", donor(2)), ("c", donor(3))];
        for (_, status) in &mut donors {
            status.cluster.as_mut().unwrap().birth = Some(api::Birth(birth));
        }
        let mut lifecycle = starting();
        lifecycle.feed(LATER, Event::Started(None, None));
        if let Action::Store(Task::Record(_)) = lifecycle.feed(LATER, observed_in_quarantine(0)) {
            lifecycle.feed(LATER, Event::Done(Ok(())));
        }
        let action = decide(&mut lifecycle, &donors, ROOMY);
        assert_eq!(matches!(action, Some(Action::RequestCopy { .. })), is_asked, "{action:?}");
    }
}

#[test]
fn a_member_that_cannot_start_tries_each_donor_before_a_salvage() {
    let mut lifecycle = starting();
    let damage = Damage {
        found: Quarantine::new(Evidence::Database, "a page is corrupt"),
        is_read_error: false,
        advice: String::new(),
        is_alone: false,
        identity: Some(Identity {
            member: MemberId(1),
            cluster: ClusterId(9),
            birth: None,
            peer_urls: Vec::new(),
        }),
    };
    let mut action = lifecycle.feed(Duration::ZERO, Event::StartFailed(Some(damage)));
    for name in ["b", "c"] {
        assert!(matches!(action, Action::Survey { .. }), "{action:?}");
        let request = decide(&mut lifecycle, &[("b", donor(2)), ("c", donor(3))], ROOMY);
        assert!(
            matches!(&request, Some(Action::RequestCopy { donor, .. }) if *donor == url(name)),
            "{request:?}"
        );
        lifecycle.feed(LATER, Event::Offered(Err("it has timed out".to_owned())));
        action = lifecycle.feed(LATER, Event::Done(Ok(())));
    }
    assert_eq!(action, Action::Store(Task::Salvage));
}

#[test]
fn a_removed_member_returns_with_old_data_only_if_it_asked_for_the_removal() {
    let (config, without) = (config("a", &["a", "b", "c"]), running(&["b", "c"], Some("etcd-cluster")));
    let action = decide(&mut joining(&config, unusable()), &[("b", without.clone())], ROOMY);
    assert_eq!(action, Some(Action::Exit(End::Removed)));
    let local = Local {
        is_replacing: true,
        ..ROOMY
    };
    let action = decide(&mut joining(&config, unusable()), &[("b", without)], local);
    assert!(matches!(action, Some(Action::Ask { is_trial: false, .. })), "{action:?}");
}

#[test]
fn only_the_founder_forms_a_cluster_and_only_with_the_listed_processes() {
    let [a, b, c] = ["a", "b", "c"].map(|name| config(name, &["a", "b", "c"]));
    let other_list = config("c", &["a", "c"]);
    for (own, responses, forms) in [
        (&a, [("b", empty(&b)), ("c", empty(&c))], true),
        (&b, [("a", empty(&a)), ("c", empty(&c))], false),
        (&a, [("b", empty(&b)), ("c", empty(&b))], false),
        (&a, [("b", empty(&b)), ("c", empty(&other_list))], false),
    ] {
        let action = decide(&mut joining(own, Event::Empty(None)), &responses, ROOMY);
        assert_eq!(action, forms.then_some(Action::CheckBackup), "{responses:?}");
    }
}

/// Otherwise hosts that start before their volumes are mounted would form an empty cluster with the old one's IDs.
#[test]
fn the_founder_of_several_members_draws_a_formation() {
    let [a, b, c] = ["a", "b", "c"].map(|name| config(name, &["a", "b", "c"]));
    let mut lifecycle = joining(&a, Event::Empty(None));
    decide(&mut lifecycle, &[("b", empty(&b)), ("c", empty(&c))], ROOMY);
    let action = lifecycle.feed(LATER, Event::Done(Ok(())));
    assert!(matches!(action, Action::Start(Entry::Form { formation: 77, .. })), "{action:?}");
}

/// The third member may fail before this one has heard of a quorum.
#[test]
fn a_member_follows_without_a_quorum_only_if_the_founder_has_seen_this_very_vacancy() {
    let [a, b, c] = ["a", "b", "c"].map(|name| config(name, &["a", "b", "c"]));
    let mut follower = joining(&b, Event::Empty(None));
    let waiting = Status {
        vacancy: follower.vacancy(),
        ..empty(&b)
    };
    let mut founder = joining(&a, Event::Empty(None));
    decide(&mut founder, &[("b", waiting), ("c", empty(&c))], ROOMY);
    let Action::Start(Entry::Form { formation, counted, .. }) = founder.feed(LATER, Event::Done(Ok(()))) else {
        panic!("a forms no cluster");
    };
    let ids = |config: &Config| {
        derive_ids(&Config {
            formation,
            ..config.clone()
        })
        .unwrap()
    };
    let mut formed = running(&["a", "b", "c"], Some("etcd-cluster"));
    let cluster = formed.cluster.as_mut().unwrap();
    cluster.cluster_id = ids(&a).1;
    for (member, config) in cluster.members.iter_mut().zip([&a, &b, &c]) {
        member.id = ids(config).0.0;
    }
    cluster.members[1].client_urls.clear();
    (formed.is_current, formed.counted) = (false, counted);
    let mut later = joining(
        &Config {
            birth: api::Birth(b.birth.0 + 1),
            ..b.clone()
        },
        Event::Empty(None),
    );
    for (lifecycle, follows) in [(&mut follower, true), (&mut later, false)] {
        let action = decide(lifecycle, &[("a", formed.clone())], ROOMY);
        assert_eq!(matches!(action, Some(Action::Start(Entry::Form { .. }))), follows, "{action:?}");
    }
}

#[test]
fn a_formation_has_its_own_ids_which_prove_the_flags() {
    let flags = config("a", &["a", "b", "c"]);
    let formed = Config {
        formation: 77,
        ..config("b", &["a", "b", "c"])
    };
    let (member, cluster) = derive_ids(&formed).unwrap();
    assert_ne!(cluster, derive_ids(&flags).unwrap().1);
    assert_eq!(formation_of(&flags, cluster, [MemberId(5), member].into_iter()), Some(77));
    let other = Config {
        initial_cluster_token: "other".to_owned(),
        ..flags
    };
    assert_eq!(formation_of(&other, cluster, [member].into_iter()), None);
}

#[test]
fn a_read_error_is_damage_only_if_it_repeats() {
    let Event::StartFailed(Some(damage)) = unusable() else {
        unreachable!()
    };
    let failed = Event::StartFailed(Some(Damage {
        is_read_error: true,
        ..damage
    }));
    let mut lifecycle = starting();
    assert_eq!(lifecycle.feed(LATER, failed.clone()), Action::Start(Entry::Stored));
    assert_eq!(lifecycle.feed(LATER, failed), Action::List);
}

#[test]
fn the_policy_follows_the_state() {
    use Treatment::{Hold, Redirect, Refuse, Serve};
    let serving = |health| State {
        phase: Phase::Serving,
        health,
    };
    for (health, method, is_serializable, expected) in [
        (Health::Fit, Method::Put, false, Serve),
        (Health::Unfit, Method::Put, false, Redirect),
        (Health::Unfit, Method::Range, true, Serve),
        (Health::Quarantined, Method::Range, false, Redirect),
        (Health::Distrusted, Method::Range, true, Refuse(Refusal::Distrusted)),
        (Health::Distrusted, Method::Status, false, Serve),
    ] {
        assert_eq!(
            treatment(serving(health), false, method, || is_serializable),
            expected,
            "{health:?} {method:?}"
        );
    }
    assert_eq!(
        treatment(serving(Health::Fit), true, Method::Range, || false),
        Refuse(Refusal::Learner)
    );
    for entry in METHODS {
        assert_eq!(treatment(State::default(), false, entry.method, || true), Hold);
    }
}
