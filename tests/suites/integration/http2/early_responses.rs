//! Responses that complete before their request does. The server still validates the rest of the request, and delays
//! its reset so that the client does not lose the response.

use super::common;

use std::time::Duration;

use common::peer::*;
use common::{frame, framed};
use http2::Config;
use tokio::time::Instant;

/// A request that gets an immediate response, before its body is sent.
fn post(more: &[(&str, &str)]) -> Vec<u8> {
    let start = [(":method", "POST"), (":scheme", "http"), (":path", "/none"), (":authority", "x")];
    frame(HEADERS, 4, 1, &block(&[&start[..], more].concat()))
}

async fn send_and_await_response(request: &[u8]) -> Peer {
    let mut peer = Peer::new(Config::default()).await;
    peer.send(request).await;
    let response = peer.find(HEADERS).await;
    assert_eq!((response.stream, response.flags), (1, 5));
    peer
}

/// Extra request headers, the frames to send after the response, and the expected reset code.
type Case<'a> = (&'a [(&'a str, &'a str)], &'a [Vec<u8>], u32);

#[tokio::test]
async fn remaining_request_frames_are_validated() {
    let trailers = block(&[("x-test", "ok")]);
    let content_length = [("content-length", "1")];
    let cases: [Case<'_>; 8] = [
        // Trailers without END_STREAM, or with a pseudo-header.
        (&[], &[frame(DATA, 0, 1, b"test"), frame(HEADERS, 4, 1, &trailers)], PROTOCOL_ERROR),
        (&[], &[frame(HEADERS, 5, 1, &block(&[(":method", "POST")]))], PROTOCOL_ERROR),
        // A body that does not match content-length.
        (&content_length, &[frame(DATA, 1, 1, b"test")], PROTOCOL_ERROR),
        (
            &content_length,
            &[frame(DATA, 0, 1, b"test"), frame(DATA, 1, 1, b"test")],
            PROTOCOL_ERROR,
        ),
        (&content_length, &[frame(DATA, 1, 1, b"")], PROTOCOL_ERROR),
        (&content_length, &[frame(HEADERS, 5, 1, &trailers)], PROTOCOL_ERROR),
        // A zero window increment, and a window overflow.
        (&[], &[frame(WINDOW_UPDATE, 0, 1, &[0; 4])], PROTOCOL_ERROR),
        (&[], &[frame(WINDOW_UPDATE, 0, 1, &[0x7f, 0xff, 0xff, 0xff])], FLOW_CONTROL_ERROR),
    ];
    for (fields, rest, code) in cases {
        let mut peer = send_and_await_response(&post(fields)).await;
        for frame in rest {
            peer.send(frame).await;
        }
        peer.expect_reset(1, code).await;
    }
}

#[tokio::test(start_paused = true)]
async fn stream_closed_in_time_is_not_reset() {
    let trailers = frame(HEADERS, 5, 1, &block(&[("x-test", "ok")]));
    for end in [
        frame(DATA, 1, 1, &framed(b"late")),
        trailers,
        frame(RST_STREAM, 0, 1, &[0, 0, 0, 8]),
    ] {
        for request in [post(&[]), frame(HEADERS, 4, 1, &grpc("/test.Toy/None"))] {
            let mut peer = send_and_await_response(&request).await;
            peer.send(&frame(DATA, 0, 1, b"more")).await;
            peer.send(&end).await;
            tokio::time::sleep(Duration::from_secs(3)).await;
            peer.send(&frame(PING, 0, 0, b"nextpong")).await;
            let next = peer.next().await.unwrap();
            assert_eq!(next.kind, PING, "{next:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn stream_is_reset_after_the_linger_timeout() {
    let mut peer = send_and_await_response(&frame(HEADERS, 4, 1, &grpc("/test.Toy/None"))).await;
    let responded_at = Instant::now();
    let reset = peer.find(RST_STREAM).await;
    assert_eq!((reset.stream, reset.code(), responded_at.elapsed().as_secs()), (1, 0, 1));
    // Frames that were in flight are ignored.
    peer.send(&frame(DATA, 1, 1, &framed(b"late"))).await;
    peer.send(&frame(HEADERS, 5, 1, &block(&[("x-test", "ok")]))).await;
    peer.send(&frame(PING, 0, 0, b"nextpong")).await;
    assert_eq!(peer.next().await.unwrap().kind, PING);
}

/// Lingering streams do not count toward `max_concurrent_streams`, but have their own limit.
#[tokio::test(start_paused = true)]
async fn lingering_streams_are_bounded() {
    let started = Instant::now();
    let config = Config {
        max_concurrent_streams: 2,
        ..Config::default()
    };
    let mut peer = Peer::new(config).await;
    for stream in 0..1100 {
        peer.send(&frame(HEADERS, 4, stream * 2 + 1, &grpc("/test.Toy/None"))).await;
        let response = peer.find(HEADERS).await;
        assert_eq!((response.stream, response.flags), (stream * 2 + 1, 5));
    }
    let reset = peer.find(RST_STREAM).await;
    assert_eq!((reset.code(), started.elapsed().as_secs()), (0, 0));
}
