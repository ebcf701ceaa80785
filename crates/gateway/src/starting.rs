//! What a client port does until the member serves clients: it responds to the doctor and to liveness probes, and
//! lets all else wait.
//!
//! etcd leaves such connections in the backlog, so ours wait before their first byte is read. After a TLS handshake, a client
//! would send writes, give up, and have them applied much later. A health check could take it for readiness.

use std::sync::Arc;
use std::time::Duration;

use http::{Request, Response};
use net::Incoming;
use tokio::sync::watch;

use crate::{Body, BoxFuture, ListenerKind, Peer, Site};

/// Nothing reads a waiting connection, so one whose client has given up would stay open. This is gRPC's longest attempt.
const MAX_WAIT: Duration = Duration::from_secs(120);

/// A client sends its first bytes right after it has connected, though perhaps in several packets.
const PEEKS: usize = 20;
const PEEK_INTERVAL: Duration = Duration::from_millis(25);

/// The doctor's mark is also in its TLS handshake. A liveness probe is recognizable only without TLS.
const MARKS: [&str; 4] = [api::STARTING_MARK, "GET /livez", "serializable=true HTTP/1", "serializable=true&"];

/// Waits until the member is ready, or the connection has turned out to be the doctor's or a liveness probe. Returns
/// false if the connection must give its slot to a newer one.
pub async fn hold_connection(incoming: &mut Incoming, is_ready: watch::Receiver<bool>) -> bool {
    let mut peeks = 0;
    while !*is_ready.borrow() && !MARKS.iter().any(|mark| incoming.has_sent(mark)) {
        peeks += 1;
        tokio::select! {
            () = wait(is_ready.clone()) => {}
            () = tokio::time::sleep(PEEK_INTERVAL), if peeks < PEEKS => {}
            () = incoming.evicted() => return false,
        }
    }
    true
}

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
        let is_early = match uri.path() {
            "/" | "/metrics" | "/diagnostics" => uri.query() == Some(api::STARTING_MARK),
            "/health" => uri.query().unwrap_or_default().split('&').any(|pair| pair == "serializable=true"),
            path => path.starts_with("/livez"),
        };
        Box::pin(async move {
            if !is_early {
                wait(self.is_ready.clone()).await;
            }
            self.site.clone().handle(kind, peer, request).await
        })
    }
}
