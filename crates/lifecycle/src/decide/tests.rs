//! Transcripts of the decision. The member is always m2, and its cluster has the voters m1 to m3 unless a test says
//! otherwise.

use api::{Birth, ClusterId};
use member::{Member, State};

use super::*;
use crate::REVISION_BUMP;
use crate::lineage::{Lineage, Predecessor};
use crate::owner::Owner;
use crate::removal::Reception;
use crate::succession::{Founder, Observer, Suspect};
use crate::survey::{ExistingCluster, Status};

const OLD: ClusterId = ClusterId(100);
const OWNER: Owner = Owner {
    member: MemberId(2),
    cluster: OLD,
    birth: Some(Birth(1)),
};

fn members(ids: &[u64]) -> Vec<Member> {
    let member = |&id: &u64| Member {
        id,
        name: format!("m{id}"),
        peer_urls: vec![format!("m{}", id % 10)],
        ..Member::default()
    };
    ids.iter().map(member).collect()
}

pub(crate) fn standing(force: Force) -> Standing {
    Standing {
        owner: OWNER,
        force,
        bump: REVISION_BUMP,
        election: Duration::from_secs(1),
        name: "m2".to_owned(),
        peer_urls: vec!["m2".to_owned()],
        member_dir: "/data/member".into(),
        last: (2, 50),
        others: members(&[1, 3]),
        is_alone: false,
        needed_among: None,
        recovery: None,
        placed: None,
        is_misplaced: false,
        verdict: None,
    }
}

fn one_of_two(force: Force) -> Standing {
    Standing {
        others: members(&[1]),
        needed_among: Some(2),
        ..standing(force)
    }
}

pub(crate) fn recovered(recovery: Recovery, force: Force) -> Standing {
    Standing {
        others: Vec::new(),
        is_alone: true,
        needed_among: Some(1),
        recovery: Some(recovery),
        ..standing(force)
    }
}

pub(crate) fn rivals() -> Recovery {
    Recovery::Of(Rivals::of_forced(OWNER, &members(&[1, 3])))
}

/// A response such as `m1 serves`.
fn response(words: &str) -> Response {
    let (url, state) = words.split_once(' ').unwrap();
    let id: u64 = url[1..].parse().unwrap();
    let running = |cluster_id, birth, ids: &[u64], is_current| Status {
        member: Some(MemberId(id)),
        cluster: Some(ExistingCluster {
            cluster_id,
            birth: Some(Birth(birth)),
            members: members(ids),
            is_restored: false,
        }),
        is_current,
        ..Status::default()
    };
    let forced = |ids: &[u64], is_current| {
        let old = State {
            members: members(&[1, 2, 3]).into_iter().map(|it| (it.id, it)).collect(),
            ..State::default()
        };
        let predecessor = Predecessor::new(Some(OLD), OWNER.birth, MemberId(1), &old);
        Status {
            lineage: Some(Lineage::new(OLD, MemberId(1), predecessor, &[])),
            ..running(OLD, 2, ids, is_current)
        }
    };
    let claiming = |member, index| Status {
        claim: Some(Claim {
            member: MemberId(member),
            last: (2, index),
        }),
        ..Status::default()
    };
    let status = match state {
        "serves" => running(OLD, 1, &[1, 2, 3], true),
        "has no leader" => running(OLD, 1, &[1, 2, 3], false),
        "serves a restore" => running(ClusterId(200), 200, &[1, 2, 3], true),
        "serves a stranger" => running(ClusterId(300), 300, &[11, 13], true),
        "has added it again" => running(OLD, 1, &[1, 12, 3], true),
        "has added it by mistake" => running(ClusterId(300), 300, &[11, 12, 13], true),
        "was founded again" => running(OLD, 9, &[1, 2, 3], true),
        "was forced" => forced(&[1], false),
        "was forced, has grown, and has no leader" => forced(&[1, 14, 15], false),
        "was forced without a label" => running(OLD, 1, &[1, 13], false),
        "was restored, and has no leader" => running(ClusterId(200), 200, &[1, 2, 3], false),
        "has joined what was forced from later data of m2" => Status {
            member: Some(MemberId(13)),
            ..running(OLD, 1, &[2, 11, 13], false)
        },
        "serves alone" => forced(&[1], true),
        "has joined the forced one" => running(OLD, 2, &[1, 13], false),
        "was forced, and replays" => Status {
            cluster: running(OLD, 1, &[1, 2, 3], false).cluster,
            ..forced(&[], false)
        },
        "claims with more" => claiming(id, 60),
        "claims with as much" => claiming(id, 50),
        "claims with less" => claiming(id, 40),
        "claims under another ID" => claiming(77, 60),
        _ => panic!("{words}"),
    };
    Response {
        url: url.to_owned(),
        status,
    }
}

pub(crate) fn responses(words: &str) -> Vec<Response> {
    words
        .split("; ")
        .filter(|it| !["silence", "a reset"].contains(it))
        .map(response)
        .collect()
}

fn show(decision: &Decision) -> String {
    match decision {
        Decision::Start(Course::Resume) => "resume".to_owned(),
        Decision::Start(Course::Force { bump: 0 }) => "force".to_owned(),
        Decision::Start(Course::Force { .. }) => "force and bump".to_owned(),
        Decision::Survey { claim: Some(_), .. } => "claim and ask".to_owned(),
        Decision::Survey { claim: None, .. } => "withdraw and ask".to_owned(),
        Decision::Superseded(_) => "superseded".to_owned(),
        Decision::Refuse { spent: Some(spent), .. } => format!("refuse and spend {spent:?}"),
        Decision::Refuse { spent: None, .. } => "refuse".to_owned(),
    }
}

/// The first line is the decision without a survey. Each further one is `SECONDS: RESPONSES => DECISION`.
#[track_caller]
fn play(standing: Standing, transcript: &[&str]) {
    let (mut inquiry, first) = Inquiry::begin(standing, Duration::ZERO);
    assert_eq!(show(&first), transcript[0]);
    for line in &transcript[1..] {
        let (seconds, rest) = line.split_once(": ").unwrap();
        let (heard, expected) = rest.split_once(" => ").unwrap();
        let now = Duration::from_secs_f64(seconds.parse().unwrap());
        assert_eq!(show(&inquiry.hear(now, &responses(heard), heard == "a reset")), expected, "{line}");
    }
}

#[test]
fn a_member_without_a_usable_flag_asks_nobody() {
    for force in [Force::No, Force::Completed, Force::Spent] {
        play(standing(force), &["resume"]);
    }
}

#[test]
fn a_force_waits_for_the_others_to_elect_a_leader_unless_their_ports_are_closed() {
    play(standing(Force::Once), &["claim and ask", "0.1: silence => force and bump"]);
    play(
        standing(Force::Once),
        &["claim and ask", "2: silence => claim and ask", "4.2: silence => force and bump"],
    );
    play(
        standing(Force::Once),
        &[
            "claim and ask",
            "0.1: m1 has no leader => claim and ask",
            "0.4: silence => claim and ask",
            "4: m1 has no leader => force and bump",
        ],
    );
}

#[test]
fn a_dropped_connection_is_no_closed_port() {
    play(
        standing(Force::Once),
        &[
            "claim and ask",
            "0.1: a reset => claim and ask",
            "0.4: m1 serves alone => refuse and spend Force",
        ],
    );
}

#[test]
fn a_living_cluster_spends_the_force() {
    for living in [
        "m1 was forced, has grown, and has no leader",
        "m3 has joined the forced one",
        "m3 has joined what was forced from later data of m2",
        "m3 was forced without a label",
        "m3 was restored, and has no leader",
        "m3 serves",
        "m1 serves alone",
        "m1 serves a restore",
        "m1 serves a stranger",
    ] {
        let line = format!("0.1: {living} => refuse and spend Force");
        play(standing(Force::Once), &["claim and ask", &line]);
    }
    play(standing(Force::Twice), &["force and bump"]);
}

#[test]
fn one_of_two_voters_forces_again_and_keeps_its_revision() {
    for force in [Force::Once, Force::Completed] {
        play(one_of_two(force), &["claim and ask", "4: m1 has no leader => force"]);
        play(
            one_of_two(force),
            &["claim and ask", "1: m1 serves alone => refuse and spend Force"],
        );
    }
    play(one_of_two(Force::Spent), &["resume"]);
}

#[test]
fn of_two_survivors_the_one_with_less_data_gives_way() {
    play(
        standing(Force::Once),
        &[
            "claim and ask",
            "0.1: m3 claims with more => withdraw and ask",
            "5: m1 claims with as much => withdraw and ask",
            // Its port changes hands when its member starts.
            "5.3: silence => claim and ask",
            "20: m1 was forced => claim and ask",
            "21: m1 serves alone => refuse and spend Force",
        ],
    );
    play(
        standing(Force::Once),
        &[
            "claim and ask",
            // It may have decided before this claim was public.
            "5: m1 claims with less => claim and ask",
            "10: m3 claims with as much => claim and ask",
            "14: silence => force and bump",
        ],
    );
}

#[test]
fn a_withdrawn_claim_is_public_again_before_the_last_survey() {
    play(
        standing(Force::Once),
        &[
            "claim and ask",
            "0.1: m3 claims with more => withdraw and ask",
            "5: silence => claim and ask",
            "6: silence => force and bump",
        ],
    );
}

#[test]
fn a_rival_may_have_the_id_of_another_birth() {
    play(
        recovered(rivals(), Force::No),
        &["claim and ask", "4: m1 claims under another ID => withdraw and ask"],
    );
}

#[test]
fn a_recovered_member_asks_before_its_first_start() {
    play(recovered(rivals(), Force::No), &["claim and ask", "0.1: silence => resume"]);
    for force in [Force::No, Force::Once] {
        play(
            recovered(rivals(), force),
            &["claim and ask", "0.1: m1 serves => refuse and spend Recovery"],
        );
    }
    for recovery in [Recovery::Refused, Recovery::Unreadable("corrupt".to_owned())] {
        play(recovered(recovery.clone(), Force::No), &["refuse"]);
        play(recovered(recovery, Force::Twice), &["resume"]);
    }
}

/// m2 has found that m1 serves alone.
pub(crate) fn verdict() -> Verdict {
    let observer = Observer {
        owner: OWNER,
        members: members(&[1, 2, 3]),
        lineage: None,
    };
    let suspect = Suspect {
        address: (MemberId(1), "m1".to_owned()),
        reception: Reception::Removed,
    };
    observer.judge(&suspect, &response("m1 serves alone").status).unwrap()
}

#[test]
fn only_an_unspent_force_overrules_a_verdict() {
    let superseded = |force| Standing {
        verdict: Some(verdict()),
        ..standing(force)
    };
    for force in [Force::No, Force::Completed, Force::Spent] {
        play(superseded(force), &["superseded"]);
    }
    play(superseded(Force::Once), &["claim and ask", "0.1: silence => force and bump"]);
}

#[test]
fn a_verdict_ends_when_its_cause_is_undone_and_not_by_silence() {
    for (heard, ends) in [
        ("silence", false),
        ("m1 serves alone", false),
        ("m1 was forced, and replays", false),
        ("m1 was founded again", false),
        ("m1 serves a restore", false),
        ("m3 has no leader", false),
        ("m1 has no leader; m3 has joined the forced one", false),
        ("m1 has no leader", true),
        ("m1 has no leader; m3 serves a stranger", true),
    ] {
        assert_eq!(verdict().review(&responses(heard)).is_none(), ends, "{heard}");
    }
}

#[test]
fn a_verdict_condemns_only_the_data_that_it_names() {
    let applies = |owner| Verdict::of(verdict().record, owner, &[]).is_some();
    assert!(applies(OWNER) && applies(Owner { birth: None, ..OWNER }));
    assert!(!applies(Owner {
        birth: Some(Birth(2)),
        ..OWNER
    }));
    assert!(!applies(Owner {
        cluster: ClusterId(200),
        ..OWNER
    }));
    assert!(!applies(Owner {
        member: MemberId(12),
        ..OWNER
    }));
}

/// m2 has lost its data, and has founded a cluster with its old IDs.
fn founder() -> Founder {
    Founder {
        owner: Owner {
            birth: Some(Birth(9)),
            ..OWNER
        },
        name: "m2".to_owned(),
        peer_urls: vec!["m2".to_owned()],
    }
}

fn called_by(heard: &str) -> Option<Verdict> {
    founder().judge(&(MemberId(1), "m1".to_owned()), &response(heard).status, OWNER.member)
}

#[test]
fn a_founder_stops_only_for_a_working_cluster_that_lists_it() {
    for (heard, stops) in [
        ("m1 serves", true),
        ("m1 serves a restore", true),
        ("m1 has added it again", true),
        ("m1 has added it by mistake", false),
        ("m1 has no leader", false),
        ("m1 serves a stranger", false),
        ("m1 serves alone", false),
        ("m1 was founded again", false),
    ] {
        assert_eq!(called_by(heard).is_some(), stops, "{heard}");
    }
    let while_replaying = founder().judge(&(MemberId(1), "m1".to_owned()), &response("m1 serves").status, MemberId(0));
    assert_eq!(while_replaying, None);
}

#[test]
fn a_founder_knows_a_stranger_only_while_it_is_the_only_voter() {
    let is_stranger = |ids: &[u64], learner: u64| {
        let listed = members(ids).into_iter().map(|it| {
            let is_learner = it.id == learner;
            (it.id, Member { is_learner, ..it })
        });
        let state = State {
            members: listed.collect(),
            ..State::default()
        };
        founder().is_stranger(MemberId(1), &state)
    };
    assert!(is_stranger(&[2], 0) && is_stranger(&[2, 3], 3));
    assert!(!is_stranger(&[2, 3], 0), "it has grown");
    assert!(!is_stranger(&[1, 2], 1), "its own learner");
}

#[test]
fn a_mistaken_founding_stays_condemned() {
    let mut verdict = called_by("m1 serves").unwrap();
    for heard in ["silence", "m1 serves", "m1 was founded again"] {
        assert!(verdict.review(&responses(heard)).is_some(), "{heard}");
    }
    let alone = Standing {
        others: Vec::new(),
        is_alone: true,
        verdict: Some(verdict),
        ..standing(Force::No)
    };
    play(alone, &["superseded"]);
}
