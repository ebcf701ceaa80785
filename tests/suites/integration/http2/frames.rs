//! Tests the server with raw frames: RFC 9113 conformance, organized like h2spec, and resource limits.

use super::common;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use common::peer::*;
use common::{PREFACE, TestService, frame, framed, serve};
use http2::Config;
use proptest::prelude::*;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

#[tokio::test]
async fn validates_the_preface() {
    let mut peer = Peer::without_preface(Config::default());
    peer.send(b"GET / HTTP/1.1\r\n\r\n").await;
    peer.expect_goaway(PROTOCOL_ERROR).await;
    let mut peer = Peer::without_preface(Config::default());
    peer.send(PREFACE).await;
    peer.send(&frame(PING, 0, 0, &[0; 8])).await;
    peer.expect_goaway(PROTOCOL_ERROR).await;
    let mut peer = Peer::without_preface(Config::default());
    for byte in [PREFACE, &frame(SETTINGS, 0, 0, &[]), &frame(PING, 0, 0, b"slowly!!")].concat() {
        peer.send(&[byte]).await;
    }
    assert_eq!(peer.find(PING).await.payload, b"slowly!!");
}

#[tokio::test]
async fn validates_and_acknowledges_settings() {
    let mut peer = Peer::new(Config::default()).await;
    let first = peer.next().await.unwrap();
    assert_eq!((first.kind, first.flags), (SETTINGS, 0));
    let ack = peer.find(SETTINGS).await;
    assert_eq!((ack.flags, ack.payload.len()), (1, 0));
    // An unknown setting is ignored.
    peer.send(&frame(SETTINGS, 0, 0, &[0, 0xee, 0, 0, 0, 1])).await;
    peer.expect_alive().await;
    goaway_after(&[frame(SETTINGS, 0, 1, &[])], PROTOCOL_ERROR).await;
    goaway_after(&[frame(SETTINGS, 0, 0, &[0; 5])], FRAME_SIZE_ERROR).await;
    goaway_after(&[frame(SETTINGS, 1, 0, &[0; 6])], FRAME_SIZE_ERROR).await;
    goaway_after(&[frame(SETTINGS, 0, 0, &[0, 2, 0, 0, 0, 2])], PROTOCOL_ERROR).await;
    goaway_after(&[frame(SETTINGS, 0, 0, &[0, 4, 0x80, 0, 0, 0])], FLOW_CONTROL_ERROR).await;
    goaway_after(&[frame(SETTINGS, 0, 0, &[0, 5, 0, 0, 0x3f, 0xff])], PROTOCOL_ERROR).await;
    goaway_after(&[frame(SETTINGS, 0, 0, &[0, 5, 1, 0, 0, 0])], PROTOCOL_ERROR).await;
}

#[tokio::test]
async fn rejects_invalid_frame_sizes() {
    goaway_after(&[frame(PING, 0, 0, &[0; 7])], FRAME_SIZE_ERROR).await;
    goaway_after(
        &[frame(HEADERS, 4, 1, &grpc("/test.Toy/Bidi")), frame(DATA, 0, 1, &[0; 16_385])],
        FRAME_SIZE_ERROR,
    )
    .await;
    goaway_after(&[frame(RST_STREAM, 0, 1, &[0; 3])], FRAME_SIZE_ERROR).await;
    goaway_after(&[frame(WINDOW_UPDATE, 0, 0, &[0; 3])], FRAME_SIZE_ERROR).await;
    goaway_after(&[frame(GOAWAY, 0, 0, &[0; 7])], FRAME_SIZE_ERROR).await;
    goaway_after(&[frame(HEADERS, 0x24, 1, &[0; 4])], FRAME_SIZE_ERROR).await;
    reset_after(
        &[frame(HEADERS, 4, 1, &grpc("/test.Toy/Bidi")), frame(PRIORITY, 0, 1, &[0; 4])],
        1,
        FRAME_SIZE_ERROR,
    )
    .await;
}

#[tokio::test]
async fn rejects_frames_on_invalid_streams() {
    for kind in [DATA, HEADERS, PRIORITY, RST_STREAM, CONTINUATION] {
        goaway_after(
            &[frame(kind, 4, 0, &[0; 5][..if kind == RST_STREAM { 4 } else { 5 }])],
            PROTOCOL_ERROR,
        )
        .await;
    }
    for kind in [PING, GOAWAY] {
        goaway_after(&[frame(kind, 0, 1, &[0; 8])], PROTOCOL_ERROR).await;
    }
    // Idle streams.
    goaway_after(&[frame(DATA, 0, 1, b"x")], PROTOCOL_ERROR).await;
    goaway_after(&[frame(RST_STREAM, 0, 1, &[0; 4])], PROTOCOL_ERROR).await;
    goaway_after(&[frame(WINDOW_UPDATE, 0, 1, &[0, 0, 0, 1])], PROTOCOL_ERROR).await;
    // A client may neither open even-numbered streams nor push.
    goaway_after(&[frame(HEADERS, 5, 2, &get())], PROTOCOL_ERROR).await;
    goaway_after(&[frame(PUSH_PROMISE, 4, 1, &[0; 4])], PROTOCOL_ERROR).await;
    // Unknown frame types, and PRIORITY on an idle stream, are ignored.
    let mut peer = Peer::new(Config::default()).await;
    peer.send(&frame(0x16, 0xff, 0, b"anything")).await;
    peer.send(&frame(PRIORITY, 0, 9, &[0; 5])).await;
    peer.expect_alive().await;
}

#[tokio::test]
async fn handles_frames_on_half_closed_and_closed_streams() {
    let open = frame(HEADERS, 4, 1, &grpc("/test.Toy/Stuck"));
    let ended = frame(HEADERS, 5, 1, &grpc("/test.Toy/Stuck"));
    reset_after(&[ended.clone(), frame(DATA, 0, 1, b"x")], 1, STREAM_CLOSED).await;
    reset_after(&[ended.clone(), frame(HEADERS, 5, 1, &block(&[("a", "b")]))], 1, STREAM_CLOSED).await;
    // Reset by the client: DATA on it is an error, a late WINDOW_UPDATE is not.
    let reset = frame(RST_STREAM, 0, 1, &[0, 0, 0, 8]);
    reset_after(&[open.clone(), reset.clone(), frame(DATA, 0, 1, b"x")], 1, STREAM_CLOSED).await;
    let mut peer = Peer::new(Config::default()).await;
    for frame in [
        &open,
        &reset,
        &frame(WINDOW_UPDATE, 0, 1, &[0, 0, 0, 1]),
        &reset,
        &frame(PRIORITY, 0, 1, &[0; 5]),
    ] {
        peer.send(frame).await;
    }
    peer.expect_alive().await;
    // A stream ID that was skipped or already used cannot be opened.
    goaway_after(&[frame(HEADERS, 5, 5, &get()), frame(HEADERS, 5, 3, &get())], PROTOCOL_ERROR).await;
    goaway_after(&[open, reset, frame(HEADERS, 5, 1, &get())], STREAM_CLOSED).await;
    let mut peer = Peer::new(Config::default()).await;
    peer.send(&frame(HEADERS, 5, 1, &get())).await;
    assert_eq!(peer.find(DATA).await.flags, 0);
    assert_eq!(peer.find(DATA).await.flags, 1);
    peer.send(&frame(HEADERS, 5, 1, &get())).await;
    peer.expect_goaway(STREAM_CLOSED).await;
}

#[tokio::test]
async fn rejects_self_dependent_streams() {
    let self_dependency = [&[0x80, 0, 0, 1, 255][..], &get()].concat();
    reset_after(&[frame(HEADERS, 0x25, 1, &self_dependency)], 1, PROTOCOL_ERROR).await;
    let (start, end) = self_dependency.split_at(9);
    reset_after(&[frame(HEADERS, 0x21, 1, start), frame(CONTINUATION, 4, 1, end)], 1, PROTOCOL_ERROR).await;
    let self_dependency = frame(PRIORITY, 0, 1, &[0, 0, 0, 1, 9]);
    goaway_after(std::slice::from_ref(&self_dependency), PROTOCOL_ERROR).await;
    reset_after(
        &[frame(HEADERS, 4, 1, &grpc("/test.Toy/Stuck")), self_dependency],
        1,
        PROTOCOL_ERROR,
    )
    .await;
}

#[tokio::test]
async fn reassembles_and_validates_header_blocks() {
    let headers = grpc("/test.Toy/Echo");
    // Split into three consecutive frames.
    let mut peer = Peer::new(Config::default()).await;
    peer.send(&frame(HEADERS, 0, 1, &headers[..10])).await;
    peer.send(&frame(CONTINUATION, 0, 1, &headers[10..11])).await;
    peer.send(&frame(CONTINUATION, 4, 1, &headers[11..])).await;
    peer.send(&frame(DATA, 1, 1, &framed(b"hello"))).await;
    assert_eq!(peer.find(DATA).await.payload, framed(b"hello"));
    // With padding and priority.
    let mut peer = Peer::new(Config::default()).await;
    let padded = [&[3, 0, 0, 0, 0, 7][..], &headers, &[0; 3]].concat();
    peer.send(&frame(HEADERS, 0x2c, 1, &padded)).await;
    peer.send(&frame(DATA, 0x9, 1, &[&[2][..], &framed(b"hello"), &[0; 2]].concat()))
        .await;
    assert_eq!(peer.find(DATA).await.payload, framed(b"hello"));

    let unfinished = frame(HEADERS, 0, 1, &headers[..10]);
    goaway_after(&[unfinished.clone(), frame(DATA, 0, 1, b"x")], PROTOCOL_ERROR).await;
    goaway_after(&[unfinished.clone(), frame(CONTINUATION, 4, 3, b"x")], PROTOCOL_ERROR).await;
    goaway_after(&[unfinished.clone(), frame(HEADERS, 4, 1, b"x")], PROTOCOL_ERROR).await;
    goaway_after(&[unfinished.clone(), frame(0x99, 0, 0, b"x")], PROTOCOL_ERROR).await;
    goaway_after(&[frame(CONTINUATION, 4, 1, b"x")], PROTOCOL_ERROR).await;
    goaway_after(&[frame(HEADERS, 0xc, 1, &[200, 0])], PROTOCOL_ERROR).await;
    goaway_after(
        &[frame(HEADERS, 4, 1, &grpc("/test.Toy/Bidi")), frame(DATA, 8, 1, &[9, 0])],
        PROTOCOL_ERROR,
    )
    .await;
    goaway_after(&[frame(HEADERS, 5, 1, &[0xff, 0xff])], COMPRESSION_ERROR).await;
}

#[tokio::test]
async fn resets_malformed_requests() {
    const START: [(&str, &str); 4] = [(":method", "GET"), (":scheme", "http"), (":path", "/text"), (":authority", "x")];
    let with = |more: &[(&'static str, &'static str)]| [&START[..], more].concat();
    let cases: Vec<Vec<(&str, &str)>> = vec![
        with(&[("Upper", "x")]),
        with(&[("connection", "close")]),
        with(&[("te", "gzip")]),
        with(&[("a", "b"), (":path", "/")]),
        with(&[(":path", "/")]),
        with(&[(":status", "200")]),
        with(&[(":unknown", "x")]),
        with(&[("content-length", "x")]),
        with(&[("content-length", "1")]),
        START[1..].to_vec(),
        [&START[..1], &START[2..]].concat(),
        [&START[..2], &START[3..]].concat(),
        vec![(":method", "GET"), (":scheme", "http"), (":path", "")],
        vec![(":method", "GET"), (":scheme", "http"), (":path", "no slash")],
    ];
    for fields in cases {
        reset_after(&[frame(HEADERS, 5, 1, &block(&fields))], 1, PROTOCOL_ERROR).await;
    }
    // A body that is longer or shorter than content-length.
    let fields = [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", "/echo"),
        ("content-length", "3"),
    ];
    let post = frame(HEADERS, 4, 1, &block(&fields));
    reset_after(&[post.clone(), frame(DATA, 1, 1, b"four")], 1, PROTOCOL_ERROR).await;
    reset_after(&[post, frame(DATA, 1, 1, b"2x")], 1, PROTOCOL_ERROR).await;
    // Trailers need END_STREAM, and must have no pseudo-header.
    let open = frame(HEADERS, 4, 1, &grpc("/test.Toy/Bidi"));
    reset_after(&[open.clone(), frame(HEADERS, 4, 1, &block(&[("a", "b")]))], 1, PROTOCOL_ERROR).await;
    reset_after(&[open, frame(HEADERS, 5, 1, &block(&[(":path", "b")]))], 1, PROTOCOL_ERROR).await;
}

#[tokio::test]
async fn validates_and_respects_send_windows() {
    goaway_after(&[frame(WINDOW_UPDATE, 0, 0, &[0; 4])], PROTOCOL_ERROR).await;
    goaway_after(&[frame(WINDOW_UPDATE, 0, 0, &[0x7f, 0xff, 0xff, 0xff])], FLOW_CONTROL_ERROR).await;
    let open = frame(HEADERS, 4, 1, &grpc("/test.Toy/Stuck"));
    reset_after(&[open.clone(), frame(WINDOW_UPDATE, 0, 1, &[0; 4])], 1, PROTOCOL_ERROR).await;
    reset_after(
        &[open.clone(), frame(WINDOW_UPDATE, 0, 1, &[0x7f, 0xff, 0xff, 0xff])],
        1,
        FLOW_CONTROL_ERROR,
    )
    .await;
    let grow = frame(SETTINGS, 0, 0, &[0, 4, 0x7f, 0xff, 0xff, 0xff]);
    goaway_after(&[open.clone(), frame(WINDOW_UPDATE, 0, 1, &[0, 1, 0, 0]), grow], FLOW_CONTROL_ERROR).await;

    // A one-byte window, which SETTINGS makes negative and WINDOW_UPDATE reopens.
    let mut peer = Peer::new(Config::default()).await;
    peer.send(&frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 1])).await;
    peer.send(&frame(HEADERS, 4, 1, &grpc("/test.Toy/Echo"))).await;
    peer.send(&frame(DATA, 1, 1, &framed(b"abcd"))).await;
    assert_eq!(peer.find(DATA).await.payload, [0]);
    peer.send(&frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 0])).await;
    peer.send(&frame(WINDOW_UPDATE, 0, 1, &[0, 0, 0, 1])).await;
    peer.expect_alive().await;
    peer.send(&frame(WINDOW_UPDATE, 0, 1, &[0, 0, 0, 2])).await;
    assert_eq!(peer.find(DATA).await.payload, [0, 0]);
    peer.send(&frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 1, 0])).await;
    assert_eq!(peer.find(DATA).await.payload, [0, 4, b'a', b'b', b'c', b'd']);
    assert_eq!(peer.find(HEADERS).await.flags, 5);
}

#[tokio::test]
async fn enforces_receive_windows() {
    let config = || Config {
        initial_stream_window: 100_000,
        initial_connection_window: 200_000,
        ..Config::default()
    };
    // `StalledSocket` reads nothing, so only the connection window keeps being replenished.
    let mut peer = Peer::new(config()).await;
    peer.send(&frame(HEADERS, 4, 1, &grpc("/test.Toy/Stuck"))).await;
    let messages = framed(&[0; 9_995]);
    for _ in 0..10 {
        peer.send(&frame(DATA, 0, 1, &messages)).await;
    }
    let update = peer.find(WINDOW_UPDATE).await;
    assert_eq!(update.stream, 0);
    peer.expect_alive().await;
    peer.send(&frame(DATA, 0, 1, &[0])).await;
    // The stream window was replenished only while the queue was short, so these frames exceed it.
    for _ in 0..20 {
        peer.send(&frame(DATA, 0, 1, &messages)).await;
    }
    let reset = peer.find(RST_STREAM).await;
    assert_eq!((reset.stream, reset.code()), (1, FLOW_CONTROL_ERROR));
}

#[tokio::test]
async fn a_handler_that_reads_opens_the_window() {
    let mut peer = Peer::new(Config {
        initial_stream_window: 100_000,
        ..Config::default()
    })
    .await;
    peer.send(&frame(HEADERS, 4, 1, &grpc("/test.Toy/Stuck"))).await;
    for _ in 0..6 {
        peer.send(&frame(DATA, 0, 1, &framed(&[0; 9_995]))).await;
    }
    peer.expect_alive().await;
    peer.service.resume.notify_one();
    for _ in 0..2 {
        peer.send(&frame(DATA, 0, 1, &framed(&[0; 9_995]))).await;
    }
    let mut replenished = 0;
    while replenished < 50_000 {
        let update = peer.find(WINDOW_UPDATE).await;
        if update.stream == 1 {
            replenished += update.code();
        }
    }
}

#[tokio::test]
async fn too_many_streams_are_refused() {
    let mut peer = Peer::new(Config {
        max_concurrent_streams: 2,
        ..Config::default()
    })
    .await;
    for stream in [1, 3, 5] {
        peer.send(&frame(HEADERS, 4, stream, &grpc("/test.Toy/Stuck"))).await;
    }
    let refused = peer.find(RST_STREAM).await;
    assert_eq!((refused.stream, refused.code()), (5, REFUSED_STREAM));
    peer.send(&frame(RST_STREAM, 0, 1, &[0, 0, 0, 8])).await;
    peer.send(&frame(HEADERS, 5, 7, &get())).await;
    assert_eq!(peer.find(HEADERS).await.stream, 7);
}

/// Clients retry a refused stream transparently only once, so the retry must not use the same connection.
#[tokio::test]
async fn unprocessed_call_gets_goaway_then_refused_stream() {
    let mut peer = Peer::new(Config::default()).await;
    peer.send(&frame(HEADERS, 4, 1, &grpc("/test.Toy/Bidi"))).await;
    peer.send(&frame(HEADERS, 4, 3, &grpc("/test.Toy/Gone"))).await;
    peer.send(&frame(DATA, 1, 3, &framed(b""))).await;
    while peer.next().await.expect("GOAWAY").kind != GOAWAY {}
    let ping = peer.next().await.expect("a ping");
    assert_eq!(ping.kind, PING);
    let refused = peer.next().await.expect("a reset");
    assert_eq!((refused.kind, refused.stream, refused.code()), (RST_STREAM, 3, REFUSED_STREAM));
    // The open call completes, and then the connection closes.
    peer.send(&frame(DATA, 1, 1, &framed(b"on its way"))).await;
    assert_eq!(peer.find(DATA).await.payload, framed(b"on its way"));
    peer.send(&frame(PING, 1, 0, &ping.payload)).await;
    while peer.next().await.is_some() {}
}

#[tokio::test]
async fn rejects_oversized_header_lists() {
    let config = || Config {
        max_header_list_bytes: 2000,
        ..Config::default()
    };
    let mut long = grpc("/test.Toy/Echo");
    for _ in 0..20 {
        field(&mut long, "a", &"x".repeat(100));
    }
    let mut peer = Peer::new(config()).await;
    peer.send(&frame(HEADERS, 5, 1, &long)).await;
    peer.expect_reset(1, FRAME_SIZE_ERROR).await;
    // An unterminated block is limited both in bytes and in frames.
    let mut peer = Peer::new(config()).await;
    peer.send(&frame(HEADERS, 0, 1, &long)).await;
    peer.send(&frame(CONTINUATION, 0, 1, &long)).await;
    peer.expect_goaway(ENHANCE_YOUR_CALM).await;
    let mut peer = Peer::new(config()).await;
    peer.send(&frame(HEADERS, 0, 1, &[])).await;
    for _ in 0..200 {
        peer.send(&frame(CONTINUATION, 0, 1, &[])).await;
    }
    peer.expect_goaway(ENHANCE_YOUR_CALM).await;
}

/// Sends `unit` repeatedly, and expects the server to close the connection.
async fn flood(unit: impl Fn(u32) -> Vec<u8>) {
    let mut peer = Peer::new(Config::default()).await;
    peer.send(&frame(HEADERS, 4, 1, &grpc("/test.Toy/Stuck"))).await;
    let (mut read, mut write) = tokio::io::split(peer.io);
    let reader = tokio::spawn(async move {
        let mut all = Vec::new();
        let _ = read.read_to_end(&mut all).await;
        all
    });
    for round in 0..1_000_000 {
        if write.write_all(&unit(round)).await.is_err() || reader.is_finished() {
            break;
        }
    }
    drop(write);
    let all = reader.await.unwrap();
    let text = String::from_utf8_lossy(&all[all.len().saturating_sub(60)..]).into_owned();
    assert!(
        text.ends_with("too many frames that make no progress") || text.ends_with("too_many_pings"),
        "{text}"
    );
}

#[tokio::test]
async fn frame_floods_close_the_connection() {
    flood(|_| frame(SETTINGS, 0, 0, &[])).await;
    flood(|_| frame(PING, 0, 0, &[0; 8])).await;
    flood(|_| frame(DATA, 0, 1, &[])).await;
    flood(|_| frame(PRIORITY, 0, 1, &[0; 5])).await;
    flood(|_| frame(0x77, 0, 0, &[])).await;
    flood(|round| {
        let stream = round * 2 + 3;
        let open = frame(HEADERS, 4, stream, &grpc("/test.Toy/Stuck"));
        [open, frame(RST_STREAM, 0, stream, &[0, 0, 0, 8])].concat()
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn enforces_the_keepalive_policy() {
    let ping = frame(PING, 0, 0, &[0; 8]);
    // With an open call, one ping per five seconds is allowed.
    let mut peer = Peer::new(Config::default()).await;
    peer.send(&frame(HEADERS, 4, 1, &grpc("/test.Toy/Stuck"))).await;
    for _ in 0..10 {
        peer.send(&ping).await;
        peer.find(PING).await;
        tokio::time::sleep(Duration::from_secs(6)).await;
    }
    for _ in 0..2 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        peer.send(&ping).await;
        peer.find(PING).await;
    }
    peer.send(&ping).await;
    peer.send(&ping).await;
    peer.expect_goaway(ENHANCE_YOUR_CALM).await;
    // Without an open call, even one per minute is too many.
    let mut peer = Peer::new(Config::default()).await;
    for _ in 0..4 {
        peer.send(&ping).await;
        tokio::time::sleep(Duration::from_secs(60)).await;
    }
    peer.expect_goaway(ENHANCE_YOUR_CALM).await;
    // A response between two pings resets the strikes.
    let mut peer = Peer::new(Config::default()).await;
    for round in 0..20 {
        peer.send(&frame(HEADERS, 5, round * 2 + 1, &get())).await;
        peer.find(HEADERS).await;
        peer.send(&ping).await;
        peer.find(PING).await;
    }
}

#[tokio::test(start_paused = true)]
async fn bdp_ping_acks_are_delayed_during_small_calls() {
    let bdp_ping = frame(PING, 0, 0, &[2, 4, 16, 16, 9, 14, 7, 7]);
    let echo = |stream, bytes| {
        let body = framed(&vec![0; bytes]);
        [frame(HEADERS, 4, stream, &grpc("/test.Toy/Echo")), frame(DATA, 1, stream, &body)].concat()
    };
    let mut peer = Peer::new(Config::default()).await;
    let rounds = [
        ("the first", 1, bdp_ping.clone(), false),
        ("soon after another", 3, bdp_ping.clone(), true),
        ("a keepalive", 5, frame(PING, 0, 0, &[0; 8]), false),
        ("before a large response", 7, [bdp_ping.clone(), echo(9, 16_379)].concat(), false),
        ("after a large response", 11, bdp_ping.clone(), false),
        ("among small calls again", 13, [bdp_ping, echo(15, 10)].concat(), true),
    ];
    for (case, stream, frames, is_delayed) in rounds {
        peer.send(&echo(stream, 10)).await;
        while peer.find(DATA).await.stream != stream {}
        // The paused clock advances only when all tasks are idle, so elapsed time means that the server waited for a
        // timer.
        let sent = tokio::time::Instant::now();
        peer.send(&frames).await;
        assert_eq!(peer.find(PING).await.payload, frames[9..17], "{case}");
        assert_eq!(!sent.elapsed().is_zero(), is_delayed, "{case}");
    }
}

#[tokio::test(start_paused = true)]
async fn keepalive_timeout_closes_the_connection() {
    let mut peer = Peer::new(Config::default()).await;
    peer.expect_alive().await;
    let start = tokio::time::Instant::now();
    let ping = peer.find(PING).await;
    assert_eq!(start.elapsed().as_secs(), 7200);
    peer.send(&frame(PING, 1, 0, &ping.payload)).await;
    peer.find(PING).await;
    assert_eq!(start.elapsed().as_secs(), 14_400);
    while peer.next().await.is_some() {}
    assert_eq!(start.elapsed().as_secs(), 14_420);
}

#[tokio::test(start_paused = true)]
async fn handshake_timeout_closes_the_connection() {
    let peer = Peer::without_preface(Config::default());
    let start = tokio::time::Instant::now();
    peer.expect_goaway(4).await;
    assert_eq!(start.elapsed().as_secs(), 120);
}

#[tokio::test]
async fn a_lost_connection_ends_its_calls() {
    let mut peer = Peer::new(Config::default()).await;
    for stream in [1, 3, 5] {
        peer.send(&frame(HEADERS, 4, stream, &grpc("/test.Toy/Stuck"))).await;
    }
    peer.expect_alive().await;
    assert_eq!(peer.service.hanging.load(Ordering::SeqCst), 3);
    let service = peer.service.clone();
    drop(peer.io);
    while service.hanging.load(Ordering::SeqCst) > 0 {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(service.handled.load(Ordering::SeqCst), 3);
    assert_eq!(service.last_code.load(Ordering::SeqCst), 1);
}

fn any_frame() -> impl Strategy<Value = Vec<u8>> {
    let payload = prop_oneof![
        proptest::collection::vec(any::<u8>(), 0..40),
        Just(grpc("/test.Toy/Bidi")),
        Just(grpc("/test.Toy/Echo")),
        Just(get()),
        Just(framed(b"some message")),
    ];
    (
        0u8..11,
        prop_oneof![Just(0u8), Just(4), Just(5), Just(1), any::<u8>()],
        0u32..10,
        payload,
    )
        .prop_map(|(kind, flags, stream, payload)| frame(kind, flags, stream, &payload))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    /// No input makes the server panic or hang, and no call outlives its connection.
    #[test]
    fn arbitrary_frames_leak_no_calls(frames in proptest::collection::vec(any_frame(), 1..40),
        tail in proptest::collection::vec(any::<u8>(), 0..50)) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
        runtime.block_on(async {
            let service = Arc::new(TestService::default());
            let (ours, mut theirs) = tokio::io::duplex(1 << 20);
            let served = serve(ours, Config::default(), &service);
            let _ = theirs.write_all(PREFACE).await;
            let _ = theirs.write_all(&frame(SETTINGS, 0, 0, &[])).await;
            for frame in &frames {
                let _ = theirs.write_all(frame).await;
            }
            let _ = theirs.write_all(&tail).await;
            theirs.shutdown().await.unwrap();
            let mut all = Vec::new();
            theirs.read_to_end(&mut all).await.unwrap();
            served.await.unwrap();
            assert_eq!(service.hanging.load(Ordering::SeqCst), 0);
            assert_eq!(service.started.load(Ordering::SeqCst), service.handled.load(Ordering::SeqCst));
        });
    }
}
