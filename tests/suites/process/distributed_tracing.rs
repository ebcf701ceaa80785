//! The export of request traces to an OpenTelemetry collector.

use std::sync::{Arc, Mutex};

use api::pb::etcdserverpb as pb;
use bytes::Bytes;
use http2::{
    Body, BoxFuture, Config, Connection, Context, Encoded, HttpHandler, MessageReceiver, MessageSender, Metadata,
    MethodId, Reply, Route, Service, Status,
};
use tokio::net::TcpListener;

use testkit::member::MemberSpec;
use testkit::requests::connect;

/// A mock OTLP collector that stores the raw bytes of each export.
#[derive(Clone, Default)]
struct Collector(Arc<Mutex<Vec<u8>>>);

impl Service for Collector {
    fn route(&self, service: &str, method: &str) -> Route {
        match (service, method) {
            ("opentelemetry.proto.collector.trace.v1.TraceService", "Export") => Route::Unary(0),
            _ => Route::UnknownService,
        }
    }

    fn unary(&self, _: MethodId, _: Context, message: Bytes) -> Reply {
        self.0.lock().unwrap().extend_from_slice(&message);
        Reply::Ready(Ok(Encoded::empty()))
    }

    fn stream(&self, _: MethodId, _: Context, _: MessageReceiver, _: MessageSender) -> BoxFuture<Result<(), Status>> {
        unreachable!("it has no streams")
    }
}

impl HttpHandler for Collector {
    fn call(&self, _: &Connection, _: http::Request<Body>) -> BoxFuture<http::Response<Body>> {
        unreachable!("it has no HTTP endpoints")
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_requests_sampled_by_the_client_are_exported() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let collector = Collector::default();
    let serving = collector.clone();
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let serving = Arc::new(serving.clone());
            let stop = std::future::pending();
            tokio::spawn(http2::serve_connection(
                socket,
                Arc::new(Config::default()),
                Arc::new(()),
                serving.clone(),
                serving,
                stop,
            ));
        }
    });
    let dir = tempfile::tempdir().unwrap();
    let tracing = format!("--distributed-tracing-address={address}");
    let spec = MemberSpec::new(dir.path()).with(&[
        "--enable-distributed-tracing",
        "--distributed-tracing-instance-id=first",
        &tracing,
    ]);
    let member = tokio::task::spawn_blocking(move || spec.start()).await.unwrap();

    let client = connect(&member.endpoint).await.unwrap();
    let range = |key: &'static str| {
        Encoded::message(&pb::RangeRequest {
            key: Bytes::from_static(key.as_bytes()),
            ..Default::default()
        })
    };
    let trace = "0af7651916cd43dd8448eb211c80319c";
    for (key, flags) in [("told", "01"), ("hidden", "00")] {
        let mut metadata = Metadata::new();
        metadata.push("traceparent", Bytes::from(format!("00-{trace}-b7ad6b7169203331-{flags}")));
        client.unary("/etcdserverpb.KV/Range", &metadata, None, range(key)).await.unwrap();
    }
    // Without a `traceparent`, the sampling rate decides, which defaults to 0.
    client
        .unary("/etcdserverpb.KV/Range", &Metadata::new(), None, range("hidden"))
        .await
        .unwrap();
    // Shutdown flushes the queued spans.
    assert!(tokio::task::spawn_blocking(move || member.terminate()).await.unwrap().success());

    let exported = collector.0.lock().unwrap().clone();
    let has = |part: &[u8]| exported.windows(part.len()).any(|window| window == part);
    let trace_id = u128::from_str_radix(trace, 16).unwrap().to_be_bytes();
    for part in [
        &trace_id[..],
        b"service.name",
        b"first",
        b"etcdserverpb.KV/Range",
        b"range_begin",
        b"told",
    ] {
        assert!(
            has(part),
            "{} is not in {}",
            String::from_utf8_lossy(part),
            String::from_utf8_lossy(&exported)
        );
    }
    assert!(!has(b"hidden"));
}
