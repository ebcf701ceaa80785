//! Tests the server against the `h2` crate's client.

use super::common;

use std::io::Write as _;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use common::{TestService, framed, serve, unframed};
use h2::client::SendRequest;
use http2::Config;
use tokio::io::DuplexStream;

struct GrpcResponse {
    headers: http::HeaderMap,
    messages: Vec<Vec<u8>>,
    status: String,
    text: String,
}

async fn connect(config: Config, builder: &h2::client::Builder) -> (SendRequest<Bytes>, Arc<TestService>) {
    let service = Arc::new(TestService::default());
    let (ours, theirs): (DuplexStream, DuplexStream) = tokio::io::duplex(64 * 1024);
    serve(ours, config, &service);
    let (send, connection) = builder.handshake(theirs).await.unwrap();
    tokio::spawn(async move {
        let _ = connection.await;
    });
    (send, service)
}

fn request(path: &str) -> http::Request<()> {
    http::Request::post(format!("http://localhost{path}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .header("user-agent", "test/1")
        .header("token", "secret")
        .body(())
        .unwrap()
}

async fn finish(response: h2::client::ResponseFuture) -> GrpcResponse {
    let response = response.await.unwrap();
    let headers = response.headers().clone();
    let mut body = response.into_body();
    let mut bytes = Vec::new();
    while let Some(chunk) = body.data().await {
        let chunk = chunk.unwrap();
        body.flow_control().release_capacity(chunk.len()).unwrap();
        bytes.extend_from_slice(&chunk);
    }
    let trailers = body.trailers().await.unwrap().unwrap_or_else(|| headers.clone());
    let text = |name: &str| {
        trailers
            .get(name)
            .map_or(String::new(), |value| value.to_str().unwrap().to_string())
    };
    GrpcResponse {
        headers,
        messages: unframed(&bytes),
        status: text("grpc-status"),
        text: text("grpc-message"),
    }
}

/// Sends all of `body` as the window allows.
async fn upload(mut stream: h2::SendStream<Bytes>, body: Vec<u8>) {
    let mut body = Bytes::from(body);
    while !body.is_empty() {
        stream.reserve_capacity(body.len());
        let granted = std::future::poll_fn(|cx| stream.poll_capacity(cx)).await;
        let Some(Ok(granted)) = granted else { return };
        let part = body.split_to(granted.min(body.len()));
        if stream.send_data(part, false).is_err() {
            return;
        }
    }
    let _ = stream.send_data(Bytes::new(), true);
}

async fn call(send: &SendRequest<Bytes>, request: http::Request<()>, body: Vec<u8>) -> GrpcResponse {
    let mut send = send.clone().ready().await.unwrap();
    let (response, stream) = send.send_request(request, false).unwrap();
    tokio::spawn(upload(stream, body));
    finish(response).await
}

#[tokio::test]
async fn unary_calls() {
    let (send, service) = connect(Config::default(), &h2::client::Builder::new()).await;
    for round in 0..20u8 {
        let response = call(&send, request("/test.Toy/Echo"), framed(&[round; 40])).await;
        assert_eq!((response.status.as_str(), &response.messages), ("0", &vec![vec![round; 40]]));
        assert_eq!(response.headers["content-type"], "application/grpc");
    }
    let response = call(&send, request("/test.Toy/Later"), framed(b"x")).await;
    assert_eq!((response.status.as_str(), response.messages), ("0", vec![b"x".to_vec()]));
    let response = call(&send, request("/test.Toy/Echo"), framed(b"")).await;
    assert_eq!((response.status.as_str(), response.messages), ("0", vec![vec![]]));
    let response = call(&send, request("/test.Toy/Fail"), framed(&9u32.to_be_bytes())).await;
    assert_eq!(
        (response.status.as_str(), response.text.as_str()),
        ("9", "it failed: 100%25 %E2%98%A0")
    );
    assert!(response.messages.is_empty());
    let response = call(&send, request("/test.Toy/Metadata"), framed(b"")).await;
    assert_eq!(response.messages, [b"peer token=secret".to_vec()]);
    assert_eq!(service.started.load(Ordering::SeqCst), 24);
    assert_eq!(service.handled.load(Ordering::SeqCst), 24);
}

#[tokio::test]
async fn invalid_calls_fail_like_grpc_go() {
    let config = Config {
        max_receive_message_bytes: 1000,
        max_send_message_bytes: 2000,
        ..Config::default()
    };
    let (send, _service) = connect(config, &h2::client::Builder::new()).await;
    let cases: [(&str, Vec<u8>, &str, &str); 11] = [
        ("/none.Svc/X", framed(b""), "12", "unknown service none.Svc"),
        ("/test.Toy/X", framed(b""), "12", "unknown method X for service test.Toy"),
        ("/x", framed(b""), "12", "malformed method name: \"/x\""),
        (
            "/test.Toy/Echo",
            framed(&[0; 1001]),
            "8",
            "grpc: received message larger than max (1001 vs. 1000)",
        ),
        (
            "/test.Toy/Size",
            framed(&2001u32.to_be_bytes()),
            "8",
            "grpc: trying to send message larger than max (2001 vs. 2000)",
        ),
        ("/test.Toy/Echo", vec![0, 0, 0, 0, 9, 1], "2", "unexpected EOF"),
        ("/test.Toy/Echo", vec![0, 0], "2", "EOF"),
        ("/test.Toy/Echo", vec![], "2", "EOF"),
        ("/test.Toy/Bidi", vec![0, 0, 0, 0, 9, 1], "13", "unexpected EOF"),
        ("/test.Toy/Bidi", vec![0, 0], "0", ""),
        (
            "/test.Toy/Echo",
            vec![2, 0, 0, 0, 0],
            "13",
            "grpc: received unexpected payload format 2",
        ),
    ];
    for (path, body, status, text) in cases {
        let response = call(&send, request(path), body).await;
        assert_eq!((response.status.as_str(), response.text.as_str()), (status, text));
    }
    let mut zipped = request("/test.Toy/Echo");
    zipped.headers_mut().insert("grpc-encoding", "snappy".parse().unwrap());
    let response = call(&send, zipped, framed(b"")).await;
    assert_eq!(response.status, "12");
    assert_eq!(response.text, "grpc: Decompressor is not installed for grpc-encoding \"snappy\"");
    let odd_fields = [
        ("grpc-encoding", "identity", "0", ""),
        ("x-bin", "YQ==", "0", ""),
        (
            "x-bin",
            "a!",
            "13",
            "malformed binary metadata \"a!\" in header \"x-bin\": illegal base64 data at input byte 1",
        ),
        ("content-type", "application/grpc+proto", "0", ""),
        (
            "content-type",
            "application/grpc-web",
            "3",
            "invalid gRPC request content-type \"application/grpc-web\"",
        ),
        ("grpc-timeout", "0S", "4", "context deadline exceeded"),
    ];
    for (name, value, status, text) in odd_fields {
        let mut odd = request("/test.Toy/Echo");
        odd.headers_mut().insert(name, value.parse().unwrap());
        let response = call(&send, odd, framed(b"")).await;
        assert_eq!((response.status.as_str(), response.text.as_str()), (status, text));
    }
}

#[tokio::test]
async fn a_request_may_be_compressed_with_gzip() {
    let (send, _) = connect(Config::default(), &h2::client::Builder::new()).await;
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(b"message").unwrap();
    let mut body = framed(&encoder.finish().unwrap());
    // The first byte of a message says whether it is compressed.
    body[0] = 1;
    let mut zipped = request("/test.Toy/Echo");
    zipped.headers_mut().insert("grpc-encoding", "gzip".parse().unwrap());
    let response = call(&send, zipped, body).await;
    assert_eq!((response.status.as_str(), response.messages), ("0", vec![b"message".to_vec()]));
}

/// The HTTP handler receives the headers that the transport would consume for gRPC, such as `grpc-timeout`.
#[tokio::test]
async fn plain_requests_keep_their_fields() {
    let (send, _service) = connect(Config::default(), &h2::client::Builder::new()).await;
    let mut ready = send.ready().await.unwrap();
    let mut get = http::Request::get("http://localhost/fields");
    let fields = [
        ("grpc-timeout", "5S"),
        ("grpc-metadata-token", "a"),
        ("user-agent", "b"),
        ("x-bin", "no base64!"),
    ];
    for (name, value) in fields {
        get = get.header(name, value);
    }
    let (response, _) = ready.send_request(get.body(()).unwrap(), true).unwrap();
    let response = response.await.unwrap();
    for (name, value) in fields {
        assert_eq!(response.headers()[name], value);
    }
}

#[tokio::test]
async fn deadline_drops_the_handler() {
    let (send, service) = connect(Config::default(), &h2::client::Builder::new()).await;
    for path in ["/test.Toy/Hang", "/test.Toy/Stuck"] {
        let mut request = request(path);
        request.headers_mut().insert("grpc-timeout", "20m".parse().unwrap());
        let response = call(&send, request, framed(b"")).await;
        assert_eq!(
            (response.status.as_str(), response.text.as_str()),
            ("4", "context deadline exceeded")
        );
    }
    assert_eq!(service.hanging.load(Ordering::SeqCst), 0);
    let mut bad = request("/test.Toy/Echo");
    bad.headers_mut().insert("grpc-timeout", "soon".parse().unwrap());
    assert_eq!(call(&send, bad, framed(b"")).await.status, "13");
}

#[tokio::test]
async fn streaming_calls() {
    let (send, _service) = connect(Config::default(), &h2::client::Builder::new()).await;
    let many = [300u32.to_be_bytes(), 10_000u32.to_be_bytes()].concat();
    let response = call(&send, request("/test.Toy/Many"), framed(&many)).await;
    assert_eq!(response.messages.len(), 300);
    assert!(response.messages.iter().all(|message| message == &[9; 10_000]));
    let body: Vec<u8> = (0..500usize).flat_map(|len| framed(&vec![1; len])).collect();
    let response = call(&send, request("/test.Toy/Count"), body.clone()).await;
    assert_eq!(response.messages, [[500u32.to_be_bytes(), 124_750u32.to_be_bytes()].concat()]);
    let response = call(&send, request("/test.Toy/Bidi"), body.clone()).await;
    assert_eq!(response.status, "0");
    assert!(response.messages == unframed(&body));
}

#[tokio::test]
async fn large_messages_through_small_windows() {
    let mut builder = h2::client::Builder::new();
    builder
        .initial_window_size(1000)
        .initial_connection_window_size(70_000)
        .max_frame_size(16_384);
    let config = Config {
        max_receive_message_bytes: 32 << 20,
        initial_stream_window: 20_000,
        initial_connection_window: 100_000,
        ..Config::default()
    };
    let (send, _service) = connect(config, &builder).await;
    for path in ["/test.Toy/Echo", "/test.Toy/Bidi", "/test.Toy/Later"] {
        let message: Vec<u8> = (0..1_000_000u32).map(|i| (i / 7) as u8).collect();
        let response = call(&send, request(path), framed(&message)).await;
        assert_eq!(response.status, "0");
        assert!(response.messages == [message]);
    }
}

#[tokio::test]
async fn many_concurrent_calls() {
    let (send, _service) = connect(Config::default(), &h2::client::Builder::new()).await;
    let mut calls = tokio::task::JoinSet::new();
    for number in 0..1000u32 {
        let send = send.clone();
        calls.spawn(async move {
            let path = ["/test.Toy/Echo", "/test.Toy/Later", "/test.Toy/Bidi"][number as usize % 3];
            let message = number.to_be_bytes().repeat(number as usize % 700 + 1);
            let response = call(&send, request(path), framed(&message)).await;
            assert!(response.messages == [message]);
        });
    }
    while let Some(done) = calls.join_next().await {
        done.unwrap();
    }
}

#[tokio::test]
async fn resets_drop_the_handler() {
    let (send, service) = connect(Config::default(), &h2::client::Builder::new()).await;
    for path in ["/test.Toy/Hang", "/test.Toy/Stuck"] {
        let mut ready = send.clone().ready().await.unwrap();
        let (_response, mut stream) = ready.send_request(request(path), false).unwrap();
        stream.send_data(Bytes::from(framed(b"")), false).unwrap();
        while service.hanging.load(Ordering::SeqCst) == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        stream.send_reset(h2::Reason::CANCEL);
        while service.hanging.load(Ordering::SeqCst) == 1 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
    assert_eq!(service.last_code.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn plain_requests() {
    let (send, _service) = connect(Config::default(), &h2::client::Builder::new()).await;
    let body: Vec<u8> = (0..300_000u32).map(|i| i as u8).collect();
    let mut ready = send.clone().ready().await.unwrap();
    let post = http::Request::post("http://localhost/echo").body(()).unwrap();
    let (response, stream) = ready.send_request(post, false).unwrap();
    tokio::spawn(upload(stream, body.clone()));
    let response = response.await.unwrap();
    assert_eq!(
        (response.status().as_u16(), &response.headers()["x-test"]),
        (200, &"yes".parse::<http::HeaderValue>().unwrap())
    );
    let mut got = Vec::new();
    let mut stream = response.into_body();
    while let Some(chunk) = stream.data().await {
        let chunk = chunk.unwrap();
        stream.flow_control().release_capacity(chunk.len()).unwrap();
        got.extend_from_slice(&chunk);
    }
    assert!(got == body);
    for (path, status, text) in [("/text", 200, "GET http://localhost/text"), ("/none", 404, "")] {
        let mut ready = send.clone().ready().await.unwrap();
        let get = http::Request::get(format!("http://localhost{path}")).body(()).unwrap();
        let (response, _) = ready.send_request(get, true).unwrap();
        let response = response.await.unwrap();
        assert_eq!(response.status().as_u16(), status);
        let mut stream = response.into_body();
        let mut got = Vec::new();
        while let Some(chunk) = stream.data().await {
            got.extend_from_slice(&chunk.unwrap());
        }
        assert_eq!(String::from_utf8(got).unwrap(), text);
    }
}

#[tokio::test]
async fn graceful_shutdown_completes_open_calls() {
    let service = Arc::new(TestService::default());
    let (ours, theirs) = tokio::io::duplex(64 * 1024);
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let served = common::serve_until(ours, Config::default(), &service, async {
        let _ = stopped.await;
    });
    let (send, connection) = h2::client::handshake(theirs).await.unwrap();
    let connection = tokio::spawn(connection);
    let mut ready = send.clone().ready().await.unwrap();
    let (response, mut stream) = ready.send_request(request("/test.Toy/Bidi"), false).unwrap();
    stream.send_data(Bytes::from(framed(b"one")), false).unwrap();
    let response = response.await.unwrap();
    stop.send(()).unwrap();
    tokio::time::sleep(Duration::from_millis(20)).await;
    stream.send_data(Bytes::from(framed(b"two")), true).unwrap();
    let mut body = response.into_body();
    let mut got = Vec::new();
    while let Some(chunk) = body.data().await {
        got.extend_from_slice(&chunk.unwrap());
    }
    assert_eq!(unframed(&got), [b"one".to_vec(), b"two".to_vec()]);
    assert_eq!(body.trailers().await.unwrap().unwrap()["grpc-status"], "0");
    drop((send, ready, stream, body));
    connection.await.unwrap().unwrap();
    served.await.unwrap();
}

/// The handler produces only a prefix of the response. A client that reads receives all of it, at any window size.
#[tokio::test(start_paused = true)]
async fn partial_response_is_completed_on_demand() {
    let (len, prefix_len) = (300_000, 70_000);
    for window in [1000, 65_535, prefix_len as u32 + 5, 4 << 20] {
        let mut builder = h2::client::Builder::new();
        builder
            .initial_window_size(window)
            .initial_connection_window_size(window.max(65_535));
        let (send, service) = connect(Config::default(), &builder).await;
        let params = [(len as u32).to_be_bytes(), (prefix_len as u32).to_be_bytes()].concat();
        let response = call(&send, request("/test.Toy/Begun"), framed(&params)).await;
        assert_eq!(response.status, "0", "window {window}");
        assert!(response.messages == [common::pattern(len)], "window {window}");
        assert_eq!(service.sent_bytes.load(Ordering::SeqCst), len as u64);
    }
}
