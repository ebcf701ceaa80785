//! What a client port does until the member serves clients: it responds to the doctor, and lets all else wait.
//!
//! Clients must see no difference from etcd, which leaves their connections in the backlog. A gRPC client would send calls
//! to a member that completes the HTTP/2 handshake, and a script may take any HTTP response for readiness.

use std::sync::Arc;
use std::time::Duration;

use http::{Request, Response};
use tokio::sync::watch;

use crate::{Body, BoxFuture, ListenerKind, Peer, Site};

/// Nothing reads a waiting connection, so one whose client has given up would stay open. This is gRPC's longest attempt.
const MAX_WAIT: Duration = Duration::from_secs(120);

/// Completes when the member is ready.
pub(crate) async fn wait(mut is_ready: watch::Receiver<bool>) {
    if is_ready.wait_for(|is_ready| *is_ready).await.is_err() {
        std::future::pending().await
    }
}

/// Completes if a connection has waited for too long, or if the member stops before it is ready.
pub(crate) async fn abandoned(is_ready: Option<watch::Receiver<bool>>, mut shutdown: watch::Receiver<bool>) {
    if let Some(is_ready) = is_ready {
        tokio::select! {
            biased;
            () = wait(is_ready) => {}
            _ = tokio::time::timeout(MAX_WAIT, shutdown.wait_for(|stop| *stop)) => return,
        }
    }
    std::future::pending().await
}

pub(crate) struct StartingSite {
    pub site: Arc<dyn Site>,
    pub is_ready: watch::Receiver<bool>,
}

impl Site for StartingSite {
    fn handle(self: Arc<Self>, kind: ListenerKind, peer: Peer, request: Request<Body>) -> BoxFuture<Response<Body>> {
        let uri = request.uri();
        let is_early = uri.query() == Some("starting=true") && matches!(uri.path(), "/" | "/metrics" | "/diagnostics");
        Box::pin(async move {
            if !is_early {
                wait(self.is_ready.clone()).await;
            }
            self.site.clone().handle(kind, peer, request).await
        })
    }
}
