//! Listeners: Unix sockets, separate HTTP ports, TLS and plaintext on one port, half-closed connections and connection
//! limits.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use api::pb::etcdserverpb as pb;
use rcgen::ExtendedKeyUsagePurpose::ServerAuth;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

use testkit::certificates::TestCa;
use testkit::member::MemberSpec;
use testkit::ports::free_port;
use testkit::requests::{call, connect, connect_over, http, http_post};
use testkit::wait::until;

#[tokio::test]
async fn unix_sockets_and_a_separate_http_port_serve_requests() {
    let dir = tempfile::tempdir().expect("a directory");
    let ca = TestCa::new();
    ca.issue("server", &["localhost"], ServerAuth, 1);
    let socket = |name: &str| dir.path().join(name).display().to_string();
    let mut spec = MemberSpec::new(dir.path());
    let grpc = free_port();
    let peer = format!("http://127.0.0.1:{}", spec.peer_port);
    spec.arguments = Some(vec![
        format!("--data-dir={}", spec.data.display()),
        format!(
            "--listen-client-urls=http://127.0.0.1:{grpc},unix://{},unixs://{}",
            socket("plain"),
            socket("tls")
        ),
        format!("--advertise-client-urls=http://127.0.0.1:{grpc}"),
        format!("--listen-client-http-urls=http://127.0.0.1:{}", spec.client_port),
        format!("--listen-peer-urls=unix://{}", socket("peer")),
        format!("--initial-advertise-peer-urls={peer}"),
        format!("--initial-cluster=default={peer}"),
        format!("--cert-file={}", ca.path("server.pem")),
        format!("--key-file={}", ca.path("server.key")),
    ]);
    let member = spec.start();

    let put = pb::PutRequest {
        key: "k".into(),
        ..Default::default()
    };
    let path = "/etcdserverpb.KV/Put";
    let plain = connect_over("localhost", UnixStream::connect(socket("plain")).await.expect("a socket"));
    let _: pb::PutResponse = call(&plain, path, &put).await.expect("a put over a Unix socket");

    let mut config = ca.client(None);
    config.alpn_protocols = vec![b"h2".to_vec()];
    let name = ServerName::try_from("localhost").expect("a name");
    let stream = UnixStream::connect(socket("tls")).await.expect("a socket");
    let stream = tokio_rustls::TlsConnector::from(std::sync::Arc::new(config))
        .connect(name, stream)
        .await;
    let secure = connect_over("localhost", stream.expect("a handshake"));
    let _: pb::PutResponse = call(&secure, path, &put).await.expect("a put over a Unix socket with TLS");

    let mut peers = UnixStream::connect(socket("peer")).await.expect("a socket");
    let request = b"GET /version HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    peers.write_all(request).await.expect("a request");
    let mut response = String::new();
    peers.read_to_string(&mut response).await.expect("a response");
    assert!(
        response.starts_with("HTTP/1.1 200") && response.contains("etcdserver"),
        "{response}"
    );

    // The gRPC port serves no HTTP, and the HTTP port no gRPC.
    let grpc = format!("127.0.0.1:{grpc}");
    let client = connect(&grpc).await.expect("a connection");
    let _: pb::PutResponse = call(&client, path, &put).await.expect("a put");
    assert!(http(&grpc, "GET /health HTTP/1.1").is_none_or(|response| response.is_empty()));
    let client = connect(&member.endpoint).await.expect("a connection");
    assert!(call::<pb::PutResponse>(&client, path, &put).await.is_err());
    assert!(member.terminate().success());
    for name in ["plain", "tls", "peer"] {
        assert!(!std::path::Path::new(&socket(name)).exists(), "{name} is left behind");
    }
}

/// Scripts shut down their sending side after the request (`nc -N`). A call that could block forever is then cancelled
/// with an error, because the client may be gone.
#[test]
fn half_closed_connections_get_a_response() {
    let dir = tempfile::tempdir().expect("a directory");
    let member = MemberSpec::new(dir.path()).start();
    let post = |path: &str, body: &str| {
        let length = body.len();
        format!("POST /v3/{path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n{body}")
    };
    let put = format!(r#"{{"key":"aw==","value":"{}"}}"#, "QUJD".repeat(100_000));
    let truncated = "POST /v3/kv/put HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\n{";
    for (request, status, part) in [
        ("GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n".to_owned(), 200, "true"),
        ("GET /metrics HTTP/1.0\r\n\r\n".to_owned(), 200, "etcd_server_has_leader 1"),
        (post("kv/put", &put), 200, "revision"),
        (post("kv/range", r#"{"key":"aw=="}"#), 200, "\"count\":\"1\""),
        (post("lease/grant", r#"{"TTL":"600","ID":"7"}"#), 200, "600"),
        (post("lease/grant", r#"{"TTL":"600","ID":"8"}"#), 200, "600"),
        (truncated.to_owned(), 400, "unexpected EOF"),
    ] {
        let response = send_and_half_close(&member.endpoint, &request);
        assert!(
            response[8..].starts_with(&format!(" {status} ")) && response.contains(part),
            "{response}"
        );
    }
    let canceled = r#"{"code":1,"message":"context canceled"}"#;
    let watched = send_and_half_close(&member.endpoint, &post("watch", r#"{"create_request":{"key":"aw=="}}"#));
    assert!(watched.contains(canceled), "{watched}");
    let lock = |lease| format!(r#"{{"name":"bQ==","lease":"{lease}"}}"#);
    let locked = http_post(&member.endpoint, "/v3/lock/lock", &lock(7)).expect("a response");
    assert!(locked.contains("bS83"), "{locked}");
    let waiting = send_and_half_close(&member.endpoint, &post("lock/lock", &lock(8)));
    assert!(waiting.starts_with("HTTP/1.1 499 ") && waiting.contains(canceled), "{waiting}");
    assert!(member.terminate().success());
}

#[test]
fn a_shutdown_ends_a_gateway_watch_with_an_error_line_and_a_complete_body() {
    let dir = tempfile::tempdir().expect("a directory");
    let member = MemberSpec::new(dir.path()).start();
    let body = r#"{"create_request":{"key":"aw=="}}"#;
    let length = body.len();
    let request = format!("POST /v3/watch HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n{body}");
    let mut client = TcpStream::connect(&member.endpoint).expect("a connection");
    client.write_all(request.as_bytes()).expect("a request");
    let mut lines = BufReader::new(client).lines().map(|line| line.expect("a line"));
    assert!(lines.any(|line| line.contains(r#""created":true"#)));
    assert!(member.terminate().success());
    let rest: Vec<String> = lines.filter(|line| !line.is_empty()).collect();
    let error = r#"{"error":{"code":14,"message":"etcdserver: server stopped"}}"#;
    // A chunk of length 0 ends the body.
    assert!(rest.ends_with(&[error.to_owned(), "0".to_owned()]), "{rest:?}");
}

/// Sends `request`, shuts down the sending side, and reads until EOF.
fn send_and_half_close(endpoint: &str, request: &str) -> String {
    let mut client = TcpStream::connect(endpoint).expect("a connection");
    client.write_all(request.as_bytes()).expect("a request");
    client.shutdown(std::net::Shutdown::Write).expect("a half-close");
    let mut response = String::new();
    client.read_to_string(&mut response).expect("a response");
    response
}

/// Connections that have sent nothing yet are kept while slots are free, and are closed first when none is.
#[test]
fn silent_connections_are_evicted_at_the_limit() {
    const SLOTS: usize = 30;
    let dir = tempfile::tempdir().expect("a directory");
    let mut spec = MemberSpec::new(dir.path());
    spec.shell = Some(format!("ulimit -n {}", host::RESERVED_FILES as usize + SLOTS));
    let member = spec.start();
    let silent = |count: usize| -> Vec<TcpStream> {
        let connect = |_| TcpStream::connect(&member.endpoint).expect("a connection");
        (0..count).map(connect).collect()
    };
    let is_healthy = || {
        http(&member.endpoint, "GET /health HTTP/1.1").is_some_and(|response| response.contains("\"health\":\"true\""))
    };
    let mut early = silent(SLOTS / 2);
    assert!(is_healthy());
    early[0]
        .write_all(b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n")
        .expect("it was kept");
    let mut response = [0; 12];
    early[0].read_exact(&mut response).expect("a response");
    assert_eq!(&response, b"HTTP/1.1 200");

    let _late = silent(4 * SLOTS);
    assert!(is_healthy(), "{}", member.log_text());
    assert_eq!(early[1].read(&mut response).expect("EOF"), 0);
    assert!(!member.log_text().contains("failed to accept"), "{}", member.log_text());
}

#[test]
fn probes_are_answered_while_clients_hold_every_connection() {
    const SLOTS: usize = 30;
    let dir = tempfile::tempdir().expect("a directory");
    let metrics = format!("127.0.0.1:{}", free_port());
    let mut spec = MemberSpec::new(dir.path()).with(&[&format!("--listen-metrics-urls=http://{metrics}")]);
    spec.shell = Some(format!("ulimit -n {}", host::RESERVED_FILES as usize + SLOTS));
    let member = spec.start();
    let leak = |endpoint: &str| {
        let mut connection = TcpStream::connect(endpoint).expect("a connection");
        connection
            .write_all(b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n")
            .expect("a request");
        connection
    };
    let mut leaked = Vec::new();
    for endpoint in [&member.endpoint; SLOTS].into_iter().chain([&metrics; 3 * SLOTS]) {
        leaked.push(leak(endpoint));
        leaked.last().expect("a connection").read_exact(&mut [0; 12]).expect("a response");
    }
    assert!(http(&metrics, "GET /livez HTTP/1.1").is_some_and(|response| response.starts_with("HTTP/1.1 200")));
}

#[tokio::test]
async fn one_port_serves_tls_and_plaintext_and_http_ports_reject_grpc() {
    let dir = tempfile::tempdir().expect("a directory");
    let ca = TestCa::new();
    ca.issue("server", &["localhost"], ServerAuth, 1);
    let mut spec = MemberSpec::new(dir.path());
    let (grpc_address, http_address) =
        (format!("127.0.0.1:{}", spec.client_port), format!("127.0.0.1:{}", free_port()));
    let peer = format!("http://127.0.0.1:{}", spec.peer_port);
    spec.arguments = Some(vec![
        format!("--data-dir={}", spec.data.display()),
        format!("--listen-client-urls=http://{grpc_address},https://{grpc_address}"),
        format!("--advertise-client-urls=http://{grpc_address}"),
        format!("--listen-client-http-urls=https://{http_address},http://{http_address}"),
        format!("--listen-peer-urls={peer}"),
        format!("--initial-advertise-peer-urls={peer}"),
        format!("--initial-cluster=default={peer}"),
        format!("--cert-file={}", ca.path("server.pem")),
        format!("--key-file={}", ca.path("server.key")),
    ]);
    let member = spec.spawn();
    let check = async || http(&http_address, "GET /health HTTP/1.1").ok_or("the port is not open yet");
    until(check, || member.log_text()).await;

    let put = pb::PutRequest {
        key: "k".into(),
        ..Default::default()
    };
    let path = "/etcdserverpb.KV/Put";
    let _: pb::PutResponse = call(&connect(&grpc_address).await.expect("a connection"), path, &put)
        .await
        .expect("a plain put");
    let secure = async |address: &str| {
        let mut config = ca.client(None);
        config.alpn_protocols = vec![b"h2".to_vec()];
        let name = ServerName::try_from("localhost").expect("a name");
        let socket = tokio::net::TcpStream::connect(address).await.expect("a connection");
        let stream = tokio_rustls::TlsConnector::from(std::sync::Arc::new(config))
            .connect(name, socket)
            .await;
        connect_over("localhost", stream.expect("a handshake"))
    };
    let _: pb::PutResponse = call(&secure(&grpc_address).await, path, &put).await.expect("a put over TLS");
    // The HTTP port responds with 404, which gRPC maps to Unimplemented, instead of closing the connection.
    let refused = call::<pb::PutResponse>(&secure(&http_address).await, path, &put)
        .await
        .expect_err("no gRPC here");
    assert_eq!(refused.code.0, 12, "{refused}");
    assert!(member.terminate().success());
}

/// Repeated to catch a race between the exit and the deletion. An idle member exits soonest.
#[test]
fn an_idle_member_deletes_its_socket_files_before_it_exits() {
    let dir = tempfile::tempdir().expect("a directory");
    let sockets = ["client", "peer"].map(|name| dir.path().join(name));
    let mut spec = MemberSpec::new(dir.path());
    let client = format!("http://127.0.0.1:{}", spec.client_port);
    spec.arguments = Some(vec![
        format!("--data-dir={}", spec.data.display()),
        format!("--listen-client-urls={client},unix://{}", sockets[0].display()),
        format!("--advertise-client-urls={client}"),
        format!("--listen-peer-urls=unix://{}", sockets[1].display()),
    ]);
    for _ in 0..10 {
        let member = spec.start();
        assert!(sockets.iter().all(|socket| socket.exists()));
        member.terminate();
        assert!(!sockets.iter().any(|socket| socket.exists()));
    }
}
