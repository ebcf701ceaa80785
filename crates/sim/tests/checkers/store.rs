//! Tests the timeline, response, watch stream and lease checkers with a small history, and with each kind of violation.

use api::pb::etcdserverpb as pb;
use api::pb::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use api::pb::etcdserverpb::request_op::Request;
use api::pb::etcdserverpb::response_op::Response;
use api::pb::mvccpb::event::EventType;
use api::pb::mvccpb::{Event, KeyValue};
use sim::checkers::answers::{self, Call, Fault};
use sim::checkers::follow::{self, Follower};
use sim::checkers::leases::Leases;
use sim::checkers::timeline::{self, Timeline};

fn kv(key: &'static str, value: &'static str, (create_revision, mod_revision, version): (i64, i64, i64)) -> KeyValue {
    KeyValue {
        key: key.into(),
        value: value.into(),
        create_revision,
        mod_revision,
        version,
        lease: 0,
    }
}

fn event(kind: EventType, kv: KeyValue) -> Event {
    Event {
        r#type: kind as i32,
        kv: Some(kv),
        prev_kv: None,
    }
}

fn a() -> KeyValue {
    kv("a", "1", (2, 2, 1))
}

fn b() -> KeyValue {
    kv("b", "2", (3, 3, 1))
}

fn a_again() -> KeyValue {
    kv("a", "3", (2, 4, 2))
}

/// Revision 2 puts a=1, and 3 puts b=2. Revision 4 is a transaction that puts a=3 and deletes b.
fn timeline() -> Timeline {
    let mut timeline = Timeline::default();
    timeline.record(2, vec![event(EventType::Put, a())]).unwrap();
    timeline.record(3, vec![event(EventType::Put, b())]).unwrap();
    timeline.record(4, fourth()).unwrap();
    timeline
}

fn fourth() -> Vec<Event> {
    let gone = kv("b", "", (0, 4, 0));
    vec![event(EventType::Put, a_again()), event(EventType::Delete, gone)]
}

#[test]
fn a_history_that_cannot_be_is_refused() {
    let mut timeline = timeline();
    assert_eq!(timeline.record(3, vec![event(EventType::Put, b())]), Ok(()), "seen again");
    let differs = timeline.record(3, vec![event(EventType::Put, kv("b", "9", (3, 3, 1)))]);
    assert!(matches!(*differs.unwrap_err(), timeline::Fault::Differs { revision: 3, .. }));
    let gap = timeline.record(6, vec![event(EventType::Put, kv("c", "1", (6, 6, 1)))]);
    assert!(matches!(*gap.unwrap_err(), timeline::Fault::Gap { .. }));
    let torn = timeline.record(5, vec![event(EventType::Put, kv("a", "4", (2, 5, 4)))]);
    assert!(matches!(*torn.unwrap_err(), timeline::Fault::Impossible { .. }));
}

fn call(times: (u64, u64), request: Request, response: Response) -> Call {
    Call {
        client: 0,
        request,
        stale: None,
        begun: times.0,
        ended: times.1,
        response,
    }
}

fn header(revision: i64) -> Option<pb::ResponseHeader> {
    Some(pb::ResponseHeader {
        revision,
        ..Default::default()
    })
}

fn read(times: (u64, u64), asked: i64, at: i64, kvs: Vec<KeyValue>) -> Call {
    let request = pb::RangeRequest {
        key: "a".into(),
        range_end: "z".into(),
        revision: asked,
        ..Default::default()
    };
    let response = pb::RangeResponse {
        header: header(at),
        count: kvs.len() as i64,
        kvs,
        more: false,
    };
    call(times, Request::RequestRange(request), Response::ResponseRange(response))
}

/// A transaction: if a's version is less than 2, put a=3 and delete b; otherwise read a.
fn txn(succeeded: bool, at: i64, responses: Vec<Response>) -> Call {
    let op = |request| pb::RequestOp { request: Some(request) };
    let put = pb::PutRequest {
        key: "a".into(),
        value: "3".into(),
        prev_kv: true,
        ..Default::default()
    };
    let delete = pb::DeleteRangeRequest {
        key: "b".into(),
        ..Default::default()
    };
    let read = pb::RangeRequest {
        key: "a".into(),
        ..Default::default()
    };
    let request = pb::TxnRequest {
        compare: vec![pb::Compare {
            result: CompareResult::Less as i32,
            target: CompareTarget::Version as i32,
            key: "a".into(),
            target_union: Some(TargetUnion::Version(2)),
            ..Default::default()
        }],
        success: vec![op(Request::RequestPut(put)), op(Request::RequestDeleteRange(delete))],
        failure: vec![op(Request::RequestRange(read))],
    };
    let response = pb::TxnResponse {
        header: header(at),
        succeeded,
        responses: responses
            .into_iter()
            .map(|response| pb::ResponseOp { response: Some(response) })
            .collect(),
    };
    call((0, 1), Request::RequestTxn(request.into()), Response::ResponseTxn(response.into()))
}

fn done(previous: KeyValue) -> Vec<Response> {
    let put = pb::PutResponse {
        header: None,
        prev_kv: Some(previous),
    };
    let delete = pb::DeleteRangeResponse {
        deleted: 1,
        ..Default::default()
    };
    vec![Response::ResponsePut(put), Response::ResponseDeleteRange(delete)]
}

#[test]
fn answers_are_right_at_their_revision() {
    let timeline = timeline();
    let check = |call: Call| answers::check(&timeline, &[call]);
    let is_wrong = |call: Call| matches!(*check(call).unwrap_err(), Fault::Wrong(_));
    assert!(check(read((0, 1), 0, 3, vec![a(), b()])).is_ok());
    assert!(check(read((0, 1), 2, 4, vec![a()])).is_ok(), "an old revision");
    assert!(is_wrong(read((0, 1), 0, 4, vec![a(), b()])), "of the past");
    assert!(is_wrong(read((0, 1), 0, 3, vec![a()])), "something is missing");
    assert!(matches!(*check(read((0, 1), 0, 5, vec![])).unwrap_err(), Fault::Future(_)));

    assert!(check(txn(true, 4, done(a()))).is_ok());
    assert!(is_wrong(txn(true, 4, done(a_again()))), "another previous value");
    assert!(is_wrong(txn(true, 3, done(a()))), "not what revision 3 changed");
    let found = pb::RangeResponse {
        kvs: vec![a_again()],
        count: 1,
        ..Default::default()
    };
    assert!(check(txn(false, 4, vec![Response::ResponseRange(found.clone())])).is_ok());
    assert!(is_wrong(txn(false, 3, vec![Response::ResponseRange(found)])), "the other branch");
}

#[test]
fn answers_follow_real_time() {
    let timeline = timeline();
    let new = read((0, 1), 0, 4, vec![a_again()]);
    let old = read((2, 3), 0, 3, vec![a(), b()]);
    let found = answers::check(&timeline, &[new.clone(), old.clone()]);
    assert!(matches!(*found.unwrap_err(), Fault::Time(_)));
    let stale = |life, call: &Call| Call {
        stale: Some((0, life)),
        ..call.clone()
    };
    assert!(
        answers::check(&timeline, &[new.clone(), stale(1, &old)]).is_ok(),
        "it may be of the past"
    );
    let back = answers::check(&timeline, &[stale(1, &new), stale(1, &old)]);
    assert!(matches!(*back.unwrap_err(), Fault::Time(_)), "but one member never goes back");
    assert!(
        answers::check(&timeline, &[stale(1, &new), stale(2, &old)]).is_ok(),
        "unless it starts again"
    );
}

#[test]
fn a_write_that_happened_twice_is_found() {
    let mut timeline = timeline();
    assert_eq!(answers::twice(&timeline), None);
    let again = kv("a", "3", (2, 5, 3));
    timeline.record(5, vec![event(EventType::Put, again)]).unwrap();
    assert_eq!(answers::twice(&timeline), Some((4, 5)));
}

fn follower(start_revision: i64) -> Follower {
    Follower::new(pb::WatchCreateRequest {
        key: "a".into(),
        range_end: "z".into(),
        start_revision,
        ..Default::default()
    })
}

fn shown(events: Vec<Event>) -> pb::WatchResponse {
    pb::WatchResponse {
        header: header(4),
        events,
        ..Default::default()
    }
}

#[test]
fn a_watch_shows_everything_once_and_in_order() {
    let timeline = timeline();
    let hear = |start, answers: &[pb::WatchResponse]| -> Result<(), Box<follow::Fault>> {
        let mut follower = follower(start);
        answers.iter().try_for_each(|answer| follower.hear(&timeline, answer))?;
        follower.finish(&timeline, 4)
    };
    let (first, second) = (vec![event(EventType::Put, a())], vec![event(EventType::Put, b())]);
    let both = [first.clone(), second.clone()].concat();
    assert_eq!(hear(1, &[shown(both.clone()), shown(fourth())]), Ok(()));
    assert_eq!(hear(4, &[shown(fourth())]), Ok(()), "resumed");
    let is_missing =
        |result: Result<(), Box<follow::Fault>>| matches!(*result.unwrap_err(), follow::Fault::Missing { .. });
    let is_unexpected =
        |result: Result<(), Box<follow::Fault>>| matches!(*result.unwrap_err(), follow::Fault::Unexpected { .. });
    assert!(is_missing(hear(1, &[shown(first.clone()), shown(fourth())])));
    assert!(is_missing(hear(1, &[shown(both.clone())])), "the last one");
    assert!(
        is_missing(hear(1, &[shown(both.clone()), shown(vec![])])),
        "a bookmark that is not true"
    );
    assert!(is_unexpected(hear(1, &[shown(both.clone()), shown(second)])), "twice");
    assert!(
        is_unexpected(hear(1, &[shown(both), shown(fourth()[..1].to_vec())])),
        "half a transaction"
    );
    assert!(is_unexpected(hear(3, &[shown(first)])), "not asked for");
}

#[test]
fn a_watch_goes_on_behind_a_compaction() {
    let timeline = timeline();
    let compacted = |compact_revision| pb::WatchResponse {
        canceled: true,
        compact_revision,
        ..Default::default()
    };
    let mut behind = follower(1);
    assert_eq!(behind.hear(&timeline, &compacted(3)), Ok(()));
    assert_eq!(behind.request().start_revision, 3);
    assert!(behind.hear(&timeline, &shown(fourth())).is_err(), "one revision late");
    let mut ahead = follower(3);
    let refused = ahead.hear(&timeline, &compacted(3));
    assert!(matches!(*refused.unwrap_err(), follow::Fault::NotCompacted { .. }));
}

#[test]
fn a_lease_lives_as_long_as_it_was_told() {
    const SECOND: u64 = 1_000_000_000;
    let mut leases = Leases::new(100_000);
    leases.lives(1, 0, 11);
    leases.lives(1, 4 * SECOND, 11);
    assert!(leases.clone().ends(1, 13 * SECOND).is_err(), "it was renewed");
    assert!(leases.clone().ends(1, 14 * SECOND).is_ok(), "by a clock that runs a tenth too fast");
    leases.unwanted(1);
    assert!(leases.ends(1, 5 * SECOND).is_ok());
}
