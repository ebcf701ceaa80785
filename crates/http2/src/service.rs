//! The interface between the transport and gRPC handlers.

use std::any::Any;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;

use crate::{Encoded, MessageReceiver, MessageSender, Status};

pub type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send + 'static>>;

/// Per-connection data from the caller of [`crate::serve_connection`], such as the peer address and the TLS client
/// certificate. Each call receives it unchanged.
pub type Connection = Arc<dyn Any + Send + Sync>;

/// Identifies a method. [`Service::route`] assigns it, and the transport passes it back with each call.
pub type MethodId = u32;

/// The result of routing a request path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// A unary method: [`Service::unary`] is called once the request message has arrived.
    Unary(MethodId),
    /// A streaming method: [`Service::stream`] is called as soon as the headers arrive.
    Stream(MethodId),
    /// Fails with `UNIMPLEMENTED`: `unknown method <m> for service <svc>`.
    UnknownMethod,
    /// Fails with `UNIMPLEMENTED`: `unknown service <svc>`.
    UnknownService,
}

/// The response of a unary handler. `Ready` needs no allocation; `Later` is polled in the connection's task.
pub enum Reply {
    Ready(Result<Encoded, Status>),
    Later(BoxFuture<Result<Encoded, Status>>),
}

impl Reply {
    pub fn later(future: impl Future<Output = Result<Encoded, Status>> + Send + 'static) -> Reply {
        Reply::Later(Box::pin(future))
    }
}

/// An event in a call's lifecycle, for metrics. Message sizes exclude gRPC's 5-byte prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallEvent {
    Started,
    Received {
        bytes: usize,
    },
    Sent {
        bytes: usize,
    },
    /// The last event of a call, with its gRPC code. A call that the client cancelled reports `CANCELED`.
    Handled {
        code: u8,
        /// The time since the request headers arrived.
        took: std::time::Duration,
    },
}

/// gRPC handlers. All methods run in the connection's task, so they must move slow work to another thread.
pub trait Service: Send + Sync + 'static {
    /// Looks up `/service/method`.
    fn route(&self, service: &str, method: &str) -> Route;

    /// Handles a unary call. The future is dropped if the client resets the stream, the deadline passes, or the
    /// connection closes.
    fn unary(&self, method: MethodId, cx: Context, message: Bytes) -> Reply;

    /// Runs a streaming call until the future completes. Queued messages are sent before its status. The future is
    /// dropped as in [`Service::unary`]; a task that still holds `requests` then gets an error, and finds `responses`
    /// closed.
    fn stream(
        &self,
        method: MethodId,
        cx: Context,
        requests: MessageReceiver,
        responses: MessageSender,
    ) -> BoxFuture<Result<(), Status>>;

    /// Called for each new connection. The server sends nothing until the outer future has completed, and begins a
    /// graceful shutdown of the connection when the inner one does. Both are dropped when the connection closes.
    fn connect(&self, _connection: &Connection) -> Option<BoxFuture<BoxFuture<()>>> {
        None
    }

    /// Called when the transport itself refuses a unary call's message, or closes a connection that pings too often.
    fn refused(&self, _connection: &Connection, _method: Option<MethodId>, _reason: &str) {}

    /// Called for each event of a routed call.
    fn observe(&self, _method: MethodId, _event: CallEvent) {}
}

/// The per-call data that a handler receives.
#[derive(Clone)]
pub struct Context {
    pub connection: Connection,
    pub metadata: Metadata,
    /// From `grpc-timeout`. When it passes, the transport fails the call with `DEADLINE_EXCEEDED`.
    pub deadline: Option<Instant>,
}

impl Context {
    /// The connection's context, if it is a `T`.
    pub fn connection<T: Any + Send + Sync>(&self) -> Option<&T> {
        self.connection.downcast_ref()
    }
}

/// The request headers, without `user-agent` and protocol fields (pseudo-headers, `te`, `content-type`,
/// `content-length`, `host`, and `grpc-*` other than `-bin` fields).
#[derive(Clone, Default, Debug)]
pub struct Metadata {
    fields: Vec<(Bytes, Bytes)>,
    pub(crate) is_grpc_go: bool,
    pub(crate) has_skipped_handshake: bool,
}

impl Metadata {
    pub fn new() -> Metadata {
        Metadata::default()
    }

    /// Adds a field. `name` must be lowercase.
    pub fn push(&mut self, name: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.fields.push((name.into(), value.into()));
    }

    /// The first value of a field.
    pub fn get(&self, name: &str) -> Option<&[u8]> {
        self.fields.iter().find(|(n, _)| n == name.as_bytes()).map(|(_, v)| v.as_ref())
    }

    /// The first value of a field, if it is valid UTF-8.
    pub fn text(&self, name: &str) -> Option<&str> {
        self.get(name).and_then(|value| std::str::from_utf8(value).ok())
    }

    /// Whether `user-agent` names grpc-go.
    pub fn is_grpc_go(&self) -> bool {
        self.is_grpc_go
    }

    /// Whether the connection sent a request before it acknowledged the server's SETTINGS, as nginx does.
    pub fn has_skipped_handshake(&self) -> bool {
        self.has_skipped_handshake
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        self.fields.iter().map(|(name, value)| (name, value))
    }
}
