//! Tests the timeline, response, watch stream and lease checkers with a small history, and with each kind of violation.

use api::pb::etcdserverpb as pb;
use api::pb::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use api::pb::etcdserverpb::request_op::Request;
use api::pb::etcdserverpb::response_op::Response;
use api::pb::mvccpb::event::EventType;
use api::pb::mvccpb::{Event, KeyValue};
use sim::checkers::leases::Leases;
use sim::checkers::responses::{self, Call, Fault};
use sim::checkers::timeline::{self, Timeline};
use sim::checkers::watch_stream::{self, WatchChecker};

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
    let deleted = kv("b", "", (0, 4, 0));
    vec![event(EventType::Put, a_again()), event(EventType::Delete, deleted)]
}

#[test]
fn timeline_rejects_impossible_history() {
    let mut timeline = timeline();
    assert_eq!(
        timeline.record(3, vec![event(EventType::Put, b())]),
        Ok(()),
        "a second observer agrees"
    );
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

fn read(times: (u64, u64), requested: i64, at: i64, kvs: Vec<KeyValue>) -> Call {
    let request = pb::RangeRequest {
        key: "a".into(),
        range_end: "z".into(),
        revision: requested,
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

fn success_responses(previous: KeyValue) -> Vec<Response> {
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
fn responses_must_match_their_revision() {
    let timeline = timeline();
    let check = |call: Call| responses::check(&timeline, &[call]);
    let is_wrong = |call: Call| matches!(*check(call).unwrap_err(), Fault::Wrong(_));
    assert!(check(read((0, 1), 0, 3, vec![a(), b()])).is_ok());
    assert!(check(read((0, 1), 2, 4, vec![a()])).is_ok(), "an old revision");
    assert!(is_wrong(read((0, 1), 0, 4, vec![a(), b()])), "stale content");
    assert!(is_wrong(read((0, 1), 0, 3, vec![a()])), "a key is missing");
    assert!(matches!(*check(read((0, 1), 0, 5, vec![])).unwrap_err(), Fault::Future(_)));

    assert!(check(txn(true, 4, success_responses(a()))).is_ok());
    assert!(is_wrong(txn(true, 4, success_responses(a_again()))), "another previous value");
    assert!(is_wrong(txn(true, 3, success_responses(a()))), "not what revision 3 changed");
    let found = pb::RangeResponse {
        kvs: vec![a_again()],
        count: 1,
        ..Default::default()
    };
    assert!(check(txn(false, 4, vec![Response::ResponseRange(found.clone())])).is_ok());
    assert!(is_wrong(txn(false, 3, vec![Response::ResponseRange(found)])), "the other branch");
}

#[test]
fn responses_must_respect_real_time_order() {
    let timeline = timeline();
    let new = read((0, 1), 0, 4, vec![a_again()]);
    let old = read((2, 3), 0, 3, vec![a(), b()]);
    let found = responses::check(&timeline, &[new.clone(), old.clone()]);
    assert!(matches!(*found.unwrap_err(), Fault::Time(_)));
    let stale = |incarnation, call: &Call| Call {
        stale: Some((0, incarnation)),
        ..call.clone()
    };
    assert!(
        responses::check(&timeline, &[new.clone(), stale(1, &old)]).is_ok(),
        "a serializable read may be stale"
    );
    let back = responses::check(&timeline, &[stale(1, &new), stale(1, &old)]);
    assert!(
        matches!(*back.unwrap_err(), Fault::Time(_)),
        "one incarnation's revisions never decrease"
    );
    assert!(
        responses::check(&timeline, &[stale(1, &new), stale(2, &old)]).is_ok(),
        "a restarted member may be behind"
    );
}

#[test]
fn duplicate_put_is_detected() {
    let mut timeline = timeline();
    assert_eq!(responses::find_duplicate_put(&timeline), None);
    let again = kv("a", "3", (2, 5, 3));
    timeline.record(5, vec![event(EventType::Put, again)]).unwrap();
    assert_eq!(responses::find_duplicate_put(&timeline), Some((4, 5)));
}

fn checker(start_revision: i64) -> WatchChecker {
    WatchChecker::new(pb::WatchCreateRequest {
        key: "a".into(),
        range_end: "z".into(),
        start_revision,
        ..Default::default()
    })
}

fn watch_response(events: Vec<Event>) -> pb::WatchResponse {
    pb::WatchResponse {
        header: header(4),
        events,
        ..Default::default()
    }
}

#[test]
fn watch_must_deliver_each_event_once_in_order() {
    let timeline = timeline();
    let check = |start, responses: &[pb::WatchResponse]| -> Result<(), Box<watch_stream::Fault>> {
        let mut checker = checker(start);
        responses.iter().try_for_each(|response| checker.observe(&timeline, response))?;
        checker.finish(&timeline, 4)
    };
    let (first, second) = (vec![event(EventType::Put, a())], vec![event(EventType::Put, b())]);
    let both = [first.clone(), second.clone()].concat();
    assert_eq!(check(1, &[watch_response(both.clone()), watch_response(fourth())]), Ok(()));
    assert_eq!(check(4, &[watch_response(fourth())]), Ok(()), "resumed");
    let is_missing = |result: Result<(), Box<watch_stream::Fault>>| {
        matches!(*result.unwrap_err(), watch_stream::Fault::Missing { .. })
    };
    let is_unexpected = |result: Result<(), Box<watch_stream::Fault>>| {
        matches!(*result.unwrap_err(), watch_stream::Fault::Unexpected { .. })
    };
    assert!(is_missing(check(1, &[watch_response(first.clone()), watch_response(fourth())])));
    assert!(
        is_missing(check(1, &[watch_response(both.clone())])),
        "the last revision is missing"
    );
    assert!(
        is_missing(check(1, &[watch_response(both.clone()), watch_response(vec![])])),
        "a progress notification skips events"
    );
    assert!(
        is_unexpected(check(1, &[watch_response(both.clone()), watch_response(second)])),
        "twice"
    );
    assert!(
        is_unexpected(check(1, &[watch_response(both), watch_response(fourth()[..1].to_vec())])),
        "half a transaction"
    );
    assert!(is_unexpected(check(3, &[watch_response(first)])), "before the start revision");
}

#[test]
fn watch_resumes_at_compact_revision() {
    let timeline = timeline();
    let compacted = |compact_revision| pb::WatchResponse {
        canceled: true,
        compact_revision,
        ..Default::default()
    };
    let mut behind = checker(1);
    assert_eq!(behind.observe(&timeline, &compacted(3)), Ok(()));
    assert_eq!(behind.request().start_revision, 3);
    assert!(behind.observe(&timeline, &watch_response(fourth())).is_err(), "one revision late");
    let mut ahead = checker(3);
    let refused = ahead.observe(&timeline, &compacted(3));
    assert!(matches!(*refused.unwrap_err(), watch_stream::Fault::NotCompacted { .. }));
}

#[test]
fn lease_must_not_expire_before_its_ttl() {
    const SECOND: u64 = 1_000_000_000;
    let mut leases = Leases::new(100_000);
    leases.record_ttl(1, 0, 11);
    leases.record_ttl(1, 4 * SECOND, 11);
    assert!(leases.clone().record_revoked(1, 13 * SECOND).is_err(), "it was renewed");
    assert!(
        leases.clone().record_revoked(1, 14 * SECOND).is_ok(),
        "a member's clock may run 10% fast"
    );
    leases.record_revoke_request(1);
    assert!(leases.record_revoked(1, 5 * SECOND).is_ok());
}
