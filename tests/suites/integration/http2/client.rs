//! Tests the client against this crate's server and against the `h2` crate's.

use super::common;

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use common::peer::*;
use common::{PREFACE, TestService, frame, framed, serve};
use http2::{Client, ClientOptions, Config, Encoded, Metadata, connect};
use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};

fn pair(config: Config, options: ClientOptions) -> (Client, Arc<TestService>) {
    let service = Arc::new(TestService::default());
    let (ours, theirs) = tokio::io::duplex(64 * 1024);
    serve(ours, config, &service);
    let (client, connection) = connect(theirs, options);
    tokio::spawn(connection);
    (client, service)
}

fn no_metadata() -> Metadata {
    Metadata::new()
}

#[tokio::test]
async fn unary_calls_and_their_statuses() {
    let (client, service) = pair(Config::default(), ClientOptions::default());
    for len in [0usize, 1, 62, 63, 5000, 100_000, 1_500_000] {
        let message = vec![3; len];
        let response = client
            .unary("/test.Toy/Echo", &no_metadata(), None, Encoded::copy_from(&message))
            .await;
        assert!(response.unwrap() == message);
    }
    let failed = client
        .unary("/test.Toy/Fail", &no_metadata(), None, Encoded::copy_from(&7u32.to_be_bytes()))
        .await
        .unwrap_err();
    assert_eq!((failed.status.code.0, &*failed.status.message), (7, "it failed: 100% ☠"));
    let missing = client
        .unary("/test.Toy/None", &no_metadata(), None, Encoded::empty())
        .await
        .unwrap_err();
    assert_eq!(
        (missing.status.code.0, &*missing.status.message),
        (12, "unknown method None for service test.Toy")
    );
    let mut metadata = Metadata::new();
    metadata.push("token", "abc");
    metadata.push("hasleader", "true");
    for _ in 0..3 {
        let response = client
            .unary("/test.Toy/Metadata", &metadata, Some(Duration::from_secs(9)), Encoded::empty())
            .await;
        assert_eq!(response.unwrap(), "peer token=abc hasleader=true");
    }
    let late = client
        .unary("/test.Toy/Hang", &no_metadata(), Some(Duration::from_millis(10)), Encoded::empty())
        .await
        .unwrap_err();
    assert_eq!((late.status.code.0, &*late.status.message), (4, "context deadline exceeded"));
    let large = client
        .unary("/test.Toy/Echo", &no_metadata(), None, Encoded::from(vec![0; 3 << 20]))
        .await
        .unwrap_err();
    assert_eq!(
        (large.status.code.0, &*large.status.message),
        (8, "trying to send message larger than max (3145728 vs. 2097152)")
    );
    while service.hanging.load(Ordering::SeqCst) > 0 {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test]
async fn streaming_calls() {
    let (client, _service) = pair(Config::default(), ClientOptions::default());
    let (send, mut receive) = client.stream("/test.Toy/Bidi", &no_metadata(), None).unwrap();
    for round in 0..100u8 {
        send.send(Encoded::copy_from(&[round; 100])).await.unwrap();
        assert_eq!(receive.message().await.unwrap().unwrap(), [round; 100].as_slice());
    }
    drop(send);
    assert_eq!(receive.message().await, Ok(None));
    let (send, mut receive) = client.stream("/test.Toy/Many", &no_metadata(), None).unwrap();
    let request = [1000u32.to_be_bytes(), 20_000u32.to_be_bytes()].concat();
    send.send(Encoded::from(request)).await.unwrap();
    let mut count = 0;
    while let Some(message) = receive.message().await.unwrap() {
        assert!(message == vec![9; 20_000]);
        count += 1;
    }
    assert_eq!(count, 1000);
    assert!(send.is_closed());
    let (_send, mut receive) = client.stream("/test.Toy/None", &no_metadata(), None).unwrap();
    assert_eq!(receive.message().await.unwrap_err().code.0, 12);
}

#[tokio::test]
async fn slow_reader_stalls_only_its_own_stream() {
    let config = Config {
        stream_queue_bytes: 10_000,
        ..Config::default()
    };
    let (client, service) = pair(
        config,
        ClientOptions {
            initial_stream_window: 65_535,
            ..ClientOptions::default()
        },
    );
    let (send, mut receive) = client.stream("/test.Toy/Many", &no_metadata(), None).unwrap();
    let request = [2000u32.to_be_bytes(), 1000u32.to_be_bytes()].concat();
    send.send(Encoded::from(request)).await.unwrap();
    // Other calls proceed while the stream is not read.
    for _ in 0..100 {
        client
            .unary("/test.Toy/Later", &no_metadata(), None, Encoded::copy_from(b"x"))
            .await
            .unwrap();
    }
    let stalled = service.sent_bytes.load(Ordering::SeqCst);
    assert!(stalled < 400_000, "{stalled} bytes were sent to a stalled reader");
    let mut count = 0;
    while receive.message().await.unwrap().is_some() {
        count += 1;
    }
    assert_eq!(count, 2000);
}

#[tokio::test]
async fn a_slow_handler_stalls_its_client() {
    let config = Config {
        initial_stream_window: 65_535,
        ..Config::default()
    };
    let (client, service) = pair(
        config,
        ClientOptions {
            stream_queue_bytes: 10_000,
            ..ClientOptions::default()
        },
    );
    let (send, mut receive) = client.stream("/test.Toy/Stuck", &no_metadata(), None).unwrap();
    let feeder = tokio::spawn(async move {
        for _ in 0..1000 {
            send.send(Encoded::from(vec![0; 1000])).await.unwrap();
        }
    });
    for _ in 0..100 {
        client
            .unary("/test.Toy/Later", &no_metadata(), None, Encoded::copy_from(b"x"))
            .await
            .unwrap();
    }
    assert!(!feeder.is_finished());
    assert!(service.received_bytes.load(Ordering::SeqCst) < 200_000);
    service.resume.notify_one();
    assert_eq!(receive.message().await, Ok(None));
    feeder.await.unwrap();
    assert_eq!(service.received_bytes.load(Ordering::SeqCst), 1_000_000 + 100);
}

#[tokio::test]
async fn dropped_calls_are_cancelled() {
    let (client, service) = pair(Config::default(), ClientOptions::default());
    let hanging = |expected: i64| {
        let service = service.clone();
        async move {
            while service.hanging.load(Ordering::SeqCst) != expected {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }
    };
    let call = tokio::spawn({
        let client = client.clone();
        async move { client.unary("/test.Toy/Hang", &Metadata::new(), None, Encoded::empty()).await }
    });
    hanging(1).await;
    call.abort();
    hanging(0).await;
    let (send, receive) = client.stream("/test.Toy/Stuck", &no_metadata(), None).unwrap();
    hanging(1).await;
    drop(receive);
    hanging(0).await;
    send.closed().await;
}

#[tokio::test]
async fn a_lost_connection_fails_all_calls() {
    let service = Arc::new(TestService::default());
    let (ours, theirs) = tokio::io::duplex(64 * 1024);
    let served = serve(ours, Config::default(), &service);
    let (client, connection) = connect(theirs, ClientOptions::default());
    tokio::spawn(connection);
    let (_send, mut receive) = client.stream("/test.Toy/Stuck", &no_metadata(), None).unwrap();
    let call = tokio::spawn({
        let client = client.clone();
        async move { client.unary("/test.Toy/Hang", &Metadata::new(), None, Encoded::empty()).await }
    });
    while service.hanging.load(Ordering::SeqCst) < 2 {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    served.abort();
    assert_eq!(receive.message().await.unwrap_err().code.0, 14);
    assert_eq!(call.await.unwrap().unwrap_err().status.code.0, 14);
    assert!(client.is_closed());
    assert_eq!(
        client
            .unary("/test.Toy/Echo", &no_metadata(), None, Encoded::empty())
            .await
            .unwrap_err()
            .status
            .code
            .0,
        14
    );
    assert_eq!(service.hanging.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn a_truncated_tls_stream_is_an_ordinary_close() {
    struct Truncated;
    impl AsyncRead for Truncated {
        fn poll_read(self: Pin<&mut Self>, _: &mut Context<'_>, _: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Err(io::Error::new(io::ErrorKind::UnexpectedEof, "no close_notify")))
        }
    }
    let (client, connection) = connect(tokio::io::join(Truncated, tokio::io::sink()), ClientOptions::default());
    tokio::spawn(connection);
    let failed = client
        .unary("/test.Toy/Echo", &no_metadata(), None, Encoded::empty())
        .await
        .unwrap_err();
    assert_eq!(&*failed.status.message, "connection lost: the peer closed the connection");
}

#[tokio::test]
async fn calls_queue_at_max_concurrent_streams() {
    let config = Config {
        max_concurrent_streams: 2,
        ..Config::default()
    };
    let (client, _service) = pair(config, ClientOptions::default());
    client
        .unary("/test.Toy/Echo", &no_metadata(), None, Encoded::empty())
        .await
        .unwrap();
    let mut calls = tokio::task::JoinSet::new();
    for _ in 0..50 {
        let client = client.clone();
        calls.spawn(async move {
            client
                .unary("/test.Toy/Later", &Metadata::new(), None, Encoded::copy_from(b"x"))
                .await
        });
    }
    while let Some(response) = calls.join_next().await {
        assert_eq!(response.unwrap().unwrap(), "x");
    }
}

#[tokio::test]
async fn dropping_the_last_handle_closes_the_connection() {
    let service = Arc::new(TestService::default());
    let (ours, theirs) = tokio::io::duplex(64 * 1024);
    let served = serve(ours, Config::default(), &service);
    let (client, connection) = connect(theirs, ClientOptions::default());
    let connection = tokio::spawn(connection);
    client
        .clone()
        .unary("/test.Toy/Echo", &no_metadata(), None, Encoded::empty())
        .await
        .unwrap();
    drop(client);
    connection.await.unwrap();
    served.await.unwrap();
}

/// An `h2` server that echoes each complete request body, with its own framing.
async fn h2_echo(io: tokio::io::DuplexStream, window: u32) {
    let mut connection = h2::server::Builder::new()
        .initial_window_size(window)
        .initial_connection_window_size(window.max(65_535))
        .handshake::<_, Bytes>(io)
        .await
        .unwrap();
    while let Some(accepted) = connection.accept().await {
        let (request, mut respond) = accepted.unwrap();
        tokio::spawn(async move {
            let mut body = request.into_body();
            let mut received = Vec::new();
            while let Some(chunk) = body.data().await {
                let chunk = chunk.unwrap();
                body.flow_control().release_capacity(chunk.len()).unwrap();
                received.extend_from_slice(&chunk);
            }
            let response = http::Response::builder()
                .header("content-type", "application/grpc")
                .body(())
                .unwrap();
            let mut send = respond.send_response(response, false).unwrap();
            send.send_data(Bytes::from(received), false).unwrap();
            let mut trailers = http::HeaderMap::new();
            trailers.insert("grpc-status", http::HeaderValue::from_static("0"));
            trailers.insert("grpc-message", http::HeaderValue::from_static(""));
            send.send_trailers(trailers).unwrap();
        });
    }
}

#[tokio::test]
async fn calls_an_h2_server() {
    for window in [1000, 65_535, 1 << 20] {
        let (ours, theirs) = tokio::io::duplex(16 * 1024);
        tokio::spawn(h2_echo(ours, window));
        let (client, connection) = connect(theirs, ClientOptions::default());
        tokio::spawn(connection);
        let mut calls = tokio::task::JoinSet::new();
        for len in [0usize, 10, 20_000, 700_000] {
            for _ in 0..5 {
                let client = client.clone();
                calls.spawn(async move {
                    let message: Vec<u8> = (0..len).map(|i| i as u8).collect();
                    let response = client
                        .unary("/any/Echo", &Metadata::new(), None, Encoded::copy_from(&message))
                        .await;
                    assert!(response.unwrap() == message);
                });
            }
        }
        while let Some(done) = calls.join_next().await {
            done.unwrap();
        }
        let (send, mut receive) = client.stream("/any/Bidi", &no_metadata(), None).unwrap();
        for len in 0..300 {
            send.send(Encoded::from(vec![1; len])).await.unwrap();
        }
        drop(send);
        for len in 0..300 {
            assert_eq!(receive.message().await.unwrap().unwrap().len(), len);
        }
        assert_eq!(receive.message().await, Ok(None));
    }
}

#[tokio::test]
async fn non_grpc_response_maps_to_a_status() {
    let (ours, theirs) = tokio::io::duplex(16 * 1024);
    tokio::spawn(async move {
        let mut connection = h2::server::handshake(ours).await.unwrap();
        while let Some(Ok((_, mut respond))) = connection.accept().await {
            let response = http::Response::builder().status(503).body(()).unwrap();
            respond
                .send_response(response, false)
                .unwrap()
                .send_data(Bytes::from(framed(b"x")), true)
                .unwrap();
        }
    });
    let (client, connection) = connect(theirs, ClientOptions::default());
    tokio::spawn(connection);
    let failed = client.unary("/any/Echo", &no_metadata(), None, Encoded::empty()).await.unwrap_err();
    assert_eq!(failed.status.code.0, 14);
}

#[tokio::test]
async fn goaway_fails_new_calls_as_unprocessed() {
    let service = Arc::new(TestService::default());
    let (ours, theirs) = tokio::io::duplex(64 * 1024);
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let served = common::serve_until(ours, Config::default(), &service, async {
        let _ = stopped.await;
    });
    let (client, connection) = connect(theirs, ClientOptions::default());
    let connection = tokio::spawn(connection);
    let (send, mut receive) = client.stream("/test.Toy/Bidi", &no_metadata(), None).unwrap();
    send.send(Encoded::copy_from(b"one")).await.unwrap();
    receive.message().await.unwrap();
    stop.send(()).unwrap();
    let refused = loop {
        if let Err(error) = client.unary("/test.Toy/Echo", &no_metadata(), None, Encoded::empty()).await {
            break error;
        }
        tokio::task::yield_now().await;
    };
    assert!(refused.unprocessed && refused.status.code.0 == 14, "{refused}");
    // The open call still completes.
    send.send(Encoded::copy_from(b"two")).await.unwrap();
    assert_eq!(receive.message().await.unwrap().unwrap(), "two");
    drop(send);
    assert_eq!(receive.message().await, Ok(None));
    connection.await.unwrap();
    served.await.unwrap();
}

/// Client and server enforce the same deadline. The caller's error must not depend on which fires first.
#[tokio::test(start_paused = true)]
async fn errors_after_the_deadline_become_deadline_exceeded() {
    let timed_out = block(&[
        (":status", "200"),
        ("content-type", "application/grpc"),
        ("grpc-status", "14"),
        ("grpc-message", "etcdserver: request timed out"),
    ]);
    for end in [frame(HEADERS, 5, 1, &timed_out), frame(RST_STREAM, 0, 1, &[0, 0, 0, 8])] {
        for late in [true, false] {
            let (ours, theirs) = tokio::io::duplex(64 * 1024);
            let (client, connection) = connect(theirs, ClientOptions::default());
            tokio::spawn(connection);
            let second = Some(Duration::from_secs(1));
            let call =
                tokio::spawn(
                    async move { client.unary("/test.Toy/Hang", &no_metadata(), second, Encoded::empty()).await },
                );
            let mut server = Peer {
                io: ours,
                service: Arc::default(),
            };
            server.io.read_exact(&mut [0; PREFACE.len()]).await.unwrap();
            server.find(HEADERS).await;
            server.send(&[frame(SETTINGS, 0, 0, &[]), end.clone()].concat()).await;
            // The client task is delayed, and reads the response just before or at its deadline.
            tokio::time::advance(Duration::from_millis(if late { 1000 } else { 900 })).await;
            let status = call.await.unwrap().unwrap_err().status;
            assert_eq!(&*status.message == "context deadline exceeded", late, "{status}");
        }
    }
}
