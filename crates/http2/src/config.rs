//! Limits and timeouts of a server connection. The defaults are etcd's and grpc-go's, where those have one.

use std::time::Duration;

/// Settings of a server connection.
#[derive(Clone, Debug)]
pub struct Config {
    /// Whether to serve gRPC. If `false`, gRPC requests go to the HTTP handler like all others.
    pub grpc: bool,
    /// Maximum size of a request message, in bytes. A larger one fails with `RESOURCE_EXHAUSTED`.
    pub max_receive_message_bytes: usize,
    /// Maximum size of a response message, in bytes. A larger one fails with `RESOURCE_EXHAUSTED`.
    pub max_send_message_bytes: usize,
    /// Maximum number of open streams. Further streams are reset with `REFUSED_STREAM`.
    pub max_concurrent_streams: u32,
    /// Flow control window of a stream, in bytes.
    pub initial_stream_window: u32,
    /// Flow control window of the connection, in bytes.
    pub initial_connection_window: u32,
    /// Maximum payload of a received frame, in bytes.
    pub max_frame_bytes: u32,
    /// Maximum size of a header list, in bytes as defined by RFC 9113 6.5.2.
    pub max_header_list_bytes: u32,
    /// Response bytes that a streaming handler may queue before `send` waits.
    pub stream_queue_bytes: usize,
    /// Ping the client after receiving nothing for this long.
    pub keepalive_interval: Duration,
    /// Close the connection if nothing arrives for this long after a keepalive ping.
    pub keepalive_timeout: Duration,
    /// A client ping sooner than this after the previous one is a strike. The third strike closes the connection with
    /// `too_many_pings`. Sending headers or data resets the count.
    pub keepalive_min_interval: Duration,
    /// Whether `keepalive_min_interval` also applies while no call is open. If `false`, the minimum is then two hours.
    pub keepalive_without_streams: bool,
    /// Timeout for the client's HTTP/2 preface.
    pub handshake_timeout: Duration,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            grpc: true,
            max_receive_message_bytes: 4 * 1024 * 1024,
            max_send_message_bytes: i32::MAX as usize,
            max_concurrent_streams: u32::MAX,
            initial_stream_window: 1024 * 1024,
            initial_connection_window: 16 * 1024 * 1024,
            max_frame_bytes: 16 * 1024,
            max_header_list_bytes: 256 * 1024,
            stream_queue_bytes: 64 * 1024,
            keepalive_interval: Duration::from_secs(2 * 60 * 60),
            keepalive_timeout: Duration::from_secs(20),
            keepalive_min_interval: Duration::from_secs(5),
            keepalive_without_streams: false,
            handshake_timeout: Duration::from_secs(120),
        }
    }
}
