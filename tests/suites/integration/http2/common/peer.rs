//! A test peer that sends raw frames and checks the server's reaction.

use std::sync::Arc;

use http2::Config;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

use super::{PREFACE, TestService, frame, serve};

pub(crate) const DATA: u8 = 0;
pub(crate) const HEADERS: u8 = 1;
pub(crate) const PRIORITY: u8 = 2;
pub(crate) const RST_STREAM: u8 = 3;
pub(crate) const SETTINGS: u8 = 4;
pub(crate) const PUSH_PROMISE: u8 = 5;
pub(crate) const PING: u8 = 6;
pub(crate) const GOAWAY: u8 = 7;
pub(crate) const WINDOW_UPDATE: u8 = 8;
pub(crate) const CONTINUATION: u8 = 9;

pub(crate) const PROTOCOL_ERROR: u32 = 1;
pub(crate) const FLOW_CONTROL_ERROR: u32 = 3;
pub(crate) const STREAM_CLOSED: u32 = 5;
pub(crate) const FRAME_SIZE_ERROR: u32 = 6;
pub(crate) const REFUSED_STREAM: u32 = 7;
pub(crate) const COMPRESSION_ERROR: u32 = 9;
pub(crate) const ENHANCE_YOUR_CALM: u32 = 11;

pub(crate) fn field(out: &mut Vec<u8>, name: &str, value: &str) {
    out.push(0);
    for text in [name, value] {
        assert!(text.len() < 127);
        out.push(text.len() as u8);
        out.extend_from_slice(text.as_bytes());
    }
}

pub(crate) fn block(fields: &[(&str, &str)]) -> Vec<u8> {
    let mut out = Vec::new();
    fields.iter().for_each(|(name, value)| field(&mut out, name, value));
    out
}

pub(crate) fn grpc(path: &str) -> Vec<u8> {
    block(&[
        (":method", "POST"),
        (":scheme", "http"),
        (":path", path),
        (":authority", "x"),
        ("content-type", "application/grpc"),
        ("te", "trailers"),
    ])
}

pub(crate) fn get() -> Vec<u8> {
    block(&[(":method", "GET"), (":scheme", "http"), (":path", "/text"), (":authority", "x")])
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Frame {
    pub kind: u8,
    pub flags: u8,
    pub stream: u32,
    pub payload: Vec<u8>,
}

impl Frame {
    pub(crate) fn code(&self) -> u32 {
        let at = if self.kind == GOAWAY { 4 } else { 0 };
        u32::from_be_bytes(self.payload[at..at + 4].try_into().unwrap())
    }
}

/// Sends arbitrary frames, valid or not.
pub(crate) struct Peer {
    pub io: DuplexStream,
    pub service: Arc<TestService>,
}

impl Peer {
    pub(crate) fn without_preface(config: Config) -> Peer {
        let service = Arc::new(TestService::default());
        let (ours, theirs) = tokio::io::duplex(1 << 20);
        serve(ours, config, &service);
        Peer { io: theirs, service }
    }

    pub(crate) async fn new(config: Config) -> Peer {
        let mut peer = Peer::without_preface(config);
        peer.send(PREFACE).await;
        peer.send(&frame(SETTINGS, 0, 0, &[])).await;
        peer
    }

    pub(crate) async fn send(&mut self, bytes: &[u8]) {
        // Tests detect a closed connection by reading.
        let _ = self.io.write_all(bytes).await;
    }

    /// The next frame; `None` when the server has closed.
    pub(crate) async fn next(&mut self) -> Option<Frame> {
        let mut header = [0; 9];
        self.io.read_exact(&mut header).await.ok()?;
        let len = u32::from_be_bytes([0, header[0], header[1], header[2]]) as usize;
        let mut payload = vec![0; len];
        self.io.read_exact(&mut payload).await.ok()?;
        Some(Frame {
            kind: header[3],
            flags: header[4],
            stream: u32::from_be_bytes(header[5..].try_into().unwrap()),
            payload,
        })
    }

    /// Skips to the next frame of this type. Panics on an unexpected GOAWAY.
    pub(crate) async fn find(&mut self, kind: u8) -> Frame {
        loop {
            let frame = self.next().await.expect("a frame");
            assert!(frame.kind == kind || frame.kind != GOAWAY, "{frame:?}");
            if frame.kind == kind {
                return frame;
            }
        }
    }

    pub(crate) async fn expect_goaway(mut self, code: u32) {
        let mut last = None;
        while let Some(frame) = self.next().await {
            last = Some(frame);
        }
        let last = last.expect("a frame before the end");
        assert_eq!(
            (last.kind, last.code()),
            (GOAWAY, code),
            "{}",
            String::from_utf8_lossy(&last.payload[8..])
        );
    }

    pub(crate) async fn expect_reset(mut self, stream: u32, code: u32) {
        let reset = self.find(RST_STREAM).await;
        assert_eq!((reset.stream, reset.code()), (stream, code));
        self.expect_alive().await;
    }

    pub(crate) async fn expect_alive(&mut self) {
        self.send(&frame(PING, 0, 0, b"areuther")).await;
        loop {
            let ack = self.find(PING).await;
            if ack.payload == b"areuther" {
                return assert_eq!(ack.flags, 1);
            }
        }
    }
}

pub(crate) async fn goaway_after(frames: &[Vec<u8>], code: u32) {
    let mut peer = Peer::new(Config::default()).await;
    for frame in frames {
        peer.send(frame).await;
    }
    let closed = tokio::time::timeout(std::time::Duration::from_secs(30), peer.expect_goaway(code));
    closed.await.expect("a GOAWAY");
}

pub(crate) async fn reset_after(frames: &[Vec<u8>], stream: u32, code: u32) {
    let mut peer = Peer::new(Config::default()).await;
    for frame in frames {
        peer.send(frame).await;
    }
    peer.expect_reset(stream, code).await;
}
