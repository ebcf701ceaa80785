//! Accepts local connections. Tests of timeouts pause tokio's clock, so that they take no real time.

use super::*;
use crate::tls::TlsSettings;
use std::cell::RefCell;
use std::rc::Rc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::Instant;

fn tls() -> Arc<ServerTls> {
    let folder = tempfile::tempdir().unwrap();
    let (cert_file, key_file) = tls::auto::certificate(folder.path(), &["127.0.0.1".to_owned()], 1).unwrap();
    let settings = TlsSettings {
        cert_file,
        key_file,
        ..TlsSettings::default()
    };
    Arc::new(ServerTls::new(settings).unwrap())
}

/// Sends `input` on a new connection. Returns the handshake's result and its duration in seconds, where a day means
/// that it never finished.
async fn met(admission: &Admission, said: &[u8]) -> (Option<Known>, u64) {
    let (mut client, server) = UnixStream::pair().unwrap();
    if !said.is_empty() {
        client.write_all(said).await.unwrap();
        // The paused clock would advance without waiting for the kernel.
        server.readable().await.unwrap();
    }
    let begun = Instant::now();
    let day = Duration::from_secs(86_400);
    let known = tokio::time::timeout(day, admission.meet(server.into(), None)).await;
    let known = known.ok().and_then(Result::ok).flatten();
    (known, begun.elapsed().as_secs())
}

#[tokio::test(start_paused = true)]
async fn silence_is_borne_and_hesitation_is_not() {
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
    for (name, admission, said, seconds) in [
        ("plain and silent", &plain, &b""[..], 86_400),
        ("plain and stuck in its first word", &plain, b"PR", 10),
        ("a member that is silent", &member, b"", 5),
        ("TLS and silent", &secure, b"", 10),
        ("TLS and stuck in its greeting", &secure, &hello, 10),
        ("either and silent", &both, b"", 86_400),
        ("either, and stuck in its greeting", &both, &hello, 10),
    ] {
        let (known, after) = met(admission, said).await;
        assert!(known.is_none() && after == seconds, "{name}: {after} s");
    }
}

/// The start of a longer ClientHello.
const TLS_HELLO: &[u8] = &[22, 3, 1, 1, 0, 1, 0, 0, 252, 3, 3];

#[tokio::test]
async fn first_words_say_what_is_spoken() {
    let both = Admission {
        plain: true,
        ..Admission::of_clients(Some(tls()))
    };
    for (said, is_http2) in [
        (&b"PRI * HTTP/2.0\r\n\r\n"[..], true),
        (b"PUT / HTTP/1.1\r\n", false),
        (b"GET", false),
    ] {
        let (mut stream, is_tls, _) = met(&both, said).await.0.unwrap();
        assert_eq!((stream.is_http2(), is_tls), (is_http2, false));
        let mut heard = vec![0; said.len()];
        stream.read_exact(&mut heard).await.unwrap();
        assert_eq!(heard, said);
    }
}

#[tokio::test]
async fn who_speaks_finds_a_place_among_the_silent() {
    let listener = Listener::tcp("127.0.0.1:0", false, &[]).unwrap();
    let address = listener.local_address().unwrap();
    let (stop, stopped) = watch::channel(false);
    let plain = Rc::new(Admission::of_clients(None));
    let greeted: Rc<RefCell<Vec<Guest>>> = Rc::default();
    let local = tokio::task::LocalSet::new();
    let hand_over = {
        let (stopped, greeted) = (stopped.clone(), greeted.clone());
        move |arrival: Arrival| {
            let (plain, mut stopped, greeted) = (plain.clone(), stopped.clone(), greeted.clone());
            tokio::task::spawn_local(async move {
                let guest = arrival.greet(&plain, &mut stopped).await;
                greeted.borrow_mut().extend(guest);
            });
        }
    };
    let serving = local.spawn_local(accept(listener, Places::new(3), stopped, hand_over));
    let clients = async {
        let mut silent = Vec::new();
        for _ in 0..5 {
            silent.push(TcpStream::connect(address).await.unwrap());
        }
        // The two oldest are evicted.
        for gone in &mut silent[..2] {
            assert_eq!(gone.read(&mut [0]).await.unwrap(), 0);
        }
        silent[2].write_all(b"GET / HTTP/1.1\r\n").await.unwrap();
        let mut late = TcpStream::connect(address).await.unwrap();
        late.write_all(b"GET / HTTP/1.1\r\n").await.unwrap();
        while greeted.borrow().len() < 2 {
            tokio::task::yield_now().await;
        }
        assert_eq!(silent[3].read(&mut [0]).await.unwrap(), 0);
        stop.send(true).unwrap();
        serving.await.unwrap();
    };
    local.run_until(clients).await;
}

#[tokio::test]
async fn who_speaks_no_http_is_not_let_in() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    for (said, is_let_in) in [
        ("INVALID CONNECTION PREFACE\r\n\r\n", false),
        ("BREW /pot HTTP/1.1\r\n", true),
        ("A / HTTP/1.1\r\n", true),
        ("GET / and so on\r\n", true),
    ] {
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        client.write_all(said.as_bytes()).await.unwrap();
        let (server, _) = listener.accept().await.unwrap();
        let known = Admission::of_clients(None).meet(server.into(), None).await.unwrap();
        assert_eq!(known.is_some(), is_let_in, "{said}");
        if !is_let_in {
            assert_eq!(client.read(&mut [0]).await.unwrap(), 0, "an end, not a break");
        }
    }
}
