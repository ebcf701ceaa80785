//! Clients that request large responses and do not read them. They must cost bounded memory and no threads, and get
//! complete responses when they resume.

use std::io::{Read, Write};
use std::net::TcpStream;

use api::pb::etcdserverpb as pb;
use bytes::Bytes;
use futures_util::{SinkExt as _, StreamExt as _};
use prost::Message as _;
use tokio_tungstenite::tungstenite::Message;

use crate::harness::{Member, Plan, call, connect, exchange};
use crate::websocket;

const PUT: &str = "/etcdserverpb.KV/Put";
const RANGE: &str = "/etcdserverpb.KV/Range";
const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";

/// A minimal HTTP/2 client with manual flow control.
struct Reader {
    socket: TcpStream,
    next: u32,
}

const SETTINGS: u8 = 4;
const HEADERS: u8 = 1;
const DATA: u8 = 0;
const RST_STREAM: u8 = 3;
const WINDOW_UPDATE: u8 = 8;
const INITIAL_WINDOW_SIZE: u16 = 4;

impl Reader {
    /// `window` is the initial flow-control window of each stream, in bytes.
    fn connect(member: &Member, window: u32) -> Reader {
        let mut socket = TcpStream::connect(&member.endpoint).expect("the member accepts connections");
        socket.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").expect("written");
        let mut reader = Reader { socket, next: 1 };
        let mut setting = INITIAL_WINDOW_SIZE.to_be_bytes().to_vec();
        setting.extend_from_slice(&window.to_be_bytes());
        reader.frame(SETTINGS, 0, 0, &setting);
        reader
    }

    fn frame(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        let mut frame = (payload.len() as u32).to_be_bytes()[1..].to_vec();
        frame.extend_from_slice(&[kind, flags]);
        frame.extend_from_slice(&stream.to_be_bytes());
        frame.extend_from_slice(payload);
        self.socket.write_all(&frame).expect("written");
    }

    /// Starts a call without reading its response.
    fn call(&mut self, path: &str, request: &impl prost::Message) {
        let fields = [
            (":method", "POST"),
            (":scheme", "http"),
            (":path", path),
            (":authority", "localhost"),
            ("content-type", "application/grpc"),
        ];
        let mut block = Vec::new();
        for (name, value) in fields {
            for text in [
                &[0][..],
                &[name.len() as u8],
                name.as_bytes(),
                &[value.len() as u8],
                value.as_bytes(),
            ] {
                block.extend_from_slice(text);
            }
        }
        let stream = self.next;
        self.next += 2;
        self.frame(HEADERS, 4, stream, &block);
        let request = request.encode_to_vec();
        let mut message = vec![0];
        message.extend_from_slice(&(request.len() as u32).to_be_bytes());
        message.extend_from_slice(&request);
        self.frame(DATA, 1, stream, &message);
    }

    /// Reads until `is_last` accepts the type and flags of a frame on the first stream. Returns that stream's data so
    /// far.
    fn read_until(&mut self, is_last: impl Fn(u8, u8) -> bool) -> Vec<u8> {
        let mut data = Vec::new();
        loop {
            let mut head = [0; 9];
            self.socket.read_exact(&mut head).expect("a frame");
            let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
            self.socket.read_exact(&mut payload).expect("a whole frame");
            let (kind, flags, stream) = (head[3], head[4], u32::from_be_bytes([head[5], head[6], head[7], head[8]]));
            assert!(kind != RST_STREAM, "the response was reset");
            if kind == DATA && stream == 1 {
                data.extend_from_slice(&payload);
            }
            if stream == 1 && is_last(kind, flags) {
                return data;
            }
        }
    }

    /// Opens the flow-control windows, and reads the rest of the first stream's response.
    fn read_on(&mut self) -> Vec<u8> {
        let more = 1u32 << 30;
        self.frame(WINDOW_UPDATE, 0, 0, &more.to_be_bytes());
        self.frame(WINDOW_UPDATE, 0, 1, &more.to_be_bytes());
        self.read_until(|kind, flags| kind == HEADERS && flags & 1 == 1)
    }
}

/// A numeric field of `/proc/PID/status`.
fn status(member: &Member, name: &str) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/{}/status", member.pid())).expect("a process");
    let line = text.lines().find_map(|line| line.strip_prefix(name)).expect("a known name");
    line.split_whitespace()
        .nth(1)
        .and_then(|number| number.parse().ok())
        .expect("a number")
}

async fn fill(member: &Member, keys: usize, bytes: usize) {
    let client = connect(&member.endpoint).await.expect("a connection");
    for key in 0..keys {
        let put = pb::PutRequest {
            key: Bytes::from(format!("k{key:04}")),
            value: Bytes::from((0..bytes).map(|at| (at * 31 + key) as u8).collect::<Vec<_>>()),
            ..Default::default()
        };
        call::<pb::PutResponse>(&client, PUT, &put).await.expect("a put");
    }
}

fn everything() -> pb::RangeRequest {
    pb::RangeRequest {
        key: Bytes::from_static(b"k"),
        range_end: Bytes::from_static(b"l"),
        serializable: true,
        ..Default::default()
    }
}

/// The unread responses exceed the member's budget. Its memory stays bounded, and each client still gets the data as of
/// its request.
#[tokio::test]
async fn long_answers_are_not_kept_and_not_lost() {
    const CLIENTS: usize = 40;
    let folder = tempfile::tempdir().expect("a folder");
    let member = Plan::new(folder.path()).start();
    fill(&member, 10, 1_400_000).await;
    let before = status(&member, "VmRSS");
    let mut readers = Vec::new();
    for _ in 0..CLIENTS {
        let mut reader = Reader::connect(&member, 30_000);
        reader.call(RANGE, &everything());
        readers.push(reader);
    }
    let begun: Vec<_> = readers.iter_mut().map(|reader| reader.read_until(|kind, _| kind == DATA)).collect();
    let grown = (status(&member, "VmRSS") - before) >> 10;
    assert!(grown < 450, "{grown} MiB for answers of {} MiB", CLIENTS * 14);
    fill(&member, 1, 10).await;
    let mut first = None;
    for (reader, mut answer) in readers.iter_mut().zip(begun) {
        answer.extend(reader.read_on());
        let found = pb::RangeResponse::decode(&answer[5..]).expect("a whole answer");
        assert_eq!((found.count, found.kvs[0].value.len()), (10, 1_400_000));
        assert!(
            *first.get_or_insert_with(|| answer.clone()) == answer,
            "two answers to one question"
        );
    }
    // The JSON gateway also sends its response in chunks.
    let body = r#"{"key":"aw==","range_end":"bA==","revision":"11"}"#;
    let head = format!("POST /v3/kv/range HTTP/1.1\r\nContent-Length: {}", body.len());
    let text = exchange(&member.endpoint, &head, body).expect("an answer");
    let json: serde_json::Value = serde_json::from_str(&unchunked(&text)).expect("JSON");
    assert_eq!(
        (json["count"].as_str(), json["kvs"].as_array().map(Vec::len)),
        (Some("10"), Some(10))
    );
    assert!(member.terminate().success());
}

#[tokio::test]
async fn a_compaction_does_not_break_responses_in_progress() {
    let folder = tempfile::tempdir().expect("a folder");
    let member = Plan::new(folder.path()).start();
    fill(&member, 10, 1_400_000).await;
    let begin = |_| {
        let mut reader = Reader::connect(&member, 30_000);
        reader.call(RANGE, &everything());
        (reader.read_until(|kind, _| kind == DATA), reader)
    };
    let readers: Vec<_> = (0..12).map(begin).collect();
    fill(&member, 10, 1).await;
    let client = connect(&member.endpoint).await.expect("a connection");
    let compact = pb::CompactionRequest {
        revision: 21,
        physical: true,
    };
    call::<pb::CompactionResponse>(&client, "/etcdserverpb.KV/Compact", &compact)
        .await
        .expect("a compaction");
    for (mut response, mut reader) in readers {
        response.extend(reader.read_on());
        let found = pb::RangeResponse::decode(&response[5..]).expect("a complete response");
        assert_eq!(found.kvs.iter().map(|kv| kv.value.len()).sum::<usize>(), 14_000_000);
    }
}

/// Decodes the body of a response with chunked transfer encoding.
fn unchunked(answer: &str) -> String {
    let (_, mut rest) = answer.split_once("\r\n\r\n").expect("a body");
    let mut body = String::new();
    while let Some((length, chunks)) = rest.split_once("\r\n") {
        let length = usize::from_str_radix(length, 16).expect("a length");
        body.push_str(&chunks[..length]);
        rest = &chunks[length..][2..];
    }
    body
}

#[tokio::test]
async fn range_streams_that_nobody_reads_cost_no_thread() {
    const STREAMS: usize = 600;
    let folder = tempfile::tempdir().expect("a folder");
    let member = Plan::new(folder.path()).start();
    fill(&member, 400, 1000).await;
    let before = status(&member, "Threads");
    let mut reader = Reader::connect(&member, 0);
    for _ in 0..STREAMS {
        reader.call(RANGE_STREAM, &everything());
    }
    // Waits until the member has started to respond.
    reader.read_until(|kind, _| kind == HEADERS);
    let other = connect(&member.endpoint).await.expect("a connection");
    let found: pb::RangeResponse = call(&other, RANGE, &everything()).await.expect("others are served");
    assert_eq!(found.kvs.len(), 400);
    assert!(status(&member, "Threads") <= before, "a thread for each that does not read");
    let mut rest = &reader.read_on()[..];
    let mut keys = 0;
    while let Some((length, message)) = rest.get(1..).and_then(|rest| rest.split_first_chunk::<4>()) {
        let (message, later) = message.split_at(u32::from_be_bytes(*length) as usize);
        let piece = pb::RangeStreamResponse::decode(message).expect("a piece");
        keys += piece.range_response.map_or(0, |piece| piece.kvs.len());
        rest = later;
    }
    assert_eq!(keys, 400);
    assert!(member.terminate().success());
}

/// An unread WebSocket holds one message, however many events are pending.
#[tokio::test]
async fn unread_frames_are_not_kept() {
    const CLIENTS: usize = 20;
    const CHANGES: usize = 50;
    let folder = tempfile::tempdir().expect("a folder");
    let member = Plan::new(folder.path()).start();
    let mut sockets = Vec::new();
    for _ in 0..CLIENTS {
        let stream = tokio::net::TcpStream::connect(&member.endpoint).await.expect("a connection");
        let mut socket = websocket::open(stream, "/v3/watch", "").await;
        let watch = Message::text(r#"{"create_request":{"key":"azAwMDA="}}"#);
        socket.send(watch).await.expect("sent");
        let created = socket.next().await.expect("an answer").expect("a message");
        assert!(created.to_text().is_ok_and(|text| text.contains("created")), "{created}");
        sockets.push(socket);
    }
    let before = status(&member, "VmRSS");
    for _ in 0..CHANGES {
        fill(&member, 1, 1_000_000).await;
    }
    let grown = (status(&member, "VmRSS") - before) >> 10;
    assert!(grown < 600, "{grown} MiB for {} MiB of unread frames", CLIENTS * CHANGES * 4 / 3);
    // A client that resumes reading gets every event.
    let mut seen = 0;
    while seen < CHANGES {
        let message = sockets[0].next().await.expect("it goes on").expect("a message");
        let json: serde_json::Value = serde_json::from_str(message.to_text().expect("text")).expect("JSON");
        seen += json["result"]["events"].as_array().expect("events").len();
    }
    assert!(member.terminate().success());
}
