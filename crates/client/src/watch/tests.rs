use api::pb::etcdserverpb::watch_request::RequestUnion;
use api::pb::etcdserverpb::{ResponseHeader, WatchCreateRequest, WatchResponse};
use api::pb::mvccpb::{Event, KeyValue};

use super::table::{NO_WATCH, Table, Update};

fn from(start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest {
        start_revision,
        ..Default::default()
    }
}

fn response(watch_id: i64, revision: i64, events: &[i64]) -> WatchResponse {
    let event = |at: &i64| Event {
        kv: Some(KeyValue {
            mod_revision: *at,
            ..Default::default()
        }),
        ..Default::default()
    };
    WatchResponse {
        header: Some(ResponseHeader {
            revision,
            ..Default::default()
        }),
        watch_id,
        events: events.iter().map(event).collect(),
        ..Default::default()
    }
}

fn created(watch_id: i64, revision: i64) -> WatchResponse {
    WatchResponse {
        created: true,
        ..response(watch_id, revision, &[])
    }
}

fn compacted(watch_id: i64, compact_revision: i64) -> WatchResponse {
    WatchResponse {
        canceled: true,
        compact_revision,
        ..response(watch_id, 0, &[])
    }
}

fn requests(table: &mut Table) -> Vec<String> {
    let describe = |request| match request {
        RequestUnion::CreateRequest(it) => format!("create {} at {}", it.watch_id, it.start_revision),
        RequestUnion::CancelRequest(it) => format!("cancel {}", it.watch_id),
        RequestUnion::ProgressRequest(_) => "progress".to_owned(),
    };
    table.take_requests().into_iter().map(describe).collect()
}

#[test]
fn progress_advances_only_the_watches_that_it_covers() {
    let mut table = Table::default();
    let (current, unconfirmed) = (table.add(from(0), 0), table.add(from(3), 0));
    table.receive(created(0, 5));
    (0..5).for_each(|_| table.poll_progress());
    let later = table.add(from(2), 0);
    table.receive(created(2, 9));
    let mut positions_after = |revision| {
        table.poll_progress();
        table.receive(response(NO_WATCH, revision, &[]));
        [current, unconfirmed, later].map(|key| table.position(key))
    };
    assert_eq!([8, 9, 10].map(&mut positions_after), [[9, 3, 2], [10, 3, 2], [11, 3, 11]]);
}

#[test]
fn progress_covers_a_watch_in_an_idle_cluster_once_no_earlier_request_can_be_left() {
    let mut table = Table::default();
    table.poll_progress();
    let key = table.add(from(2), 0);
    table.receive(created(0, 9));
    for position in [2, 10] {
        table.poll_progress();
        table.receive(response(NO_WATCH, 9, &[]));
        assert_eq!(table.position(key), position);
    }
}

#[test]
fn a_current_watch_names_its_position_only_if_the_member_is_elsewhere() {
    let mut table = Table::default();
    let key = table.add(from(8), 7);
    for hidden in [created(0, 7), response(0, 6, &[]), response(0, 7, &[7])] {
        assert_eq!(table.receive(hidden), None);
    }
    assert_eq!(requests(&mut table), ["create 0 at 0"]);
    table.restart();
    for hidden in [created(0, 8), response(0, 9, &[9]), created(1, 9)] {
        assert_eq!(table.receive(hidden), None);
    }
    assert_eq!(requests(&mut table), ["create 0 at 0", "cancel 0", "create 1 at 8"]);
    assert_eq!(
        table.receive(response(1, 9, &[8])),
        Some(Update::Response(key, response(0, 9, &[8])))
    );
    assert_eq!(table.receive(compacted(1, 10)), Some(Update::Response(key, compacted(0, 10))));
    assert_eq!(requests(&mut table), ["cancel 1"]);
    assert!(table.is_empty());
}

#[test]
fn a_rejection_belongs_to_the_oldest_request_even_if_that_was_removed() {
    let mut table = Table::default();
    let keys = [1, 2, 3].map(|start| table.add(from(start), 0));
    table.remove(keys[0]);
    let rejection = WatchResponse {
        canceled: true,
        ..created(NO_WATCH, 5)
    };
    assert_eq!(table.receive(rejection.clone()), None);
    assert_eq!(table.receive(created(1, 5)), None);
    assert_eq!(table.receive(rejection.clone()), Some(Update::Response(keys[2], rejection)));
}

#[test]
fn a_response_in_flight_does_not_satisfy_a_later_progress_request() {
    let mut table = Table::default();
    table.add(from(0), 0);
    table.poll_progress();
    table.request_progress();
    assert_eq!(requests(&mut table), ["create 0 at 0", "progress"]);
    table.receive(response(NO_WATCH, 5, &[]));
    assert_eq!(requests(&mut table), ["progress"]);
    table.receive(response(NO_WATCH, 6, &[]));
    assert!(!table.owes_progress());
}

#[test]
fn a_watch_resumes_within_a_fragmented_revision() {
    let mut table = Table::default();
    let key = table.add(from(2), 0);
    table.receive(WatchResponse {
        fragment: true,
        ..response(0, 5, &[5])
    });
    assert_eq!(table.position(key), 5);
}

/// At that member's own revision, a snapshot with an older compaction would cancel it.
#[test]
fn a_watch_that_is_ahead_of_its_member_names_its_position() {
    let mut table = Table::default();
    table.add(from(8), 7);
    for hidden in [created(0, 3), compacted(0, 5)] {
        assert_eq!(table.receive(hidden), None);
    }
    assert_eq!(requests(&mut table), ["create 0 at 0", "cancel 0", "create 1 at 8"]);
}
