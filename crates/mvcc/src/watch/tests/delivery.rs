//! Tests delivery with slow streams, late dispatch, snapshot installs and many watchers.

use super::*;

#[test]
fn a_slow_stream_falls_behind_and_catches_up() {
    let mut store = Store::new(1 << 20);
    let (slow, fast) = (store.stream(), store.stream());
    for client in [&slow, &fast] {
        client.create(watch(b"a", b"b"));
        client.create(watch(b"x", b""));
        client.receive(&store);
    }
    for n in 0..20_000 {
        store.put(format!("a{}", n % 100).as_bytes(), b"v");
        assert!(fast.receive(&store).len() == 1);
    }
    let metrics = store.hub.metrics();
    assert_eq!((metrics.slow_watchers, metrics.watchers, metrics.events_total), (1, 4, 20_000));
    assert!(slow.stream.backlog() < 300, "bounded");
    // The slow stream's other watcher has missed nothing so far, but shares the full queue.
    store.put(b"x", b"1");
    let responses = slow.receive(&store);
    let seen: Vec<_> = responses
        .iter()
        .flat_map(|response| &response.events)
        .map(|event| event.kv.as_ref().unwrap().mod_revision)
        .collect();
    assert_eq!(seen.iter().filter(|revision| **revision == store.revision).count(), 1);
    assert_eq!(seen.len(), 20_001);
    assert!(responses.iter().all(|response| response.events.len() <= 2000));
    let of_range = responses
        .iter()
        .filter(|response| response.watch_id == 0)
        .flat_map(|response| &response.events);
    assert!(of_range.map(|event| event.kv.as_ref().unwrap().mod_revision).eq(2..20_002));
    let metrics = store.hub.metrics();
    assert_eq!((metrics.slow_watchers, metrics.pending_events), (0, 1));
    assert_eq!(fast.receive(&store).len(), 1);
    store.put(b"a", b"live");
    assert_eq!(slow.receive(&store).len(), 1, "synced again");
}

#[test]
fn a_reused_watch_id_gets_its_own_history_after_the_queued_events() {
    let mut store = Store::new(1 << 20);
    let client = store.stream();
    let from = |start_revision| WatchCreateRequest {
        watch_id: 7,
        start_revision,
        ..watch(b"a", b"")
    };
    store.put(b"a", b"old");
    client.create(from(0));
    store.put(b"a", b"new");
    client.cancel(7);
    client.create(from(2));
    let responses = summarize(&client.receive(&store));
    assert_eq!(responses[1], "7 a=new@3 rev 3");
    assert_eq!(responses[4..], ["7 a=old@2 a=new@3 rev 3"]);
}

#[test]
fn late_dispatch_falls_back_to_the_database() {
    let mut store = Store::new(1 << 20);
    let client = store.stream();
    client.create(watch(b"a", b""));
    client.receive(&store);
    for _ in 0..10_000 {
        store.write(&[(b"a", Some(b"v"))]);
    }
    // The oldest events were evicted, so they must come from the database.
    store.hub.dispatch();
    assert_eq!(client.wakes(), 1 + 1);
    let revisions: Vec<_> = client
        .receive(&store)
        .iter()
        .flat_map(|response| &response.events)
        .map(|event| event.kv.as_ref().unwrap().mod_revision)
        .collect();
    assert!(revisions.into_iter().eq(2..10_002));
}

#[test]
fn watchers_resume_after_a_snapshot_install() {
    let mut store = Store::new(1 << 20);
    store.put(b"a", b"1");
    let client = store.stream();
    client.create(watch(b"a", b""));
    client.create(WatchCreateRequest {
        start_revision: 12,
        ..watch(b"a", b"")
    });
    client.receive(&store);
    // The leader advanced while this member was partitioned.
    let hub = store.hub.clone();
    store.hub = WatchHub::new(store.revision, -1, 0);
    for n in 3..=10 {
        store.put(b"a", n.to_string().as_bytes());
    }
    store.hub = hub;
    store.hub.restored(store.revision, store.compacted);
    assert_eq!(client.wakes(), 1 + 1);
    let responses = summarize(&client.receive(&store));
    assert_eq!(responses, ["0 a=3@3 a=4@4 a=5@5 a=6@6 a=7@7 a=8@8 a=9@9 a=10@10 rev 10"]);
    store.put(b"a", b"11");
    store.put(b"a", b"12");
    assert_eq!(
        summarize(&client.receive(&store)),
        ["0 a=11@11 rev 11", "1 a=12@12 rev 12", "0 a=12@12 rev 12"]
    );
    // A second snapshot, compacted beyond the watchers' position.
    let hub = store.hub.clone();
    store.hub = WatchHub::new(store.revision, -1, 0);
    for _ in 0..5 {
        store.put(b"a", b"n");
    }
    store.compact(15);
    store.hub = hub;
    store.hub.restored(store.revision, store.compacted);
    assert_eq!(
        summarize(&client.receive(&store)),
        ["0 canceled compacted 15 rev 0", "1 canceled compacted 15 rev 0"]
    );
}

#[test]
fn one_stream_serves_ten_thousand_watchers() {
    let mut store = Store::new(1 << 20);
    let client = store.stream();
    for _ in 0..10_000 {
        client.create(watch(b"a", b""));
    }
    assert_eq!(client.receive(&store).len(), 10_000);
    for _ in 0..2 {
        store.put(b"a", b"v");
    }
    assert_eq!(store.hub.metrics().slow_watchers, 0);
    assert_eq!(store.hub.metrics().pending_events, 20_000);
    assert_eq!(client.receive(&store).len(), 20_000);
    let from_start = store.stream();
    for _ in 0..2000 {
        from_start.create(WatchCreateRequest {
            start_revision: 1,
            ..watch(b"a", b"")
        });
    }
    assert_eq!(from_start.receive(&store).len(), 4000);
    assert_eq!(store.hub.metrics().slow_watchers, 0);
    drop(client);
    assert_eq!(store.hub.metrics().watchers, 2000);
}

#[test]
fn events_are_encoded_once() {
    let mut store = Store::new(1 << 20);
    let clients: Vec<_> = (0..3).map(|_| store.stream()).collect();
    for (n, client) in clients.iter().enumerate() {
        client.create(WatchCreateRequest {
            prev_kv: n > 0,
            ..watch(b"a", b"")
        });
        client.receive(&store);
    }
    store.put(b"a", b"1");
    store.put(b"a", b"2");
    let events: Vec<Vec<Bytes>> = clients
        .iter()
        .map(|client| {
            let mut responses = Vec::new();
            client.stream.poll(&store, &header(), &mut responses).unwrap();
            responses.iter().flat_map(|response| response.events.to_vec()).collect()
        })
        .collect();
    assert_eq!(events[1][1].as_ptr(), events[2][1].as_ptr());
    assert_eq!(
        events[0][0].as_ptr(),
        events[1][0].as_ptr(),
        "without a previous value, both encodings are shared"
    );
    assert_ne!(events[0][1], events[1][1]);
}

#[test]
fn recreated_key_has_no_prev_kv() {
    let mut store = Store::new(1 << 20);
    store.put(b"a", b"old");
    // Deleted and put again in one transaction, so the client sees a new key.
    store.write(&[(b"a", None), (b"a", Some(b"new"))]);
    let restarted = WatchHub::new(store.revision, store.compacted, 1 << 20);
    for hub in [store.hub.clone(), restarted] {
        store.hub = hub;
        let client = store.stream();
        client.create(WatchCreateRequest {
            start_revision: 2,
            prev_kv: true,
            ..watch(b"a", b"")
        });
        assert_eq!(
            summarize(&client.receive(&store)),
            ["0 created rev 3", "0 a=old@2 a-@3(old) a=new@3 rev 3"]
        );
    }
}
