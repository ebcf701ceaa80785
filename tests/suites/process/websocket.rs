//! The JSON gateway over WebSockets: the handshake, each kind of call, and each way to close the connection.

use std::time::Duration;

use futures_util::{SinkExt as _, StreamExt as _};
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::Role;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;

use crate::auth::call_json;
use crate::tls::{handshake, test_ca};
use testkit::member::{Member, MemberSpec};
use testkit::requests::{connect, http};
use testkit::wait::{ensure, until};

const KEY: &str = "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";
const VERSION: &str = "Sec-WebSocket-Version: 13\r\n";

/// Sends a request line and headers. Returns the stream, and the response's status line and headers in lower case.
async fn send_handshake<S: AsyncRead + AsyncWrite + Unpin>(mut stream: S, lines: &str) -> (S, String) {
    let request = format!("{lines}Host: localhost\r\n\r\n");
    stream.write_all(request.as_bytes()).await.expect("a request");
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.expect("a response"));
    }
    (stream, String::from_utf8(head).expect("text").to_lowercase())
}

/// Opens a WebSocket on `path`. Each line of `extra_headers` must end in CRLF.
pub(crate) async fn open<S: AsyncRead + AsyncWrite + Unpin>(
    stream: S,
    path: &str,
    extra_headers: &str,
) -> WebSocketStream<S> {
    let upgrade = "Connection: keep-alive, Upgrade\r\nUpgrade: WebSocket\r\n";
    let (stream, head) =
        send_handshake(stream, &format!("GET {path} HTTP/1.1\r\n{upgrade}{VERSION}{KEY}{extra_headers}")).await;
    assert!(head.starts_with("http/1.1 101 "), "{head}");
    assert!(head.contains("sec-websocket-accept: s3pplmbitxaq9kygzzhzrbk+xoo=\r\n"), "{head}");
    assert_eq!(
        head.contains("sec-websocket-protocol: bearer\r\n"),
        extra_headers.contains("Bearer"),
        "{head}"
    );
    WebSocketStream::from_raw_socket(stream, Role::Client, None).await
}

async fn tcp(member: &Member) -> TcpStream {
    TcpStream::connect(&member.endpoint).await.expect("a connection")
}

async fn send_json<S: AsyncRead + AsyncWrite + Unpin>(socket: &mut WebSocketStream<S>, value: Value) {
    socket.send(Message::text(value.to_string())).await.expect("sent");
}

/// Returns the next message, or the code of the close frame, which must be the last frame.
async fn receive_json<S: AsyncRead + AsyncWrite + Unpin>(socket: &mut WebSocketStream<S>) -> Result<Value, CloseCode> {
    let next = tokio::time::timeout(Duration::from_secs(30), socket.next());
    match next
        .await
        .expect("a frame before the timeout")
        .expect("a close frame before EOF")
        .expect("a frame")
    {
        Message::Text(text) => Ok(serde_json::from_str(&text).expect("JSON")),
        Message::Close(frame) => {
            assert!(socket.next().await.is_none(), "something after the close frame");
            Err(frame.expect("a reason").code)
        }
        other => panic!("{other:?}"),
    }
}

fn watch(key: &str) -> Value {
    json!({"create_request": {"key": key}})
}

/// A browser cannot set headers, so it sends its token as a subprotocol or a cookie. At shutdown, each watch gets an
/// error and a close frame.
#[tokio::test]
async fn an_authenticated_watch_runs_until_shutdown() {
    let dir = tempfile::tempdir().expect("a directory");
    let member = MemberSpec::new(dir.path()).start();
    let client = connect(&member.endpoint).await.expect("a connection");
    let root = json!({"name": "root", "password": "secret"});
    call_json(&client, "Auth/UserAdd", &root, None).await;
    call_json(&client, "Auth/UserGrantRole", &json!({"user": "root", "role": "root"}), None).await;
    call_json(&client, "Auth/AuthEnable", &json!({}), None).await;
    let token = call_json(&client, "Auth/Authenticate", &root, None).await["token"].clone();
    let token = token.as_str().expect("a token");

    let mut sockets = Vec::new();
    for extra_headers in [
        format!("Sec-WebSocket-Protocol: Bearer, {token}\r\n"),
        format!("Sec-WebSocket-Protocol: Bearer,{token}\r\n"),
        format!("Cookie: a=b; token={token}; c=d\r\n"),
    ] {
        let mut socket = open(tcp(&member).await, "/v3/watch", &extra_headers).await;
        send_json(&mut socket, watch("aw==")).await;
        assert_eq!(
            receive_json(&mut socket).await.expect("a response")["result"]["created"],
            true,
            "{extra_headers}"
        );
        sockets.push(socket);
    }
    let mut anonymous = open(tcp(&member).await, "/v3/watch", "").await;
    send_json(&mut anonymous, watch("aw==")).await;
    let refused = receive_json(&mut anonymous).await.expect("a response");
    assert_ne!(refused["result"]["canceled"], Value::Null, "{refused}");

    call_json(&client, "KV/Put", &json!({"key": "aw==", "value": "dg=="}), Some(token)).await;
    for socket in &mut sockets {
        let seen = receive_json(socket).await.expect("an event");
        assert_eq!(seen["result"]["events"][0]["kv"]["value"], "dg==");
    }
    let stopping = tokio::task::spawn_blocking(|| member.terminate());
    for socket in &mut sockets {
        let last = receive_json(socket).await.expect("a final error");
        assert_eq!(last["error"], json!({"code": 14, "message": "etcdserver: server stopped"}));
        assert_eq!(receive_json(socket).await, Err(CloseCode::Away));
    }
    assert!(stopping.await.expect("the member exits").success());
}

#[tokio::test]
async fn unary_and_streaming_calls_succeed() {
    let dir = tempfile::tempdir().expect("a directory");
    let spec = MemberSpec::new(dir.path());
    let file = dir.path().join("socket");
    let listen_flag = format!(
        "--listen-client-urls=http://127.0.0.1:{},unix://{}",
        spec.client_port,
        file.display()
    );
    let member = spec.with(&[&listen_flag]).start();

    // Unary calls.
    let stream = UnixStream::connect(&file).await.expect("a connection");
    let mut socket = open(stream, "/v3/kv/put", "").await;
    // Makes the response larger than one chunk.
    let value = "QUJD".repeat(100_000);
    send_json(&mut socket, json!({"key": "aw==", "value": value})).await;
    assert_eq!(receive_json(&mut socket).await.expect("a response")["header"]["revision"], "2");
    assert_eq!(receive_json(&mut socket).await, Err(CloseCode::Normal));
    for path in ["/v3/kv/range", "/v3beta/kv/range?method=PUT"] {
        let mut socket = open(tcp(&member).await, path, "").await;
        send_json(&mut socket, json!({"key": "aw=="})).await;
        assert_eq!(receive_json(&mut socket).await.expect("a response")["kvs"][0]["value"], value);
        assert_eq!(receive_json(&mut socket).await, Err(CloseCode::Normal));
    }

    // Bidirectional streams. Binary frames are accepted too.
    let mut socket = open(tcp(&member).await, "/v3/lease/keepalive", "").await;
    for id in ["7", "8"] {
        let request = json!({"ID": id}).to_string();
        socket.send(Message::binary(request)).await.expect("sent");
        assert_eq!(receive_json(&mut socket).await.expect("a response")["result"]["ID"], id);
    }
    let mut socket = open(tcp(&member).await, "/v3/watch", "").await;
    let past = json!({"create_request": {"key": "aw==", "start_revision": "1"}});
    send_json(&mut socket, past).await;
    assert_eq!(receive_json(&mut socket).await.expect("a response")["result"]["created"], true);
    let events = receive_json(&mut socket).await.expect("an event");
    assert_eq!(events["result"]["events"][0]["kv"]["value"], value);

    // A server stream.
    let mut socket = open(tcp(&member).await, "/v3/maintenance/snapshot", "").await;
    send_json(&mut socket, json!({})).await;
    let mut chunks = 0;
    let end = loop {
        match receive_json(&mut socket).await {
            Ok(chunk) => assert!(chunk["result"]["blob"].is_string(), "{chunk}"),
            Err(end) => break end,
        }
        chunks += 1;
    };
    assert!(chunks > 1 && end == CloseCode::Normal, "{chunks} chunks, {end}");

    // An unknown path, and invalid JSON.
    for (path, body, code) in [("/v3/no%20where", "{}", 5), ("/v3/kv/range", "{key}", 3)] {
        let mut socket = open(tcp(&member).await, path, "").await;
        socket.send(Message::text(body)).await.expect("sent");
        assert_eq!(receive_json(&mut socket).await.expect("a response")["code"], code);
        assert_eq!(receive_json(&mut socket).await, Err(CloseCode::Normal));
    }
    assert!(member.terminate().success());
}

#[tokio::test]
async fn a_disconnect_cancels_the_watch() {
    let dir = tempfile::tempdir().expect("a directory");
    let member = MemberSpec::new(dir.path()).start();
    let watchers = || {
        let metrics = http(&member.endpoint, "GET /metrics HTTP/1.1").expect("metrics");
        let line = metrics
            .lines()
            .find_map(|line| line.strip_prefix("etcd_debugging_mvcc_watcher_total "));
        line.expect("a known metric").to_owned()
    };
    let mut sockets = Vec::new();
    for _ in 0..3 {
        let mut socket = open(tcp(&member).await, "/v3/watch", "").await;
        send_json(&mut socket, watch("aw==")).await;
        receive_json(&mut socket).await.expect("a response");
        sockets.push(socket);
    }
    assert_eq!(watchers(), "3");
    // Three ways to disconnect: a close frame, a protocol error, and a dropped connection.
    let mut closing = sockets.remove(0);
    closing.close(None).await.expect("sent");
    while closing.next().await.is_some() {}
    let mut violating = sockets.remove(0);
    violating.get_mut().write_all(&[0xff; 20]).await.expect("sent");
    assert_eq!(receive_json(&mut violating).await, Err(CloseCode::Protocol));
    drop(sockets);
    until(async || ensure(watchers() == "0", "a watcher is left"), String::new).await;
    assert!(member.terminate().success());
}

#[tokio::test]
async fn invalid_handshakes_are_rejected() {
    let dir = tempfile::tempdir().expect("a directory");
    let ca = test_ca();
    let mut spec = MemberSpec::new(dir.path()).with(&["--host-whitelist=example.com", "--cors=http://a.example:80"]);
    let url = format!("127.0.0.1:{}", spec.client_port);
    let port = testkit::ports::free_port();
    spec.extra.extend([
        format!("--listen-client-urls=http://{url},https://127.0.0.1:{port}"),
        format!("--cert-file={}", ca.path("server.pem")),
        format!("--key-file={}", ca.path("server.key")),
    ]);
    let member = spec.spawn();
    let secure = format!("127.0.0.1:{port}");
    let mut config = ca.client(None);
    config.alpn_protocols.clear();
    let stream = until(async || handshake(&secure, config.clone(), "http/1.1").await, || member.log_text()).await;
    // Over TLS, the host whitelist does not apply.
    let mut socket = open(stream, "/v3/watch", "Origin: http://a.example\r\n").await;
    send_json(&mut socket, watch("aw==")).await;
    receive_json(&mut socket).await.expect("a response");

    let upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\n";
    for (lines, status) in [
        (format!("GET /v3/watch HTTP/1.1\r\n{upgrade}{VERSION}{KEY}"), 421),
        (format!("GET http://example.com/v3/watch HTTP/1.1\r\n{upgrade}{VERSION}{KEY}"), 101),
        (
            format!("GET http://example.com/v3/watch HTTP/1.1\r\nOrigin: http://b.example\r\n{upgrade}{VERSION}{KEY}"),
            403,
        ),
        (format!("POST http://example.com/v3/watch HTTP/1.1\r\n{upgrade}{VERSION}{KEY}"), 405),
        (format!("GET http://example.com/v3/watch HTTP/1.1\r\n{upgrade}{KEY}"), 400),
        (format!("GET http://example.com/v3/watch HTTP/1.1\r\n{upgrade}{VERSION}"), 400),
        (
            format!("GET http://example.com/v3/watch HTTP/1.1\r\n{upgrade}{VERSION}Sec-WebSocket-Key: c2hvcnQ=\r\n"),
            400,
        ),
        // Without `Connection: Upgrade`, this is an ordinary GET.
        (
            format!("GET http://example.com/v3/watch HTTP/1.1\r\nUpgrade: websocket\r\n{VERSION}{KEY}"),
            501,
        ),
        (format!("GET http://example.com/version HTTP/1.1\r\n{upgrade}{VERSION}{KEY}"), 200),
    ] {
        let (_, head) = send_handshake(tcp(&member).await, &lines).await;
        assert!(head.starts_with(&format!("http/1.1 {status} ")), "{lines}{head}");
    }
    assert!(member.terminate().success());
}

#[tokio::test]
async fn a_long_message_is_one_frame() {
    const FINAL_TEXT_FRAME: u8 = 0x81;
    let dir = tempfile::tempdir().expect("a directory");
    let member = MemberSpec::new(dir.path()).start();
    let put = json!({"key": "aw==", "value": "A".repeat(200_000)}).to_string();
    testkit::requests::http_post(&member.endpoint, "/v3/kv/put", &put).expect("a put");
    let mut socket = open(tcp(&member).await, "/v3/kv/range", "").await;
    send_json(&mut socket, json!({"key": "aw=="})).await;
    let raw = socket.get_mut();
    assert_eq!(raw.read_u16().await.expect("a frame").to_be_bytes(), [FINAL_TEXT_FRAME, 127]);
    assert!(raw.read_u64().await.expect("its length") > 200_000);
}
