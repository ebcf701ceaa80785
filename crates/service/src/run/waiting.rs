//! Responds on the peer and metrics ports while the process waits to join or repairs itself, and has no member yet.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use config::startup::Prepared;
use http::{HeaderMap, Response, StatusCode};
use net::accept::{self, Admission, ConnectionLimiter, Incoming};
use telemetry::log::{self, field};
use tokio::sync::watch;

use super::open::Sockets;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_CONNECTIONS: u64 = 64;

/// Serves until it is dropped. Later connections wait for the member.
pub struct Waiting {
    reason: watch::Sender<String>,
    stop: watch::Sender<bool>,
}

impl Waiting {
    /// `headers` are added to the responses on the peer port.
    pub fn start(sockets: &Sockets, prepared: &Prepared, headers: &HeaderMap) -> std::io::Result<Waiting> {
        let (reason, stop) = (watch::Sender::new("starting".to_owned()), watch::Sender::new(false));
        let for_peers = Admission {
            endpoint: "peer",
            check_holder: !prepared.config.peer_skip_client_san_verification,
            ..Admission::of_clients(prepared.tls.peers.clone())
        };
        let for_probes = Admission::of_clients(prepared.tls.clients.clone());
        let ports = [
            (&sockets.peers, for_peers, headers),
            (&sockets.metrics, for_probes, &HeaderMap::new()),
        ];
        for (listeners, admission, headers) in ports {
            for (url, listener) in listeners {
                let admission = Admission {
                    tls: admission.tls.clone().filter(|_| url.is_secure()),
                    silence: Some(REQUEST_TIMEOUT),
                    ..admission.clone()
                };
                let (port, stopped) = (Arc::new((admission, headers.clone(), reason.subscribe())), stop.subscribe());
                let dispatch = move |incoming| drop(tokio::spawn(serve(incoming, port.clone(), stopped.clone())));
                let limiter = ConnectionLimiter::evicting(MAX_CONNECTIONS);
                tokio::spawn(accept::accept(listener.try_clone()?, limiter, stop.subscribe(), dispatch));
            }
        }
        Ok(Waiting { reason, stop })
    }

    /// Sets the text of the responses, and logs it if it is new.
    pub fn explain(&self, message: &str, reason: &str) {
        let text = format!("{message}: {reason}");
        if self.reason.send_replace(text.clone()) != text {
            log::warn(message, &[field("reason", reason)]);
        }
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.stop.send_replace(true);
    }
}

async fn serve(
    incoming: Incoming,
    port: Arc<(Admission, HeaderMap, watch::Receiver<String>)>,
    mut stop: watch::Receiver<bool>,
) {
    let (admission, headers, reason) = &*port;
    let Some(connection) = incoming.handshake(admission, &mut stop).await else {
        return;
    };
    let answer = |path: &str| {
        let (status, text) = match path {
            "/livez" => (StatusCode::OK, "ok\n".to_owned()),
            _ => (StatusCode::SERVICE_UNAVAILABLE, format!("{}\n", *reason.borrow())),
        };
        let mut response = Response::new(Bytes::from(text));
        *response.status_mut() = status;
        // A process that has stopped waiting is no longer empty.
        if !*stop.borrow() {
            *response.headers_mut() = headers.clone();
        }
        response
            .headers_mut()
            .insert(http::header::CONTENT_TYPE, http::HeaderValue::from_static("text/plain"));
        response
    };
    let _slot = connection.place;
    // The client's own error says as much as a log line would.
    let _ = peer::serve_once(connection.stream, REQUEST_TIMEOUT, answer).await;
}
