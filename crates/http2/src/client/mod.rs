//! The client: many calls multiplexed over one connection.
//!
//! A [`Client`] queues calls for the connection task, which assigns stream IDs, writes all pending requests in one
//! batch, and delivers the responses. Dialing and retries are left to the caller.

mod call;
mod response;

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Notify, oneshot};

use crate::channel::Shared;
use crate::driver::{Driver, KeepAlive};
use crate::grpc;
use crate::ready::{COMMANDS, Ready, SlotWaker};
use crate::{Code, Encoded, MessageReceiver, MessageSender, Metadata, Status};
use call::ClientConnection;

/// Settings of a client connection.
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// `:scheme`.
    pub scheme: &'static str,
    /// `:authority`.
    pub authority: String,
    pub user_agent: String,
    /// Maximum size of a response message, in bytes.
    pub max_receive_message_bytes: usize,
    /// Maximum size of a request message, in bytes.
    pub max_send_message_bytes: usize,
    pub initial_stream_window: u32,
    pub initial_connection_window: u32,
    /// Bytes that a streaming call may queue before `send` waits.
    pub stream_queue_bytes: usize,
    /// Ping the server after receiving nothing for this long. `None` disables keepalive.
    pub keepalive_interval: Option<Duration>,
    pub keepalive_timeout: Duration,
    /// Also ping while no call is open. etcd servers count such pings as strikes toward `too_many_pings`.
    pub keepalive_without_streams: bool,
}

impl Default for ClientOptions {
    fn default() -> ClientOptions {
        ClientOptions {
            scheme: "http",
            authority: String::from("localhost"),
            user_agent: String::from("quorate-http2"),
            max_receive_message_bytes: i32::MAX as usize,
            max_send_message_bytes: 2 * 1024 * 1024,
            initial_stream_window: 1024 * 1024,
            initial_connection_window: 16 * 1024 * 1024,
            stream_queue_bytes: 256 * 1024,
            keepalive_interval: None,
            keepalive_timeout: Duration::from_secs(20),
            keepalive_without_streams: false,
        }
    }
}

/// Why a unary call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{status}")]
pub struct CallError {
    pub status: Status,
    /// The server did not process the call: it was never sent, or was refused before it reached a handler. It is safe
    /// to retry.
    pub unprocessed: bool,
}

impl CallError {
    fn unprocessed(status: Status) -> CallError {
        CallError { status, unprocessed: true }
    }
}

impl From<CallError> for Status {
    fn from(error: CallError) -> Status {
        error.status
    }
}

/// A request from a [`Client`] to the connection task.
enum Command {
    Unary {
        call: NewCall,
        message: Encoded,
        reply: oneshot::Sender<Result<Bytes, CallError>>,
    },
    Stream {
        call: NewCall,
        shared: Arc<Shared>,
    },
}

struct NewCall {
    path: &'static str,
    metadata: Metadata,
    timeout: Option<Duration>,
}

/// Passes new calls to the connection task.
struct Queue {
    state: Mutex<QueueState>,
    /// Notified when `preface_received` or `closed` changes.
    state_changed: Notify,
    connection: Arc<SlotWaker>,
    stream_window: usize,
    stream_queue: usize,
    max_send: usize,
    received_bytes: AtomicU64,
    max_streams: AtomicU32,
}

#[derive(Default)]
struct QueueState {
    commands: Vec<Command>,
    preface_received: bool,
    /// Once set, new calls fail with this status.
    closed: Option<Status>,
    /// The server sent GOAWAY with `too_many_pings`.
    pinged_too_often: bool,
    /// The last [`Client`] was dropped.
    handles_dropped: bool,
}

impl Queue {
    fn push(&self, command: Command) -> Result<(), Status> {
        let mut state = self.state.lock();
        if let Some(status) = &state.closed {
            return Err(status.clone());
        }
        state.commands.push(command);
        drop(state);
        self.connection.notify();
        Ok(())
    }
}

/// Notifies the connection task when the last [`Client`] is dropped.
struct Handle {
    queue: Arc<Queue>,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.queue.state.lock().handles_dropped = true;
        self.queue.connection.notify();
    }
}

/// A cloneable handle to a connection. After the last clone is dropped, the connection closes once its calls have
/// ended.
#[derive(Clone)]
pub struct Client {
    handle: Arc<Handle>,
}

/// Returns a handle and the connection's future, which the caller must spawn. The future sends the preface, and
/// completes when the connection closes.
pub fn connect<IO>(io: IO, options: ClientOptions) -> (Client, impl Future<Output = ()> + Send)
where
    IO: AsyncRead + AsyncWrite + Unpin + Send,
{
    let ready = Arc::new(Ready::default());
    let queue = Arc::new(Queue {
        state: Mutex::default(),
        state_changed: Notify::new(),
        connection: SlotWaker::new(&ready, COMMANDS),
        stream_window: options.initial_stream_window as usize,
        stream_queue: options.stream_queue_bytes,
        max_send: options.max_send_message_bytes,
        received_bytes: AtomicU64::new(0),
        max_streams: AtomicU32::new(u32::MAX),
    });
    let keepalive = KeepAlive {
        interval: options.keepalive_interval,
        timeout: options.keepalive_timeout,
        without_streams: options.keepalive_without_streams,
    };
    let connection = ClientConnection::new(options, queue.clone(), ready.clone());
    let driver = Driver::new(io, connection, ready, keepalive, None::<std::future::Pending<()>>);
    let client = Client {
        handle: Arc::new(Handle { queue }),
    };
    (client, tokio::task::unconstrained(driver))
}

impl Client {
    /// Waits for the server's HTTP/2 preface. An established socket does not prove that the server is serving: its
    /// process may be stopped, or about to reject the connection.
    ///
    /// # Errors
    /// `UNAVAILABLE` if the connection is lost first.
    pub async fn wait_for_preface(&self) -> Result<(), Status> {
        let queue = &self.handle.queue;
        loop {
            let mut state_changed = std::pin::pin!(queue.state_changed.notified());
            state_changed.as_mut().enable();
            match &*queue.state.lock() {
                QueueState { closed: Some(status), .. } => return Err(status.clone()),
                QueueState {
                    preface_received: true, ..
                } => return Ok(()),
                _ => {}
            }
            state_changed.await;
        }
    }

    /// Makes a unary call. `path` is `/service/method`. Dropping the future cancels the call.
    ///
    /// # Errors
    /// The call's status; `UNAVAILABLE` if the connection is lost, or `DEADLINE_EXCEEDED` after `timeout`.
    pub async fn unary(
        &self,
        path: &'static str,
        metadata: &Metadata,
        timeout: Option<Duration>,
        message: Encoded,
    ) -> Result<Bytes, CallError> {
        let queue = &self.handle.queue;
        grpc::check_send_size(message.len(), queue.max_send, "").map_err(CallError::unprocessed)?;
        let (reply, response) = oneshot::channel();
        let call = NewCall {
            path,
            metadata: metadata.clone(),
            timeout,
        };
        queue
            .push(Command::Unary { call, message, reply })
            .map_err(CallError::unprocessed)?;
        response.await.unwrap_or_else(|_| {
            Err(CallError {
                status: connection_lost("the connection was dropped"),
                unprocessed: false,
            })
        })
    }

    /// Starts a streaming call. Dropping all senders half-closes the stream; dropping the receiver resets it.
    ///
    /// # Errors
    /// `UNAVAILABLE` if the connection is lost.
    pub fn stream(
        &self,
        path: &'static str,
        metadata: &Metadata,
        timeout: Option<Duration>,
    ) -> Result<(MessageSender, MessageReceiver), Status> {
        let queue = &self.handle.queue;
        let shared = Shared::new(queue.stream_window / 2, queue.stream_queue);
        let ends = (shared.sender(), shared.receiver());
        let call = NewCall {
            path,
            metadata: metadata.clone(),
            timeout,
        };
        queue.push(Command::Stream { call, shared })?;
        Ok(ends)
    }

    /// Whether the server sent GOAWAY with `too_many_pings`, because keepalive pings exceeded its policy.
    pub fn has_pinged_too_often(&self) -> bool {
        self.handle.queue.state.lock().pinged_too_often
    }

    /// The bytes of all responses so far, including incomplete ones.
    pub fn received_bytes(&self) -> u64 {
        self.handle.queue.received_bytes.load(Ordering::Relaxed)
    }

    /// The server's limit on concurrent calls.
    pub fn max_streams(&self) -> u32 {
        self.handle.queue.max_streams.load(Ordering::Relaxed)
    }

    /// Whether the connection rejects new calls.
    pub fn is_closed(&self) -> bool {
        self.handle.queue.state.lock().closed.is_some()
    }
}

fn connection_lost(reason: &str) -> Status {
    Status::new(Code::UNAVAILABLE, format!("connection lost: {reason}"))
}
