//! The peer listeners: accept other members' connections, and pass them to the transport.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use compat::url::Url;
use gateway::Body;
use http::{Request, Response, StatusCode};
use net::accept::{self, Admission, Arrival, Listener, Places};
use net::tls::ServerTls;
use peer::{BoxFuture, RequestBody, Transport};
use telemetry::log::{self, error_field, field};
use tokio::sync::watch;

use crate::peers::PeerPages;

/// The maximum request body for an endpoint other than `/raft`. It is well above the largest lease request.
const PAGE_REQUEST_LIMIT: usize = 1 << 20;
/// How long a new connection may stay silent: etcd's `ConnReadTimeout`.
const SILENCE: Duration = Duration::from_secs(5);

/// The handlers and TLS settings of a peer listener.
#[derive(Clone)]
pub struct PeerDoor {
    pub transport: Transport,
    pub pages: Arc<PeerPages>,
    pub admission: Admission,
}

impl PeerDoor {
    /// `verify_client_san` is false with `--peer-skip-client-san-verification`.
    pub fn new(
        transport: Transport,
        pages: Arc<PeerPages>,
        tls: Option<Arc<ServerTls>>,
        check_holder: bool,
    ) -> PeerDoor {
        let admission = Admission {
            endpoint: "peer",
            tls,
            plain: false,
            check_holder,
            silence: Some(SILENCE),
        };
        PeerDoor {
            transport,
            pages,
            admission,
        }
    }
}

/// Accepts connections until `stop`, and serves them on `runtime`.
pub async fn listen(
    mut door: PeerDoor,
    url: Url,
    listener: Listener,
    places: Places,
    stop: watch::Receiver<bool>,
    runtime: tokio::runtime::Handle,
) {
    log::info("serving peer traffic", &[field("address", url.address())]);
    door.admission.tls = door.admission.tls.filter(|_| url.is_secure());
    let hand_over = |arrival| drop(runtime.spawn(door.clone().serve(arrival, stop.clone())));
    accept::accept(listener, places, stop.clone(), hand_over).await;
}

impl PeerDoor {
    async fn serve(self, arrival: Arrival, mut stop: watch::Receiver<bool>) {
        let Some(guest) = arrival.greet(&self.admission, &mut stop).await else {
            return;
        };
        let _place = guest.place;
        // Go reports the remote address of a Unix socket as `@`.
        let remote = guest.address.map_or_else(|| "@".to_owned(), |address| address.to_string());
        let pages = Arc::new(Pages(self.pages));
        if let Err(error) = self.transport.serve(guest.stream, remote, pages, stop).await {
            log::debug("a peer connection ended", &[error_field(&error)]);
        }
    }
}

/// Adapts the peer endpoints to the transport's request and response types.
struct Pages(Arc<PeerPages>);

impl peer::Pages for Pages {
    fn answer(&self, request: Request<RequestBody>) -> BoxFuture<'_, Response<Bytes>> {
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let body = match body.read_all(PAGE_REQUEST_LIMIT).await {
                Ok(body) => body,
                Err(error) => {
                    let mut refused = Response::new(Bytes::from(format!("error reading body: {error}\n")));
                    *refused.status_mut() = StatusCode::BAD_REQUEST;
                    return refused;
                }
            };
            let response = self.0.handle(Request::from_parts(head, Body::full(body))).await;
            let (head, body) = response.into_parts();
            // These endpoints return complete bodies, so collecting cannot fail.
            let whole = body.collect(usize::MAX).await.unwrap_or_default();
            Response::from_parts(head, whole)
        })
    }
}
