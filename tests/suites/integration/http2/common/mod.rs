//! A gRPC test service with echoing, failing and streaming methods, and a handler for non-gRPC requests.
#![allow(dead_code)] // Each test binary uses a subset.

pub(crate) mod peer;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http2::{
    Body, BoxFuture, CallEvent, Code, Config, Connection, Context, Encoded, HttpHandler, MessageReceiver,
    MessageSender, MethodId, Regenerator, Reply, Route, Service, Status,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Notify;

pub(crate) const ECHO: MethodId = 0;
pub(crate) const LATER: MethodId = 1;
pub(crate) const FAIL: MethodId = 2;
pub(crate) const HANG: MethodId = 3;
pub(crate) const SIZE: MethodId = 4;
pub(crate) const METADATA: MethodId = 5;
pub(crate) const PARTIAL: MethodId = 6;
pub(crate) const UNPROCESSED: MethodId = 7;
pub(crate) const BIDI: MethodId = 10;
pub(crate) const MANY: MethodId = 11;
pub(crate) const COUNT: MethodId = 12;
pub(crate) const STUCK: MethodId = 13;

const METHODS: [(&str, Route); 12] = [
    ("Echo", Route::Unary(ECHO)),
    ("Later", Route::Unary(LATER)),
    ("Fail", Route::Unary(FAIL)),
    ("Hang", Route::Unary(HANG)),
    ("Size", Route::Unary(SIZE)),
    ("Metadata", Route::Unary(METADATA)),
    ("Begun", Route::Unary(PARTIAL)),
    ("Gone", Route::Unary(UNPROCESSED)),
    ("Bidi", Route::Stream(BIDI)),
    ("Many", Route::Stream(MANY)),
    ("Count", Route::Stream(COUNT)),
    ("Stuck", Route::Stream(STUCK)),
];

/// The service `test.Toy`.
#[derive(Default)]
pub(crate) struct TestService {
    pub started: AtomicU64,
    pub handled: AtomicU64,
    pub last_code: AtomicI64,
    pub received_bytes: AtomicU64,
    pub sent_bytes: AtomicU64,
    /// The number of running `Hang` and streaming handlers.
    pub hanging: Arc<AtomicI64>,
    pub resume: Arc<Notify>,
    /// The unary calls on connections that have skipped the handshake.
    pub after_skipped_handshake: AtomicU64,
}

/// Increments a counter until it is dropped.
struct Guard(Arc<AtomicI64>);

impl Guard {
    fn new(count: &Arc<AtomicI64>) -> Guard {
        count.fetch_add(1, Ordering::SeqCst);
        Guard(count.clone())
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Bytes that depend on their offset, so that misplaced data is detected.
pub(crate) fn pattern(len: usize) -> Vec<u8> {
    (0..len).map(|at| (at % 251) as u8).collect()
}

pub(crate) fn read_u32(message: &[u8], at: usize) -> usize {
    message
        .get(at..at + 4)
        .map_or(0, |bytes| u32::from_be_bytes(bytes.try_into().unwrap()) as usize)
}

impl Service for TestService {
    fn route(&self, service: &str, method: &str) -> Route {
        if service != "test.Toy" {
            return Route::UnknownService;
        }
        let known = METHODS.iter().find(|(name, _)| *name == method);
        known.map_or(Route::UnknownMethod, |(_, route)| *route)
    }

    fn unary(&self, method: MethodId, cx: Context, message: Bytes) -> Reply {
        self.after_skipped_handshake
            .fetch_add(cx.metadata.has_skipped_handshake().into(), Ordering::Relaxed);
        match method {
            ECHO => Reply::Ready(Ok(Encoded::from(message))),
            LATER => Reply::later(async move {
                tokio::task::yield_now().await;
                tokio::time::sleep(Duration::from_millis(1)).await;
                Ok(Encoded::copy_from(&message))
            }),
            FAIL => Reply::Ready(Err(Status::new(Code(read_u32(&message, 0) as u8), "it failed: 100% ☠"))),
            UNPROCESSED => Reply::Ready(Err(Status {
                unprocessed: true,
                ..Status::new(Code::UNAVAILABLE, "stopped")
            })),
            HANG => {
                let guard = Guard::new(&self.hanging);
                Reply::later(async move {
                    let _guard = guard;
                    std::future::pending().await
                })
            }
            SIZE => Reply::Ready(Ok(Encoded::from(vec![7; read_u32(&message, 0)]))),
            PARTIAL => {
                let (len, prefix_len) = (read_u32(&message, 0), read_u32(&message, 4));
                let regenerator = Regenerator::new(move || Box::pin(async move { Ok(Encoded::from(pattern(len))) }));
                Reply::Ready(Ok(Encoded::from(pattern(prefix_len)).partial(len - prefix_len, len, regenerator)))
            }
            METADATA => {
                let text: Vec<String> = cx
                    .metadata
                    .iter()
                    .map(|(name, value)| {
                        format!("{}={}", String::from_utf8_lossy(name), String::from_utf8_lossy(value))
                    })
                    .collect();
                let peer = cx.connection::<String>().cloned().unwrap_or_default();
                Reply::Ready(Ok(Encoded::from(format!("{peer} {}", text.join(" ")).into_bytes())))
            }
            _ => panic!("no such method"),
        }
    }

    fn stream(
        &self,
        method: MethodId,
        _cx: Context,
        mut requests: MessageReceiver,
        responses: MessageSender,
    ) -> BoxFuture<Result<(), Status>> {
        let guard = Guard::new(&self.hanging);
        let resume = self.resume.clone();
        Box::pin(async move {
            let _guard = guard;
            let canceled = |_| Status::canceled();
            match method {
                BIDI => {
                    while let Some(message) = requests.message().await? {
                        responses.send(Encoded::from(message)).await.map_err(canceled)?;
                    }
                }
                MANY => {
                    let request = requests.message().await?.unwrap_or_default();
                    let (count, size) = (read_u32(&request, 0), read_u32(&request, 4));
                    let message = Bytes::from(vec![9; size]);
                    for _ in 0..count {
                        responses.send(Encoded::from(message.clone())).await.map_err(canceled)?;
                    }
                }
                COUNT => {
                    let (mut count, mut bytes) = (0u32, 0u32);
                    while let Some(message) = requests.message().await? {
                        count += 1;
                        bytes += message.len() as u32;
                    }
                    let response = [count.to_be_bytes(), bytes.to_be_bytes()].concat();
                    responses.send(Encoded::copy_from(&response)).await.map_err(canceled)?;
                }
                _ => {
                    resume.notified().await;
                    while requests.message().await?.is_some() {}
                }
            }
            Ok(())
        })
    }

    fn observe(&self, _method: MethodId, event: CallEvent) {
        match event {
            CallEvent::Started => self.started.fetch_add(1, Ordering::SeqCst),
            CallEvent::Received { bytes } => self.received_bytes.fetch_add(bytes as u64, Ordering::SeqCst),
            CallEvent::Sent { bytes } => self.sent_bytes.fetch_add(bytes as u64, Ordering::SeqCst),
            CallEvent::Handled { code, .. } => {
                self.last_code.store(i64::from(code), Ordering::SeqCst);
                self.handled.fetch_add(1, Ordering::SeqCst)
            }
        };
    }
}

/// Serves `/echo` (the request body), `/text` (the method and URI) and `/fields` (the request headers).
pub(crate) struct TestEndpoints;

impl HttpHandler for TestEndpoints {
    fn call(&self, _connection: &Connection, request: http::Request<Body>) -> BoxFuture<http::Response<Body>> {
        Box::pin(async move {
            let (parts, body) = request.into_parts();
            let mut response = http::Response::new(Body::empty());
            match parts.uri.path() {
                "/echo" => *response.body_mut() = body,
                "/fields" => *response.headers_mut() = parts.headers,
                "/text" => *response.body_mut() = Body::from(format!("{} {}", parts.method, parts.uri)),
                _ => *response.status_mut() = http::StatusCode::NOT_FOUND,
            }
            response.headers_mut().insert("x-test", http::HeaderValue::from_static("yes"));
            response
        })
    }
}

/// Serves one connection in a new task.
pub(crate) fn serve<IO>(io: IO, config: Config, service: &Arc<TestService>) -> tokio::task::JoinHandle<()>
where
    IO: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    serve_until(io, config, service, std::future::pending())
}

pub(crate) fn serve_until<IO>(
    io: IO,
    config: Config,
    service: &Arc<TestService>,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> tokio::task::JoinHandle<()>
where
    IO: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let connection: Connection = Arc::new(String::from("peer"));
    tokio::spawn(http2::serve_connection(
        io,
        Arc::new(config),
        connection,
        service.clone(),
        Arc::new(TestEndpoints),
        shutdown,
    ))
}

/// A message with gRPC's prefix.
pub(crate) fn framed(message: &[u8]) -> Vec<u8> {
    let mut out = vec![0];
    out.extend_from_slice(&(message.len() as u32).to_be_bytes());
    out.extend_from_slice(message);
    out
}

/// Splits a sequence of `framed` messages.
pub(crate) fn unframed(mut bytes: &[u8]) -> Vec<Vec<u8>> {
    let mut messages = Vec::new();
    while !bytes.is_empty() {
        let len = read_u32(bytes, 1);
        messages.push(bytes[5..5 + len].to_vec());
        bytes = &bytes[5 + len..];
    }
    messages
}

/// The client connection preface.
pub(crate) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

pub(crate) fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut out = (payload.len() as u32).to_be_bytes()[1..].to_vec();
    out.extend_from_slice(&[kind, flags]);
    out.extend_from_slice(&stream.to_be_bytes());
    out.extend_from_slice(payload);
    out
}
