//! HTTP and gRPC requests to a member, without the retries of a real client.

use std::time::Duration;

use anyhow::Context;
use http2::{Client, ClientOptions, Encoded, Metadata, Status};
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite};

/// Sends one HTTP request without a body, and returns the raw response.
pub fn http(endpoint: &str, request: &str) -> Option<String> {
    exchange(endpoint, request, "")
}

/// Sends one HTTP request, and returns the raw response. `head` is the request line and any extra headers.
pub fn exchange(endpoint: &str, head: &str, body: &str) -> Option<String> {
    use std::io::{Read, Write};
    let mut stream = std::net::TcpStream::connect(endpoint).ok()?;
    stream.set_read_timeout(Some(Duration::from_secs(10))).ok()?;
    stream
        .write_all(format!("{head}\r\nHost: localhost\r\nConnection: close\r\n\r\n{body}").as_bytes())
        .ok()?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response).ok()?;
    Some(String::from_utf8_lossy(&response).into_owned())
}

/// Sends a request to a member's gofail endpoint.
pub fn try_gofail(address: &str, method: &str, path: &str, terms: &str) -> anyhow::Result<()> {
    let head = format!("{method} {path} HTTP/1.1\r\nContent-Length: {}", terms.len());
    let response = exchange(address, &head, terms).context("the gofail endpoint does not respond")?;
    anyhow::ensure!(response.starts_with("HTTP/1.1 20"), "{method} {path}: {response}");
    Ok(())
}

/// Like [`try_gofail`], but panics on a failure.
pub fn gofail(address: &str, method: &str, path: &str, terms: &str) {
    try_gofail(address, method, path, terms).expect("gofail accepts the request");
}

/// Sends a POST, and returns the raw response.
pub fn http_post(endpoint: &str, path: &str, body: &str) -> Option<String> {
    exchange(endpoint, &format!("POST {path} HTTP/1.1\r\nContent-Length: {}", body.len()), body)
}

/// Whether a member serves and has a leader.
pub fn is_healthy(endpoint: &str) -> bool {
    http(endpoint, "GET /health HTTP/1.1").is_some_and(|response| response.contains("\"health\":\"true\""))
}

/// Opens a plaintext gRPC connection.
pub async fn connect(endpoint: &str) -> std::io::Result<Client> {
    let socket = tokio::net::TcpStream::connect(endpoint).await?;
    socket.set_nodelay(true)?;
    Ok(connect_over(endpoint, socket))
}

/// Opens a gRPC connection over an established stream.
pub fn connect_over(endpoint: &str, stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) -> Client {
    let options = ClientOptions {
        authority: endpoint.to_owned(),
        max_send_message_bytes: 64 << 20,
        ..ClientOptions::default()
    };
    let (client, connection) = http2::connect(stream, options);
    tokio::spawn(connection);
    client
}

/// Makes one unary call.
pub async fn call<A: Message + Default>(
    client: &Client,
    path: &'static str,
    request: &impl Message,
) -> Result<A, Status> {
    let response = client
        .unary(path, &Metadata::new(), None, Encoded::message(request))
        .await
        .map_err(|error| error.status)?;
    Ok(A::decode(response).expect("the response decodes"))
}
