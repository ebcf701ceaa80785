//! Tests the semantics of the Watch API, one rule at a time.

use super::*;

#[test]
fn watch_starts_after_the_current_revision() {
    let mut store = Store::new(1 << 20);
    store.put(b"a", b"0");
    let client = store.stream();
    client.create(watch(b"a", b""));
    store.put(b"a", b"1");
    store.put(b"b", b"1");
    store.delete(b"a");
    assert_eq!(client.wakes(), 1);
    assert_eq!(
        summarize(&client.receive(&store)),
        ["0 created rev 2", "0 a=1@3 rev 3", "0 a-@5 rev 5"]
    );
    store.put(b"a", b"2");
    assert_eq!(client.wakes(), 1, "an idle poll rearms the wakeup");
    assert_eq!(summarize(&client.receive(&store)), ["0 a=2@6 rev 6"]);
}

#[test]
fn ranges_match_keys_at_their_bounds() {
    let mut store = Store::new(1 << 20);
    let client = store.stream();
    for (key, end) in [
        (&b"b"[..], &b"d"[..]),
        (b"b", b"\0"),
        (b"", b"\0"),
        (b"c", b""),
        (b"", b"c"),
        (b"", b""),
    ] {
        client.create(watch(Box::leak(key.into()), Box::leak(end.into())));
    }
    client.receive(&store);
    for key in [&b"\0"[..], b"a", b"b", b"c", b"d", b"\xff"] {
        store.put(key, b"v");
        let mut ids: Vec<_> = client.receive(&store).iter().map(|response| response.watch_id).collect();
        ids.sort_unstable();
        let expected: &[i64] = match key {
            b"\0" => &[2, 4, 5],
            b"a" => &[2, 4],
            b"b" => &[0, 1, 2, 4],
            b"c" => &[0, 1, 2, 3],
            _ => &[1, 2],
        };
        assert_eq!(ids, expected, "{}", key.escape_ascii());
    }
}

#[test]
fn invalid_create_requests_are_rejected() {
    let mut store = Store::new(1 << 20);
    store.put(b"a", b"1");
    let client = store.stream();
    client.create(watch(b"b", b"a"));
    client.create(watch(b"b", b"b"));
    client.create(WatchCreateRequest {
        start_revision: -1,
        ..watch(b"b", b"a")
    });
    client.create(WatchCreateRequest {
        watch_id: 7,
        ..watch(b"b", b"")
    });
    client.create(WatchCreateRequest {
        watch_id: 7,
        ..watch(b"c", b"")
    });
    client
        .stream
        .refuse("rpc error: code = PermissionDenied desc = etcdserver: permission denied");
    let responses = client.receive(&store);
    assert_eq!(
        summarize(&responses),
        [
            "-1 created canceled mvcc: watcher range is empty rev 2",
            "-1 created canceled mvcc: watcher range is empty rev 2",
            "-1 created canceled etcdserver: mvcc: required revision has been compacted rev 2",
            "7 created rev 2",
            "-1 created canceled mvcc: duplicate watch ID provided on the WatchStream rev 2",
            "-1 created canceled rpc error: code = PermissionDenied desc = etcdserver: permission denied rev 2",
        ]
    );
    assert_eq!(store.hub.metrics().watchers, 1);
}

#[test]
fn watch_ids_are_unique_per_stream() {
    let store = Store::new(1 << 20);
    let client = store.stream();
    let id = |request| {
        client.create(request);
        client.receive(&store)[0].watch_id
    };
    assert_eq!(id(watch(b"a", b"")), 0);
    assert_eq!(
        id(WatchCreateRequest {
            watch_id: 2,
            ..watch(b"a", b"")
        }),
        2
    );
    assert_eq!(id(watch(b"a", b"")), 1);
    assert_eq!(id(watch(b"a", b"")), 3, "2 is taken");
    client.cancel(1);
    client.cancel(99);
    assert_eq!(summarize(&client.receive(&store)), ["1 canceled rev 1"]);
    assert_eq!(
        id(WatchCreateRequest {
            watch_id: 1,
            ..watch(b"a", b"")
        }),
        1
    );
    assert_eq!(id(watch(b"a", b"")), 4);
    assert_eq!(store.hub.metrics().watchers, 5);
    drop(client);
    assert_eq!(store.hub.metrics(), WatchMetrics::default());
}

#[test]
fn watcher_gets_old_events_then_new_ones() {
    let mut store = Store::new(1 << 20);
    for n in 0..5 {
        store.put(b"a", n.to_string().as_bytes());
    }
    store.delete(b"a");
    let client = store.stream();
    client.create(WatchCreateRequest {
        start_revision: 4,
        prev_kv: true,
        ..watch(b"a", b"")
    });
    client.create(WatchCreateRequest {
        start_revision: 9,
        ..watch(b"a", b"")
    });
    assert_eq!(client.wakes(), 1);
    assert_eq!(
        summarize(&client.receive(&store)),
        ["0 created rev 7", "1 created rev 7", "0 a=2@4(1) a=3@5(2) a=4@6(3) a-@7(4) rev 7"]
    );
    store.put(b"a", b"x");
    store.put(b"a", b"y");
    assert_eq!(
        summarize(&client.receive(&store)),
        ["0 a=x@8 rev 8", "1 a=y@9 rev 9", "0 a=y@9(x) rev 9"]
    );
    assert_eq!(store.hub.metrics().slow_watchers, 0);
}

#[test]
fn filters_apply_within_a_transaction() {
    let mut store = Store::new(1 << 20);
    let client = store.stream();
    let filtered = |filters: &[i32]| WatchCreateRequest {
        filters: filters.to_vec(),
        ..watch(b"a", b"c")
    };
    for filters in [&[][..], &[0], &[1], &[0, 1], &[5]] {
        client.create(filtered(filters));
    }
    client.receive(&store);
    store.put(b"b", b"1");
    store.write(&[(b"a", Some(b"2")), (b"x", Some(b"2")), (b"b", None)]);
    store.hub.dispatch();
    let responses = summarize(&client.receive(&store));
    assert_eq!(
        responses,
        [
            "0 b=1@2 rev 2",
            "2 b=1@2 rev 2",
            "4 b=1@2 rev 2",
            "0 a=2@3 b-@3 rev 3",
            "1 b-@3 rev 3",
            "2 a=2@3 rev 3",
            "4 a=2@3 b-@3 rev 3",
        ]
    );
}

#[test]
fn watchers_below_the_compact_revision_are_cancelled() {
    let mut store = Store::new(1 << 20);
    for n in 0..8 {
        store.put(b"a", n.to_string().as_bytes());
    }
    store.compact(6);
    let client = store.stream();
    client.create(WatchCreateRequest {
        start_revision: 5,
        ..watch(b"a", b"")
    });
    client.create(WatchCreateRequest {
        start_revision: 6,
        prev_kv: true,
        ..watch(b"a", b"")
    });
    assert_eq!(
        summarize(&client.receive(&store)),
        [
            "0 created rev 9",
            "1 created rev 9",
            "0 canceled compacted 6 rev 0",
            // The event at revision 6 has no `prev_kv`, because revision 5 is compacted.
            "1 a=4@6 a=5@7(4) a=6@8(5) a=7@9(6) rev 9",
        ]
    );
    // The compacted watcher stays on the stream, and suppresses progress, until the client cancels it.
    client.progress();
    client.create(WatchCreateRequest {
        watch_id: 1,
        ..watch(b"a", b"")
    });
    client.cancel(0);
    client.progress();
    assert_eq!(
        summarize(&client.receive(&store)),
        [
            "-1 created canceled mvcc: duplicate watch ID provided on the WatchStream rev 9",
            "0 canceled rev 9",
            "-1 rev 9"
        ]
    );
}

#[test]
fn progress_request_needs_all_watchers_synced() {
    let mut store = Store::new(1 << 20);
    let client = store.stream();
    client.progress();
    assert_eq!(client.receive(&store), []);
    client.create(watch(b"a", b""));
    store.put(b"a", b"1");
    client.progress();
    // In order: the event comes before the progress that includes it.
    assert_eq!(summarize(&client.receive(&store)), ["0 created rev 1", "0 a=1@2 rev 2", "-1 rev 2"]);
    client.create(WatchCreateRequest {
        start_revision: 1,
        ..watch(b"b", b"")
    });
    client.progress();
    assert_eq!(
        summarize(&client.receive(&store)),
        ["1 created rev 2"],
        "no progress while a watcher lags"
    );
    client.progress();
    assert_eq!(summarize(&client.receive(&store)), ["-1 rev 2"]);
    client.create(WatchCreateRequest {
        start_revision: 5,
        ..watch(b"b", b"")
    });
    client.progress();
    assert_eq!(
        summarize(&client.receive(&store)),
        ["2 created rev 2"],
        "no progress below a start revision"
    );
}

#[test]
fn periodic_progress_goes_to_idle_watchers() {
    let mut store = Store::new(1 << 20);
    let client = store.stream();
    client.create(WatchCreateRequest {
        progress_notify: true,
        ..watch(b"a", b"")
    });
    client.create(watch(b"a", b""));
    client.create(WatchCreateRequest {
        progress_notify: true,
        ..watch(b"b", b"")
    });
    client.receive(&store);
    store.put(b"a", b"1");
    client.receive(&store);
    client.stream.notify_progress();
    assert_eq!(summarize(&client.receive(&store)), ["2 rev 2"], "0 has just seen an event");
    client.stream.notify_progress();
    assert_eq!(summarize(&client.receive(&store)), ["0 rev 2", "2 rev 2"]);
    let (base, tenth) = (Duration::from_secs(600), Duration::from_secs(60));
    for random in [0, 1, u64::MAX, 12345678901234567] {
        let interval = progress_interval(base, random);
        assert!(interval >= base && interval < base + tenth);
    }
    assert_eq!(progress_interval(Duration::from_millis(1), 0), SHORTEST_PROGRESS_INTERVAL);
}

#[test]
fn large_responses_are_fragmented_on_request() {
    let mut store = Store::new(16 << 10);
    let value = vec![b'x'; 10 << 10];
    let keys: Vec<_> = (0..120).map(|n| format!("k{n:03}")).collect();
    let puts: Vec<Change<'_>> = keys.iter().map(|key| (key.as_bytes(), Some(&value[..]))).collect();
    store.write(&puts);
    store.hub.dispatch();
    let client = store.stream();
    client.create(WatchCreateRequest {
        start_revision: 1,
        fragment: true,
        ..watch(b"k", b"l")
    });
    client.create(WatchCreateRequest {
        start_revision: 1,
        ..watch(b"k", b"l")
    });
    let responses: Vec<_> = client.receive(&store).into_iter().filter(|response| !response.created).collect();
    let (fragmented, unfragmented): (Vec<_>, Vec<_>) =
        responses.into_iter().partition(|response| response.watch_id == 0);
    assert_eq!(unfragmented.len(), 1);
    assert_eq!(
        fragmented.iter().map(|response| response.fragment).collect::<Vec<_>>(),
        [true, true, false]
    );
    let limit = (16 << 10) + (512 << 10);
    assert!(fragmented.iter().all(|response| response.encoded_len() < limit));
    assert!(
        fragmented[0].encoded_len() + fragmented[1].events[0].encoded_len() + 4 >= limit,
        "as much as fits"
    );
    let reassembled: Vec<_> = fragmented.iter().flat_map(|response| response.events.clone()).collect();
    assert_eq!(reassembled, unfragmented[0].events);
    // An oversized event gets a fragment of its own.
    store.write(&[(b"k000", Some(&vec![b'y'; 600 << 10])), (b"k001", Some(b"z"))]);
    store.hub.dispatch();
    let responses: Vec<_> = client
        .receive(&store)
        .into_iter()
        .filter(|response| response.watch_id == 0)
        .collect();
    assert_eq!(
        responses
            .iter()
            .map(|response| (response.events.len(), response.fragment))
            .collect::<Vec<_>>(),
        [(1, true), (1, false)]
    );
}
