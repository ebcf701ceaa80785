//! Fuzzes `http2` as a server and as a client: frames, header blocks and gRPC messages.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http2::{
    Body, BoxFuture, ClientOptions, Connection, Context, Encoded, HttpHandler, MessageReceiver, MessageSender,
    Metadata, MethodId, Reply, Route, Service, Status,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::Iteration;
use crate::mutate::FuzzRng;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Returns each request as its response.
struct Echo;

impl Service for Echo {
    fn route(&self, service: &str, method: &str) -> Route {
        match (service, method) {
            ("t", "unary") => Route::Unary(0),
            ("t", "stream") => Route::Stream(1),
            ("t", _) => Route::UnknownMethod,
            _ => Route::UnknownService,
        }
    }

    fn unary(&self, _method: MethodId, _cx: Context, message: Bytes) -> Reply {
        if message.len().is_multiple_of(2) {
            return Reply::Ready(Ok(Encoded::from(message)));
        }
        Reply::later(async move {
            tokio::task::yield_now().await;
            Ok(Encoded::from(message))
        })
    }

    fn stream(
        &self,
        _: MethodId,
        _: Context,
        mut requests: MessageReceiver,
        responses: MessageSender,
    ) -> BoxFuture<Result<(), Status>> {
        Box::pin(async move {
            while let Some(message) = requests.message().await? {
                responses.send(Encoded::from(message)).await.map_err(|_| Status::canceled())?;
            }
            Ok(())
        })
    }
}

impl HttpHandler for Echo {
    fn call(&self, _: &Connection, request: http::Request<Body>) -> BoxFuture<http::Response<Body>> {
        Box::pin(async move { http::Response::new(request.into_body()) })
    }
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut out = (payload.len() as u32).to_be_bytes()[1..].to_vec();
    out.extend_from_slice(&[kind, flags]);
    out.extend_from_slice(&stream.to_be_bytes());
    out.extend_from_slice(payload);
    out
}

fn field(out: &mut Vec<u8>, name: &str, value: &str) {
    out.push(0);
    for text in [name, value] {
        out.push(text.len() as u8);
        out.extend_from_slice(text.as_bytes());
    }
}

fn header_block(fields: &[(&str, &str)], rng: &mut FuzzRng<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    for (name, value) in fields {
        match rng.below(12) {
            0 => continue,
            // HPACK: an indexed field, or a dynamic table size update.
            1 => out.push(0x80 | rng.below(128) as u8),
            2 => out.extend_from_slice(&[0x20 | rng.below(32) as u8, rng.next_u64() as u8]),
            // A literal with incremental indexing, to which later fields can refer.
            3 => {
                let at = out.len();
                field(&mut out, name, value);
                out[at] = 0x40;
            }
            // Huffman-coded noise.
            4 => {
                let noise = rng.below(20);
                out.extend_from_slice(&[0x00, 0x80 | noise as u8]);
                out.extend(rng.bytes(noise));
                out.extend_from_slice(b"\x01x");
            }
            _ => field(&mut out, name, value),
        }
    }
    if rng.one_in(4) {
        rng.mutate(
            &mut out,
            &[b"\xff\xff\xff\xff\xff\x0f", b"\x3f\xe1\xff\x03", b"\x7f\x80\x80\x80\x80\x80\x80"],
        );
    }
    out
}

/// A gRPC message whose length prefix is usually correct.
fn message(rng: &mut FuzzRng<'_>) -> Vec<u8> {
    let len = *rng.pick(&[0, 1, 5, 100, 3000]);
    let declared_len = if rng.one_in(6) {
        *rng.pick(&[0, 1, u32::MAX, 1 << 31, 4 << 20])
    } else {
        len as u32
    };
    let mut out = vec![u8::from(rng.one_in(10))];
    out.extend_from_slice(&declared_len.to_be_bytes());
    out.extend(rng.bytes(len));
    out
}

/// A sequence of mostly valid frames.
fn frames(rng: &mut FuzzRng<'_>, headers: fn(&mut FuzzRng<'_>) -> Vec<u8>) -> Vec<u8> {
    let mut out = Vec::new();
    let times = 1 + rng.below(12);
    rng.repeat(times, |rng| {
        let stream = [1, 1, 1, 3, 3, 5, 7, 0, 2][rng.below(9)];
        let flags = if rng.one_in(5) {
            rng.next_u64() as u8
        } else {
            [0, 1, 4, 5][rng.below(4)]
        };
        let (kind, payload) = match rng.below(13) {
            0..=3 => (1, headers(rng)),
            4..=6 => (0, message(rng)),
            7 => (9, headers(rng)),
            8 => (8, (rng.next_u64() as u32).to_be_bytes().to_vec()),
            9 => (3, (rng.below(16) as u32).to_be_bytes().to_vec()),
            10 => {
                let mut settings = (1 + rng.below(8) as u16).to_be_bytes().to_vec();
                settings.extend_from_slice(&(*rng.pick(&[0, 1, 100, 0x4000, 0xff_ffff, u32::MAX])).to_be_bytes());
                (4, settings)
            }
            11 => (*rng.pick(&[6, 7]), rng.bytes(8)),
            _ => {
                let len = rng.below(40);
                (rng.below(14) as u8, rng.bytes(len))
            }
        };
        out.extend(frame(kind, flags, stream, &payload));
    });
    if rng.one_in(3) {
        rng.mutate(&mut out, &[]);
    }
    out
}

fn request_headers(rng: &mut FuzzRng<'_>) -> Vec<u8> {
    let path = *rng.pick(&["/t/unary", "/t/stream", "/t/none", "/x", "*", "", "/t/unary/"]);
    let timeout = *rng.pick(&["1S", "99999999H", "0n", "-1S", "100000000S", "x"]);
    let kind = *rng.pick(&["application/grpc", "application/grpc+proto", "text/plain"]);
    let method = *rng.pick(&["POST", "POST", "GET", "CONNECT", "x y"]);
    header_block(
        &[
            (":method", method),
            (":scheme", "http"),
            (":path", path),
            (":authority", "x"),
            ("content-type", kind),
            ("te", "trailers"),
            ("grpc-timeout", timeout),
            ("x-bin", "AAA"),
            ("content-length", "5"),
        ],
        rng,
    )
}

fn response_headers(rng: &mut FuzzRng<'_>) -> Vec<u8> {
    let status = *rng.pick(&["200", "100", "404", "0", "xx"]);
    let code = *rng.pick(&["0", "5", "16", "17", "-1", "99999999999", ""]);
    header_block(
        &[
            (":status", status),
            ("content-type", "application/grpc"),
            ("grpc-status", code),
            ("grpc-message", "a%20b%zz%E2%98"),
        ],
        rng,
    )
}

fn runtime() -> tokio::runtime::Runtime {
    // Tokio's paused clock advances whenever all tasks are idle, so timeouts cost no real time.
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .start_paused(true)
        .build()
        .expect("a runtime")
}

/// A connection must end within this virtual time after its peer has closed it.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3600);

pub(crate) fn server() -> Iteration {
    let runtime = runtime();
    Box::new(move |rng| {
        let mut bytes = if rng.one_in(20) { Vec::new() } else { PREFACE.to_vec() };
        if !rng.one_in(10) {
            bytes.extend(frame(4, 0, 0, &[]));
        }
        bytes.extend(frames(rng, request_headers));
        if rng.one_in(30) {
            rng.mutate(&mut bytes, &[]);
        }
        let chunk_len = 1 + rng.below(bytes.len() + 1);
        runtime.block_on(async {
            let (ours, theirs) = tokio::io::duplex(1 << 20);
            let config = http2::Config {
                max_receive_message_bytes: 2048,
                ..http2::Config::default()
            };
            let service = Arc::new(Echo);
            let serving = tokio::spawn(http2::serve_connection(
                ours,
                Arc::new(config),
                Arc::new(()),
                service.clone(),
                service,
                std::future::pending(),
            ));
            exchange(theirs, &bytes, chunk_len).await;
            tokio::time::timeout(CLOSE_TIMEOUT, serving)
                .await
                .expect("the connection ends")
                .expect("no panic");
        });
    })
}

/// Sends the bytes in chunks, shuts down the write half, and reads until the other side closes.
async fn exchange(stream: tokio::io::DuplexStream, bytes: &[u8], chunk: usize) {
    let (mut read, mut write) = tokio::io::split(stream);
    for chunk in bytes.chunks(chunk) {
        if write.write_all(chunk).await.is_err() {
            break;
        }
        tokio::task::yield_now().await;
    }
    let _ = write.shutdown().await;
    let mut response = Vec::new();
    let _ = tokio::time::timeout(CLOSE_TIMEOUT, read.read_to_end(&mut response)).await;
}

pub(crate) fn client() -> Iteration {
    let runtime = runtime();
    Box::new(move |rng| {
        let mut bytes = frame(4, 0, 0, &[]);
        bytes.extend(frames(rng, response_headers));
        let chunk_len = 1 + rng.below(bytes.len() + 1);
        runtime.block_on(async {
            let (ours, theirs) = tokio::io::duplex(1 << 20);
            let (client, connection) = http2::connect(ours, ClientOptions::default());
            let connection = tokio::spawn(connection);
            let metadata = Metadata::new();
            let unary = {
                let client = client.clone();
                let metadata = metadata.clone();
                tokio::spawn(
                    async move { client.unary("/t/unary", &metadata, None, Encoded::copy_from(b"hello")).await },
                )
            };
            let streaming = client.stream("/t/stream", &metadata, None);
            let reading = tokio::spawn(async move {
                let Ok((requests, mut responses)) = streaming else { return };
                let _ = requests.send(Encoded::copy_from(b"one")).await;
                while let Ok(Some(_)) = responses.message().await {}
            });
            drop(client);
            exchange(theirs, &bytes, chunk_len).await;
            tokio::time::timeout(CLOSE_TIMEOUT, connection)
                .await
                .expect("the connection ends")
                .expect("no panic");
            let _ = tokio::time::timeout(CLOSE_TIMEOUT, unary)
                .await
                .expect("the call ends")
                .expect("no panic");
            tokio::time::timeout(CLOSE_TIMEOUT, reading)
                .await
                .expect("the stream ends")
                .expect("no panic");
        });
    })
}
