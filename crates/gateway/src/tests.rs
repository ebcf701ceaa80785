//! Cases that the golden file does not cover: cancellation, limits, metadata, certificates and metrics formats.

use std::io::Read as _;
use std::sync::Arc;
use std::time::Duration;

use api::{Code, Status};
use bytes::Bytes;
use http::{Request, Response};
use http2::Encoded;
use parking_lot::Mutex;
use telemetry::metrics::Metrics;
use tokio::io::AsyncWriteExt as _;
use tokio::sync::{mpsc, oneshot, watch};

use super::{
    Alarm, Body, BoxFuture, Call, Http, ListenerKind, Options, Peer, Rpc, StatusSource, Versions, gateway, serve,
};

/// Records calls and requests. A stream ends only after its last request.
#[derive(Default)]
struct Fake {
    calls: Mutex<Vec<Call>>,
    requests: Arc<Mutex<Vec<Bytes>>>,
    /// Dropped together with the next call, so that a test can observe the cancellation.
    dropped: Mutex<Option<oneshot::Sender<()>>>,
    stuck: bool,
    /// The messages that a stream sends.
    responses: Vec<Bytes>,
    offloaded: Mutex<usize>,
    not_ready: bool,
    is_leaderless: bool,
}

impl Rpc for Fake {
    fn unary(&self, call: Call, request: Bytes) -> BoxFuture<Result<Encoded, Status>> {
        self.calls.lock().push(call);
        self.requests.lock().push(request);
        let (stuck, dropped) = (self.stuck, self.dropped.lock().take());
        Box::pin(async move {
            let _dropped = dropped;
            if stuck {
                std::future::pending::<()>().await;
            }
            Ok(Encoded::empty())
        })
    }

    fn stream(
        &self,
        call: Call,
        mut requests: mpsc::Receiver<Bytes>,
        responses: mpsc::Sender<Bytes>,
    ) -> BoxFuture<Result<(), Status>> {
        self.calls.lock().push(call);
        let (stuck, dropped, all, seen) = (
            self.stuck,
            self.dropped.lock().take(),
            self.responses.clone(),
            self.requests.clone(),
        );
        Box::pin(async move {
            let _dropped = dropped;
            for response in all {
                let _ = responses.send(response).await;
            }
            while let Some(request) = requests.recv().await {
                seen.lock().push(request);
            }
            if stuck {
                std::future::pending::<()>().await;
            }
            Ok(())
        })
    }

    fn take_time(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<Result<(), Status>> {
        *self.offloaded.lock() += 1;
        work();
        Box::pin(std::future::ready(Ok(())))
    }
}

impl StatusSource for Fake {
    fn versions(&self) -> Versions {
        Versions::default()
    }
    fn has_leader(&self) -> bool {
        !self.is_leaderless
    }
    fn is_learner(&self) -> bool {
        self.not_ready
    }
    fn auth_enabled(&self) -> bool {
        true
    }
    fn alarms(&self) -> Vec<Alarm> {
        Vec::new()
    }
    fn read(&self, serializable: bool) -> BoxFuture<Result<(), String>> {
        let failed = self.not_ready && !serializable;
        Box::pin(async move {
            if failed {
                Err("etcdserver: request timed out".to_owned())
            } else {
                Ok(())
            }
        })
    }
    fn raft_status(&self) -> BoxFuture<String> {
        Box::pin(std::future::ready("{\"id\":\"1\"}".to_owned()))
    }
}

fn http(fake: Fake, options: Options) -> (Arc<Http>, Arc<Fake>) {
    let fake = Arc::new(fake);
    (Http::new(fake.clone(), fake.clone(), Metrics::new(false), options), fake)
}

fn post(path: &str, body: Body) -> Request<Body> {
    Request::post(path).body(body).unwrap()
}

async fn send(http: &Arc<Http>, request: Request<Body>) -> Response<Body> {
    http.handle(ListenerKind::Client, &Peer::default(), request).await
}

async fn text(response: Response<Body>) -> String {
    String::from_utf8(response.into_body().collect(usize::MAX).await.unwrap().to_vec()).unwrap()
}

impl Http {
    pub(crate) async fn handle(
        self: &Arc<Self>,
        kind: ListenerKind,
        peer: &Peer,
        request: Request<Body>,
    ) -> Response<Body> {
        crate::routes::handle(self, kind, peer, request).await
    }
}

#[test]
fn paths_match_the_contract() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/data/contract/grpc-services.tsv");
    let contract = std::fs::read_to_string(path).unwrap();
    let mut wanted: Vec<(String, String)> = Vec::new();
    for row in contract.lines().skip(1) {
        let columns: Vec<&str> = row.split('\t').collect();
        wanted.extend(columns[5].split_whitespace().map(|p| (p.to_owned(), columns[0].to_owned())));
    }
    wanted.sort();
    let have: Vec<(String, String)> = gateway::PATHS.iter().map(|(p, m)| ((*p).to_owned(), (*m).to_owned())).collect();
    assert_eq!(have, wanted);
    for (path, method) in gateway::PATHS {
        assert!(compat::protojson::method(method).is_some(), "{path} has no method descriptor");
    }
}

#[tokio::test]
async fn timeout_cancels_a_unary_call() {
    let (dropped, on_drop) = oneshot::channel();
    let (http, _) = http(
        Fake {
            stuck: true,
            dropped: Mutex::new(Some(dropped)),
            ..Fake::default()
        },
        Options::default(),
    );
    let mut request = post("/v3/kv/range", Body::full("{}"));
    request.headers_mut().insert("grpc-timeout", "30m".parse().unwrap());
    let response = send(&http, request).await;
    assert_eq!(response.status(), 504);
    assert_eq!(text(response).await, r#"{"code":4,"message":"context deadline exceeded"}"#);
    assert!(on_drop.await.is_err(), "the call is dropped");
}

#[tokio::test]
async fn timeout_ends_a_stream_with_an_error_line() {
    let fake = Fake {
        stuck: true,
        responses: vec![Bytes::new()],
        ..Fake::default()
    };
    let (http, _) = http(fake, Options::default());
    let mut request = post("/v3/lease/keepalive", Body::full("{}"));
    request.headers_mut().insert("grpc-timeout", "30m".parse().unwrap());
    let response = send(&http, request).await;
    assert_eq!(response.status(), 200);
    let lines = text(response).await;
    assert_eq!(
        lines,
        "{\"result\":{}}\n{\"error\":{\"code\":4,\"message\":\"context deadline exceeded\"}}\n"
    );
}

#[tokio::test]
async fn only_a_large_message_of_a_stream_is_encoded_on_another_thread() {
    // The field `blob` with 65,536 bytes, and with one.
    let large = Bytes::from([&[0x1a, 0x80, 0x80, 0x04][..], &vec![0; 1 << 16]].concat());
    let fake = Fake {
        responses: vec![large.clone(), Bytes::from_static(&[0x1a, 1, 0]), large],
        ..Fake::default()
    };
    let (http, fake) = http(fake, Options::default());
    let lines = text(send(&http, post("/v3/maintenance/snapshot", Body::full("{}"))).await).await;
    assert_eq!((lines.matches("blob").count(), *fake.offloaded.lock()), (3, 2));
}

/// The client disconnects before or after the first message.
#[tokio::test]
async fn disconnect_cancels_the_call() {
    for responses in [Vec::new(), vec![Bytes::new()]] {
        let (dropped, on_drop) = oneshot::channel();
        let fake = Fake {
            stuck: true,
            responses,
            dropped: Mutex::new(Some(dropped)),
            ..Fake::default()
        };
        let (http, _) = http(fake, Options::default());
        let (mut client, server) = tokio::io::duplex(1 << 16);
        let (_stop, stopped) = watch::channel(false);
        tokio::spawn(serve::connection(http, ListenerKind::Client, Peer::default(), server, stopped));
        let head = "POST /v3/watch HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n{}";
        client.write_all(head.as_bytes()).await.unwrap();
        tokio::time::sleep(Duration::from_millis(20)).await;
        drop(client);
        let on_drop = tokio::time::timeout(Duration::from_secs(5), on_drop).await;
        assert!(on_drop.expect("the call is dropped soon").is_err());
    }
}

#[tokio::test]
async fn shutdown_closes_an_idle_connection() {
    let (http, _) = http(Fake::default(), Options::default());
    let (_client, server) = tokio::io::duplex(1 << 16);
    let (stop, stopped) = watch::channel(false);
    let served = tokio::spawn(serve::connection(http, ListenerKind::Client, Peer::default(), server, stopped));
    stop.send(true).unwrap();
    let ended = tokio::time::timeout(Duration::from_secs(5), served).await;
    ended.expect("the connection closes").unwrap().unwrap();
}

#[tokio::test]
async fn stream_values_may_span_chunks() {
    let (http, fake) = http(Fake::default(), Options::default());
    let (body, chunks) = super::body::channel(1);
    let request = post("/v3/lease/keepalive", chunks);
    let response = tokio::spawn(async move { text(send(&http, request).await).await });
    for chunk in ["{\"ID\"", ":\"1\"}{", "\"ID\":2} {\"I", "D\":\"3\"}"] {
        body.send(Ok(Bytes::from(chunk))).await.unwrap();
    }
    drop(body);
    assert_eq!(response.await.unwrap(), "");
    assert_eq!(*fake.requests.lock(), [&b"\x08\x01"[..], b"\x08\x02", b"\x08\x03"]);
}

#[tokio::test]
async fn oversized_messages_are_rejected() {
    let options = Options {
        max_message_bytes: 10,
        ..Options::default()
    };
    let (http, fake) = http(
        Fake {
            stuck: true,
            ..Fake::default()
        },
        options,
    );
    let body = r#"{"key":"YWFhYWFhYWFhYWFh"}"#;
    let message = "grpc: received message larger than max (14 vs. 10)";
    let response = send(&http, post("/v3/kv/range", Body::full(body))).await;
    assert_eq!(response.status(), 429);
    assert_eq!(text(response).await, format!("{{\"code\":8,\"message\":\"{message}\"}}"));
    assert!(fake.requests.lock().is_empty());
    let body = r#"{"create_request":{"key":"YWFhYWFhYWFh"}}"#;
    let response = send(&http, post("/v3/watch", Body::full(body))).await;
    assert_eq!(response.status(), 429);
    let message = "grpc: received message larger than max (13 vs. 10)";
    assert_eq!(
        text(response).await,
        format!("{{\"error\":{{\"code\":8,\"message\":\"{message}\"}}}}\n")
    );
    // An incomplete value is rejected as soon as it exceeds the JSON size limit.
    let response = send(&http, post("/v3/kv/range", Body::full(format!("{{\"key\":\"{}", "A".repeat(1000))))).await;
    assert_eq!(response.status(), 429);
}

#[tokio::test]
async fn headers_become_metadata() {
    let (http, fake) = http(Fake::default(), Options::default());
    let mut request = post("/v3/kv/range", Body::empty());
    for (name, value) in [
        ("authorization", "Bearer t"),
        ("grpc-metadata-Token", "u"),
        ("grpc-metadata-x-bin", "YQ=="),
        ("grpc-timeout", "2M"),
        ("user-agent", "curl"),
        ("x-other", "not carried on"),
        ("host", "example:1"),
    ] {
        request.headers_mut().insert(
            http::HeaderName::from_bytes(name.to_lowercase().as_bytes()).unwrap(),
            value.parse().unwrap(),
        );
    }
    let peer = Peer {
        address: Some("10.0.0.7:99".parse().unwrap()),
        ..Peer::default()
    };
    let response = http.handle(ListenerKind::Client, &peer, request).await;
    assert_eq!(response.status(), 200);
    let calls = fake.calls.lock();
    let call = &calls[0];
    assert_eq!(call.path, "/etcdserverpb.KV/Range");
    assert_eq!(call.timeout, Some(Duration::from_secs(120)));
    let have: Vec<(&str, &[u8])> = call.metadata.iter().map(|(n, v)| (n, v.as_ref())).collect();
    for pair in [
        ("authorization", &b"Bearer t"[..]),
        ("grpcgateway-authorization", b"Bearer t"),
        ("token", b"u"),
        ("x-bin", b"a"),
        ("grpcgateway-user-agent", b"curl"),
        ("x-forwarded-host", b"example:1"),
        ("x-forwarded-for", b"10.0.0.7"),
    ] {
        assert!(have.contains(&pair), "{pair:?} is missing in {have:?}");
    }
    assert!(call.metadata.get("x-other").is_none());
}

#[tokio::test]
async fn gateway_rejects_a_certificate_with_a_common_name() {
    let options = Options {
        client_cert_auth: true,
        ..Options::default()
    };
    let (http, _) = http(Fake::default(), options);
    let peer = Peer {
        tls: true,
        common_name: Some("alice".to_owned()),
        ..Peer::default()
    };
    let response = http.handle(ListenerKind::Client, &peer, post("/v3/kv/range", Body::empty())).await;
    assert_eq!(response.status(), 400);
    let want = "CommonName of client sending a request against gateway will be ignored and not used as expected\n";
    assert_eq!(text(response).await, want);
    let request = Request::get("/health").body(Body::empty()).unwrap();
    assert_eq!(http.handle(ListenerKind::Client, &peer, request).await.status(), 200);
}

#[tokio::test]
async fn endpoints_report_a_member_that_is_not_ready() {
    let (http, _) = http(
        Fake {
            not_ready: true,
            ..Fake::default()
        },
        Options::default(),
    );
    let get = |path: &str| Request::get(path).body(Body::empty()).unwrap();
    let response = send(&http, get("/readyz")).await;
    assert_eq!(response.status(), 503);
    let want = "[+]data_corruption ok\n[-]linearizable_read failed: etcdserver: request timed out\n\
                [-]non_learner failed: not supported for learner\n[+]serializable_read ok\n\n";
    assert_eq!(text(response).await, want);
    let response = send(&http, get("/health")).await;
    assert_eq!(
        text(response).await,
        "{\"health\":\"false\",\"reason\":\"RANGE ERROR:etcdserver: request timed out\"}\n"
    );
    assert_eq!(send(&http, get("/health?serializable=true")).await.status(), 200);
    let metrics = text(send(&http, get("/metrics")).await).await;
    for line in [
        "etcd_server_health_failures 1\n",
        "etcd_server_health_success 1\n",
        "etcd_server_healthcheck{name=\"non_learner\",type=\"readyz\"} 0\n",
        "etcd_server_healthchecks_total{name=\"non_learner\",status=\"error\",type=\"readyz\"} 1\n",
        "promhttp_metric_handler_requests_in_flight 1\n",
        "promhttp_metric_handler_requests_total{code=\"200\"} 0\n",
    ] {
        assert!(metrics.contains(line), "{line} is missing");
    }
    let version = text(send(&http, get("/version")).await).await;
    assert_eq!(version, r#"{"etcdserver":"3.7.4","etcdcluster":"not_decided","storage":"unknown"}"#);
}

#[tokio::test]
async fn only_the_serializable_health_check_passes_without_a_leader() {
    let (http, _) = http(
        Fake {
            is_leaderless: true,
            ..Fake::default()
        },
        Options::default(),
    );
    for (path, status) in [("/health", 503), ("/health?serializable=true", 200)] {
        let request = Request::get(path).body(Body::empty()).unwrap();
        assert_eq!(send(&http, request).await.status(), status, "{path}");
    }
}

#[tokio::test]
async fn metrics_negotiate_encoding_and_format() {
    let (http, _) = http(Fake::default(), Options::default());
    let get = |name: &'static str, value: &'static str| {
        Request::get("/metrics").header(name, value).body(Body::empty()).unwrap()
    };
    let response = send(&http, get("accept-encoding", "deflate, gzip;q=0.5")).await;
    assert_eq!(response.headers()["content-encoding"], "gzip");
    let gzipped = response.into_body().collect(usize::MAX).await.unwrap();
    let mut plain = String::new();
    flate2::read::GzDecoder::new(&gzipped[..]).read_to_string(&mut plain).unwrap();
    assert!(
        plain.starts_with("# HELP etcd_cluster") || plain.starts_with("# HELP etcd_debugging"),
        "{plain}"
    );
    for refused in ["gzip;q=0", "identity, gzip", "br", "*"] {
        let response = send(&http, get("accept-encoding", refused)).await;
        assert!(!response.headers().contains_key("content-encoding"), "{refused}");
    }
    // The `Accept` header of Prometheus 3.
    let accept = "application/openmetrics-text;version=1.0.0;escaping=allow-utf-8;q=0.6,text/plain;version=0.0.4;q=0.2,*/*;q=0.1";
    let response = send(&http, get("accept", accept)).await;
    assert_eq!(
        response.headers()["content-type"],
        "text/plain; version=0.0.4; charset=utf-8; escaping=underscores"
    );
    let response = send(&http, get("accept", "text/plain;version=0.0.4;escaping=allow-utf-8")).await;
    assert_eq!(
        response.headers()["content-type"],
        "text/plain; version=0.0.4; charset=utf-8; escaping=allow-utf-8"
    );
}

#[test]
fn grpc_codes_map_to_http_statuses() {
    let numbers = [200, 499, 500, 400, 504, 404, 409, 403, 429, 400, 409, 400, 501, 500, 503, 500, 401];
    for (code, status) in (0..).zip(numbers) {
        assert_eq!(gateway::http_status(Code::from_number(code)).as_u16(), status, "code {code}");
    }
}
