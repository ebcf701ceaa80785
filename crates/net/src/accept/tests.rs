//! Accepts local connections. Tests of timeouts pause tokio's clock, so that they take no real time.

use super::*;
use crate::tls::TlsSettings;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use std::cell::RefCell;
use std::io::Write as _;
use std::process::{Command, Stdio};
use std::rc::Rc;
use testkit::certificates::TestCa;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::Instant;

fn tls() -> Arc<ServerTls> {
    let dir = tempfile::tempdir().unwrap();
    let (cert_file, key_file) = tls::auto::auto_certificate(dir.path(), &["127.0.0.1".to_owned()], 1).unwrap();
    let settings = TlsSettings {
        cert_file,
        key_file,
        ..TlsSettings::default()
    };
    Arc::new(ServerTls::new(settings).unwrap())
}

/// Sends `input` on a new connection. Returns the handshake's result and its duration in seconds, where a day means
/// that it never finished.
async fn negotiate(admission: &Admission, input: &[u8]) -> (Option<Negotiated>, u64) {
    let (mut client, server) = UnixStream::pair().unwrap();
    if !input.is_empty() {
        client.write_all(input).await.unwrap();
        // The paused clock would advance without waiting for the kernel.
        server.readable().await.unwrap();
    }
    let start = Instant::now();
    let day = Duration::from_secs(86_400);
    let negotiated = tokio::time::timeout(day, admission.negotiate(server.into(), None)).await;
    let negotiated = negotiated.ok().and_then(Result::ok).flatten();
    (negotiated, start.elapsed().as_secs())
}

#[tokio::test(start_paused = true)]
async fn stalled_handshakes_time_out_but_idle_clients_do_not() {
    let plain = Admission::of_clients(None);
    let secure = Admission::of_clients(Some(tls()));
    let both = Admission {
        plain: true,
        ..secure.clone()
    };
    let member = Admission {
        silence: Some(Duration::from_secs(5)),
        ..plain.clone()
    };
    let hello = [TLS_HELLO, &[0; 20]].concat();
    for (name, admission, input, seconds) in [
        ("plaintext, idle", &plain, &b""[..], 86_400),
        ("plaintext, partial preface", &plain, b"PR", 10),
        ("peer, idle", &member, b"", 5),
        ("TLS, idle", &secure, b"", 10),
        ("TLS, partial ClientHello", &secure, &hello, 10),
        ("optional TLS, idle", &both, b"", 86_400),
        ("optional TLS, partial ClientHello", &both, &hello, 10),
    ] {
        let (negotiated, after) = negotiate(admission, input).await;
        assert!(negotiated.is_none() && after == seconds, "{name}: {after} s");
    }
}

/// The start of a longer ClientHello.
const TLS_HELLO: &[u8] = &[22, 3, 1, 1, 0, 1, 0, 0, 252, 3, 3];

#[tokio::test]
async fn protocol_detection_consumes_no_bytes() {
    let both = Admission {
        plain: true,
        ..Admission::of_clients(Some(tls()))
    };
    for (input, is_http2) in [
        (&b"PRI * HTTP/2.0\r\n\r\n"[..], true),
        (b"PUT / HTTP/1.1\r\n", false),
        (b"GET", false),
    ] {
        let (mut stream, is_tls, _) = negotiate(&both, input).await.0.unwrap();
        assert_eq!((stream.is_http2(), is_tls), (is_http2, false));
        let mut received = vec![0; input.len()];
        stream.read_exact(&mut received).await.unwrap();
        assert_eq!(received, input);
    }
}

#[tokio::test]
async fn new_connections_evict_idle_ones() {
    let listener = Listener::tcp("127.0.0.1:0", false, &[]).unwrap();
    let address = listener.local_address().unwrap();
    let (stop, stopped) = watch::channel(false);
    let plain = Rc::new(Admission::of_clients(None));
    let established: Rc<RefCell<Vec<Established>>> = Rc::default();
    let local = tokio::task::LocalSet::new();
    let dispatch = {
        let (stopped, established) = (stopped.clone(), established.clone());
        move |incoming: Incoming| {
            let (plain, mut stopped, established) = (plain.clone(), stopped.clone(), established.clone());
            tokio::task::spawn_local(async move {
                let connection = incoming.handshake(&plain, &mut stopped).await;
                established.borrow_mut().extend(connection);
            });
        }
    };
    let serving = local.spawn_local(accept(listener, ConnectionLimiter::new(3), stopped, dispatch));
    let clients = async {
        let mut idle = Vec::new();
        for _ in 0..5 {
            idle.push(TcpStream::connect(address).await.unwrap());
        }
        // The two oldest are evicted.
        for evicted in &mut idle[..2] {
            assert_eq!(evicted.read(&mut [0]).await.unwrap(), 0);
        }
        idle[2].write_all(b"GET / HTTP/1.1\r\n").await.unwrap();
        let mut late = TcpStream::connect(address).await.unwrap();
        late.write_all(b"GET / HTTP/1.1\r\n").await.unwrap();
        while established.borrow().len() < 2 {
            tokio::task::yield_now().await;
        }
        assert_eq!(idle[3].read(&mut [0]).await.unwrap(), 0);
        stop.send(true).unwrap();
        serving.await.unwrap();
    };
    local.run_until(clients).await;
}

#[tokio::test]
async fn non_http_connections_are_closed() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    for (input, is_accepted) in [
        ("INVALID CONNECTION PREFACE\r\n\r\n", false),
        ("BREW /pot HTTP/1.1\r\n", true),
        ("A / HTTP/1.1\r\n", true),
        ("GET / and so on\r\n", true),
    ] {
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        client.write_all(input.as_bytes()).await.unwrap();
        let (server, _) = listener.accept().await.unwrap();
        let negotiated = Admission::of_clients(None).negotiate(server.into(), None).await.unwrap();
        assert_eq!(negotiated.is_some(), is_accepted, "{input}");
        if !is_accepted {
            assert_eq!(client.read(&mut [0]).await.unwrap(), 0, "expected EOF, not a reset");
        }
    }
}

/// The client is OpenSSL, because rustls cannot send such a name.
#[tokio::test]
async fn a_server_name_with_a_port_is_accepted() {
    let ca = TestCa::new();
    ca.issue("server", &["localhost"], ServerAuth, 1);
    ca.issue("alice", &["alice.example"], ClientAuth, 2);
    let settings = TlsSettings {
        cert_file: ca.path("server.pem"),
        key_file: ca.path("server.key"),
        trusted_ca_file: ca.path("ca.pem"),
        ..TlsSettings::default()
    };
    let admission = Admission::of_clients(Some(Arc::new(ServerTls::new(settings).unwrap())));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    // The server does not support X448, so it asks the last client for a second ClientHello.
    for options in ["-tls1_2", "-tls1_3", "-tls1_3 -groups X448:X25519"] {
        let mut client = Command::new("openssl")
            .args(["s_client", "-quiet", "-connect", &address, "-servername", "localhost:2379"])
            .args(["-cert", &ca.path("alice.pem"), "-key", &ca.path("alice.key")])
            .args(options.split(' '))
            .stdin(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("openssl is installed");
        client.stdin.take().unwrap().write_all(b"GET / HTTP/1.1\r\n").unwrap();
        let accepting = async {
            let (server, _) = listener.accept().await.ok()?;
            let (_, _, identity) = admission.negotiate(server.into(), None).await.ok()??;
            Some(identity?.common_name)
        };
        let name = tokio::time::timeout(Duration::from_secs(60), accepting).await;
        client.kill().unwrap();
        let output = client.wait_with_output().unwrap();
        assert_eq!(name.ok().flatten().as_deref(), Some("alice"), "{options}: {output:?}");
    }
}
