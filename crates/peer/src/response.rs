//! The HTTP/1.1 exchange that opens a Raft stream, and its endless response body.
//!
//! Every Raft message passes here, so the body is read in the caller's task, into a buffer that the messages then
//! share, and that is reused once they are gone. hyper would pass each chunk through a channel.

use std::io;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use http::{HeaderMap, HeaderValue, StatusCode};
use httparse::Status;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::hooks::Io;
use crate::notes;

/// The size of the read buffer, which also limits the response headers.
const BUFFER_BYTES: usize = 64 << 10;
/// Minimum spare capacity for a read.
const MIN_READ_BYTES: usize = 16 << 10;
const MAX_HEADERS: usize = 100;

/// The part of the body that comes next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Expect {
    /// This many bytes, and then the end.
    Rest(u64),
    UntilClose,
    ChunkSize,
    /// This many bytes of a chunk, and then a line break.
    Chunk(u64),
}

pub(crate) struct StreamResponse<S> {
    pub status: StatusCode,
    pub server_version: Option<HeaderValue>,
    /// The peer's election timeout, if it accepts notes.
    pub election: Option<Duration>,
    io: S,
    unread: BytesMut,
    expect: Expect,
}

fn malformed(problem: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("malformed HTTP response: {problem}"))
}

fn request(path: &str, headers: &HeaderMap) -> Vec<u8> {
    let mut out = format!("GET {path} HTTP/1.1\r\n").into_bytes();
    for (name, value) in headers {
        // In Go's capitalization.
        let mut begins_word = true;
        for byte in name.as_str().bytes() {
            out.push(if begins_word { byte.to_ascii_uppercase() } else { byte });
            begins_word = byte == b'-';
        }
        out.extend([b": ", value.as_bytes(), b"\r\n"].concat());
    }
    out.extend(b"\r\n");
    out
}

impl<S: Io> StreamResponse<S> {
    /// Sends a GET, and reads the response up to its body.
    pub(crate) async fn get(mut io: S, path: &str, headers: &HeaderMap) -> io::Result<StreamResponse<S>> {
        io.write_all(&request(path, headers)).await?;
        io.flush().await?;
        let mut response = StreamResponse {
            status: StatusCode::CONTINUE,
            server_version: None,
            election: None,
            io,
            unread: BytesMut::new(),
            expect: Expect::UntilClose,
        };
        while response.status.is_informational() {
            if !response.parse_head()? && !response.fill().await? {
                let closed = "the connection was closed before the response";
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, closed));
            }
        }
        Ok(response)
    }

    /// Returns false if the headers are incomplete.
    fn parse_head(&mut self) -> io::Result<bool> {
        let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
        let mut head = httparse::Response::new(&mut headers);
        let Status::Complete(len) = head.parse(&self.unread).map_err(malformed)? else {
            return Ok(false);
        };
        let header = |name: &str| Some(head.headers.iter().find(|it| it.name.eq_ignore_ascii_case(name))?.value);
        self.status = StatusCode::from_u16(head.code.unwrap_or(0)).map_err(malformed)?;
        self.server_version = header("x-server-version").and_then(|value| HeaderValue::from_bytes(value).ok());
        self.election = header(notes::HEADER.as_str()).and_then(notes::parse_header);
        self.expect = match (header("transfer-encoding"), header("content-length")) {
            (Some(coding), _) if coding.eq_ignore_ascii_case(b"chunked") => Expect::ChunkSize,
            (Some(_), _) => return Err(malformed("unsupported transfer encoding")),
            (None, Some(len)) => Expect::Rest(String::from_utf8_lossy(len).parse().map_err(malformed)?),
            (None, None) => Expect::UntilClose,
        };
        self.unread.advance(len);
        Ok(true)
    }

    /// Reads once. Returns false at the end of the connection.
    async fn fill(&mut self) -> io::Result<bool> {
        if self.unread.len() >= BUFFER_BYTES {
            return Err(malformed("the headers or a chunk's size line are too long"));
        }
        if self.unread.capacity() - self.unread.len() < MIN_READ_BYTES {
            self.unread.reserve(BUFFER_BYTES);
        }
        Ok(self.io.read_buf(&mut self.unread).await? > 0)
    }

    /// The next bytes of the body; `None` at its end.
    pub(crate) async fn next(&mut self) -> io::Result<Option<BytesMut>> {
        loop {
            let unread = &self.unread[..];
            let up_to = |left: u64| left.min(unread.len() as u64);
            let (skipped, data, expect) = match self.expect {
                Expect::Rest(0) => return Ok(None),
                Expect::Rest(left) => (0, up_to(left), Expect::Rest(left - up_to(left))),
                Expect::UntilClose => (0, unread.len() as u64, Expect::UntilClose),
                Expect::Chunk(0) if unread.len() < 2 => (0, 0, self.expect),
                Expect::Chunk(0) if unread.starts_with(b"\r\n") => (2, 0, Expect::ChunkSize),
                Expect::Chunk(0) => return Err(malformed("a chunk is longer than its size")),
                Expect::Chunk(left) => (0, up_to(left), Expect::Chunk(left - up_to(left))),
                Expect::ChunkSize => match httparse::parse_chunk_size(unread).map_err(malformed)? {
                    Status::Partial => (0, 0, self.expect),
                    // The connection is not reused, so trailers stay unread.
                    Status::Complete((len, 0)) => (len, 0, Expect::Rest(0)),
                    Status::Complete((len, size)) => (len, 0, Expect::Chunk(size)),
                },
            };
            self.expect = expect;
            self.unread.advance(skipped);
            if data > 0 {
                return Ok(Some(self.unread.split_to(data as usize)));
            }
            if skipped == 0 && !self.fill().await? {
                return match self.expect {
                    Expect::UntilClose => Ok(None),
                    _ => Err(io::Error::new(io::ErrorKind::UnexpectedEof, "unexpected EOF")),
                };
            }
        }
    }

    /// Reads the entire body, up to `limit` bytes.
    pub(crate) async fn read_all(&mut self, limit: usize) -> io::Result<Vec<u8>> {
        let mut buffer = Vec::new();
        while let Some(bytes) = self.next().await? {
            if buffer.len() + bytes.len() > limit {
                return Err(io::Error::new(io::ErrorKind::FileTooLarge, "the response is too large"));
            }
            buffer.extend_from_slice(&bytes);
        }
        Ok(buffer)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tokio::io::duplex;

    use super::*;

    const CHUNKED: &str = "HTTP/1.1 200 OK\r\nX-Server-Version: 3.7.4\r\nTransfer-Encoding: chunked\r\n\r\n";

    /// The body of a response that arrives `step` bytes at a time.
    fn body_of(response: &[u8], step: usize) -> io::Result<Vec<u8>> {
        let (near, mut far) = duplex(step);
        let serve = async move {
            far.read_exact(&mut [0; b"GET / HTTP/1.1\r\n\r\n".len()]).await.unwrap();
            let _ = far.write_all(response).await;
        };
        let read = async { StreamResponse::get(near, "/", &HeaderMap::new()).await?.read_all(1 << 20).await };
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async { tokio::join!(serve, read).1 })
    }

    #[test]
    fn request_format_matches_go() {
        let headers = HeaderMap::from_iter([("x-raft-to".parse().unwrap(), HeaderValue::from_static("a1"))]);
        assert_eq!(request("/raft", &headers), b"GET /raft HTTP/1.1\r\nX-Raft-To: a1\r\n\r\n");
    }

    #[test]
    fn decodes_every_body_framing() {
        for response in [
            format!("{CHUNKED}2;name=value\r\nbo\r\n00000002\r\ndy\r\n0\r\nTrailer: x\r\n\r\n"),
            "HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 412 No\r\ncontent-length: 4\r\n\r\nbody and more".to_owned(),
            "HTTP/1.0 200 OK\r\n\r\nbody".to_owned(),
        ] {
            for step in [1, 7, 1000] {
                assert_eq!(body_of(response.as_bytes(), step).unwrap(), b"body", "{response}");
            }
        }
    }

    #[test]
    fn rejects_malformed_and_truncated_responses() {
        use io::ErrorKind::{InvalidData, UnexpectedEof};
        for (response, kind) in [
            (String::new(), UnexpectedEof),
            (format!("{CHUNKED}4\r\nbody\r\n"), UnexpectedEof),
            ("HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nbody".to_owned(), UnexpectedEof),
            ("HTTP/1.1 200 OK\r\nContent-Length: -1\r\n\r\n".to_owned(), InvalidData),
            ("SSH-2.0-OpenSSH\r\n".to_owned(), InvalidData),
            (format!("{CHUNKED}2\r\nbody\r\n"), InvalidData),
            (format!("{CHUNKED}1ffffffffffffffff\r\n"), InvalidData),
            (format!("{CHUNKED}1;{}", "x".repeat(BUFFER_BYTES)), InvalidData),
        ] {
            assert_eq!(body_of(response.as_bytes(), 4096).unwrap_err().kind(), kind, "{response:.120}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn chunks_of_any_size_arrive_intact(sizes in prop::collection::vec(1..100_000usize, 0..6), step in 50..100_000usize) {
            let (mut response, mut body) = (CHUNKED.as_bytes().to_vec(), Vec::new());
            for size in sizes {
                let chunk: Vec<u8> = (body.len()..body.len() + size).map(|n| (n % 251) as u8).collect();
                response.extend([format!("{size:x}\r\n").as_bytes(), &chunk, b"\r\n"].concat());
                body.extend(chunk);
            }
            response.extend(b"0\r\n\r\n");
            prop_assert!(body_of(&response, step).unwrap() == body);
        }
    }
}
