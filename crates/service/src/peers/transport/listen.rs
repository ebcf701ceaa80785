//! The peer listeners: accept other members' connections, and pass them to the transport.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use compat::url::Url;
use gateway::Body;
use http::{Request, Response, StatusCode};
use net::{Admission, ConnectionLimiter, Incoming, Listener, ServerTls};
use peer::{BoxFuture, RequestBody, Transport};
use telemetry::log::{self, error_field, field};
use tokio::sync::watch;

use crate::peers::PeerEndpoints;

/// The maximum request body for an endpoint other than `/raft`. It is well above the largest lease request.
const MAX_REQUEST_BYTES: usize = 1 << 20;
/// How long a new connection may stay silent: etcd's `ConnReadTimeout`.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// The handlers and TLS settings of a peer listener.
#[derive(Clone)]
pub(crate) struct PeerListenerConfig {
    pub transport: Transport,
    pub endpoints: Arc<PeerEndpoints>,
    pub admission: Admission,
}

impl PeerListenerConfig {
    /// `verify_client_san` is false with `--peer-skip-client-san-verification`.
    pub(crate) fn new(
        transport: Transport,
        endpoints: Arc<PeerEndpoints>,
        tls: Option<Arc<ServerTls>>,
        verify_client_san: bool,
    ) -> PeerListenerConfig {
        let admission = Admission {
            endpoint: "peer",
            tls,
            plain: false,
            check_holder: verify_client_san,
            silence: Some(READ_TIMEOUT),
        };
        PeerListenerConfig {
            transport,
            endpoints,
            admission,
        }
    }
}

/// Accepts connections until `stop`, and serves them on `runtime`.
pub(crate) async fn listen(
    mut config: PeerListenerConfig,
    url: Url,
    listener: Listener,
    limiter: ConnectionLimiter,
    stop: watch::Receiver<bool>,
    runtime: tokio::runtime::Handle,
) {
    log::info("serving peer traffic", &[field("address", url.address())]);
    config.admission.tls = config.admission.tls.filter(|_| url.is_secure());
    let spawn_connection = |accepted| drop(runtime.spawn(config.clone().serve(accepted, stop.clone())));
    net::accept(listener, limiter, stop.clone(), spawn_connection).await;
}

impl PeerListenerConfig {
    async fn serve(self, accepted: Incoming, mut stop: watch::Receiver<bool>) {
        let Some(connection) = accepted.handshake(&self.admission, &mut stop).await else {
            return;
        };
        let _slot = connection.place;
        // Go reports the remote address of a Unix socket as `@`.
        let remote = connection.address.map_or_else(|| "@".to_owned(), |address| address.to_string());
        let endpoints = Arc::new(EndpointAdapter(self.endpoints));
        if let Err(error) = self.transport.serve(connection.stream, remote, endpoints, stop).await {
            log::debug("a peer connection ended", &[error_field(&error)]);
        }
    }
}

/// Adapts the peer endpoints to the transport's request and response types.
struct EndpointAdapter(Arc<PeerEndpoints>);

impl peer::PeerEndpoints for EndpointAdapter {
    fn answer(&self, request: Request<RequestBody>) -> BoxFuture<'_, Response<Bytes>> {
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let body = match body.read_all(MAX_REQUEST_BYTES).await {
                Ok(body) => body,
                Err(error) => {
                    let mut rejection = Response::new(Bytes::from(format!("error reading body: {error}\n")));
                    *rejection.status_mut() = StatusCode::BAD_REQUEST;
                    return rejection;
                }
            };
            let response = self.0.handle(Request::from_parts(head, Body::full(body))).await;
            let (head, body) = response.into_parts();
            // These endpoints return complete bodies, so collecting cannot fail.
            let collected = body.collect(usize::MAX).await.unwrap_or_default();
            Response::from_parts(head, collected)
        })
    }
}
