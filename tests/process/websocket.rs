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

use crate::auth::ask;
use crate::harness::{Member, Plan, connect, http};
use crate::tls::{authority, shake};
use crate::wait::{so, until};

const KEY: &str = "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";
const VERSION: &str = "Sec-WebSocket-Version: 13\r\n";

/// Sends a request line and headers. Returns the stream, and the response's status line and headers in lower case.
async fn greet<S: AsyncRead + AsyncWrite + Unpin>(mut stream: S, lines: &str) -> (S, String) {
    let request = format!("{lines}Host: localhost\r\n\r\n");
    stream.write_all(request.as_bytes()).await.expect("a request");
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.expect("an answer"));
    }
    (stream, String::from_utf8(head).expect("text").to_lowercase())
}

/// Opens a WebSocket on `path`. Each line of `extra_headers` must end in CRLF.
pub async fn open<S: AsyncRead + AsyncWrite + Unpin>(stream: S, path: &str, more: &str) -> WebSocketStream<S> {
    let upgrade = "Connection: keep-alive, Upgrade\r\nUpgrade: WebSocket\r\n";
    let (stream, head) = greet(stream, &format!("GET {path} HTTP/1.1\r\n{upgrade}{VERSION}{KEY}{more}")).await;
    assert!(head.starts_with("http/1.1 101 "), "{head}");
    assert!(head.contains("sec-websocket-accept: s3pplmbitxaq9kygzzhzrbk+xoo=\r\n"), "{head}");
    assert_eq!(
        head.contains("sec-websocket-protocol: bearer\r\n"),
        more.contains("Bearer"),
        "{head}"
    );
    WebSocketStream::from_raw_socket(stream, Role::Client, None).await
}

async fn tcp(member: &Member) -> TcpStream {
    TcpStream::connect(&member.endpoint).await.expect("a connection")
}

async fn say<S: AsyncRead + AsyncWrite + Unpin>(socket: &mut WebSocketStream<S>, value: Value) {
    socket.send(Message::text(value.to_string())).await.expect("sent");
}

/// Returns the next message, or the code of the close frame, which must be the last frame.
async fn hear<S: AsyncRead + AsyncWrite + Unpin>(socket: &mut WebSocketStream<S>) -> Result<Value, CloseCode> {
    let next = tokio::time::timeout(Duration::from_secs(30), socket.next());
    match next.await.expect("it goes on").expect("no end without a word").expect("a frame") {
        Message::Text(text) => Ok(serde_json::from_str(&text).expect("JSON")),
        Message::Close(word) => {
            assert!(socket.next().await.is_none(), "something after the close frame");
            Err(word.expect("a reason").code)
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
async fn a_watch_with_a_token_until_the_member_stops() {
    let folder = tempfile::tempdir().expect("a folder");
    let member = Plan::new(folder.path()).start();
    let client = connect(&member.endpoint).await.expect("a connection");
    let root = json!({"name": "root", "password": "secret"});
    ask(&client, "Auth/UserAdd", &root, None).await;
    ask(&client, "Auth/UserGrantRole", &json!({"user": "root", "role": "root"}), None).await;
    ask(&client, "Auth/AuthEnable", &json!({}), None).await;
    let token = ask(&client, "Auth/Authenticate", &root, None).await["token"].clone();
    let token = token.as_str().expect("a token");

    let mut watching = Vec::new();
    for more in [
        format!("Sec-WebSocket-Protocol: Bearer, {token}\r\n"),
        format!("Sec-WebSocket-Protocol: Bearer,{token}\r\n"),
        format!("Cookie: a=b; token={token}; c=d\r\n"),
    ] {
        let mut socket = open(tcp(&member).await, "/v3/watch", &more).await;
        say(&mut socket, watch("aw==")).await;
        assert_eq!(hear(&mut socket).await.expect("an answer")["result"]["created"], true, "{more}");
        watching.push(socket);
    }
    let mut stranger = open(tcp(&member).await, "/v3/watch", "").await;
    say(&mut stranger, watch("aw==")).await;
    let refused = hear(&mut stranger).await.expect("an answer");
    assert_ne!(refused["result"]["canceled"], Value::Null, "{refused}");

    ask(&client, "KV/Put", &json!({"key": "aw==", "value": "dg=="}), Some(token)).await;
    for socket in &mut watching {
        let seen = hear(socket).await.expect("an event");
        assert_eq!(seen["result"]["events"][0]["kv"]["value"], "dg==");
    }
    let stopping = tokio::task::spawn_blocking(|| member.terminate());
    for socket in &mut watching {
        let last = hear(socket).await.expect("a last word");
        assert_eq!(last["error"], json!({"code": 14, "message": "etcdserver: server stopped"}));
        assert_eq!(hear(socket).await, Err(CloseCode::Away));
    }
    assert!(stopping.await.expect("it ends").success());
}

#[tokio::test]
async fn every_kind_of_call() {
    let folder = tempfile::tempdir().expect("a folder");
    let plan = Plan::new(folder.path());
    let file = folder.path().join("socket");
    let also = format!(
        "--listen-client-urls=http://127.0.0.1:{},unix://{}",
        plan.client_port,
        file.display()
    );
    let member = plan.with(&[&also]).start();

    // Unary calls.
    let stream = UnixStream::connect(&file).await.expect("a connection");
    let mut socket = open(stream, "/v3/kv/put", "").await;
    // Makes the response larger than one chunk.
    let value = "QUJD".repeat(100_000);
    say(&mut socket, json!({"key": "aw==", "value": value})).await;
    assert_eq!(hear(&mut socket).await.expect("an answer")["header"]["revision"], "2");
    assert_eq!(hear(&mut socket).await, Err(CloseCode::Normal));
    for path in ["/v3/kv/range", "/v3beta/kv/range?method=PUT"] {
        let mut socket = open(tcp(&member).await, path, "").await;
        say(&mut socket, json!({"key": "aw=="})).await;
        assert_eq!(hear(&mut socket).await.expect("an answer")["kvs"][0]["value"], value);
        assert_eq!(hear(&mut socket).await, Err(CloseCode::Normal));
    }

    // Bidirectional streams. Binary frames are accepted too.
    let mut socket = open(tcp(&member).await, "/v3/lease/keepalive", "").await;
    for id in ["7", "8"] {
        let request = json!({"ID": id}).to_string();
        socket.send(Message::binary(request)).await.expect("sent");
        assert_eq!(hear(&mut socket).await.expect("an answer")["result"]["ID"], id);
    }
    let mut socket = open(tcp(&member).await, "/v3/watch", "").await;
    let past = json!({"create_request": {"key": "aw==", "start_revision": "1"}});
    say(&mut socket, past).await;
    assert_eq!(hear(&mut socket).await.expect("an answer")["result"]["created"], true);
    let events = hear(&mut socket).await.expect("an event");
    assert_eq!(events["result"]["events"][0]["kv"]["value"], value);

    // A server stream.
    let mut socket = open(tcp(&member).await, "/v3/maintenance/snapshot", "").await;
    say(&mut socket, json!({})).await;
    let mut pieces = 0;
    let end = loop {
        match hear(&mut socket).await {
            Ok(piece) => assert!(piece["result"]["blob"].is_string(), "{piece}"),
            Err(end) => break end,
        }
        pieces += 1;
    };
    assert!(pieces > 1 && end == CloseCode::Normal, "{pieces} pieces, {end}");

    // An unknown path, and invalid JSON.
    for (path, said, code) in [("/v3/no%20where", "{}", 5), ("/v3/kv/range", "{key}", 3)] {
        let mut socket = open(tcp(&member).await, path, "").await;
        socket.send(Message::text(said)).await.expect("sent");
        assert_eq!(hear(&mut socket).await.expect("an answer")["code"], code);
        assert_eq!(hear(&mut socket).await, Err(CloseCode::Normal));
    }
    assert!(member.terminate().success());
}

#[tokio::test]
async fn who_goes_takes_the_watch_along() {
    let folder = tempfile::tempdir().expect("a folder");
    let member = Plan::new(folder.path()).start();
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
        say(&mut socket, watch("aw==")).await;
        hear(&mut socket).await.expect("an answer");
        sockets.push(socket);
    }
    assert_eq!(watchers(), "3");
    // Three ways to disconnect: a close frame, a protocol error, and a dropped connection.
    let mut polite = sockets.remove(0);
    polite.close(None).await.expect("sent");
    while polite.next().await.is_some() {}
    let mut rude = sockets.remove(0);
    rude.get_mut().write_all(&[0xff; 20]).await.expect("sent");
    assert_eq!(hear(&mut rude).await, Err(CloseCode::Protocol));
    drop(sockets);
    until(async || so(watchers() == "0", "a watcher is left"), String::new).await;
    assert!(member.terminate().success());
}

#[tokio::test]
async fn what_opens_no_socket() {
    let folder = tempfile::tempdir().expect("a folder");
    let authority = authority();
    let mut plan = Plan::new(folder.path()).with(&["--host-whitelist=example.com", "--cors=http://a.example:80"]);
    let url = format!("127.0.0.1:{}", plan.client_port);
    let port = crate::harness::free_port();
    plan.extra.extend([
        format!("--listen-client-urls=http://{url},https://127.0.0.1:{port}"),
        format!("--cert-file={}", authority.path("server.pem")),
        format!("--key-file={}", authority.path("server.key")),
    ]);
    let member = plan.spawn();
    let secure = format!("127.0.0.1:{port}");
    let mut config = authority.client(None);
    config.alpn_protocols.clear();
    let stream = until(async || shake(&secure, config.clone(), "http/1.1").await, || member.log_text()).await;
    // Over TLS, the host whitelist does not apply. A WebSocket is accepted from any origin.
    let mut socket = open(stream, "/v3/watch", "Origin: http://b.example\r\n").await;
    say(&mut socket, watch("aw==")).await;
    hear(&mut socket).await.expect("an answer");

    let asked = "Connection: Upgrade\r\nUpgrade: websocket\r\n";
    for (lines, status) in [
        (format!("GET /v3/watch HTTP/1.1\r\n{asked}{VERSION}{KEY}"), 421),
        (format!("GET http://example.com/v3/watch HTTP/1.1\r\n{asked}{VERSION}{KEY}"), 101),
        (format!("POST http://example.com/v3/watch HTTP/1.1\r\n{asked}{VERSION}{KEY}"), 405),
        (format!("GET http://example.com/v3/watch HTTP/1.1\r\n{asked}{KEY}"), 400),
        (format!("GET http://example.com/v3/watch HTTP/1.1\r\n{asked}{VERSION}"), 400),
        (
            format!("GET http://example.com/v3/watch HTTP/1.1\r\n{asked}{VERSION}Sec-WebSocket-Key: c2hvcnQ=\r\n"),
            400,
        ),
        // Without `Connection: Upgrade`, this is an ordinary GET.
        (
            format!("GET http://example.com/v3/watch HTTP/1.1\r\nUpgrade: websocket\r\n{VERSION}{KEY}"),
            501,
        ),
        (format!("GET http://example.com/version HTTP/1.1\r\n{asked}{VERSION}{KEY}"), 200),
    ] {
        let (_, head) = greet(tcp(&member).await, &lines).await;
        assert!(head.starts_with(&format!("http/1.1 {status} ")), "{lines}{head}");
    }
    assert!(member.terminate().success());
}

#[tokio::test]
async fn a_long_message_is_one_frame() {
    const FINAL_TEXT_FRAME: u8 = 0x81;
    let folder = tempfile::tempdir().expect("a folder");
    let member = Plan::new(folder.path()).start();
    let put = json!({"key": "aw==", "value": "A".repeat(200_000)}).to_string();
    crate::harness::http_post(&member.endpoint, "/v3/kv/put", &put).expect("a put");
    let mut socket = open(tcp(&member).await, "/v3/kv/range", "").await;
    say(&mut socket, json!({"key": "aw=="})).await;
    let raw = socket.get_mut();
    assert_eq!(raw.read_u16().await.expect("a frame").to_be_bytes(), [FINAL_TEXT_FRAME, 127]);
    assert!(raw.read_u64().await.expect("its length") > 200_000);
}
