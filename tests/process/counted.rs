//! Checks that every etcd metric is updated. A cluster runs through many scenarios while the test scrapes it. Each
//! metric must be nonzero at some point, unless [`is_idle`] lists it as never updated.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, Instant};

use api::pb::etcdserverpb as pb;
use bytes::Bytes;
use http2::client::Client;
use http2::{Encoded, Metadata};
use prost::Message;
use server::metrics::is_idle;

use crate::harness::{Member, Plan, call, connect, exchange, free_port, gofail, http, http_post};
use crate::wait::{LIMIT, until};

const PUT: &str = "/etcdserverpb.KV/Put";

fn put(key: &str, bytes: usize) -> pb::PutRequest {
    pb::PutRequest {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: vec![b'v'; bytes].into(),
        ..Default::default()
    }
}

fn range(key: &str) -> pb::RangeRequest {
    pb::RangeRequest {
        key: Bytes::copy_from_slice(key.as_bytes()),
        ..Default::default()
    }
}

/// A cluster that records which of its metrics have been nonzero.
struct Watched {
    plans: Vec<Plan>,
    members: Vec<Option<Member>>,
    /// The address of each member's gofail endpoint.
    failpoints: Vec<String>,
    /// The address of each member's metrics listener, which responds before the member is ready.
    pages: Vec<String>,
    moved: BTreeSet<String>,
}

impl Watched {
    fn start(folder: &Path) -> Watched {
        let mut watched = Watched {
            plans: Vec::new(),
            members: Vec::new(),
            failpoints: Vec::new(),
            pages: Vec::new(),
            moved: BTreeSet::new(),
        };
        // The fourth joins later.
        for place in 0..4 {
            let mut plan = Plan::new(folder);
            plan.data = folder.join(format!("m{place}"));
            plan.log = folder.join(format!("m{place}.log"));
            let failpoints = format!("127.0.0.1:{}", free_port());
            plan.environment = vec![("GOFAIL_HTTP".into(), failpoints.clone())];
            watched.plans.push(plan);
            watched.failpoints.push(failpoints);
            watched.pages.push(format!("127.0.0.1:{}", free_port()));
        }
        for place in 0..3 {
            watched.tell(place, 3, "new");
        }
        watched.members = (0..3).map(|place| Some(watched.plans[place].spawn())).collect();
        watched
    }

    fn peer_url(&self, place: usize) -> String {
        format!("http://127.0.0.1:{}", self.plans[place].peer_port)
    }

    fn tell(&mut self, place: usize, members: usize, state: &str) {
        let all: Vec<String> = (0..members).map(|place| format!("m{place}={}", self.peer_url(place))).collect();
        let flags = [
            format!("--name=m{place}"),
            format!("--initial-cluster={}", all.join(",")),
            format!("--initial-cluster-state={state}"),
            "--metrics=extensive".to_owned(),
            format!("--listen-metrics-urls=http://{}", self.pages[place]),
            // Frequent snapshots, so that a lagging member needs one to catch up.
            "--snapshot-count=20".to_owned(),
            "--snapshot-catchup-entries=5".to_owned(),
            "--warning-apply-duration=1ns".to_owned(),
            // Otherwise a membership change is rejected until the members have been connected for five seconds.
            "--strict-reconfig-check=false".to_owned(),
        ];
        self.plans[place].extra.extend(flags);
    }

    fn endpoint(&self, place: usize) -> String {
        format!("127.0.0.1:{}", self.plans[place].client_port)
    }

    async fn client(&self, place: usize) -> Client {
        until(async || connect(&self.endpoint(place)).await, || self.log(place)).await
    }

    fn log(&self, place: usize) -> String {
        std::fs::read_to_string(&self.plans[place].log).unwrap_or_default()
    }

    /// Makes a unary call to a member, and retries until it succeeds.
    async fn ask<A: Message + Default>(&self, place: usize, path: &'static str, request: &impl Message) -> A {
        let ask = async || {
            let answer = call(&self.client(place).await, path, request).await;
            answer.map_err(|status| format!("{path}: {status:?}"))
        };
        until(ask, || self.log(place)).await
    }

    /// Records and returns a member's nonzero metrics, each summed over its labels.
    fn look(&mut self, place: usize) -> BTreeMap<String, f64> {
        let page = http(&self.pages[place], "GET /metrics HTTP/1.1").unwrap_or_default();
        let mut values = BTreeMap::new();
        let kinds: BTreeSet<&str> = page
            .lines()
            .filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next())
            .collect();
        for line in page.lines().filter(|line| !line.starts_with('#')) {
            let Some((series, value)) = line.rsplit_once(' ') else { continue };
            let Ok(value) = value.parse::<f64>() else { continue };
            let name = series.split('{').next().unwrap_or(series);
            // A histogram is represented by its `_count` series.
            let name = if kinds.contains(name) {
                name
            } else {
                name.trim_end_matches("_count")
            };
            if kinds.contains(name) && value != 0.0 {
                self.moved.insert(name.to_owned());
                *values.entry(name.to_owned()).or_default() += value;
            }
        }
        values
    }

    /// Scrapes these members until the metric is positive on one of them.
    async fn until(&mut self, places: &[usize], name: &str) {
        self.until_so(places, name, |value| value > 0.0).await;
    }

    async fn until_so(&mut self, places: &[usize], name: &str, so: impl Fn(f64) -> bool) {
        let begun = Instant::now();
        loop {
            for place in places {
                let value = self.look(*place).get(name).copied().unwrap_or(0.0);
                if so(value) {
                    return;
                }
            }
            assert!(begun.elapsed() < LIMIT, "{name} did not move:\n{}", self.log(places[0]));
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    async fn leader(&mut self, among: &[usize]) -> usize {
        let begun = Instant::now();
        loop {
            for place in among {
                if self.look(*place).contains_key("etcd_server_is_leader") {
                    return *place;
                }
            }
            assert!(begun.elapsed() < LIMIT, "nobody leads:\n{}", self.log(among[0]));
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    fn signal(&self, place: usize, name: &str) {
        self.members[place].as_ref().expect("it runs").signal(name);
    }

    fn failpoint(&self, place: usize, name: &str, terms: &str) {
        gofail(&self.failpoints[place], "PUT", &format!("/{name}"), terms);
    }

    fn no_failpoint(&self, place: usize, name: &str) {
        gofail(&self.failpoints[place], "DELETE", &format!("/{name}"), "");
    }
}

/// Sends requests of every kind.
async fn requests(watched: &mut Watched, leader: usize) {
    for number in 0..30 {
        let _: pb::PutResponse = watched.ask(leader, PUT, &put(&format!("k{}", number % 3), 10)).await;
    }
    let _: pb::RangeResponse = watched.ask(leader, "/etcdserverpb.KV/Range", &range("k1")).await;
    let delete = pb::DeleteRangeRequest {
        key: Bytes::from_static(b"k2"),
        ..Default::default()
    };
    let _: pb::DeleteRangeResponse = watched.ask(leader, "/etcdserverpb.KV/DeleteRange", &delete).await;
    let op = |request| pb::RequestOp { request: Some(request) };
    let txn = pb::TxnRequest {
        success: vec![
            op(pb::request_op::Request::RequestPut(put("k1", 1))),
            op(pb::request_op::Request::RequestRange(range("k1"))),
        ],
        ..Default::default()
    };
    let _: pb::TxnResponse = watched.ask(leader, "/etcdserverpb.KV/Txn", &txn).await;
    let compaction = pb::CompactionRequest {
        revision: 20,
        physical: true,
    };
    let _: pb::CompactionResponse = watched.ask(leader, "/etcdserverpb.KV/Compact", &compaction).await;
    for (id, ttl) in [(7, 600), (8, 600), (9, 1)] {
        let grant = pb::LeaseGrantRequest { ttl, id };
        let _: pb::LeaseGrantResponse = watched.ask(leader, "/etcdserverpb.Lease/LeaseGrant", &grant).await;
    }
    let renewed = http_post(&watched.endpoint(leader), "/v3/lease/keepalive", r#"{"ID":"7"}"#);
    assert!(renewed.is_some_and(|answer| answer.contains("\"TTL\":\"600\"")));
    let _: pb::LeaseRevokeResponse = watched
        .ask(leader, "/etcdserverpb.Lease/LeaseRevoke", &pb::LeaseRevokeRequest { id: 8 })
        .await;
    let _: pb::HashResponse = watched.ask(leader, "/etcdserverpb.Maintenance/Hash", &pb::HashRequest {}).await;
    let _: pb::HashKvResponse = watched
        .ask(leader, "/etcdserverpb.Maintenance/HashKV", &pb::HashKvRequest { revision: 0 })
        .await;
    let client = watched.client(leader).await;
    let (snapshot, mut chunks) = client
        .stream("/etcdserverpb.Maintenance/Snapshot", &Metadata::new(), None)
        .expect("a stream");
    snapshot.send(Encoded::message(&pb::SnapshotRequest {})).await.expect("open");
    drop(snapshot);
    while chunks.message().await.expect("goes on").is_some() {}
    watched.until(&[leader], "etcd_debugging_server_lease_expired_total").await;
}

/// Calls the health endpoints with and without an alarm, then runs a slow defragmentation.
async fn upkeep(watched: &mut Watched, leader: usize) {
    let endpoint = watched.endpoint(leader);
    let health = || http(&endpoint, "GET /health HTTP/1.1").expect("an answer");
    assert!(health().contains("true"));
    assert!(http(&endpoint, "GET /readyz HTTP/1.1").is_some_and(|answer| answer.contains("ok")));
    let alarm = |action: pb::alarm_request::AlarmAction| pb::AlarmRequest {
        action: action as i32,
        member_id: 255,
        alarm: pb::AlarmType::Nospace as i32,
    };
    let path = "/etcdserverpb.Maintenance/Alarm";
    let _: pb::AlarmResponse = watched.ask(leader, path, &alarm(pb::alarm_request::AlarmAction::Activate)).await;
    assert!(health().contains("ALARM NOSPACE"));
    watched.until(&[leader], "etcd_debugging_server_alarms").await;
    let _: pb::AlarmResponse = watched.ask(leader, path, &alarm(pb::alarm_request::AlarmAction::Deactivate)).await;

    watched.failpoint(leader, "defragBeforeCopy", "sleep(1000)");
    let client = watched.client(leader).await;
    let defragmenting = tokio::spawn(async move {
        let path = "/etcdserverpb.Maintenance/Defragment";
        call::<pb::DefragmentResponse>(&client, path, &pb::DefragmentRequest {}).await
    });
    watched.until(&[leader], "etcd_disk_defrag_inflight").await;
    defragmenting.await.expect("it runs").expect("defragmented");
    watched.no_failpoint(leader, "defragBeforeCopy");
}

fn watch_request(union: pb::watch_request::RequestUnion) -> Encoded {
    Encoded::message(&pb::WatchRequest {
        request_union: Some(union),
    })
}

fn create(key: &str) -> Encoded {
    let request = pb::WatchCreateRequest {
        key: Bytes::copy_from_slice(key.as_bytes()),
        ..Default::default()
    };
    watch_request(pb::watch_request::RequestUnion::CreateRequest(request))
}

/// Opens a normal watch, a watch whose client does not read, and streams that send an oversized message.
async fn watches(watched: &mut Watched, leader: usize) {
    let client = watched.client(leader).await;
    let open = |client: &Client, path| client.stream(path, &Metadata::new(), None).expect("a stream");
    let (requests, mut answers) = open(&client, "/etcdserverpb.Watch/Watch");
    requests.send(create("w")).await.expect("open");
    answers.message().await.expect("goes on").expect("created");
    let _: pb::PutResponse = watched.ask(leader, PUT, &put("w", 1)).await;
    answers.message().await.expect("goes on").expect("an event");
    let progress = pb::watch_request::RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
    requests.send(watch_request(progress)).await.expect("open");
    answers.message().await.expect("goes on").expect("progress");

    let lazy = watched.client(leader).await;
    let (requests, answers) = open(&lazy, "/etcdserverpb.Watch/Watch");
    requests.send(create("big")).await.expect("open");
    let begun = Instant::now();
    loop {
        let _: pb::PutResponse = watched.ask(leader, PUT, &put("big", 1_000_000)).await;
        let values = watched.look(leader);
        let behind = ["etcd_debugging_mvcc_slow_watcher_total", "etcd_debugging_mvcc_pending_events_total"];
        if behind.iter().all(|name| watched.moved.contains(*name)) && values.contains_key(behind[0]) {
            break;
        }
        assert!(begun.elapsed() < LIMIT, "a client that does not read is not behind");
    }
    drop((requests, answers, lazy));

    for path in ["/etcdserverpb.Watch/Watch", "/etcdserverpb.Lease/LeaseKeepAlive"] {
        let (requests, mut answers) = open(&client, path);
        // Larger than the message size limit.
        let _ = requests.send(Encoded::from(vec![0; 3 << 20])).await;
        assert!(answers.message().await.is_err(), "{path} takes anything");
    }
    watched.until(&[leader], "etcd_network_server_stream_failures_total").await;
}

/// Slow WAL syncs leave proposals pending, and a paused leader sends its heartbeats late.
async fn slowness(watched: &mut Watched, leader: usize) {
    (0..3).for_each(|place| watched.failpoint(place, "walBeforeSync", "sleep(300)"));
    let client = watched.client(leader).await;
    let putting = tokio::spawn(async move { call::<pb::PutResponse>(&client, PUT, &put("slow", 1)).await });
    watched.until(&[leader], "etcd_server_proposals_pending").await;
    (0..3).for_each(|place| watched.no_failpoint(place, "walBeforeSync"));
    putting.await.expect("it runs").expect("a put");
    watched.signal(leader, "-STOP");
    // Longer than two heartbeat intervals, and shorter than the election timeout. The pause itself is the fault.
    tokio::time::sleep(Duration::from_millis(400)).await;
    watched.signal(leader, "-CONT");
    watched.until(&[0, 1, 2], "etcd_server_heartbeat_send_failures_total").await;
}

/// Kills the member `lagging`, writes more than the leader's Raft log retains, and restarts it. Returns when it has
/// caught up, or when the leader's metrics satisfy `condition`.
async fn fall_behind(watched: &mut Watched, late: usize, leader: usize, so: impl Fn(&BTreeMap<String, f64>) -> bool) {
    watched.members[late].take().expect("it runs").kill();
    for number in 0..30 {
        let _: pb::PutResponse = watched.ask(leader, PUT, &put(&format!("away{number}"), 1_000_000)).await;
    }
    let goal = watched.look(leader)["etcd_server_proposals_committed_total"];
    watched.members[late] = Some(watched.plans[late].spawn());
    let begun = Instant::now();
    while !so(&watched.look(leader)) {
        let applied = watched.look(late).get("etcd_server_proposals_applied_total").copied();
        if applied.is_some_and(|applied| applied >= goal) {
            return;
        }
        assert!(begun.elapsed() < LIMIT, "m{late} does not catch up:\n{}", watched.log(late));
    }
}

/// Sends malformed requests to the peer listener, then makes a follower catch up from snapshots until the metrics of
/// transfers in flight have been seen.
async fn snapshots(watched: &mut Watched) {
    let leader = watched.leader(&[0, 1, 2]).await;
    let late = (leader + 1) % 3;
    let list: pb::MemberListResponse = watched
        .ask(leader, "/etcdserverpb.Cluster/MemberList", &pb::MemberListRequest::default())
        .await;
    let cluster = api::ClusterId(list.header.expect("a header").cluster_id);
    for path in ["/raft", "/raft/snapshot"] {
        let headers = format!(
            "X-Server-Version: 3.7.4\r\nX-Min-Cluster-Version: 3.0.0\r\nX-Etcd-Cluster-ID: \
             {cluster}\r\nContent-Length: 9"
        );
        let peer = format!("127.0.0.1:{}", watched.plans[leader].peer_port);
        let answer = exchange(&peer, &format!("POST {path} HTTP/1.1\r\n{headers}"), "no raft..").expect("an answer");
        assert!(answer.starts_with("HTTP/1.1 400"), "{answer}");
    }
    let slowly = ("GOFAIL_FAILPOINTS".into(), "applyBeforeOpenSnapshot=sleep(500)".into());
    watched.plans[late].environment.push(slowly);
    let wanted = [
        "etcd_network_snapshot_send_inflights_total",
        "etcd_network_snapshot_receive_inflights_total",
        "etcd_server_snapshot_apply_in_progress_total",
    ];
    let mut rounds = 0;
    while let Some(missing) = wanted.iter().find(|name| !watched.moved.contains(**name)) {
        rounds += 1;
        assert!(rounds < 20, "{missing} was never seen to move:\n{}", watched.log(late));
        fall_behind(watched, late, leader, |_| false).await;
    }
    watched.plans[late].environment.pop();
}

/// Promotes a learner before it has started, which fails, and again after it has caught up.
async fn learner(watched: &mut Watched) {
    let add = pb::MemberAddRequest {
        peer_ur_ls: vec![watched.peer_url(3)],
        is_learner: true,
    };
    // Delays the leader's apply, so that the promotion reaches it before it has applied the addition.
    let leader = watched.leader(&[0, 1, 2]).await;
    watched.failpoint(leader, "beforeApplyOneConfChange", "sleep(500)");
    let added: pb::MemberAddResponse = watched.ask((leader + 1) % 3, "/etcdserverpb.Cluster/MemberAdd", &add).await;
    let promote = pb::MemberPromoteRequest {
        id: added.member.expect("the member").id,
    };
    let path = "/etcdserverpb.Cluster/MemberPromote";
    let early = call::<pb::MemberPromoteResponse>(&watched.client(leader).await, path, &promote).await;
    watched.no_failpoint(leader, "beforeApplyOneConfChange");
    let refused = early.expect_err("promoted before it was started");
    assert!(refused.message.contains("in sync with leader"), "{refused:?}");
    watched.until(&[0, 1, 2], "etcd_server_learner_promote_failures").await;
    watched.tell(3, 4, "existing");
    watched.members.push(Some(watched.plans[3].start()));
    watched.until(&[3], "etcd_server_is_learner").await;
    let _: pb::MemberPromoteResponse = watched.ask(leader, path, &promote).await;
    watched.until(&[0, 1, 2, 3], "etcd_server_learner_promote_successes").await;
}

/// Kills a member during a snapshot transfer, then all followers, so that reads and writes fail.
async fn losses(watched: &mut Watched) {
    let leader = watched.leader(&[0, 1, 2, 3]).await;
    let others: Vec<usize> = (0..4).filter(|place| *place != leader).collect();
    let victim = others[0];
    let begun = Instant::now();
    while !watched.moved.contains("etcd_network_snapshot_send_failures") {
        assert!(begun.elapsed() < LIMIT, "no snapshot failed:\n{}", watched.log(leader));
        fall_behind(watched, victim, leader, |values| {
            values.contains_key("etcd_network_snapshot_send_inflights_total")
        })
        .await;
    }
    for place in &others {
        watched.members[*place].take().expect("it runs").kill();
    }
    let client = watched.client(leader).await;
    let patience = Duration::from_millis(200);
    // A request counts as failed even if the client times out before the server does.
    assert!(
        tokio::time::timeout(patience, call::<pb::PutResponse>(&client, PUT, &put("lost", 1)))
            .await
            .is_err()
    );
    let read = range("k1");
    let reading = call::<pb::RangeResponse>(&client, "/etcdserverpb.KV/Range", &read);
    assert!(tokio::time::timeout(patience, reading).await.is_err());
    watched.until(&[leader], "etcd_server_proposals_failed_total").await;
    watched.until(&[leader], "etcd_server_read_indexes_failed_total").await;
    watched.until(&[leader], "etcd_network_disconnected_peers_total").await;
    watched.until(&[leader], "etcd_network_peer_sent_failures_total").await;
}

#[tokio::test]
async fn every_metric_moves() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut watched = Watched::start(folder.path());
    let leader = watched.leader(&[0, 1, 2]).await;
    requests(&mut watched, leader).await;
    upkeep(&mut watched, leader).await;
    watches(&mut watched, leader).await;
    slowness(&mut watched, leader).await;
    snapshots(&mut watched).await;
    learner(&mut watched).await;
    losses(&mut watched).await;

    let names = ["metrics", "metrics-runtime"].iter().flat_map(|table| {
        let path = format!("{}/../../tests/data/contract/{table}.tsv", env!("CARGO_MANIFEST_DIR"));
        let text = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{path}: {error}"));
        let names = text.lines().skip(1).filter_map(|line| line.split('\t').next().map(str::to_owned));
        names.collect::<Vec<_>>()
    });
    let mut faults = Vec::new();
    for name in names {
        match (is_idle(&name), watched.moved.contains(&name)) {
            (false, false) => faults.push(format!("{name} never moved")),
            // This gauge is idle but not zero: the maximum value means no limit.
            (true, true) if name != "go_gc_gomemlimit_bytes" => {
                faults.push(format!("{name} moved, and is said to be idle"))
            }
            _ => {}
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}
