//! Responds on the peer and metrics ports while the process waits to join or repairs itself, and has no member yet.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use config::startup::Prepared;
use http::{HeaderMap, Response, StatusCode};
use net::accept::{self, Admission, ConnectionLimiter, Incoming};
use parking_lot::Mutex;
use telemetry::log::{self, field};
use tokio::sync::watch;

use super::open::Sockets;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_CONNECTIONS: u64 = 64;
const MAX_CALLERS: usize = 16;
/// A member that lists this one tries to connect ten times a second.
const CALLER_MEMORY: Duration = Duration::from_secs(10);

/// The peer URLs of the members that have tried to open a Raft connection, each with the time of the last attempt.
#[derive(Default)]
struct Callers(Mutex<BTreeMap<String, Instant>>);

impl Callers {
    fn note(&self, headers: &HeaderMap) {
        let urls = headers.get("x-peerurls").and_then(|urls| urls.to_str().ok()).unwrap_or_default();
        let mut callers = self.0.lock();
        for url in urls.split(',').filter(|url| !url.is_empty()) {
            if callers.len() < MAX_CALLERS || callers.contains_key(url) {
                callers.insert(url.to_owned(), Instant::now());
            }
        }
    }
}

/// What the connections of one listener share.
struct Port {
    admission: Admission,
    headers: HeaderMap,
    reason: watch::Receiver<String>,
    callers: Arc<Callers>,
}

/// Serves until it is dropped. Later connections wait for the member.
pub struct Waiting {
    reason: watch::Sender<String>,
    stop: watch::Sender<bool>,
    callers: Arc<Callers>,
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
        let callers = Arc::new(Callers::default());
        let ports = [
            (&sockets.peers, for_peers, headers, callers.clone()),
            (&sockets.metrics, for_probes, &HeaderMap::new(), Arc::default()),
        ];
        for (listeners, admission, headers, callers) in ports {
            for (url, listener) in listeners {
                let admission = Admission {
                    tls: admission.tls.clone().filter(|_| url.is_secure()),
                    silence: Some(REQUEST_TIMEOUT),
                    ..admission.clone()
                };
                let port = Arc::new(Port {
                    admission,
                    headers: headers.clone(),
                    reason: reason.subscribe(),
                    callers: callers.clone(),
                });
                let stopped = stop.subscribe();
                let dispatch = move |incoming| drop(tokio::spawn(serve(incoming, port.clone(), stopped.clone())));
                let limiter = ConnectionLimiter::evicting(MAX_CONNECTIONS);
                tokio::spawn(accept::accept(listener.try_clone()?, limiter, stop.subscribe(), dispatch));
            }
        }
        Ok(Waiting { reason, stop, callers })
    }

    /// The peer URLs of the members that have recently tried to connect.
    pub fn callers(&self) -> Vec<String> {
        let mut callers = self.callers.0.lock();
        callers.retain(|_, at| at.elapsed() < CALLER_MEMORY);
        callers.keys().cloned().collect()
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

async fn serve(incoming: Incoming, port: Arc<Port>, mut stop: watch::Receiver<bool>) {
    let Port {
        admission,
        headers,
        reason,
        callers,
    } = &*port;
    let Some(connection) = incoming.handshake(admission, &mut stop).await else {
        return;
    };
    let answer = |path: &str, request: &HeaderMap| {
        callers.note(request);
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
