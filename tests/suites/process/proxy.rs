//! `etcd gateway` and `etcd grpc-proxy` in front of a member: forwarding, caching, shared watches and reconnection.

mod outages;
mod watches;

use std::path::Path;
use std::time::Instant;

use api::pb::etcdserverpb as pb;
use api::pb::etcdserverpb::watch_request::RequestUnion;
use bytes::Bytes;
use http2::{Client, Encoded, MessageReceiver, MessageSender, Metadata};
use prost::Message;
use rcgen::ExtendedKeyUsagePurpose;
use serde_json::json;

use crate::auth::{call_json, enable_auth, error_message, login};
use crate::tls;
use testkit::member::{Member, MemberSpec, backup_target};
use testkit::ports::free_port;
use testkit::requests::{call, connect, http};
use testkit::wait::{WAIT_TIMEOUT, ensure, until, wait_for_log};

const PUT: &str = "/etcdserverpb.KV/Put";
const RANGE: &str = "/etcdserverpb.KV/Range";
const TXN: &str = "/etcdserverpb.KV/Txn";
const WATCH: &str = "/etcdserverpb.Watch/Watch";
const MEMBER_LIST: &str = "/etcdserverpb.Cluster/MemberList";

/// A spec for the subcommand `name`, with one unreachable endpoint and that of `member`.
fn proxy_spec(dir: &Path, member: &Member, name: &str, arguments: &[&str]) -> MemberSpec {
    let mut spec = MemberSpec::new(dir);
    spec.log = dir.join(format!("{name}.log"));
    let mut all = vec![
        name.to_owned(),
        "start".to_owned(),
        format!("--listen-addr=127.0.0.1:{}", spec.client_port),
        format!("--endpoints=127.0.0.1:{},{}", free_port(), member.endpoint),
    ];
    all.extend(arguments.iter().map(|argument| (*argument).to_owned()));
    spec.arguments = Some(all);
    spec
}

fn put(key: &'static str, value: &'static str) -> pb::PutRequest {
    pb::PutRequest {
        key: key.into(),
        value: value.into(),
        ..Default::default()
    }
}

async fn get(client: &Client, key: &'static str, serializable: bool) -> Vec<(Bytes, Bytes)> {
    let request = pb::RangeRequest {
        key: key.into(),
        serializable,
        ..Default::default()
    };
    let response: pb::RangeResponse = call(client, RANGE, &request).await.expect("a range");
    response.kvs.into_iter().map(|pair| (pair.key, pair.value)).collect()
}

/// The value of a metric without labels.
pub(crate) fn metric(endpoint: &str, path: &str, name: &str) -> Option<f64> {
    let text = http(endpoint, &format!("GET {path} HTTP/1.1"))?;
    text.lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}

pub(crate) async fn wait_for_watchers(member: &Member, count: f64) {
    let check = async || match metric(&member.endpoint, "/metrics", "etcd_debugging_mvcc_watcher_total") {
        found if found == Some(count) => Ok(()),
        found => Err(format!("the member has {found:?} watchers, not {count}")),
    };
    until(check, String::new).await;
}

#[tokio::test]
async fn the_gateway_forwards_and_reactivates_endpoints() {
    let dir = tempfile::tempdir().expect("a directory");
    let spec = MemberSpec::new(dir.path());
    let member = spec.start();
    let gateway = proxy_spec(dir.path(), &member, "gateway", &["--retry-delay=50ms"]).start();
    let client = connect(&gateway.endpoint).await.expect("a connection");
    let _: pb::PutResponse = call(&client, PUT, &put("k", "v")).await.expect("a put");
    assert_eq!(get(&client, "k", false).await, [("k".into(), "v".into())]);

    member.kill();
    assert!(http(&gateway.endpoint, "GET /health HTTP/1.1").is_none_or(|response| response.is_empty()));
    let _member = spec.start();
    let health = || http(&gateway.endpoint, "GET /health HTTP/1.1").unwrap_or_default();
    until(
        async || ensure(health().contains("true"), "the member is not found again"),
        || gateway.log_text(),
    )
    .await;
    assert!(gateway.log_text().contains("deactivated endpoint"));
}

#[tokio::test]
async fn a_proxy_without_tls_needs_no_system_cas() {
    let dir = tempfile::tempdir().unwrap();
    let member = MemberSpec::new(dir.path()).start();
    let mut spec = proxy_spec(dir.path(), &member, "grpc-proxy", &[]);
    let missing = dir.path().join("missing").display().to_string();
    spec.environment = ["SSL_CERT_FILE", "SSL_CERT_DIR"]
        .map(|name| (name.to_owned(), missing.clone()))
        .into();
    let proxy = spec.start();
    assert!(get(&connect(&proxy.endpoint).await.unwrap(), "k", false).await.is_empty());
}

#[tokio::test]
async fn the_registry_stays_in_the_namespace_and_needs_no_user() {
    let dir = tempfile::tempdir().unwrap();
    let member = MemberSpec::new(dir.path()).start();
    let flags = [
        "--namespace=a/",
        "--resolver-prefix=proxies",
        "--resolver-ttl=600",
        "--advertise-client-url=127.0.0.1:1",
    ];
    let proxy = proxy_spec(dir.path(), &member, "grpc-proxy", &flags).start();
    until(
        async || ensure(proxy.log_text().contains("registered new"), "not registered"),
        || proxy.log_text(),
    )
    .await;
    let (direct, client) = (connect(&member.endpoint).await.unwrap(), connect(&proxy.endpoint).await.unwrap());
    assert_eq!(get(&direct, "a/proxies/127.0.0.1:1", false).await.len(), 1);

    enable_auth(&direct).await;
    let listed: pb::MemberListResponse = call(&client, MEMBER_LIST, &pb::MemberListRequest::default()).await.unwrap();
    assert_eq!(listed.members[0].client_ur_ls, ["127.0.0.1:1"]);
}

/// A watch stream, which may carry several watches.
struct WatchStream {
    sender: MessageSender,
    receiver: MessageReceiver,
}

impl WatchStream {
    fn open(client: &Client) -> WatchStream {
        WatchStream::open_as(client, &Metadata::new())
    }

    fn open_as(client: &Client, metadata: &Metadata) -> WatchStream {
        let (sender, receiver) = client.stream(WATCH, metadata, None).expect("a stream");
        WatchStream { sender, receiver }
    }

    async fn request(&mut self, union: RequestUnion) -> pb::WatchResponse {
        self.send(union).await;
        self.next().await
    }

    async fn progress(&mut self) -> i64 {
        let response = self.request(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})).await;
        assert_eq!(response.watch_id, -1, "{response:?}");
        response.header.expect("a header").revision
    }

    async fn send(&self, union: RequestUnion) {
        let request = pb::WatchRequest {
            request_union: Some(union),
        };
        self.sender.send(Encoded::message(&request)).await.expect("the stream is open");
    }

    async fn watch(&mut self, key: &'static str, start_revision: i64) -> pb::WatchResponse {
        self.request(RequestUnion::CreateRequest(pb::WatchCreateRequest {
            key: key.into(),
            start_revision,
            ..Default::default()
        }))
        .await
    }

    async fn next(&mut self) -> pb::WatchResponse {
        let response = tokio::time::timeout(WAIT_TIMEOUT, self.receiver.message())
            .await
            .expect("a response before the timeout");
        pb::WatchResponse::decode(response.expect("no stream error").expect("the stream is open"))
            .expect("the response decodes")
    }

    /// Returns the watch ID and the event values of the next response.
    async fn values(&mut self) -> (i64, Vec<Bytes>) {
        let response = self.next().await;
        let values = response.events.into_iter().map(|event| event.kv.expect("a pair").value);
        (response.watch_id, values.collect())
    }
}

#[tokio::test]
async fn the_proxy_caches_reads_and_coalesces_watches() {
    let dir = tempfile::tempdir().expect("a directory");
    let spec = MemberSpec::new(dir.path());
    let member = spec.start();
    let proxy = proxy_spec(dir.path(), &member, "grpc-proxy", &["--enable-pprof"]).start();
    let client = connect(&proxy.endpoint).await.expect("a connection");

    // Serializable reads are cached until the next write through the proxy.
    let written: pb::PutResponse = call(&client, PUT, &put("k", "1")).await.expect("a put");
    let first = written.header.expect("a header").revision;
    for value in ["2", "3"] {
        assert_eq!(get(&client, "k", true).await.len(), 1);
        let _: pb::PutResponse = call(&client, PUT, &put("k", value)).await.expect("a put");
        assert_eq!(get(&client, "k", true).await, [("k".into(), value.into())]);
        get(&client, "k", true).await;
    }
    let hits = metric(&proxy.endpoint, "/proxy/metrics", "etcd_grpc_proxy_cache_hits_total");
    assert!(hits.is_some_and(|hits| hits >= 1.0), "{hits:?}");

    // Two streams with two watches each share one upstream watch. Another watch starts at a past revision.
    let mut streams = [WatchStream::open(&client), WatchStream::open(&client)];
    for stream in &mut streams {
        for id in 0..2 {
            let created = stream.watch("k", 0).await;
            assert!(created.created && !created.canceled && created.watch_id == id, "{created:?}");
        }
    }
    wait_for_watchers(&member, 1.0).await;
    let mut past = WatchStream::open(&client);
    past.watch("k", first).await;
    assert_eq!(past.values().await, (0, vec!["1".into(), "2".into(), "3".into()]));

    // The watches survive a restart of the member.
    drop(member);
    let _member = spec.start();
    let request = put("k", "4");
    let started = Instant::now();
    while call::<pb::PutResponse>(&client, PUT, &request).await.is_err() {
        assert!(started.elapsed() < WAIT_TIMEOUT, "{}", proxy.log_text());
    }
    for stream in &mut streams {
        let mut seen = [stream.values().await, stream.values().await];
        seen.sort();
        assert_eq!(seen, [(0, vec!["4".into()]), (1, vec!["4".into()])]);
    }
    assert_eq!(past.values().await, (0, vec!["4".into()]));
    assert_eq!(past.progress().await, first + 3);
    let cancel = RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 1 });
    let response = streams[0].request(cancel).await;
    assert!(response.canceled && response.watch_id == 1, "{response:?}");

    // A watch from a compacted revision is cancelled, as it would be by the member.
    let compact = pb::CompactionRequest {
        revision: first + 2,
        physical: true,
    };
    let _: pb::CompactionResponse = call(&client, "/etcdserverpb.KV/Compact", &compact).await.expect("a compaction");
    past.watch("k", first).await;
    let response = past.next().await;
    assert!(response.canceled && response.compact_revision == first + 2, "{response:?}");

    for path in ["/health", "/proxy/health"] {
        let response = http(&proxy.endpoint, &format!("GET {path} HTTP/1.1")).expect("a response");
        // `/proxy/health` fails, because it checks the default advertised address, where this proxy does not listen.
        assert_eq!(
            response.contains("{\"health\":\"true\",\"reason\":\"\"}"),
            path == "/health",
            "{path}: {response}"
        );
    }
    assert!(metric(&proxy.endpoint, "/metrics", "etcd_server_has_leader").is_some());
    let profile = http(&proxy.endpoint, "GET /debug/pprof/heap?debug=1 HTTP/1.1").expect("a response");
    assert!(profile.contains("heap profile"), "{profile}");
}

#[tokio::test]
async fn an_undo_in_a_namespace_takes_no_key_from_outside_it() {
    let dir = tempfile::tempdir().expect("a directory");
    let url = backup_target(&dir.path().join("backups"));
    let member = MemberSpec::new(dir.path()).with(&[&format!("--backup-to={url}")]).start();
    let proxy = proxy_spec(dir.path(), &member, "grpc-proxy", &["--namespace=ns/"]).start();
    let etcdctl = |server: &Member, words: &str| match crate::etcdctl::run(server, &Vec::from_iter(words.split(' '))) {
        (Some(0), text) => Ok(text),
        (_, text) => Err(text),
    };
    until(async || etcdctl(&member, "backup now"), || member.log_text()).await;
    for words in [
        "put k outside",
        "put ns/k first",
        "put ns/k second",
        "put other x",
        "compact 5",
        "backup now",
    ] {
        etcdctl(&member, words).expect(words);
    }
    for backup in [String::new(), format!(" --backup={url}")] {
        let refusal = etcdctl(&proxy, &format!("undo k --to=3{backup}")).expect_err("no plan");
        assert!(refusal.contains("connect to a member, and give full keys"), "{refusal}");
    }
    let plan = etcdctl(&member, "undo ns/k --to=3").expect("a plan");
    assert!(plan.contains("+ first"), "{plan}");
}

#[tokio::test]
async fn clients_see_only_their_namespace() {
    let dir = tempfile::tempdir().expect("a directory");
    let member = MemberSpec::new(dir.path()).start();
    let mut spec = proxy_spec(dir.path(), &member, "grpc-proxy", &["--namespace=ns/"]);
    let own = format!("127.0.0.1:{}", spec.client_port);
    spec.arguments
        .as_mut()
        .expect("arguments")
        .push(format!("--advertise-client-url={own}"));
    let proxy = spec.start();
    let (outside, inside) = (
        connect(&member.endpoint).await.expect("a connection"),
        connect(&own).await.expect("a connection"),
    );
    let _: pb::PutResponse = call(&outside, PUT, &put("other", "x")).await.expect("a put");

    let mut watch_stream = WatchStream::open(&inside);
    watch_stream.watch("k", 0).await;
    let txn = pb::TxnRequest {
        success: vec![pb::RequestOp {
            request: Some(pb::request_op::Request::RequestPut(put("k", "v"))),
        }],
        ..Default::default()
    };
    let _: pb::TxnResponse = call(&inside, TXN, &txn).await.expect("a transaction");
    assert_eq!(get(&outside, "ns/k", false).await, [("ns/k".into(), "v".into())]);
    let event = watch_stream.next().await.events.remove(0);
    assert_eq!(event.kv.expect("a pair").key, "k");
    let all = pb::RangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        ..Default::default()
    };
    let found: pb::RangeResponse = call(&inside, RANGE, &all).await.expect("a range");
    assert_eq!(found.kvs.iter().map(|pair| &pair.key[..]).collect::<Vec<_>>(), [b"k"]);

    let list: pb::MemberListResponse =
        call(&inside, MEMBER_LIST, &pb::MemberListRequest::default()).await.expect("a list");
    assert_eq!(list.members[0].client_ur_ls, [own.as_str()]);
    let health = http(&own, "GET /proxy/health HTTP/1.1").expect("a response");
    assert!(health.contains("\"health\":\"true\""), "{health}\n{}", proxy.log_text());
    assert!(proxy.terminate().success());
}

/// Passwords and tokens pass through the proxy. TLS terminates there, so a client's certificate identifies no user.
#[tokio::test]
async fn the_proxy_forwards_tokens_but_not_certificate_identities() {
    let dir = tempfile::tempdir().expect("a directory");
    let ca = tls::test_ca();
    ca.issue("nameless", &["nameless.example"], ExtendedKeyUsagePurpose::ClientAuth, 0xcd);
    let mut spec = tls::mtls_spec(dir.path(), &ca);
    spec.extra.push("--bcrypt-cost=4".into());
    let member = tls::start(&spec, &ca).await;
    let with = |certificate: &str| {
        let mut files = vec![
            "--trusted-ca-file=ca.pem",
            "--cert-file=server.pem",
            "--key-file=server.key",
            "--cacert=ca.pem",
        ];
        let put_request = [format!("--cert={certificate}.pem"), format!("--key={certificate}.key")];
        files.extend(put_request.iter().map(String::as_str));
        let full = files.into_iter().map(|flag| {
            let (flag, file) = flag.split_once('=').expect("two parts");
            format!("{flag}={}", ca.path(file))
        });
        let full: Vec<String> = full.collect();
        proxy_spec(
            dir.path(),
            &member,
            "grpc-proxy",
            &full.iter().map(String::as_str).collect::<Vec<_>>(),
        )
    };
    // With this certificate, the cluster would authenticate every client of the proxy as alice.
    let mut refused = with("alice").spawn();
    assert!(!refused.wait_for_exit(WAIT_TIMEOUT).success());
    assert!(
        refused.log_text().contains("cert has non empty Common Name (alice)"),
        "{}",
        refused.log_text()
    );

    let proxy = with("nameless").spawn();
    wait_for_log(&proxy, "started gRPC proxy", 1).await;
    assert!(!tls::put_by_grpc(&proxy.endpoint, ca.client(None)).await);
    let client = tls::grpc(&proxy.endpoint, ca.client(Some("alice"))).await.expect("a connection");
    enable_auth(&client).await;
    let (key, put_request) = (
        json!({"key": "YTE=", "serializable": true}),
        json!({"key": "YTE=", "value": "YQ=="}),
    );
    assert_eq!(
        error_message(&call_json(&client, "KV/Put", &put_request, None).await),
        "etcdserver: permission denied"
    );
    let token = login(&client).await;
    let root = Some(token.as_str());
    assert!(call_json(&client, "KV/Put", &put_request, root).await["header"].is_object());
    // A response that is cached for root is not served to other users.
    for _ in 0..2 {
        assert_eq!(call_json(&client, "KV/Range", &key, root).await["kvs"][0]["value"], "YQ==");
    }
    assert_eq!(
        error_message(&call_json(&client, "KV/Range", &key, None).await),
        "etcdserver: permission denied"
    );

    let mut metadata = Metadata::new();
    metadata.push("token", token.clone());
    let mut watch_streams = [WatchStream::open_as(&client, &metadata), WatchStream::open(&client)];
    assert!(!watch_streams[0].watch("a1", 0).await.canceled);
    let refused = watch_streams[1].watch("a1", 0).await;
    assert!(refused.canceled, "{refused:?}");
    assert_eq!(refused.cancel_reason, "etcdserver: permission denied");
    assert!(call_json(&client, "KV/Put", &put_request, root).await["header"].is_object());
    assert_eq!(watch_streams[0].values().await, (0, vec!["a".into()]));

    // A lock under a lease that is kept alive.
    let granted = call_json(&client, "Lease/LeaseGrant", &json!({"ID": "7", "TTL": "600"}), root).await;
    assert_eq!(granted["ID"], "7", "{granted}");
    let (keep_alives, mut responses) = client
        .stream("/etcdserverpb.Lease/LeaseKeepAlive", &metadata, None)
        .expect("a stream");
    keep_alives
        .send(Encoded::message(&pb::LeaseKeepAliveRequest { id: 7 }))
        .await
        .expect("the request is sent");
    let response = responses.message().await.expect("no stream error").expect("the stream is open");
    assert_eq!(pb::LeaseKeepAliveResponse::decode(response).expect("the response decodes").ttl, 600);
    let lock = api::pb::v3lockpb::LockRequest {
        name: "a".into(),
        lease: 7,
    };
    let held = client.unary("/v3lockpb.Lock/Lock", &metadata, None, Encoded::message(&lock)).await;
    let held = api::pb::v3lockpb::LockResponse::decode(held.map_err(|error| error.status).expect("the lock is free"))
        .expect("the response decodes");
    assert_eq!(held.key, "a/7");
}

/// With a leasing prefix, a proxy serves linearizable reads from its cache until a write through another proxy revokes
/// its ownership of the key.
#[tokio::test]
async fn leased_keys_are_read_locally_until_another_proxy_writes() {
    let dir = tempfile::tempdir().expect("a directory");
    let member = MemberSpec::new(dir.path()).start();
    let proxy = || proxy_spec(dir.path(), &member, "grpc-proxy", &["--experimental-leasing-prefix=owners/"]).start();
    let (first, second) = (proxy(), proxy());
    let connected = async |endpoint: &str| connect(endpoint).await.expect("a connection");
    let (direct, a, b) = (
        connected(&member.endpoint).await,
        connected(&first.endpoint).await,
        connected(&second.endpoint).await,
    );
    let write = async |client: &Client, key: &'static str, value: &str| {
        let request = pb::PutRequest {
            value: Bytes::copy_from_slice(value.as_bytes()),
            ..put(key, "")
        };
        call::<pb::PutResponse>(client, PUT, &request).await.expect("a put")
    };
    // Writes that bypass the proxies reveal when a read is served from the cache.
    for key in ["k", "l", "m"] {
        let started = Instant::now();
        for number in 0.. {
            let number = number.to_string();
            write(&direct, key, &number).await;
            if get(&a, key, false).await[0].1 != number {
                break;
            }
            assert!(started.elapsed() < WAIT_TIMEOUT, "{}", first.log_text());
        }
    }
    write(&b, "k", "b").await;
    for client in [&a, &b] {
        assert_eq!(get(client, "k", false).await, [("k".into(), "b".into())]);
    }
    // A proxy can write the keys that it owns.
    write(&a, "l", "a").await;
    assert_eq!(get(&a, "l", false).await, [("l".into(), "a".into())]);
    // That takes no revocations, even for a range.
    write(&a, "job/1", "a").await;
    get(&a, "job/1", false).await;
    let before = write(&direct, "before", "").await.header.unwrap().revision;
    let own_range = pb::DeleteRangeRequest {
        key: "job/".into(),
        range_end: "job0".into(),
        ..Default::default()
    };
    let response: pb::DeleteRangeResponse =
        call(&a, "/etcdserverpb.KV/DeleteRange", &own_range).await.expect("a deletion");
    assert_eq!(response.header.unwrap().revision, before + 1);
    assert!(get(&a, "job/1", false).await.is_empty());
    let delete = pb::DeleteRangeRequest {
        key: "k".into(),
        range_end: "n".into(),
        ..Default::default()
    };
    let txn = pb::TxnRequest {
        success: vec![pb::RequestOp {
            request: Some(pb::request_op::Request::RequestDeleteRange(delete)),
        }],
        ..Default::default()
    };
    let response: pb::TxnResponse = call(&b, TXN, &txn).await.expect("a transaction");
    let Some(pb::response_op::Response::ResponseDeleteRange(deleted)) = &response.responses[0].response else {
        panic!("{response:?}")
    };
    assert_eq!((response.succeeded, deleted.deleted), (true, 3));
    for key in ["k", "l", "m"] {
        assert!(get(&a, key, false).await.is_empty(), "{key}");
    }
}
