//! One listener's HTTP side: its options, and the routing of its requests.

use std::net::SocketAddr;
use std::sync::Arc;

use http::{Request, Response};
use http2::Body;
use telemetry::metrics::Metrics;
use tokio::sync::watch;

use crate::access::Access;
use crate::routes;
use crate::traits::{BoxFuture, Rpc, StatusSource};

/// Determines which endpoints a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenerKind {
    /// A client listener: all endpoints and the gateway, with CORS and the host check.
    Client,
    /// `--listen-metrics-urls`: `/metrics`, `/diagnostics` and the health endpoints, without CORS or the host check.
    Metrics,
}

/// The flags that affect the HTTP endpoints.
#[derive(Clone, Debug)]
pub struct Options {
    /// `--enable-grpc-gateway`.
    pub gateway: bool,
    /// `--enable-pprof`, or `--log-level=debug`.
    pub pprof: bool,
    /// Serves `/debug/requests` and `/debug/events`. Set by `--log-level=debug`.
    pub trace_pages: bool,
    /// `--cors` and `--host-whitelist`.
    pub access: Access,
    /// `--client-cert-auth`.
    pub client_cert_auth: bool,
    /// The maximum size of a request message: `--max-request-bytes` plus the gRPC overhead.
    pub max_message_bytes: usize,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            gateway: true,
            pprof: false,
            trace_pages: false,
            access: Access::default(),
            client_cert_auth: false,
            max_message_bytes: (api::limits::MAX_REQUEST_BYTES + api::limits::GRPC_OVERHEAD_BYTES) as usize,
        }
    }
}

/// The client's end of a connection.
#[derive(Clone, Debug, Default)]
pub struct Peer {
    /// `None` on a Unix socket.
    pub address: Option<SocketAddr>,
    /// Whether the connection uses TLS, which exempts it from the host check.
    pub tls: bool,
    /// The common name of the client's certificate, when there is one.
    pub common_name: Option<String>,
    /// Becomes true when the client closes its write side, after which it may still be reading. `None` if the transport
    /// itself cancels the calls of a disconnected client.
    pub hung_up: Option<watch::Receiver<bool>>,
}

/// A member's HTTP endpoints.
pub struct Http {
    pub(crate) rpc: Arc<dyn Rpc>,
    pub(crate) member: Arc<dyn StatusSource>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) options: Options,
}

impl Http {
    pub fn new(rpc: Arc<dyn Rpc>, member: Arc<dyn StatusSource>, metrics: Arc<Metrics>, options: Options) -> Arc<Http> {
        Arc::new(Http {
            rpc,
            member,
            metrics,
            options,
        })
    }
}

/// Handles a listener's HTTP requests. Implemented for a member and for the gRPC proxy.
pub trait Site: Send + Sync + 'static {
    fn handle(self: Arc<Self>, kind: ListenerKind, peer: Peer, request: Request<Body>) -> BoxFuture<Response<Body>>;
}

impl Site for Http {
    fn handle(self: Arc<Self>, kind: ListenerKind, peer: Peer, request: Request<Body>) -> BoxFuture<Response<Body>> {
        Box::pin(async move { routes::handle(&self, kind, &peer, request).await })
    }
}
