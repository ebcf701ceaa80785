//! Checks that every etcd metric is updated. A cluster runs through many scenarios while the test scrapes it. Each
//! metric must be nonzero at some point, unless [`is_idle`] lists it as never updated.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, Instant};

use api::pb::etcdserverpb as pb;
use bytes::Bytes;
use http2::{Client, Encoded, Metadata};
use prost::Message;
use telemetry::metrics::is_idle;

use testkit::member::{Member, MemberSpec, Signal};
use testkit::ports::free_port;
use testkit::requests::{call, connect, exchange, gofail, http, http_post};
use testkit::wait::{WAIT_TIMEOUT, until};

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
struct ScrapedCluster {
    specs: Vec<MemberSpec>,
    members: Vec<Option<Member>>,
    /// The address of each member's gofail endpoint.
    failpoints: Vec<String>,
    /// The address of each member's metrics listener, which responds before the member is ready.
    metrics_addresses: Vec<String>,
    seen_nonzero: BTreeSet<String>,
}

impl ScrapedCluster {
    fn start(dir: &Path) -> ScrapedCluster {
        let mut cluster = ScrapedCluster {
            specs: Vec::new(),
            members: Vec::new(),
            failpoints: Vec::new(),
            metrics_addresses: Vec::new(),
            seen_nonzero: BTreeSet::new(),
        };
        // The fourth joins later.
        for index in 0..4 {
            let mut spec = MemberSpec::new(dir);
            spec.data = dir.join(format!("m{index}"));
            spec.log = dir.join(format!("m{index}.log"));
            let failpoints = format!("127.0.0.1:{}", free_port());
            spec.environment = vec![("GOFAIL_HTTP".into(), failpoints.clone())];
            cluster.specs.push(spec);
            cluster.failpoints.push(failpoints);
            cluster.metrics_addresses.push(format!("127.0.0.1:{}", free_port()));
        }
        for index in 0..3 {
            cluster.configure(index, 3, "new");
        }
        cluster.members = (0..3).map(|index| Some(cluster.specs[index].spawn())).collect();
        cluster
    }

    fn peer_url(&self, index: usize) -> String {
        format!("http://127.0.0.1:{}", self.specs[index].peer_port)
    }

    fn configure(&mut self, index: usize, members: usize, state: &str) {
        let all: Vec<String> = (0..members).map(|index| format!("m{index}={}", self.peer_url(index))).collect();
        let flags = [
            format!("--name=m{index}"),
            format!("--initial-cluster={}", all.join(",")),
            format!("--initial-cluster-state={state}"),
            "--metrics=extensive".to_owned(),
            format!("--listen-metrics-urls=http://{}", self.metrics_addresses[index]),
            // Frequent snapshots, so that a lagging member needs one to catch up.
            "--snapshot-count=20".to_owned(),
            "--snapshot-catchup-entries=5".to_owned(),
            "--warning-apply-duration=1ns".to_owned(),
            // Otherwise a membership change is rejected until the members have been connected for five seconds.
            "--strict-reconfig-check=false".to_owned(),
        ];
        self.specs[index].extra.extend(flags);
    }

    fn endpoint(&self, index: usize) -> String {
        format!("127.0.0.1:{}", self.specs[index].client_port)
    }

    async fn client(&self, index: usize) -> Client {
        until(async || connect(&self.endpoint(index)).await, || self.log(index)).await
    }

    fn log(&self, index: usize) -> String {
        std::fs::read_to_string(&self.specs[index].log).unwrap_or_default()
    }

    /// Makes a unary call to a member, and retries until it succeeds.
    async fn call<A: Message + Default>(&self, index: usize, path: &'static str, request: &impl Message) -> A {
        let attempt = async || {
            let response = call(&self.client(index).await, path, request).await;
            response.map_err(|status| format!("{path}: {status:?}"))
        };
        until(attempt, || self.log(index)).await
    }

    /// Records and returns a member's nonzero metrics, each summed over its labels.
    fn scrape(&mut self, index: usize) -> BTreeMap<String, f64> {
        let body = http(&self.metrics_addresses[index], "GET /metrics HTTP/1.1").unwrap_or_default();
        let mut values = BTreeMap::new();
        let families: BTreeSet<&str> = body
            .lines()
            .filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next())
            .collect();
        for line in body.lines().filter(|line| !line.starts_with('#')) {
            let Some((series, value)) = line.rsplit_once(' ') else { continue };
            let Ok(value) = value.parse::<f64>() else { continue };
            let name = series.split('{').next().unwrap_or(series);
            // A histogram is represented by its `_count` series.
            let name = if families.contains(name) {
                name
            } else {
                name.trim_end_matches("_count")
            };
            if families.contains(name) && value != 0.0 {
                self.seen_nonzero.insert(name.to_owned());
                *values.entry(name.to_owned()).or_default() += value;
            }
        }
        values
    }

    /// Scrapes these members until the metric is positive on one of them.
    async fn wait_for_metric(&mut self, indexes: &[usize], name: &str) {
        self.wait_for_value(indexes, name, |value| value > 0.0).await;
    }

    async fn wait_for_value(&mut self, indexes: &[usize], name: &str, condition: impl Fn(f64) -> bool) {
        let started = Instant::now();
        loop {
            for index in indexes {
                let value = self.scrape(*index).get(name).copied().unwrap_or(0.0);
                if condition(value) {
                    return;
                }
            }
            assert!(started.elapsed() < WAIT_TIMEOUT, "{name} did not change:\n{}", self.log(indexes[0]));
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    async fn leader(&mut self, among: &[usize]) -> usize {
        let started = Instant::now();
        loop {
            for index in among {
                if self.scrape(*index).contains_key("etcd_server_is_leader") {
                    return *index;
                }
            }
            assert!(started.elapsed() < WAIT_TIMEOUT, "no leader:\n{}", self.log(among[0]));
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    fn signal(&self, index: usize, signal: Signal) {
        self.members[index].as_ref().expect("the member is running").signal(signal);
    }

    fn set_failpoint(&self, index: usize, name: &str, terms: &str) {
        gofail(&self.failpoints[index], "PUT", &format!("/{name}"), terms);
    }

    fn clear_failpoint(&self, index: usize, name: &str) {
        gofail(&self.failpoints[index], "DELETE", &format!("/{name}"), "");
    }
}

/// Sends requests of every kind.
async fn exercise_requests(cluster: &mut ScrapedCluster, leader: usize) {
    for number in 0..30 {
        let _: pb::PutResponse = cluster.call(leader, PUT, &put(&format!("k{}", number % 3), 10)).await;
    }
    let _: pb::RangeResponse = cluster.call(leader, "/etcdserverpb.KV/Range", &range("k1")).await;
    let delete = pb::DeleteRangeRequest {
        key: Bytes::from_static(b"k2"),
        ..Default::default()
    };
    let _: pb::DeleteRangeResponse = cluster.call(leader, "/etcdserverpb.KV/DeleteRange", &delete).await;
    let op = |request| pb::RequestOp { request: Some(request) };
    let txn = pb::TxnRequest {
        success: vec![
            op(pb::request_op::Request::RequestPut(put("k1", 1))),
            op(pb::request_op::Request::RequestRange(range("k1"))),
        ],
        ..Default::default()
    };
    let _: pb::TxnResponse = cluster.call(leader, "/etcdserverpb.KV/Txn", &txn).await;
    let compaction = pb::CompactionRequest {
        revision: 20,
        physical: true,
    };
    let _: pb::CompactionResponse = cluster.call(leader, "/etcdserverpb.KV/Compact", &compaction).await;
    for (id, ttl) in [(7, 600), (8, 600), (9, 1)] {
        let grant = pb::LeaseGrantRequest { ttl, id };
        let _: pb::LeaseGrantResponse = cluster.call(leader, "/etcdserverpb.Lease/LeaseGrant", &grant).await;
    }
    let renewed = http_post(&cluster.endpoint(leader), "/v3/lease/keepalive", r#"{"ID":"7"}"#);
    assert!(renewed.is_some_and(|response| response.contains("\"TTL\":\"600\"")));
    let _: pb::LeaseRevokeResponse = cluster
        .call(leader, "/etcdserverpb.Lease/LeaseRevoke", &pb::LeaseRevokeRequest { id: 8 })
        .await;
    let _: pb::HashResponse = cluster.call(leader, "/etcdserverpb.Maintenance/Hash", &pb::HashRequest {}).await;
    let _: pb::HashKvResponse = cluster
        .call(leader, "/etcdserverpb.Maintenance/HashKV", &pb::HashKvRequest { revision: 0 })
        .await;
    let client = cluster.client(leader).await;
    let (snapshot, mut chunks) = client
        .stream("/etcdserverpb.Maintenance/Snapshot", &Metadata::new(), None)
        .expect("a stream");
    snapshot
        .send(Encoded::message(&pb::SnapshotRequest {}))
        .await
        .expect("the stream is open");
    drop(snapshot);
    while chunks.message().await.expect("no stream error").is_some() {}
    cluster
        .wait_for_metric(&[leader], "etcd_debugging_server_lease_expired_total")
        .await;
}

/// Calls the health endpoints with and without an alarm, then runs a slow defragmentation.
async fn exercise_maintenance(cluster: &mut ScrapedCluster, leader: usize) {
    let endpoint = cluster.endpoint(leader);
    let health = || http(&endpoint, "GET /health HTTP/1.1").expect("a response");
    assert!(health().contains("true"));
    assert!(http(&endpoint, "GET /readyz HTTP/1.1").is_some_and(|response| response.contains("ok")));
    let alarm = |action: pb::alarm_request::AlarmAction| pb::AlarmRequest {
        action: action as i32,
        member_id: 255,
        alarm: pb::AlarmType::Nospace as i32,
    };
    let path = "/etcdserverpb.Maintenance/Alarm";
    let _: pb::AlarmResponse = cluster.call(leader, path, &alarm(pb::alarm_request::AlarmAction::Activate)).await;
    assert!(health().contains("ALARM NOSPACE"));
    cluster.wait_for_metric(&[leader], "etcd_debugging_server_alarms").await;
    let _: pb::AlarmResponse = cluster.call(leader, path, &alarm(pb::alarm_request::AlarmAction::Deactivate)).await;

    cluster.set_failpoint(leader, "defragBeforeCopy", "sleep(1000)");
    let client = cluster.client(leader).await;
    let defragmenting = tokio::spawn(async move {
        let path = "/etcdserverpb.Maintenance/Defragment";
        call::<pb::DefragmentResponse>(&client, path, &pb::DefragmentRequest {}).await
    });
    cluster.wait_for_metric(&[leader], "etcd_disk_defrag_inflight").await;
    defragmenting.await.expect("the task does not panic").expect("defragmented");
    cluster.clear_failpoint(leader, "defragBeforeCopy");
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
async fn exercise_watches(cluster: &mut ScrapedCluster, leader: usize) {
    let client = cluster.client(leader).await;
    let open = |client: &Client, path| client.stream(path, &Metadata::new(), None).expect("a stream");
    let (requests, mut responses) = open(&client, "/etcdserverpb.Watch/Watch");
    requests.send(create("w")).await.expect("the stream is open");
    responses.message().await.expect("no stream error").expect("created");
    let _: pb::PutResponse = cluster.call(leader, PUT, &put("w", 1)).await;
    responses.message().await.expect("no stream error").expect("an event");
    let progress = pb::watch_request::RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
    requests.send(watch_request(progress)).await.expect("the stream is open");
    responses.message().await.expect("no stream error").expect("progress");

    let slow_client = cluster.client(leader).await;
    let (requests, responses) = open(&slow_client, "/etcdserverpb.Watch/Watch");
    requests.send(create("big")).await.expect("the stream is open");
    let started = Instant::now();
    loop {
        let _: pb::PutResponse = cluster.call(leader, PUT, &put("big", 1_000_000)).await;
        let values = cluster.scrape(leader);
        let behind = ["etcd_debugging_mvcc_slow_watcher_total", "etcd_debugging_mvcc_pending_events_total"];
        if behind.iter().all(|name| cluster.seen_nonzero.contains(*name)) && values.contains_key(behind[0]) {
            break;
        }
        assert!(started.elapsed() < WAIT_TIMEOUT, "a client that does not read is not behind");
    }
    drop((requests, responses, slow_client));

    for path in ["/etcdserverpb.Watch/Watch", "/etcdserverpb.Lease/LeaseKeepAlive"] {
        let (requests, mut responses) = open(&client, path);
        // Larger than the message size limit.
        let _ = requests.send(Encoded::from(vec![0; 3 << 20])).await;
        assert!(responses.message().await.is_err(), "{path} accepted an oversized message");
    }
    cluster
        .wait_for_metric(&[leader], "etcd_network_server_stream_failures_total")
        .await;
}

/// Slow WAL syncs leave proposals pending, and a paused leader sends its heartbeats late.
async fn exercise_stalls(cluster: &mut ScrapedCluster, leader: usize) {
    (0..3).for_each(|index| cluster.set_failpoint(index, "walBeforeSync", "sleep(300)"));
    let client = cluster.client(leader).await;
    let putting = tokio::spawn(async move { call::<pb::PutResponse>(&client, PUT, &put("slow", 1)).await });
    cluster.wait_for_metric(&[leader], "etcd_server_proposals_pending").await;
    (0..3).for_each(|index| cluster.clear_failpoint(index, "walBeforeSync"));
    putting.await.expect("the task does not panic").expect("a put");
    cluster.signal(leader, Signal::STOP);
    // Longer than two heartbeat intervals, and shorter than the election timeout. The pause itself is the fault.
    tokio::time::sleep(Duration::from_millis(400)).await;
    cluster.signal(leader, Signal::CONT);
    cluster
        .wait_for_metric(&[0, 1, 2], "etcd_server_heartbeat_send_failures_total")
        .await;
}

/// Kills the member `lagging`, writes more than the leader's Raft log retains, and restarts it. Returns when it has
/// caught up, or when the leader's metrics satisfy `condition`.
async fn fall_behind(
    cluster: &mut ScrapedCluster,
    lagging: usize,
    leader: usize,
    condition: impl Fn(&BTreeMap<String, f64>) -> bool,
) {
    cluster.members[lagging].take().expect("the member is running").kill();
    for number in 0..30 {
        let _: pb::PutResponse = cluster.call(leader, PUT, &put(&format!("away{number}"), 1_000_000)).await;
    }
    let goal = cluster.scrape(leader)["etcd_server_proposals_committed_total"];
    cluster.members[lagging] = Some(cluster.specs[lagging].spawn());
    let started = Instant::now();
    while !condition(&cluster.scrape(leader)) {
        let applied = cluster.scrape(lagging).get("etcd_server_proposals_applied_total").copied();
        if applied.is_some_and(|applied| applied >= goal) {
            return;
        }
        assert!(
            started.elapsed() < WAIT_TIMEOUT,
            "m{lagging} does not catch up:\n{}",
            cluster.log(lagging)
        );
    }
}

/// Sends malformed requests to the peer listener, then makes a follower catch up from snapshots until the metrics of
/// transfers in flight have been seen.
async fn exercise_snapshots(cluster: &mut ScrapedCluster) {
    let leader = cluster.leader(&[0, 1, 2]).await;
    let lagging = (leader + 1) % 3;
    let list: pb::MemberListResponse = cluster
        .call(leader, "/etcdserverpb.Cluster/MemberList", &pb::MemberListRequest::default())
        .await;
    let cluster_id = api::ClusterId(list.header.expect("a header").cluster_id);
    for path in ["/raft", "/raft/snapshot"] {
        let headers = format!(
            "X-Server-Version: 3.7.4\r\nX-Min-Cluster-Version: 3.0.0\r\nX-Etcd-Cluster-ID: \
             {cluster_id}\r\nContent-Length: 9"
        );
        let peer = format!("127.0.0.1:{}", cluster.specs[leader].peer_port);
        let response = exchange(&peer, &format!("POST {path} HTTP/1.1\r\n{headers}"), "no raft..").expect("a response");
        assert!(response.starts_with("HTTP/1.1 400"), "{response}");
    }
    let slow_apply = ("GOFAIL_FAILPOINTS".into(), "applyBeforeOpenSnapshot=sleep(500)".into());
    cluster.specs[lagging].environment.push(slow_apply);
    let wanted = [
        "etcd_network_snapshot_send_inflights_total",
        "etcd_network_snapshot_receive_inflights_total",
        "etcd_server_snapshot_apply_in_progress_total",
    ];
    let mut rounds = 0;
    while let Some(missing) = wanted.iter().find(|name| !cluster.seen_nonzero.contains(**name)) {
        rounds += 1;
        assert!(rounds < 20, "{missing} was never nonzero:\n{}", cluster.log(lagging));
        fall_behind(cluster, lagging, leader, |_| false).await;
    }
    cluster.specs[lagging].environment.pop();
}

/// Promotes a learner before it has started, which fails, and again after it has caught up.
async fn exercise_promotion(cluster: &mut ScrapedCluster) {
    let add = pb::MemberAddRequest {
        peer_ur_ls: vec![cluster.peer_url(3)],
        is_learner: true,
    };
    // Delays the leader's apply, so that the promotion reaches it before it has applied the addition.
    let leader = cluster.leader(&[0, 1, 2]).await;
    cluster.set_failpoint(leader, "beforeApplyOneConfChange", "sleep(500)");
    let added: pb::MemberAddResponse = cluster.call((leader + 1) % 3, "/etcdserverpb.Cluster/MemberAdd", &add).await;
    let promote = pb::MemberPromoteRequest {
        id: added.member.expect("the member").id,
    };
    let path = "/etcdserverpb.Cluster/MemberPromote";
    let early = call::<pb::MemberPromoteResponse>(&cluster.client(leader).await, path, &promote).await;
    cluster.clear_failpoint(leader, "beforeApplyOneConfChange");
    let refused = early.expect_err("promoted before it was started");
    assert!(refused.message.contains("in sync with leader"), "{refused:?}");
    cluster.wait_for_metric(&[0, 1, 2], "etcd_server_learner_promote_failures").await;
    cluster.configure(3, 4, "existing");
    cluster.members.push(Some(cluster.specs[3].start()));
    cluster.wait_for_metric(&[3], "etcd_server_is_learner").await;
    let _: pb::MemberPromoteResponse = cluster.call(leader, path, &promote).await;
    cluster
        .wait_for_metric(&[0, 1, 2, 3], "etcd_server_learner_promote_successes")
        .await;
}

/// Kills a member during a snapshot transfer, then all followers, so that reads and writes fail.
async fn exercise_failures(cluster: &mut ScrapedCluster) {
    let leader = cluster.leader(&[0, 1, 2, 3]).await;
    let others: Vec<usize> = (0..4).filter(|index| *index != leader).collect();
    let victim = others[0];
    let started = Instant::now();
    while !cluster.seen_nonzero.contains("etcd_network_snapshot_send_failures") {
        assert!(started.elapsed() < WAIT_TIMEOUT, "no snapshot failed:\n{}", cluster.log(leader));
        // The leader tries to resume a transfer until the victim's next process responds, so that must not be killed too.
        let is_sending =
            |values: &BTreeMap<String, f64>| values.contains_key("etcd_network_snapshot_send_inflights_total");
        let was_sending = is_sending(&cluster.scrape(leader));
        fall_behind(cluster, victim, leader, |values| !was_sending && is_sending(values)).await;
    }
    for index in &others {
        cluster.members[*index].take().expect("the member is running").kill();
    }
    let client = cluster.client(leader).await;
    let client_timeout = Duration::from_millis(200);
    // A request counts as failed even if the client times out before the server does.
    assert!(
        tokio::time::timeout(client_timeout, call::<pb::PutResponse>(&client, PUT, &put("lost", 1)))
            .await
            .is_err()
    );
    let read = range("k1");
    let reading = call::<pb::RangeResponse>(&client, "/etcdserverpb.KV/Range", &read);
    assert!(tokio::time::timeout(client_timeout, reading).await.is_err());
    cluster.wait_for_metric(&[leader], "etcd_server_proposals_failed_total").await;
    cluster.wait_for_metric(&[leader], "etcd_server_read_indexes_failed_total").await;
    cluster.wait_for_metric(&[leader], "etcd_network_disconnected_peers_total").await;
    cluster.wait_for_metric(&[leader], "etcd_network_peer_sent_failures_total").await;
}

#[tokio::test]
#[ignore = "long"]
async fn every_metric_is_updated_or_listed_as_idle() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut cluster = ScrapedCluster::start(dir.path());
    let leader = cluster.leader(&[0, 1, 2]).await;
    exercise_requests(&mut cluster, leader).await;
    exercise_maintenance(&mut cluster, leader).await;
    exercise_watches(&mut cluster, leader).await;
    exercise_stalls(&mut cluster, leader).await;
    exercise_snapshots(&mut cluster).await;
    exercise_promotion(&mut cluster).await;
    exercise_failures(&mut cluster).await;

    let names = ["metrics", "metrics-runtime"].iter().flat_map(|table| {
        let path = format!("{}/../../tests/data/contract/{table}.tsv", env!("CARGO_MANIFEST_DIR"));
        let text = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{path}: {error}"));
        let names = text.lines().skip(1).filter_map(|line| line.split('\t').next().map(str::to_owned));
        names.collect::<Vec<_>>()
    });
    let mut failures = Vec::new();
    for name in names {
        match (is_idle(&name), cluster.seen_nonzero.contains(&name)) {
            (false, false) => failures.push(format!("{name} was never nonzero")),
            // This gauge is idle but not zero: the maximum value means no limit.
            (true, true) if name != "go_gc_gomemlimit_bytes" => {
                failures.push(format!("{name} was nonzero, but is listed as idle"))
            }
            _ => {}
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
