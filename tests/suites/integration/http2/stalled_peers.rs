//! Tests the server against peers that do not read: the connection must close or recover, without spinning.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use super::common::{PREFACE, TestEndpoints, TestService, frame, serve};
use http2::Config;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::time::Instant;

const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const PING: u8 = 6;

/// Yields `input`, and never accepts a write. Panics if the server retries writes in a busy loop.
struct StalledSocket {
    input: &'static [u8],
    write_attempts: u32,
}

impl AsyncRead for StalledSocket {
    fn poll_read(mut self: Pin<&mut Self>, _: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.input.is_empty() {
            return Poll::Pending;
        }
        buffer.put_slice(std::mem::take(&mut self.input));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for StalledSocket {
    fn poll_write(mut self: Pin<&mut Self>, _: &mut Context<'_>, _: &[u8]) -> Poll<io::Result<usize>> {
        self.write_attempts += 1;
        assert!(self.write_attempts < 100, "the server keeps writing to a stalled peer");
        Poll::Pending
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Pending
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Pending
    }
}

async fn seconds_until_close(input: &'static [u8], shutdown: impl Future<Output = ()> + Send) -> u64 {
    let started = Instant::now();
    let connection: http2::Connection = Arc::new(String::new());
    let socket = StalledSocket { input, write_attempts: 0 };
    let (config, service) = (Arc::new(Config::default()), Arc::new(TestService::default()));
    http2::serve_connection(socket, config, connection, service, Arc::new(TestEndpoints), shutdown).await;
    started.elapsed().as_secs()
}

#[tokio::test(start_paused = true)]
async fn connection_to_a_stalled_peer_times_out() {
    let never = std::future::pending::<()>;
    let handshake = [PREFACE, &frame(SETTINGS, 0, 0, &[])].concat().leak();
    let invalid_handshake = [PREFACE, &frame(PING, 0, 0, &[0; 8])].concat().leak();
    // The keepalive ping after two hours, plus its 20 s timeout.
    assert_eq!(seconds_until_close(handshake, never()).await, 7220);
    // The other cases take the 10 s flush timeout. It starts after the 120 s handshake timeout, at the protocol error,
    // and after the 1 s drain ping timeout, respectively.
    assert_eq!(seconds_until_close(&PREFACE[..4], never()).await, 130);
    assert_eq!(seconds_until_close(invalid_handshake, never()).await, 10);
    assert_eq!(seconds_until_close(handshake, async {}).await, 11);
}

/// Reading pauses while much output is pending. It must resume even if the peer drains all of that output at once.
#[tokio::test(start_paused = true)]
async fn server_resumes_reading_after_its_output_drains() {
    let service = Arc::new(TestService::default());
    let (ours, mut theirs) = tokio::io::duplex(3 << 19);
    serve(ours, Config::default(), &service);
    theirs.write_all(PREFACE).await.unwrap();
    theirs.write_all(&frame(SETTINGS, 0, 0, &[])).await.unwrap();
    let mut call = Vec::new();
    let path = format!("/{}/None", "x".repeat(110));
    for (name, value) in [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", &path),
        ("content-type", "application/grpc"),
    ] {
        call.extend([0, name.len() as u8]);
        call.extend(name.bytes());
        call.push(value.len() as u8);
        call.extend(value.bytes());
    }
    // The responses exceed the pipe's capacity plus the output size at which the server pauses reading.
    for number in 0..25_000 {
        theirs.write_all(&frame(HEADERS, 5, 2 * number + 1, &call)).await.unwrap();
    }
    let started = Instant::now();
    let mut responses = vec![0; 4 << 20];
    let received = theirs.read(&mut responses).await.unwrap();
    assert_eq!(received, 3 << 19);
    theirs.write_all(&frame(PING, 0, 0, b"areuther")).await.unwrap();
    responses.truncate(received);
    let has_ping_ack =
        |responses: &[u8]| responses[responses.len() - 4200..].windows(8).any(|bytes| bytes == b"areuther");
    while !has_ping_ack(&responses) {
        let mut more = [0; 4096];
        let count = theirs.read(&mut more).await.unwrap();
        responses.extend_from_slice(&more[..count]);
    }
    assert_eq!(started.elapsed().as_secs(), 0);
}
